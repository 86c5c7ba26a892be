//! Commands with many keys: reserves their memory, and plans them without occupying the thread.
use super::{ValueCall, ValuePlan};
use crate::commands::RedisCommand;
use crate::errors::{NO_MEMORY_FOR_REQUEST, SYNTAX};
use crate::resp::{Args, Resp};
use orbweb_ports::yield_if_due;
use orbweb_runtime::memory::{MemoryBudget, MemoryCategory, MemoryTracker};

/// Approximate memory for each key of a running command: its step, its outcome and its part of the reply.
const KEY_BYTES: usize = 640;
/// The number of keys that are planned at once. So many keys also need no reservation.
pub(crate) const CHUNK_KEYS: usize = 256;

/// Reserves the memory that running commands need for this many keys.
pub(crate) fn reserve_for_keys(memory: &MemoryBudget, keys: usize) -> Result<MemoryTracker, Resp> {
    let mut tracker = memory.tracker(MemoryCategory::Ports);
    let has_memory = keys <= CHUNK_KEYS || tracker.try_add(keys * KEY_BYTES);
    has_memory.then_some(tracker).ok_or(NO_MEMORY_FOR_REQUEST)
}

/// Builds the plan of a key-value command. If it has a step for each key, it is the concatenation of partial plans.
pub(crate) async fn plan_in_steps(
    command: &RedisCommand,
    call: &ValueCall<'_>,
) -> Result<ValuePlan, Resp> {
    let plan = command.planner()?;
    if command.key_count(call.args.len()) <= CHUNK_KEYS || !command.has_only_keys() {
        return ValuePlan::new(plan, call);
    }
    let mut whole = None;
    for chunk in call.args[1..].chunks(CHUNK_KEYS * command.args_per_key()) {
        let args: Args<'_> = call.args[..1].iter().chain(chunk).copied().collect();
        let ValuePlan::Steps(steps, reply_kind) = plan(&ValueCall { args: &args, ..*call })? else {
            return ValuePlan::new(plan, call);
        };
        let capacity = command.key_count(call.args.len());
        whole.get_or_insert_with(|| (Vec::with_capacity(capacity), reply_kind)).0.extend(steps);
        yield_if_due().await;
    }
    whole.map(|(steps, reply_kind)| ValuePlan::Steps(steps.into(), reply_kind)).ok_or(SYNTAX)
}
