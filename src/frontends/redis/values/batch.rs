//! Runs the plans of a transaction, or one multi-key plan. The operations on one slot are atomic. A slot is
//! *coupled* if it has a watched key, or a key of a read-modify-write plan on several slots. Coupled slots run first. All
//! other slots then run concurrently.
use std::collections::{BTreeMap, BTreeSet};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;

use super::commit::{
    CONCURRENT_REQUESTS_MAX, StepResult, commit, partial_write_error, record_partial_write,
};
use super::{ConflictRetry, PartResult, PlanPart, ValueOverlay, ValuePlan, is_one_slot, run_parts};
use crate::errors::{NO_MEMORY_FOR_REPLY, REPLY_BYTES_MAX, is_try_again, reply_too_large};
use crate::remote::{RemoteReply, Work, run_at_owner};
use crate::resp::Resp;
use orbweb_client::store::{Store, StoreError};
use orbweb_ports::yield_if_due;
use orbweb_protocol::ids::Slot;
use orbweb_protocol::value::{
    STEP_OVERHEAD_BYTES, TRANSACTION_BYTES_MAX, ValueEdit, ValueGuard, ValueKey, ValueState,
    ValueStep,
};
use orbweb_runtime::memory::MemoryTracker;
use orbweb_runtime::offload::offload;

/// The values that a batch returns need no reservation up to this total size.
const FREE_VALUE_BYTES_MAX: usize = 64 << 10;
/// Commands on an overlay up to this size run on the connection's thread.
const INLINE_BYTES_MAX: usize = 64 << 10;
/// The same for the number of their parts.
const INLINE_PARTS_MAX: usize = 8;

/// The results of a batch of plans.
pub(crate) struct PlanReplies {
    /// The reply of each plan.
    pub replies: Vec<Resp>,
    /// The first error that kept the cluster from executing a part of the plans.
    pub failure: Option<Resp>,
    /// The keys that are known to have been written.
    pub written: Vec<ValueKey>,
}

/// How a command runs that is alone in its slot, and too large for one request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LargeCommand {
    /// In several requests, between which other clients can write.
    InSteps,
    /// At the owner, while the other writes to the slot wait.
    Atomic,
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
    large: LargeCommand,
    memory: &mut MemoryTracker,
) -> Result<Option<PlanReplies>, Resp> {
    let mut groups = group_by_slot(store, plans, watched).await;
    let mut results = BatchResults::new(groups.values().map(|group| group.parts.len()).sum());
    let has_several_groups = groups.len() > 1;
    let coupled = groups.remove(&None).unwrap_or_default();
    match coupled.run(store, watched, large).await {
        Ok(None) => return Ok(None),
        Err(error) if !watched.is_empty() => return Err(error),
        result => results.record(&coupled, result, memory),
    }
    // Each result is recorded when it arrives, so that values beyond the limits are dropped at once.
    let (mut groups, mut running) = (groups.into_values(), FuturesUnordered::new());
    loop {
        for group in groups.by_ref().take(CONCURRENT_REQUESTS_MAX - running.len()) {
            running.push(async move { (group.run(store, &[], large).await, group) });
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
type GroupResult = Result<Option<Vec<PartResult>>, Resp>;

impl PartGroup {
    async fn run(&self, store: &Store, watched: &[ValueGuard], large: LargeCommand) -> GroupResult {
        let may_split = |step: &ValueStep| {
            large == LargeCommand::InSteps || !matches!(step.edit, ValueEdit::Collection(_))
        };
        let step = |part: &PlanPart| {
            if let PlanPart::Step(step) = part { Some(step.clone()) } else { None }
        };
        match self.parts.iter().map(step).collect::<Option<Vec<_>>>() {
            Some(mut steps) if watched.is_empty() && steps.len() == 1 && may_split(&steps[0]) => {
                Ok(Some(vec![PartResult::Step(
                    store.run_in_parts(steps.remove(0), REPLY_BYTES_MAX).await?,
                )]))
            }
            Some(steps) => match run_steps(store, watched, steps).await {
                Some(result) => result,
                None => Box::pin(self.read_modify_write(store, watched)).await,
            },
            None => Box::pin(self.read_modify_write(store, watched)).await,
        }
    }

    async fn read_modify_write(&self, store: &Store, watched: &[ValueGuard]) -> GroupResult {
        let keys = self
            .parts
            .iter()
            .flat_map(PlanPart::keys)
            .chain(watched.iter().map(|guard| &guard.key));
        let keys: Vec<_> = keys.cloned().collect();
        let layout = store.layout().await?;
        if is_one_slot(store, &keys) {
            let work = Work::Parts(self.parts.clone());
            match run_at_owner(store, &layout, &keys, work, watched.to_vec()).await? {
                RemoteReply::Parts(results) => return Ok(Some(results)),
                RemoteReply::WatchedKeyChanged => return Ok(None),
                RemoteReply::Failed(error) => return Err(error),
                _ => {}
            }
        }
        let mut retry = ConflictRetry::default();
        loop {
            let mut values = ValueOverlay::default();
            values.load(store, &keys).await?;
            if !watched.iter().all(|guard| values.satisfies(guard)) {
                return Ok(None);
            }
            let is_small =
                values.size_bytes() <= INLINE_BYTES_MAX && self.parts.len() <= INLINE_PARTS_MAX;
            let (parts, layout) = (self.parts.clone(), layout.clone());
            let run = move || match run_parts(parts, &layout.current, &mut values, |_, _| {
                Err(RemoteReply::Declined)
            }) {
                Ok(results) => Ok((results, values)),
                Err(RemoteReply::Failed(error)) => Err(error),
                Err(_) => Err(StoreError::LayoutChanged.into()),
            };
            let failed = |_| Resp::error("ERR the node couldn't run the command; see its log");
            let (results, values) =
                if is_small { run() } else { offload(run).await.map_err(failed)? }?;
            if values.commit(store).await? {
                return Ok(Some(results));
            }
            retry.backoff().await?;
        }
    }
}

/// Runs steps in one request for each slot. `None` if they are in one slot, and too large for that.
async fn run_steps(
    store: &Store,
    watched: &[ValueGuard],
    steps: Vec<ValueStep>,
) -> Option<GroupResult> {
    let keys = || watched.iter().map(|guard| &guard.key).chain(steps.iter().map(|step| &step.key));
    let is_one_slot = !steps.is_empty() && is_one_slot(store, keys());
    if is_one_slot
        && watched.is_empty()
        && steps.iter().all(|step| step.edit == ValueEdit::ReadOnly)
    {
        let needs_bytes = steps.iter().any(|step| step.return_previous);
        match read_together(store, keys().cloned().collect(), needs_bytes).await {
            Ok(states) => {
                let to_result = |(step, mut state): (&ValueStep, ValueState)| {
                    PartResult::Step(step.run(&mut state.value))
                };
                return Some(Ok(Some(steps.iter().zip(states).map(to_result).collect())));
            }
            Err(StoreError::TooLarge) => return None,
            Err(error) => return Some(Err(error.into())),
        }
    }
    let guard_bytes = watched.iter().map(|guard| guard.key.name().len() + STEP_OVERHEAD_BYTES);
    if is_one_slot
        && steps.iter().map(ValueStep::size_bytes).chain(guard_bytes).sum::<usize>()
            > TRANSACTION_BYTES_MAX
    {
        return None;
    }
    let to_result = |it: StepResult| it.map_or_else(PartResult::Failed, PartResult::Step);
    match commit(store, watched.to_vec(), steps).await {
        Err(error) if is_one_slot && error == StoreError::TooLarge.into() => None,
        result => {
            Some(result.map(|results| results.map(|it| it.into_iter().map(to_result).collect())))
        }
    }
}

/// Reads keys of one slot at one moment. If one response can't carry their values, these are read one by one. That
/// still fails with [`StoreError::TooLarge`] if one of them changes meanwhile.
async fn read_together(
    store: &Store,
    keys: Vec<ValueKey>,
    needs_bytes: bool,
) -> Result<Vec<ValueState>, StoreError> {
    let mut states = match store.read_many(keys.clone(), needs_bytes).await {
        Err(StoreError::TooLarge) if needs_bytes => store.read_many(keys.clone(), false).await?,
        result => return result,
    };
    let is_string = |state: &ValueState| state.value.as_ref().is_some_and(|it| it.kind().is_none());
    let mut omitted: Vec<_> =
        keys.into_iter().zip(&mut states).filter(|(_, it)| is_string(it)).collect();
    let bytes = omitted.iter().filter_map(|(_, it)| it.omitted_bytes).map(u64::from);
    if bytes.sum::<u64>() > REPLY_BYTES_MAX as u64 {
        return Err(StoreError::TooLarge);
    }
    for chunk in omitted.chunks_mut(CONCURRENT_REQUESTS_MAX) {
        let reads: Vec<_> = chunk.iter().map(|(key, _)| store.read(key.clone())).collect();
        for (read, (_, state)) in reads.into_iter().zip(chunk) {
            let with_bytes = read.await?;
            if with_bytes.version.has_changed_since(&state.version) {
                return Err(StoreError::TooLarge);
            }
            **state = with_bytes;
        }
    }
    Ok(states)
}

/// The results of all parts, in order.
struct BatchResults {
    results: Vec<PartResult>,
    /// The total size of the values in the results.
    bytes: usize,
    written: Vec<ValueKey>,
}

impl BatchResults {
    fn new(parts: usize) -> Self {
        Self { results: vec![PartResult::Failed(Resp::Nil); parts], bytes: 0, written: Vec::new() }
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
            if let PartResult::Step(outcome) = &part_result
                && let bytes @ 1.. = outcome.returned_bytes()
            {
                self.bytes += bytes;
                if self.bytes > REPLY_BYTES_MAX {
                    part_result = PartResult::Failed(reply_too_large());
                } else if self.bytes > FREE_VALUE_BYTES_MAX && !memory.try_add(bytes) {
                    part_result = PartResult::Failed(NO_MEMORY_FOR_REPLY);
                }
            }
            self.results[*index] = part_result;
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
            replies.push(build_reply(plan, &mut results));
            yield_if_due().await;
        }
        PlanReplies { replies, failure, written: self.written }
    }
}

/// Builds the reply of a plan from the next results of the iterator.
pub(crate) fn build_reply(
    plan: &ValuePlan,
    results: &mut impl Iterator<Item = PartResult>,
) -> Resp {
    if plan.keys().next().is_none() {
        return plan.run_on(&mut ValueOverlay::default());
    }
    let (mut outcomes, mut final_reply) = (Vec::new(), None);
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
