//! Runs a single plan, outside transactions and scripts. A pop or a move then needn't read whole collections, even if
//! its keys are in several slots.
use std::sync::Arc;

use super::collections::sets::MemberMove;
use super::{OpResult, Pop, StreamRead, ValuePlan, run_plans};
use crate::errors::REPLY_BYTES_MAX;
use crate::resp::Resp;
use orbweb_client::store::Store;
use orbweb_protocol::collection::CollectionOp;
use orbweb_protocol::value::{ValueKey, ValueStep};
use orbweb_runtime::memory::{MemoryBudget, MemoryCategory, MemoryTracker};

/// How a read-modify-write plan can run as a sequence of steps.
#[derive(Clone, Debug)]
pub(crate) enum Procedure {
    Pop(Arc<Pop>),
    Move(MemberMove),
    Read(StreamRead),
}

/// Runs a plan that isn't a pop.
pub(crate) async fn run_alone(store: &Store, plan: &ValuePlan, mut memory: MemoryTracker) -> Resp {
    let reply = match plan.procedure() {
        Some(Procedure::Move(it)) if !is_one_slot(store, plan.keys()) => {
            it.run_across_slots(store).await
        }
        _ => {
            let plans = std::slice::from_ref(plan);
            let result = run_plans(store, plans, &[], &mut memory).await;
            result.map(|result| result.and_then(|mut it| it.replies.pop()).unwrap_or(Resp::Nil))
        }
    };
    reply.unwrap_or_else(|error| error)
}

/// Runs a pop on the first of these keys that has members. `None` if there is none.
pub(crate) async fn take_members(
    store: &Store,
    memory: &MemoryBudget,
    plan: &ValuePlan,
    pop: &Pop,
    sources: &[ValueKey],
) -> Option<Resp> {
    if !pop.takes_one() && is_one_slot(store, plan.keys()) {
        let reply = run_alone(store, plan, memory.tracker(MemoryCategory::Ports)).await;
        return Some(reply).filter(|reply| *reply != pop.nothing());
    }
    for source in sources {
        if let Some(reply) = pop.take_from(store, source).await.unwrap_or_else(Some) {
            return Some(reply);
        }
    }
    None
}

/// Runs one operation on a collection.
pub(super) async fn run_op(
    store: &Store,
    key: &ValueKey,
    op: CollectionOp,
) -> Result<OpResult, Resp> {
    store
        .run_with_all_pages(ValueStep::new(key.clone(), op.into()), REPLY_BYTES_MAX)
        .await?
        .try_into()
}

/// Whether no two keys are in different slots.
pub(crate) fn is_one_slot<'a>(store: &Store, keys: impl IntoIterator<Item = &'a ValueKey>) -> bool {
    let mut slots = keys.into_iter().map(|key| store.slot(key));
    slots.next().is_none_or(|first| slots.all(|slot| slot == first))
}
