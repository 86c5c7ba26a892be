//! Set commands: `SADD`, `SMEMBERS`, `SPOP`, `SMOVE` and their variants.
use bytes::Bytes;

use super::{OpResult, first_name, names, number, read_all, sample};
use crate::errors::SYNTAX;
use crate::resp::{Resp, parse_integer};
use crate::values::moves::{Place, move_member};
use crate::values::{PlanResult, Procedure, ValueCall, ValueOverlay, ValuePlan, run_op};
use orbweb_client::store::Store;
use orbweb_protocol::collection::CollectionKind::Set;
use orbweb_protocol::collection::{CollectionOp, MemberOp, Parts, SetOp};
use orbweb_protocol::value::ValueKey;

/// Redis returns a set of up to this many integers in ascending order. Applications rely on that.
const SORTED_INTEGERS_MAX: usize = 512;

pub(super) fn set_reply(mut names: Vec<Bytes>) -> Resp {
    if names.len() <= SORTED_INTEGERS_MAX && names.iter().all(|name| parse_integer(name).is_some())
    {
        names.sort_by_key(|name| parse_integer(name));
    }
    Resp::Set(names.into_iter().map(Resp::Bulk).collect())
}

fn insert(names: Vec<Bytes>) -> CollectionOp {
    CollectionOp::Any(
        Set,
        MemberOp::Insert(names.into_iter().map(|it| (it, Bytes::new())).collect()),
    )
}

pub(crate) fn sadd(call: &ValueCall<'_>) -> PlanResult {
    call.plan_op(insert(call.values_from(2)?), number)
}

pub(crate) fn smembers(call: &ValueCall<'_>) -> PlanResult {
    let reply = |it: OpResult| set_reply(it.members().into_iter().map(|(name, _)| name).collect());
    call.plan_shared_op(Set, read_all(Parts::Names), reply)
}

pub(crate) fn smismember(call: &ValueCall<'_>) -> PlanResult {
    call.plan_shared_op(Set, MemberOp::Lengths(call.values_from(2)?), |result| {
        Resp::Array(result.numbers().into_iter().map(|it| Resp::count(it.is_some())).collect())
    })
}

pub(crate) fn srandmember(call: &ValueCall<'_>) -> PlanResult {
    sample(call, Set, None)
}

pub(crate) fn spop(call: &ValueCall<'_>) -> PlanResult {
    let pop = |count| CollectionOp::Set(SetOp::PopRandom { count, seed: rand::random() });
    if call.args.len() > 3 {
        return Err(SYNTAX);
    }
    match call.pop_count()? {
        None => call.plan_op(pop(1), first_name),
        Some(count) => call.plan_op(pop(count), |it| Resp::Set(names(it))),
    }
}

/// Moves a member to another set.
#[derive(Clone, Debug)]
pub(crate) struct MemberMove {
    from: ValueKey,
    to: ValueKey,
    name: Bytes,
}

impl MemberMove {
    fn removal(&self) -> CollectionOp {
        CollectionOp::Any(Set, MemberOp::Remove(vec![self.name.clone()]))
    }

    fn apply(&self, values: &mut ValueOverlay) -> Result<Resp, Resp> {
        let Some(source) = values.collection(&self.from, Set)? else { return Ok(Resp::Integer(0)) };
        let has_member = source.get(&self.name).is_some();
        values.collection(&self.to, Set)?;
        if has_member && self.from != self.to {
            values.run_op(&self.from, self.removal())?;
            values.run_op(&self.to, insert(vec![self.name.clone()]))?;
        }
        Ok(Resp::count(has_member))
    }

    pub(crate) async fn run_across_slots(&self, store: &Store) -> Result<Resp, Resp> {
        let lookup = || CollectionOp::Any(Set, MemberOp::Lengths(vec![self.name.clone()]));
        let source = run_op(store, &self.from, lookup()).await?;
        if source.existed {
            run_op(store, &self.to, lookup()).await?;
        }
        if !source.has_member() {
            return Ok(Resp::Integer(0));
        }
        let places = [&self.from, &self.to].map(|key| Place { key: key.clone(), end: None });
        Ok(Resp::count(move_member(store, places, &self.name, self.removal()).await?))
    }
}

pub(crate) fn smove(call: &ValueCall<'_>) -> PlanResult {
    let it = MemberMove { from: call.key(1)?, to: call.key(2)?, name: call.value(3)? };
    let (keys, procedure) = (vec![it.from.clone(), it.to.clone()], Procedure::Move(it.clone()));
    Ok(ValuePlan::read_modify_write(keys, move |values| it.apply(values)).with_procedure(procedure))
}
