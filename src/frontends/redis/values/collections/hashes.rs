//! Hash commands: `HSET`, `HGET`, counters and their variants.
use bytes::Bytes;

use super::{OpResult, ReplyBuilder, names, number, read_all, sample, values};
use crate::errors::wrong_arity;
use crate::resp::Resp;
use crate::values::{PlanResult, ValueCall, ValuePlan, decimal};
use orbweb_protocol::collection::CollectionKind::Hash;
use orbweb_protocol::collection::{CollectionOp, HashOp, MemberOp, Parts};

fn fields_and_values(result: OpResult) -> Vec<Resp> {
    result.members().into_iter().flat_map(|(field, value)| [field, value].map(Resp::Bulk)).collect()
}

fn set(call: &ValueCall<'_>, command: &str, reply: ReplyBuilder) -> PlanResult {
    if !call.args.len().is_multiple_of(2) {
        return Err(wrong_arity(command));
    }
    let pair = |index| Ok((call.value(index)?, call.value(index + 1)?));
    let pairs = (2..call.args.len()).step_by(2).map(pair).collect::<Result<_, Resp>>()?;
    call.plan_op(CollectionOp::Hash(HashOp::Set(pairs)), reply)
}

pub(crate) fn hset(call: &ValueCall<'_>) -> PlanResult {
    set(call, "hset", number)
}

pub(crate) fn hmset(call: &ValueCall<'_>) -> PlanResult {
    set(call, "hmset", |_| Resp::OK)
}

pub(crate) fn hsetnx(call: &ValueCall<'_>) -> PlanResult {
    call.plan_shared_op(Hash, MemberOp::Insert(vec![(call.value(2)?, call.value(3)?)]), number)
}

pub(crate) fn hget(call: &ValueCall<'_>) -> PlanResult {
    call.plan_shared_op(Hash, MemberOp::Get(call.values_from(2)?), |it| it.value().into())
}

pub(crate) fn hmget(call: &ValueCall<'_>) -> PlanResult {
    let reply = |it: OpResult| Resp::Array(it.values().into_iter().map(Resp::from).collect());
    call.plan_shared_op(Hash, MemberOp::Get(call.values_from(2)?), reply)
}

pub(crate) fn hstrlen(call: &ValueCall<'_>) -> PlanResult {
    let reply = |it: OpResult| Resp::count(it.numbers().pop().flatten().unwrap_or(0));
    call.plan_shared_op(Hash, MemberOp::Lengths(call.values_from(2)?), reply)
}

pub(crate) fn hgetall(call: &ValueCall<'_>) -> PlanResult {
    call.plan_shared_op(Hash, read_all(Parts::Both), |it| Resp::Map(fields_and_values(it)))
}

pub(crate) fn hkeys(call: &ValueCall<'_>) -> PlanResult {
    call.plan_shared_op(Hash, read_all(Parts::Names), |it| Resp::Array(names(it)))
}

pub(crate) fn hvals(call: &ValueCall<'_>) -> PlanResult {
    call.plan_shared_op(Hash, read_all(Parts::Values), |it| Resp::Array(values(it)))
}

pub(crate) fn hrandfield(call: &ValueCall<'_>) -> PlanResult {
    sample(call, Hash, Some(("withvalues", |it| Resp::Pairs(fields_and_values(it)))))
}

pub(crate) fn hincrby(call: &ValueCall<'_>) -> PlanResult {
    call.plan_op(CollectionOp::Hash(HashOp::Add(call.value(2)?, call.integer(3)?)), number)
}

pub(crate) fn hincrbyfloat(call: &ValueCall<'_>) -> PlanResult {
    let (key, field, increment) = (call.key(1)?, call.value(2)?, call.value(3)?);
    if !decimal::parse_float(&increment)?.is_finite() {
        return Err(Resp::static_error("ERR value is NaN or Infinity"));
    }
    Ok(ValuePlan::read_modify_write(vec![key.clone()], move |values| {
        let member = values.collection(&key, Hash)?.and_then(|hash| hash.get(&field));
        let before = member.map_or(&b"0"[..], |member| member.value);
        decimal::parse_float(before)
            .map_err(|_| Resp::static_error("ERR hash value is not a float"))?;
        let sum = Bytes::from(decimal::sum(before, &increment)?);
        values.run_op(&key, CollectionOp::Hash(HashOp::Set(vec![(field.clone(), sum.clone())])))?;
        Ok(Resp::Bulk(sum))
    }))
}
