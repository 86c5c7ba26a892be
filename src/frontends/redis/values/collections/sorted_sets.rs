//! Sorted set commands on single members: `ZADD`, `ZSCORE`, `ZRANK`, `ZPOPMIN` and their variants.
use bytes::Bytes;

use super::{OpResult, number, sample, score};
use crate::errors::{NOT_A_FLOAT, SYNTAX};
use crate::resp::Resp;
use crate::values::{PlanResult, ValueCall};
use orbweb_protocol::collection::CollectionKind::SortedSet;
use orbweb_protocol::collection::{
    AddOptions, CollectionOp, End, MemberOp, Pair, Score, SortedSetOp,
};

/// Alternating names and scores.
pub(super) fn with_scores(members: Vec<Pair>) -> Vec<Resp> {
    members.into_iter().flat_map(|(name, value)| [Resp::Bulk(name), score::reply(&value)]).collect()
}

pub(super) fn pairs_reply(result: OpResult) -> Resp {
    Resp::Pairs(with_scores(result.members()))
}

fn score_or_nil(value: Option<Bytes>) -> Resp {
    value.map_or(Resp::Nil, |value| score::reply(&value))
}

/// Parses a score and the name that follows it.
fn member(call: &ValueCall<'_>, index: usize) -> Result<(Bytes, Score), Resp> {
    Ok((call.value(index + 1)?, score::parse(call.args[index]).ok_or(NOT_A_FLOAT)?))
}

fn increment(call: &ValueCall<'_>, index: usize, options: AddOptions) -> PlanResult {
    let (name, operand) = member(call, index)?;
    let op = CollectionOp::SortedSet(SortedSetOp::Increment(name, operand, options));
    call.plan_op(op, |it| score_or_nil(it.value()))
}

pub(crate) fn zincrby(call: &ValueCall<'_>) -> PlanResult {
    increment(call, 2, AddOptions::default())
}

pub(crate) fn zadd(call: &ValueCall<'_>) -> PlanResult {
    let (words, mut given, mut first) = (["nx", "xx", "gt", "lt", "ch", "incr"], [false; 6], 2);
    while let Some(option) = words.iter().position(|word| call.is(first, word)) {
        (given[option], first) = (true, first + 1);
    }
    let [only_new, only_existing, only_greater, only_less, counts_changed, increments] = given;
    let options = AddOptions { only_new, only_existing, only_greater, only_less, counts_changed };
    let (rest, error) = (call.args.len() - first, |text| Err(Resp::static_error(text)));
    if rest == 0 || !rest.is_multiple_of(2) {
        return Err(SYNTAX);
    } else if only_new && only_existing {
        return error("ERR XX and NX options at the same time are not compatible");
    } else if [only_new, only_greater, only_less].into_iter().filter(|it| *it).count() > 1 {
        return error("ERR GT, LT, and/or NX options at the same time are not compatible");
    } else if increments && rest > 2 {
        return error("ERR INCR option supports a single increment-element pair");
    } else if increments {
        return increment(call, first, options);
    }
    let members = (first..call.args.len()).step_by(2).map(|index| member(call, index));
    let op = SortedSetOp::Add(members.collect::<Result<_, _>>()?, options);
    call.plan_op(CollectionOp::SortedSet(op), number)
}

pub(crate) fn zscore(call: &ValueCall<'_>) -> PlanResult {
    call.plan_shared_op(SortedSet, MemberOp::Get(call.values_from(2)?), |it| {
        score_or_nil(it.value())
    })
}

pub(crate) fn zmscore(call: &ValueCall<'_>) -> PlanResult {
    let reply = |it: OpResult| Resp::Array(it.values().into_iter().map(score_or_nil).collect());
    call.plan_shared_op(SortedSet, MemberOp::Get(call.values_from(2)?), reply)
}

pub(crate) fn zrank(call: &ValueCall<'_>, reverse: bool) -> PlanResult {
    let op = CollectionOp::SortedSet(SortedSetOp::Rank { name: call.value(2)?, reverse });
    match call.args.len() {
        3 => call.plan_op(op, |it| {
            it.number.zip(it.value()).map_or(Resp::Nil, |it| Resp::Integer(it.0))
        }),
        4 if call.is(3, "withscore") => call.plan_op(op, |it| match it.number.zip(it.value()) {
            Some((rank, value)) => Resp::Array(vec![Resp::Integer(rank), score::reply(&value)]),
            None => Resp::NilArray,
        }),
        _ => Err(SYNTAX),
    }
}

pub(crate) fn zpop(call: &ValueCall<'_>, end: End) -> PlanResult {
    if call.args.len() > 3 {
        return Err(SYNTAX);
    }
    match call.pop_count()? {
        None => call.plan_shared_op(SortedSet, MemberOp::Pop(end, 1), |it| {
            Resp::Array(with_scores(it.members()))
        }),
        Some(count) => call.plan_shared_op(SortedSet, MemberOp::Pop(end, count), pairs_reply),
    }
}

pub(crate) fn zrandmember(call: &ValueCall<'_>) -> PlanResult {
    sample(call, SortedSet, Some(("withscores", pairs_reply)))
}
