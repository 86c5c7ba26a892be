//! `XINFO STREAM`, with the fields of Redis 6. A stream doesn't store the counters that Redis 7 adds for consumer groups.
use super::{entries, id_reply, number};
use crate::errors::SYNTAX;
use crate::resp::Resp;
use crate::values::{OpResult, PlanResult, ReplyKind, ValueCall, ValuePlan};
use orbweb_protocol::collection::CollectionKind::Stream;
use orbweb_protocol::collection::{CollectionOp, EntryId, MemberOp, Parts, RangeRead, StreamOp};
use orbweb_protocol::value::{StepOutcome, ValueStep};

pub(crate) fn xinfo_stream(call: &ValueCall<'_>) -> PlanResult {
    if call.is(3, "full") {
        return Err(Resp::static_error(
            "ERR Orbweb has no XINFO STREAM FULL; use XINFO STREAM and XRANGE",
        ));
    } else if call.args.len() > 3 {
        return Err(SYNTAX);
    }

    let key = call.key(2)?;
    let all = || EntryId::MIN.up_to(EntryId::MAX);
    let end = |reverse| {
        MemberOp::Read(RangeRead { reverse, limit: 1, ..RangeRead::new(all(), Parts::Both) })
    };
    let ops = [
        CollectionOp::Any(Stream, MemberOp::Count(all())),
        CollectionOp::Stream(StreamOp::LastId),
        CollectionOp::Any(Stream, end(false)),
        CollectionOp::Any(Stream, end(true)),
    ];
    let steps = ops.into_iter().map(|op| ValueStep::new(key.clone(), op.into()));
    Ok(ValuePlan::Steps(steps.collect(), ReplyKind::StreamInfo))
}

/// Builds the reply from the outcomes of these steps.
pub(crate) fn reply(mut outcomes: impl Iterator<Item = StepOutcome>) -> Result<Resp, Resp> {
    let mut next = || {
        let outcome = outcomes.next().filter(|outcome| outcome.previous.is_some());
        OpResult::try_from(outcome.ok_or(Resp::static_error("ERR no such key"))?)
    };
    Ok(Resp::map([
        ("length", number(next()?)),
        ("radix-tree-keys", Resp::Integer(0)),
        ("radix-tree-nodes", Resp::Integer(0)),
        ("last-generated-id", id_reply(&next()?.value().unwrap_or_default())),
        ("groups", Resp::Integer(0)),
        ("first-entry", entries(next()?).pop().unwrap_or(Resp::Nil)),
        ("last-entry", entries(next()?).pop().unwrap_or(Resp::Nil)),
    ]))
}
