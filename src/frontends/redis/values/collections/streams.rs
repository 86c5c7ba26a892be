//! Streams without consumer groups: `XADD`, `XTRIM`, `XDEL`, `XLEN`, `XRANGE` and `XREVRANGE`. `read.rs` has `XREAD`,
//! and `info.rs` has `XINFO STREAM`.
pub(crate) mod info;
pub(crate) mod read;

use bytes::{Buf as _, BufMut as _, Bytes};

use super::{OpResult, number};
use crate::errors::{SYNTAX, wrong_arity};
use crate::resp::Resp;
use crate::values::{PlanResult, ValueCall};
use orbweb_protocol::collection::CollectionKind::Stream;
use orbweb_protocol::collection::{
    CollectionOp, EntryId, MemberOp, NewId, Parts, RangeRead, StreamOp, Trim,
};
use orbweb_protocol::value::{VALUE_BYTES_MAX, ValueLimitError};

const INVALID_ID: Resp =
    Resp::static_error("ERR Invalid stream ID specified as stream command argument");

fn parse_part(digits: &[u8]) -> Result<u64, Resp> {
    str::from_utf8(digits).ok().and_then(|text| text.parse().ok()).ok_or(INVALID_ID)
}

/// Parses `MS-SEQUENCE`, or `MS` with a default for the `sequence`.
fn parse_id(arg: &[u8], sequence: u64) -> Result<EntryId, Resp> {
    let mut parts = arg.splitn(2, |byte| *byte == b'-').map(parse_part);
    Ok(EntryId {
        ms: parts.next().ok_or(INVALID_ID)??,
        sequence: parts.next().unwrap_or(Ok(sequence))?,
    })
}

/// Parses the start or the end of a range.
fn parse_bound(arg: &[u8], is_end: bool) -> Result<EntryId, Resp> {
    let (sequence, inwards, name) = if is_end { (u64::MAX, -1, "end") } else { (0, 1, "start") };
    match arg {
        b"-" => Ok(EntryId::HEAD),
        b"+" => Ok(EntryId::MAX),
        [b'(', excluded @ ..] => parse_id(excluded, sequence)?
            .offset(inwards)
            .ok_or_else(|| Resp::error(format!("ERR invalid {name} ID for the interval"))),
        included => parse_id(included, sequence),
    }
}

/// The value of an entry: each name and value follows its length, in four bytes. Disks and backups have this format.
fn pack(fields: &[&[u8]]) -> Result<Bytes, Resp> {
    let bytes: usize = fields.iter().map(|field| size_of::<u32>() + field.len()).sum();
    if bytes + EntryId::BYTES > VALUE_BYTES_MAX {
        return Err(ValueLimitError::Value(bytes + EntryId::BYTES).into());
    }

    let mut packed = Vec::with_capacity(bytes);
    for field in fields {
        packed.put_u32(field.len() as u32);
        packed.put_slice(field);
    }
    Ok(packed.into())
}

fn unpack(mut packed: Bytes) -> Vec<Resp> {
    let mut fields = Vec::new();
    while let Ok(len) = packed.try_get_u32() {
        fields.push(Resp::Bulk(packed.split_to(packed.len().min(len as usize))));
    }
    fields
}

fn id_reply(name: &[u8]) -> Resp {
    Resp::Bulk(EntryId::from_bytes(name).to_string().into())
}

fn entries(result: OpResult) -> Vec<Resp> {
    let members = result.members().into_iter();
    members
        .map(|(name, fields)| Resp::Array(vec![id_reply(&name), Resp::Array(unpack(fields))]))
        .collect()
}

/// The options of `XADD` and `XTRIM`. A stream is always trimmed exactly, which also satisfies `~`.
#[derive(Default)]
struct Options {
    trim: Option<Trim>,
    is_approximate: bool,
    limit: Option<u64>,
    if_exists: bool,
    /// The index of the first argument that is no option.
    end: usize,
}

impl Options {
    fn parse(call: &ValueCall<'_>) -> Result<Self, Resp> {
        let mut options = Self { end: 2, ..Self::default() };
        loop {
            let has_operand = options.end + 1 < call.args.len();
            if call.is(options.end, "nomkstream") {
                options.if_exists = true;
                options.end += 1;
            } else if has_operand && call.is(options.end, "limit") {
                options.limit = Some(non_negative(call, options.end + 1, "LIMIT")?);
                options.end += 2;
            } else if has_operand
                && (call.is(options.end, "maxlen") || call.is(options.end, "minid"))
            {
                options.parse_threshold(call)?;
            } else {
                return Ok(options);
            }
        }
    }

    fn parse_threshold(&mut self, call: &ValueCall<'_>) -> Result<(), Resp> {
        if self.trim.is_some() {
            return Err(Resp::static_error(
                "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
            ));
        }

        let mut index = self.end + 1;
        if index + 1 < call.args.len() && (call.is(index, "~") || call.is(index, "=")) {
            self.is_approximate = call.is(index, "~");
            index += 1;
        }
        self.trim = Some(match call.is(self.end, "maxlen") {
            true => Trim { len_max: non_negative(call, index, "MAXLEN")?, ..Trim::NONE },
            false => Trim { id_min: parse_id(call.args[index], 0)?, ..Trim::NONE },
        });
        self.end = index + 1;
        Ok(())
    }

    fn trim(&self) -> Result<Trim, Resp> {
        match (self.trim, self.limit) {
            (None, Some(1..)) => Err(Resp::static_error(
                "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy",
            )),
            (_, Some(_)) if !self.is_approximate => Err(Resp::static_error(
                "ERR syntax error, LIMIT cannot be used without the special ~ option",
            )),
            (Some(trim), Some(limit @ 1..)) => Ok(Trim { limit, ..trim }),
            (trim, _) => Ok(trim.unwrap_or(Trim::NONE)),
        }
    }
}

fn non_negative(call: &ValueCall<'_>, index: usize, option: &str) -> Result<u64, Resp> {
    u64::try_from(call.integer(index)?)
        .map_err(|_| Resp::error(format!("ERR The {option} argument must be >= 0.")))
}

pub(crate) fn xadd(call: &ValueCall<'_>) -> PlanResult {
    let options = Options::parse(call)?;
    let (id, fields) = call.args[options.end..].split_first().ok_or_else(|| wrong_arity("xadd"))?;
    let id = match *id {
        b"*" => NewId::NotBefore(call.now_ms.unsigned_abs()),
        [ms @ .., b'-', b'*'] => NewId::At(parse_part(ms)?),
        id => NewId::Exact(parse_id(id, 0)?),
    };
    let trim = options.trim()?;

    if fields.is_empty() || !fields.len().is_multiple_of(2) {
        return Err(wrong_arity("xadd"));
    } else if id == NewId::Exact(EntryId::HEAD) {
        return Err(Resp::static_error("ERR The ID specified in XADD must be greater than 0-0"));
    }

    let append = StreamOp::Append { id, fields: pack(fields)?, if_exists: options.if_exists, trim };
    call.plan_op(CollectionOp::Stream(append), |result| {
        result.value().map_or(Resp::Nil, |name| id_reply(&name))
    })
}

pub(crate) fn xtrim(call: &ValueCall<'_>) -> PlanResult {
    let options = Options::parse(call)?;
    if options.if_exists || options.end < call.args.len() {
        return Err(SYNTAX);
    }
    call.plan_op(CollectionOp::Stream(StreamOp::Trim(options.trim()?)), number)
}

pub(crate) fn xdel(call: &ValueCall<'_>) -> PlanResult {
    let ids: Vec<EntryId> =
        call.args[2..].iter().map(|arg| parse_id(arg, 0)).collect::<Result<_, _>>()?;
    let names = ids.into_iter().filter(|id| *id != EntryId::HEAD).map(EntryId::to_bytes);
    call.plan_shared_op(Stream, MemberOp::Remove(names.collect()), number)
}

pub(crate) fn xlen(call: &ValueCall<'_>) -> PlanResult {
    call.plan_shared_op(Stream, MemberOp::Count(EntryId::MIN.up_to(EntryId::MAX)), number)
}

/// `XRANGE`, and with `reverse`, `XREVRANGE`.
pub(crate) fn xrange(call: &ValueCall<'_>, reverse: bool) -> PlanResult {
    let [start, end] = if reverse { [3, 2] } else { [2, 3] };
    let selection = parse_bound(call.args[start], false)?.up_to(parse_bound(call.args[end], true)?);

    let mut read = RangeRead { reverse, ..RangeRead::new(selection, Parts::Both) };
    for index in (4..call.args.len()).step_by(2) {
        if !call.is(index, "count") || index + 1 == call.args.len() {
            return Err(SYNTAX);
        }
        read.limit = call.integer(index + 1)?.try_into().unwrap_or(0);
    }

    match read.limit {
        0 => call.plan_shared_op(Stream, MemberOp::Read(read), |result| {
            if result.existed { Resp::NilArray } else { Resp::Array(Vec::new()) }
        }),
        _ => {
            call.plan_shared_op(Stream, MemberOp::Read(read), |result| Resp::Array(entries(result)))
        }
    }
}
