//! `XREAD`. In a transaction or a script it doesn't block.
use std::time::Duration;

use futures_util::future::try_join_all;

use super::{entries, parse_id};
use crate::errors::{REPLY_BYTES_MAX, SYNTAX, reply_too_large};
use crate::resp::Resp;
use crate::values::collections::pop::BLOCKING_KEYS_MAX;
use crate::values::{OpResult, PlanResult, Procedure, ValueCall, ValuePlan, run_op};
use orbweb_client::store::Store;
use orbweb_protocol::collection::CollectionKind::Stream;
use orbweb_protocol::collection::{
    CollectionOp, EntryId, MemberOp, Parts, RangeRead, Selection, StreamOp,
};
use orbweb_protocol::value::ValueKey;

/// A parsed command.
#[derive(Clone, Debug)]
pub(crate) struct StreamRead {
    /// Each stream, with the last id that the client has. `None` is `$`.
    pub(crate) positions: Vec<(ValueKey, Option<EntryId>)>,
    count: u64,
    /// How long it blocks; `None` if it doesn't, and zero if it blocks without a limit.
    pub(crate) timeout: Option<Duration>,
}

pub(crate) fn xread(call: &ValueCall<'_>) -> PlanResult {
    let read = StreamRead::parse(call)?;
    let keys = read.positions.iter().map(|(key, _)| key.clone()).collect();
    let procedure = Procedure::Read(read.clone());

    let plan = ValuePlan::read_modify_write(keys, move |values| {
        let mut reply = Reply::default();
        for (key, after) in &read.positions {
            reply.add(key, values.run_op(key, read.op(*after))?)?;
        }
        Ok(reply.finish().unwrap_or(Resp::NilArray))
    });
    Ok(plan.with_procedure(procedure))
}

/// The keys and the ids of a request.
pub(crate) fn keys_and_ids<'a>(args: &'a [&'a [u8]]) -> Result<[&'a [&'a [u8]]; 2], Resp> {
    let word =
        (1..args.len() - 1).step_by(2).find(|index| args[*index].eq_ignore_ascii_case(b"streams"));
    let rest = &args[word.ok_or(SYNTAX)? + 1..];
    if !rest.len().is_multiple_of(2) {
        return Err(Resp::static_error(
            "ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified.",
        ));
    }
    Ok(rest.split_at(rest.len() / 2).into())
}

impl StreamRead {
    fn parse(call: &ValueCall<'_>) -> Result<Self, Resp> {
        let [_, ids] = keys_and_ids(call.args)?;
        if ids.len() > BLOCKING_KEYS_MAX {
            return Err(Resp::error(format!(
                "ERR XREAD may have at most {BLOCKING_KEYS_MAX} keys"
            )));
        }

        let first_key = call.args.len() - 2 * ids.len();
        let mut read = Self { positions: Vec::new(), count: u64::MAX, timeout: None };
        for index in (1..first_key - 1).step_by(2) {
            if call.is(index, "count") {
                read.count = match call.integer(index + 1)? {
                    ..=0 => u64::MAX,
                    count => count.unsigned_abs(),
                };
            } else if call.is(index, "block") {
                let ms = call.integer(index + 1).map_err(|_| {
                    Resp::static_error("ERR timeout is not an integer or out of range")
                })?;
                let ms =
                    ms.try_into().map_err(|_| Resp::static_error("ERR timeout is negative"))?;
                read.timeout = Some(Duration::from_millis(ms));
            } else {
                return Err(SYNTAX);
            }
        }

        for (index, id) in (first_key..).zip(ids) {
            let after = if *id == b"$" { None } else { Some(parse_id(id, 0)?) };
            read.positions.push((call.key(index)?, after));
        }
        Ok(read)
    }

    fn op(&self, after: Option<EntryId>) -> CollectionOp {
        let first = after.and_then(|after| after.offset(1));
        let selection = first.map_or(Selection::NONE, |first| first.up_to(EntryId::MAX));
        CollectionOp::Any(
            Stream,
            MemberOp::Read(RangeRead {
                limit: self.count,
                ..RangeRead::new(selection, Parts::Both)
            }),
        )
    }

    /// Replaces each `$` with the stream's last id, which then holds through a failover.
    pub(crate) async fn resolve(&mut self, store: &Store) -> Result<(), Resp> {
        let mut reads = Vec::new();
        for (key, after) in self.positions.iter_mut().filter(|(_, after)| after.is_none()) {
            reads.push(async move {
                let last =
                    run_op(store, key, CollectionOp::Stream(StreamOp::LastId)).await?.value();
                *after = Some(EntryId::from_bytes(&last.unwrap_or_default()));
                Ok(())
            });
        }
        try_join_all(reads).await.map(drop)
    }

    /// Reads all streams, or `only` one. `None` if they have no later entry.
    pub(crate) async fn run(
        &self,
        store: &Store,
        only: Option<&ValueKey>,
    ) -> Result<Option<Resp>, Resp> {
        let mut reply = Reply::default();
        for (key, after) in &self.positions {
            if only.is_none_or(|only| only == key) {
                reply.add(key, run_op(store, key, self.op(*after)).await?)?;
            }
        }
        Ok(reply.finish())
    }
}

/// The streams that have entries.
#[derive(Default)]
struct Reply {
    items: Vec<Resp>,
    bytes: usize,
}

impl Reply {
    fn add(&mut self, key: &ValueKey, result: OpResult) -> Result<(), Resp> {
        let entries = entries(result);
        self.bytes += entries.iter().map(Resp::encoded_size).sum::<usize>();
        if self.bytes > REPLY_BYTES_MAX {
            return Err(reply_too_large());
        }

        if !entries.is_empty() {
            self.items.extend([Resp::bulk(key.name()), Resp::Array(entries)]);
        }
        Ok(())
    }

    fn finish(self) -> Option<Resp> {
        (!self.items.is_empty()).then_some(Resp::NestedMap(self.items))
    }
}
