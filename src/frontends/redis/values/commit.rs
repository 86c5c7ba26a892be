//! Runs steps under version guards, on keys in any slots. Each slot is one transaction. With several slots, all guards
//! are checked before the first write, and again with the steps of their slot.
use std::collections::BTreeMap;

use crate::errors::partial_error;
use crate::resp::Resp;
use orbweb_client::store::{Store, StoreError};
use orbweb_protocol::ids::Slot;
use orbweb_protocol::value::{
    StepOutcome, Transaction, ValueGuard, ValueKey, ValueState, ValueStep,
};

/// Maximum number of concurrent store requests per command.
pub(super) const CONCURRENT_REQUESTS_MAX: usize = 256;

const CHANGED_BETWEEN_SLOTS: Resp = Resp::static_error(
    "ERR another client changed a key between the writes to two slots; use the same {tag} to update keys atomically",
);

/// The outcome of a step, or why its slot didn't run it.
pub(super) type StepResult = Result<StepOutcome, Resp>;

/// The steps and guards of one slot.
#[derive(Default)]
struct SlotBatch {
    transaction: Transaction,
    /// The index of each step in the caller's list.
    indexes: Vec<usize>,
}

/// Returns the result of each step, or `None` if a guard failed before anything was written. After an outer `Err`, no
/// slot other than the first has run.
pub(super) async fn commit(
    store: &Store,
    guards: Vec<ValueGuard>,
    steps: Vec<ValueStep>,
) -> Result<Option<Vec<StepResult>>, Resp> {
    let mut results = vec![Err(CHANGED_BETWEEN_SLOTS); steps.len()];
    let mut batches = group_by_slot(store, guards, steps);
    let is_single_transaction = batches.len() == 1 && !results.is_empty();
    if !is_single_transaction && !guards_hold(store, &batches).await? {
        return Ok(None);
    }
    batches.retain(|batch| !batch.indexes.is_empty());
    // A moved value is written before its source is deleted. Otherwise all clients visit the slots in the same order,
    // so that clients with the same keys conflict in the first slot.
    batches.sort_by_key(|batch| {
        let Transaction { guards, steps } = &batch.transaction;
        (!steps.iter().any(|step| step.edit.may_grow()), guards.is_empty())
    });
    let has_several_slots = batches.len() > 1;
    for (position, SlotBatch { transaction, indexes }) in batches.into_iter().enumerate() {
        match store.run(transaction).await {
            Ok(Some(outcomes)) => {
                for (index, it) in indexes.into_iter().zip(outcomes) {
                    results[index] = Ok(it);
                }
            }
            Ok(None) if position == 0 => return Ok(None),
            Err(error) if position == 0 => {
                if has_several_slots && error == StoreError::OutcomeUnknown {
                    record_partial_write(store, &error.into());
                }
                return Err(error.into());
            }
            Ok(None) => break,
            Err(error) => {
                let not_run = results.iter_mut().filter(|result| result.is_err());
                for result in not_run {
                    *result = Err(error.into());
                }
                break;
            }
        }
    }
    if let Some(error) = results.iter().find_map(|result| result.as_ref().err()) {
        record_partial_write(store, error);
    }
    Ok(Some(results))
}

/// Logs and counts a write to several slots that has failed after it may have changed one.
pub(crate) fn record_partial_write(store: &Store, error: &Resp) {
    let error = if let Resp::Error(text) = error { text } else { "" };
    store.stats().partial_writes.add(1);
    if let Some(count) = store.throttle_log("partial_write") {
        tracing::warn!(error, count, "redis.partial_write");
    }
}

fn group_by_slot(store: &Store, guards: Vec<ValueGuard>, steps: Vec<ValueStep>) -> Vec<SlotBatch> {
    let mut batches = BTreeMap::<Slot, SlotBatch>::new();
    for guard in guards {
        batches.entry(store.slot(&guard.key)).or_default().transaction.guards.push(guard);
    }
    for (index, step) in steps.into_iter().enumerate() {
        let batch = batches.entry(store.slot(&step.key)).or_default();
        batch.transaction.steps.push(step);
        batch.indexes.push(index);
    }
    batches.into_values().collect()
}

async fn guards_hold(store: &Store, batches: &[SlotBatch]) -> Result<bool, Resp> {
    let guards: Vec<_> = batches.iter().flat_map(|batch| &batch.transaction.guards).collect();
    let keys = guards.iter().map(|guard| guard.key.clone()).collect();
    let (mut guards, mut hold) = (guards.into_iter(), true);
    let compare = |_, state: ValueState| {
        hold &= guards.next().is_some_and(|guard| !state.version.has_changed_since(&guard.version));
        Ok(())
    };
    read_keys(store, keys, false, compare).await?;
    Ok(hold)
}

/// Reads keys in concurrent batches, and passes each to the callback in order. Unless the caller `needs_bytes`, values
/// may be omitted.
pub(crate) async fn read_keys(
    store: &Store,
    keys: Vec<ValueKey>,
    needs_bytes: bool,
    mut on_read: impl FnMut(ValueKey, ValueState) -> Result<(), Resp>,
) -> Result<(), Resp> {
    for keys in keys.chunks(CONCURRENT_REQUESTS_MAX) {
        let mut reads = Vec::with_capacity(keys.len());
        for key in keys {
            reads.push(store.read_after(reads.last(), key.clone(), needs_bytes));
        }
        for (key, read) in keys.iter().zip(reads) {
            on_read(key.clone(), read.await?)?;
        }
    }
    Ok(())
}

/// The error of a command that has already written to other slots.
pub(super) fn partial_write_error(error: Resp) -> Resp {
    partial_error(error, "keys of other slots were written")
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweb_client::store::StoreError;

    #[test]
    fn a_partial_write_is_never_reported_as_retryable() {
        for error in [
            StoreError::Busy,
            StoreError::NoReplica,
            StoreError::NoMemory,
            StoreError::OutcomeUnknown,
        ] {
            let Resp::Error(text) = partial_write_error(error.into()) else {
                panic!("expected an error")
            };
            assert!(text.starts_with("ERR ") && !text.starts_with("ERR ERR"), "{text}");
        }
    }
}
