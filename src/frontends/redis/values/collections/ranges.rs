//! Sorted set commands on a range: `ZRANGE`, `ZCOUNT`, `ZREMRANGEBYSCORE` and their variants.
use std::ops::Bound;

use bytes::Bytes;

use super::sorted_sets::pairs_reply;
use super::{names, number, score};
use crate::errors::SYNTAX;
use crate::resp::Resp;
use crate::values::{PlanResult, ValueCall, ValuePlan};
use orbweb_protocol::collection::CollectionKind::SortedSet;
use orbweb_protocol::collection::{CollectionOp, MemberOp, Parts, RangeRead, Selection};

/// What the bounds of a range refer to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RangeBy {
    Rank,
    Score,
    Name,
}

impl RangeBy {
    /// Parses the bounds at two indexes.
    fn selection(self, call: &ValueCall<'_>, min: usize, max: usize) -> Result<Selection, Resp> {
        let [low, high] = [min, max].map(|index| call.args[index]);
        Ok(match self {
            Self::Rank => Selection::Ranks(call.integer(min)?, call.integer(max)?),
            Self::Score => Selection::Scores(score::parse_bound(low)?, score::parse_bound(high)?),
            Self::Name => match (name_bound(low)?, name_bound(high)?) {
                _ if low == b"+" || high == b"-" => Selection::NONE,
                (low, high) => Selection::Names(low, high),
            },
        })
    }
}

fn name_bound(arg: &[u8]) -> Result<Bound<Bytes>, Resp> {
    match arg {
        b"-" | b"+" => Ok(Bound::Unbounded),
        [b'[', name @ ..] => Ok(Bound::Included(Bytes::copy_from_slice(name))),
        [b'(', name @ ..] => Ok(Bound::Excluded(Bytes::copy_from_slice(name))),
        _ => Err(Resp::static_error("ERR min or max not valid string range item")),
    }
}

/// Parses the arguments after the key at index `key`. `fixed` is the kind of bounds and the direction, if the command's
/// name says them.
fn parse_read(
    call: &ValueCall<'_>,
    key: usize,
    fixed: Option<(RangeBy, bool)>,
) -> Result<RangeRead, Resp> {
    let (mut by, mut reverse) = fixed.unzip();
    let (mut parts, mut offset, mut limit, mut index) = (Parts::Names, 0, -1, key + 3);
    while index < call.args.len() {
        if key == 1 && call.is(index, "withscores") {
            parts = Parts::Both;
        } else if call.is(index, "limit") && index + 2 < call.args.len() {
            (offset, limit, index) =
                (call.integer(index + 1)?, call.integer(index + 2)?, index + 2);
        } else if reverse.is_none() && call.is(index, "rev") {
            reverse = Some(true);
        } else if by.is_none() && call.is(index, "byscore") {
            by = Some(RangeBy::Score);
        } else if by.is_none() && call.is(index, "bylex") {
            by = Some(RangeBy::Name);
        } else {
            return Err(SYNTAX);
        }
        index += 1;
    }
    let (by, reverse) = (by.unwrap_or(RangeBy::Rank), reverse.unwrap_or(false));
    let unsupported = |text: &str| Err(Resp::error(format!("ERR syntax error, {text}")));
    match by {
        RangeBy::Rank if limit != -1 => {
            return unsupported(
                "LIMIT is only supported in combination with either BYSCORE or BYLEX",
            );
        }
        RangeBy::Name if parts == Parts::Both => {
            return unsupported("WITHSCORES not supported in combination with BYLEX");
        }
        RangeBy::Rank => offset = 0,
        _ => {}
    }
    let is_swapped = usize::from(reverse && by != RangeBy::Rank);
    let selection = by.selection(call, key + 1 + is_swapped, key + 2 - is_swapped)?;
    // A negative offset skips all members, and a negative limit is none.
    let [offset, limit] = [offset, limit].map(|it| u64::try_from(it).unwrap_or(u64::MAX));
    Ok(RangeRead { selection, reverse, offset, limit, parts })
}

pub(crate) fn zrange(call: &ValueCall<'_>, fixed: Option<(RangeBy, bool)>) -> PlanResult {
    let read = parse_read(call, 1, fixed)?;
    match read.parts {
        Parts::Both => call.plan_shared_op(SortedSet, MemberOp::Read(read), pairs_reply),
        _ => call.plan_shared_op(SortedSet, MemberOp::Read(read), |it| Resp::Array(names(it))),
    }
}

pub(crate) fn zrangestore(call: &ValueCall<'_>) -> PlanResult {
    let read = RangeRead { parts: Parts::Both, ..parse_read(call, 2, None)? };
    let (to, from) = (call.key(1)?, call.key(2)?);
    Ok(ValuePlan::read_modify_write(vec![to.clone(), from.clone()], move |values| {
        let members =
            values.run_op(&from, CollectionOp::Any(SortedSet, MemberOp::Read(read.clone())))?;
        let members = members.members();
        Ok(values.store_members(&to, SortedSet, members))
    }))
}

pub(crate) fn count(call: &ValueCall<'_>, by: RangeBy) -> PlanResult {
    call.plan_shared_op(SortedSet, MemberOp::Count(by.selection(call, 2, 3)?), number)
}

pub(crate) fn remove(call: &ValueCall<'_>, by: RangeBy) -> PlanResult {
    let op = MemberOp::RemoveRange { selection: by.selection(call, 2, 3)?, in_steps: false };
    call.plan_shared_op(SortedSet, op, number)
}
