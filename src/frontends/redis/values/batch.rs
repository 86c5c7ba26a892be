//! Runs the plans of a transaction, or one multi-key plan. The operations on one slot are atomic. A slot is
//! *coupled* if it has a watched key, or a key of a multi-key read-modify-write plan. Coupled slots run first. All
//! other slots then run concurrently.
use std::collections::{BTreeMap, BTreeSet};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;

use super::commit::{
    CONCURRENT_REQUESTS_MAX, StepResult, commit, outcome_of_read, partial_write_error,
};
use super::{ConflictRetry, ValueOverlay, ValuePlan};
use crate::errors::{NO_MEMORY_FOR_REPLY, REPLY_BYTES_MAX, is_try_again, reply_too_large};
use crate::resp::Resp;
use orbweb_client::store::Store;
use orbweb_ports::yield_if_due;
use orbweb_protocol::ids::Slot;
use orbweb_protocol::value::{StepOutcome, ValueGuard, ValueKey, ValueStep};
use orbweb_runtime::memory::MemoryTracker;

/// The values that a batch returns need no reservation up to this total size.
const FREE_VALUE_BYTES_MAX: usize = 64 << 10;

/// The results of a batch of plans.
pub(crate) struct PlanReplies {
    /// The reply of each plan.
    pub replies: Vec<Resp>,
    /// The first error that kept the cluster from executing a part of the plans.
    pub failure: Option<Resp>,
    /// The keys that are known to have been written.
    pub written: Vec<ValueKey>,
}

/// An operation: the smallest part of a plan that can run on its own.
#[derive(Clone, Copy)]
enum Op<'a> {
    Step(&'a ValueStep),
    ReadModifyWrite(&'a ValuePlan),
}

#[derive(Clone)]
enum OpResult {
    Step(StepOutcome),
    /// The reply, and those of the plan's keys that have been written so far.
    ReadModifyWrite(Resp, Vec<ValueKey>),
    Failed(Resp),
}

/// Operations that run together.
#[derive(Default)]
struct OpGroup<'a> {
    ops: Vec<Op<'a>>,
    /// The index of each operation in the whole batch.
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
    let mut op_results = OpResults::new(groups.values().map(|group| group.ops.len()).sum());
    let coupled = groups.remove(&None).unwrap_or_default();
    match coupled.run(store, watched).await {
        Ok(None) => return Ok(None),
        Err(error) if !watched.is_empty() => return Err(error),
        result => op_results.record(&coupled, result, memory),
    }
    // Each result is recorded when it arrives, so that values beyond the limits are dropped at once.
    let (mut groups, mut running) = (groups.into_values(), FuturesUnordered::new());
    loop {
        for group in groups.by_ref().take(CONCURRENT_REQUESTS_MAX - running.len()) {
            running.push(async move { (group.run(store, &[]).await, group) });
        }
        let Some((result, group)) = running.next().await else { break };
        op_results.record(&group, result, memory);
        yield_if_due().await;
    }
    Ok(Some(op_results.into_replies(plans).await))
}

/// Groups the operations by slot. Those on coupled slots are grouped under `None`.
async fn group_by_slot<'a>(
    store: &Store,
    plans: &'a [ValuePlan],
    watched: &[ValueGuard],
) -> BTreeMap<Option<Slot>, OpGroup<'a>> {
    let mut coupled: BTreeSet<_> = watched.iter().map(|guard| store.slot(&guard.key)).collect();
    let mut ops = Vec::new();
    for plan in plans {
        match plan {
            ValuePlan::Steps(steps, _) => ops.extend(steps.iter().map(Op::Step)),
            ValuePlan::ReadModifyWrite(keys, _) if keys.is_empty() => {}
            ValuePlan::ReadModifyWrite(keys, _) => {
                coupled.extend(keys.iter().filter(|_| keys.len() > 1).map(|key| store.slot(key)));
                ops.push(Op::ReadModifyWrite(plan));
            }
        }
    }
    let mut groups = BTreeMap::<_, OpGroup<'_>>::new();
    for (index, op) in ops.into_iter().enumerate() {
        let slot = op.keys().first().map(|key| store.slot(key));
        let group = groups.entry(slot.filter(|slot| !coupled.contains(slot))).or_default();
        group.ops.push(op);
        group.indexes.push(index);
        yield_if_due().await;
    }
    groups
}

impl<'a> Op<'a> {
    fn keys(self) -> &'a [ValueKey] {
        match self {
            Self::Step(step) => std::slice::from_ref(&step.key),
            Self::ReadModifyWrite(ValuePlan::ReadModifyWrite(keys, _)) => keys,
            Self::ReadModifyWrite(ValuePlan::Steps(..)) => &[],
        }
    }

    fn step(&self) -> Option<ValueStep> {
        if let Self::Step(step) = self { Some((*step).clone()) } else { None }
    }

    fn run_on(self, values: &mut ValueOverlay) -> OpResult {
        match self {
            Self::Step(step) => OpResult::Step(values.run(step)),
            Self::ReadModifyWrite(plan) => {
                let reply = plan.run_on(values);
                let written = plan.keys().filter(|key| values.has_written(key));
                OpResult::ReadModifyWrite(reply, written.cloned().collect())
            }
        }
    }
}

/// The result of each operation in a group; `None` if a watched key has changed.
type GroupResult = Result<Option<Vec<OpResult>>, Resp>;

impl OpGroup<'_> {
    async fn run(&self, store: &Store, watched: &[ValueGuard]) -> GroupResult {
        let steps: Option<Vec<_>> = self.ops.iter().map(Op::step).collect();
        match steps {
            Some(steps) if watched.is_empty() && steps.len() == 1 && !steps[0].writes() => {
                let state =
                    store.read_after(None, steps[0].key.clone(), steps[0].return_previous).await?;
                Ok(Some(vec![OpResult::Step(outcome_of_read(state))]))
            }
            Some(steps) => {
                let to_result = |it: StepResult| it.map_or_else(OpResult::Failed, OpResult::Step);
                let results = commit(store, watched.to_vec(), steps).await?;
                Ok(results.map(|results| results.into_iter().map(to_result).collect()))
            }
            None => Box::pin(self.run_on_overlay(store, watched)).await,
        }
    }

    async fn run_on_overlay(&self, store: &Store, watched: &[ValueGuard]) -> GroupResult {
        let mut keys: Vec<_> = watched.iter().map(|guard| &guard.key).collect();
        self.ops.iter().for_each(|op| keys.extend(op.keys()));
        let mut retry = ConflictRetry::default();
        loop {
            let mut values = ValueOverlay::default();
            values.load(store, keys.clone()).await?;
            if !watched.iter().all(|guard| values.satisfies(guard)) {
                return Ok(None);
            }
            let mut op_results = Vec::with_capacity(self.ops.len());
            for op in &self.ops {
                values.check_size()?;
                op_results.push(op.run_on(&mut values));
                yield_if_due().await;
            }
            if values.commit(store).await? {
                return Ok(Some(op_results));
            }
            retry.backoff().await?;
        }
    }
}

/// The results of all operations, in order.
struct OpResults {
    op_results: Vec<OpResult>,
    /// The total size of the values in the results.
    bytes: usize,
    written: Vec<ValueKey>,
}

impl OpResults {
    fn new(ops: usize) -> Self {
        Self { op_results: vec![OpResult::Failed(Resp::Nil); ops], bytes: 0, written: Vec::new() }
    }

    fn record(&mut self, group: &OpGroup<'_>, result: GroupResult, memory: &mut MemoryTracker) {
        let op_results =
            result.unwrap_or_else(|error| Some(vec![OpResult::Failed(error); group.ops.len()]));
        let ops = group.indexes.iter().zip(&group.ops);
        for ((index, op), mut op_result) in ops.zip(op_results.into_iter().flatten()) {
            match (op, &mut op_result) {
                (Op::Step(step), OpResult::Step(it)) if step.writes() && it.is_done() => {
                    self.written.push(step.key.clone());
                }
                (_, OpResult::ReadModifyWrite(_, written)) => self.written.append(written),
                _ => {}
            }
            if let OpResult::Step(StepOutcome { previous: Some(value), .. }) = &op_result {
                self.bytes += value.bytes.len();
                if self.bytes > REPLY_BYTES_MAX && !value.bytes.is_empty() {
                    op_result = OpResult::Failed(reply_too_large());
                } else if self.bytes > FREE_VALUE_BYTES_MAX
                    && !value.bytes.is_empty()
                    && !memory.try_add(value.bytes.len())
                {
                    op_result = OpResult::Failed(NO_MEMORY_FOR_REPLY);
                }
            }
            self.op_results[*index] = op_result;
        }
    }

    async fn into_replies(self, plans: &[ValuePlan]) -> PlanReplies {
        let failure = self.op_results.iter().find_map(|op_result| match op_result {
            OpResult::Failed(error) => Some(error.clone()),
            _ => None,
        });
        let mut op_results = self.op_results.into_iter();
        let mut replies = Vec::with_capacity(plans.len());
        for plan in plans {
            replies.push(build_reply(plan, &mut op_results));
            yield_if_due().await;
        }
        PlanReplies { replies, failure, written: self.written }
    }
}

/// Builds the reply of a plan from the next results of the iterator.
fn build_reply(plan: &ValuePlan, op_results: &mut impl Iterator<Item = OpResult>) -> Resp {
    if plan.keys().next().is_none() {
        return plan.run_on(&mut ValueOverlay::default());
    }
    let (mut outcomes, mut final_reply) = (Vec::new(), None);
    let ops = if let ValuePlan::Steps(steps, _) = plan { steps.len() } else { 1 };
    for op_result in op_results.take(ops) {
        match op_result {
            OpResult::Step(outcome) => outcomes.push(outcome),
            OpResult::ReadModifyWrite(reply, _) | OpResult::Failed(reply) => {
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
