//! Runs the plans of a transaction, or one multi-key plan. The operations on one slot are atomic. A slot is
//! *coupled* if it has a watched key, or a key of a read-modify-write plan on several slots. Coupled slots run first. All
//! other slots then run concurrently.
//!
//! A batch that only reads drops the values beyond its limits. One that writes may have deleted them, so it returns all
//! that it gets, and starts no further slot when the memory is used up.
use std::collections::{BTreeMap, BTreeSet};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;

use super::commit::{CONCURRENT_REQUESTS_MAX, partial_write_error, record_partial_write};
use super::parts::as_steps;
use super::reply::string;
use super::route::{Route, keys_of};
use super::{
    PartResult, PlanPart, ReplyKind, ValueOverlay, ValuePlan, across_slots, is_one_slot, one_step,
};
use crate::errors::{NO_MEMORY_FOR_REPLY, REPLY_BYTES_MAX, is_try_again, reply_too_large};
use crate::remote::{DECLINED, run_parts_at_owner};
use crate::resp::Resp;
use orbweb_client::store::{Store, StoreError};
use orbweb_ports::yield_if_due;
use orbweb_protocol::ids::Slot;
use orbweb_protocol::value::{ValueGuard, ValueKey};
use orbweb_runtime::memory::MemoryTracker;

/// The values that a batch returns need no reservation up to this total size.
const FREE_VALUE_BYTES_MAX: usize = 64 << 10;
/// How many slots may return values to a batch that writes at the same time. Their results can exceed the memory budget.
const RETURNING_SLOTS_MAX: usize = 16;

/// The results of a batch of plans.
pub(crate) struct PlanReplies {
    /// The reply of each plan.
    pub replies: Vec<Resp>,
    /// The first error that kept the cluster from executing a part of the plans.
    pub failure: Option<Resp>,
    /// The keys that are known to have been written.
    pub written: Vec<ValueKey>,
}

/// Parts of plans that run together.
#[derive(Default)]
struct PartGroup {
    parts: Vec<PlanPart>,
    /// The index of each part in the whole batch.
    indexes: Vec<usize>,
}

/// Runs the plans. Returns `None` and writes nothing if a watched key has changed. The values that they return are
/// charged to `memory`.
pub(crate) async fn run_plans(
    store: &Store,
    plans: &[ValuePlan],
    watched: &[ValueGuard],
    memory: &mut MemoryTracker,
) -> Result<Option<PlanReplies>, Resp> {
    let mut groups = group_by_slot(store, plans, watched).await;
    let parts = || groups.values().flat_map(|group| &group.parts);
    let mut results = BatchResults::new(parts().count(), parts().any(PlanPart::may_write));
    let returning = groups.values().filter(|it| it.parts.iter().any(PlanPart::may_return_data));
    let running_max = match results.may_write && returning.count() > RETURNING_SLOTS_MAX {
        true => RETURNING_SLOTS_MAX,
        false => CONCURRENT_REQUESTS_MAX,
    };

    let has_several_groups = groups.len() > 1;
    let coupled = groups.remove(&None).unwrap_or_default();
    match coupled.run(store, watched).await {
        Ok(None) => return Ok(None),
        Err(error) if !watched.is_empty() => return Err(error),
        result => results.record(&coupled, result, memory),
    }

    // Each result is recorded when it arrives, so that values beyond the limits are dropped at once.
    let (mut groups, mut running) = (groups.into_values(), FuturesUnordered::new());
    loop {
        if results.may_write && is_memory_exhausted(memory) {
            for group in groups.by_ref() {
                results.record(&group, Err(NO_MEMORY_FOR_REPLY), memory);
            }
        }
        for group in groups.by_ref().take(running_max - running.len()) {
            running.push(async move { (group.run(store, &[]).await, group) });
        }
        let Some((result, group)) = running.next().await else { break };
        results.record(&group, result, memory);
        yield_if_due().await;
    }

    let replies = results.into_replies(plans).await;
    if let Some(error) =
        replies.failure.as_ref().filter(|_| has_several_groups && !replies.written.is_empty())
    {
        record_partial_write(store, error);
    }
    Ok(Some(replies))
}

/// Whether a transaction holds so many replies that it must run nothing that returns more.
pub(crate) fn is_memory_exhausted(replies: &mut MemoryTracker) -> bool {
    replies.bytes() > REPLY_BYTES_MAX as u64 && !replies.is_within_capacity()
}

/// Groups the parts by slot. Those on coupled slots are grouped under `None`.
async fn group_by_slot(
    store: &Store,
    plans: &[ValuePlan],
    watched: &[ValueGuard],
) -> BTreeMap<Option<Slot>, PartGroup> {
    let mut coupled: BTreeSet<_> = watched.iter().map(|guard| store.slot(&guard.key)).collect();
    for plan in plans {
        if let ValuePlan::ReadModifyWrite(keys, _) = plan
            && !is_one_slot(store, keys)
        {
            coupled.extend(keys.iter().map(|key| store.slot(key)));
        }
    }
    let mut groups = BTreeMap::<_, PartGroup>::new();
    for (index, part) in plans.iter().flat_map(parts_of).enumerate() {
        let slot = part.keys().first().map(|key| store.slot(key));
        let group = groups.entry(slot.filter(|slot| !coupled.contains(slot))).or_default();
        group.parts.push(part);
        group.indexes.push(index);
        yield_if_due().await;
    }
    groups
}

pub(crate) fn parts_of(plan: &ValuePlan) -> impl Iterator<Item = PlanPart> {
    let (steps, command) = match plan {
        ValuePlan::Steps(steps, _) => (&steps[..], None),
        ValuePlan::ReadModifyWrite(keys, _) if keys.is_empty() => (&[][..], None),
        ValuePlan::ReadModifyWrite(keys, it) => {
            (&[][..], Some(PlanPart::Command(it.call.clone(), keys.clone())))
        }
    };
    steps.iter().cloned().map(PlanPart::Step).chain(command)
}

/// The result of each part in a group; `None` if a watched key has changed.
pub(super) type GroupResult = Result<Option<Vec<PartResult>>, Resp>;

impl PartGroup {
    async fn run(&self, store: &Store, watched: &[ValueGuard]) -> GroupResult {
        match Route::of(&self.parts, watched, |key| store.slot(key)) {
            Route::OneStep => {
                match one_step::run(store, as_steps(&self.parts).unwrap_or_default(), watched).await
                {
                    // Only the owner knows how much a step reads or removes.
                    Err(StoreError::TooLarge) => Box::pin(self.run_at_owner(store, watched)).await,
                    // A read needs memory only to move its keys, so they are still in several slots.
                    Err(StoreError::NoMemory) if watched.is_empty() && self.only_reads_keys() => {
                        Box::pin(across_slots::read_modify_write(store, &self.parts, &[])).await
                    }
                    result => Ok(result?),
                }
            }
            Route::AtOwner => Box::pin(self.run_at_owner(store, watched)).await,
            Route::AcrossSlots => Box::pin(across_slots::run(store, &self.parts, watched)).await,
        }
    }

    fn only_reads_keys(&self) -> bool {
        self.parts.iter().all(|part| matches!(part, PlanPart::Step(step) if !step.writes()))
    }

    async fn run_at_owner(&self, store: &Store, watched: &[ValueGuard]) -> GroupResult {
        let keys: Vec<_> = keys_of(&self.parts, watched).cloned().collect();
        match run_parts_at_owner(store, &keys, self.parts.clone(), watched.to_vec()).await {
            Err(error) if error == DECLINED => {
                across_slots::read_modify_write(store, &self.parts, watched).await
            }
            result => result,
        }
    }
}

/// The results of all parts, in order.
struct BatchResults {
    results: Vec<PartResult>,
    /// The total size of the values in the results.
    bytes: usize,
    may_write: bool,
    written: Vec<ValueKey>,
}

impl BatchResults {
    fn new(parts: usize, may_write: bool) -> Self {
        let results = vec![PartResult::Failed(Resp::Nil); parts];
        Self { results, bytes: 0, may_write, written: Vec::new() }
    }

    fn record(&mut self, group: &PartGroup, result: GroupResult, memory: &mut MemoryTracker) {
        let results =
            result.unwrap_or_else(|error| Some(vec![PartResult::Failed(error); group.parts.len()]));
        let parts = group.indexes.iter().zip(&group.parts);
        for ((index, part), mut part_result) in parts.zip(results.into_iter().flatten()) {
            match (part, &mut part_result) {
                (PlanPart::Step(step), PartResult::Step(it)) if step.writes() && it.is_done() => {
                    self.written.push(step.key.clone());
                }
                (_, PartResult::Command(_, written)) => self.written.append(written),
                _ => {}
            }

            let is_error = matches!(part_result, PartResult::Failed(_));
            let charged = self.charge(if is_error { 0 } else { part_result.size_bytes() }, memory);
            self.results[*index] = charged.map_or_else(PartResult::Failed, |()| part_result);
        }
    }

    /// Counts the bytes that a part returns. Only a batch that writes nothing may refuse them.
    fn charge(&mut self, bytes: usize, memory: &mut MemoryTracker) -> Result<(), Resp> {
        self.bytes += bytes;
        if bytes == 0 || self.bytes <= FREE_VALUE_BYTES_MAX {
            Ok(())
        } else if self.may_write {
            memory.add(bytes);
            Ok(())
        } else if self.bytes > REPLY_BYTES_MAX {
            Err(reply_too_large(REPLY_BYTES_MAX))
        } else {
            memory.try_add(bytes).then_some(()).ok_or(NO_MEMORY_FOR_REPLY)
        }
    }

    async fn into_replies(self, plans: &[ValuePlan]) -> PlanReplies {
        let failure = self.results.iter().find_map(|part_result| match part_result {
            PartResult::Failed(error) => Some(error.clone()),
            _ => None,
        });
        let mut results = self.results.into_iter();
        let mut replies = Vec::with_capacity(plans.len());
        for plan in plans {
            replies.push(match plan {
                // A slot that has failed must not hide the values that another one has deleted.
                ValuePlan::Steps(steps, ReplyKind::Values) if !self.written.is_empty() => {
                    Resp::Array(results.by_ref().take(steps.len()).map(value_or_error).collect())
                }
                _ => build_reply(plan, &mut results),
            });
            yield_if_due().await;
        }
        PlanReplies { replies, failure, written: self.written }
    }
}

/// One item of the reply to `MGET`.
fn value_or_error(result: PartResult) -> Resp {
    match result {
        PartResult::Step(outcome) => string(outcome.previous).into(),
        PartResult::Failed(error) => error,
        PartResult::Command(..) | PartResult::Script(_) => StoreError::OutcomeUnknown.into(),
    }
}

/// Builds the reply of a plan from the next results of the iterator.
pub(crate) fn build_reply(
    plan: &ValuePlan,
    results: &mut impl Iterator<Item = PartResult>,
) -> Resp {
    match plan {
        ValuePlan::ReadModifyWrite(keys, _) if keys.is_empty() => {
            return plan.run_on(&mut ValueOverlay::default());
        }
        ValuePlan::Steps(steps, reply_kind) if steps.len() == 1 => {
            return match results.next() {
                Some(PartResult::Step(outcome)) => reply_kind.build(std::iter::once(outcome)),
                Some(PartResult::Failed(error)) => error,
                _ => Resp::Nil,
            };
        }
        _ => {}
    }

    let mut outcomes = Vec::new();
    let mut final_reply = None;
    let parts = if let ValuePlan::Steps(steps, _) = plan { steps.len() } else { 1 };
    for part_result in results.take(parts) {
        match part_result {
            PartResult::Step(outcome) => outcomes.push(outcome),
            PartResult::Script(effects) => final_reply = Some(effects.reply),
            PartResult::Command(reply, _) | PartResult::Failed(reply) => {
                // Prefer other errors to `TRYAGAIN`: if one slot refused, the outcome in another may still be unknown.
                final_reply = final_reply.filter(|first| !is_try_again(first)).or(Some(reply));
            }
        }
    }
    match (plan, final_reply) {
        (ValuePlan::Steps(_, reply_kind), None) => reply_kind.build(outcomes.into_iter()),
        (ValuePlan::Steps(steps, _), Some(error)) if steps[0].writes() && !outcomes.is_empty() => {
            partial_write_error(error)
        }
        (_, final_reply) => final_reply.unwrap_or(Resp::Nil),
    }
}
