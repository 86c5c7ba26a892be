//! Runs steps under guards, on keys of any slots. One slot is one transaction. With several, all guards are checked
//! before the first write, and again with the steps of their slot.
use std::collections::BTreeMap;

use crate::protocol::ids::Slot;
use crate::protocol::value::{
    StepEnd, StepOutcome, Transaction, ValueGuard, ValueKey, ValueState, ValueStep,
};
use crate::redis::resp::Resp;
use crate::store::Store;

/// Requests of one command that are under way together.
pub(super) const REQUESTS_AT_ONCE: usize = 256;

const CHANGED_BETWEEN_SLOTS: Resp = Resp::fixed_error(
    "ERR another client changed a key between the writes to two slots; keys with the same {tag} change together",
);

/// The outcome of a step, or why its slot didn't run it.
pub(super) type StepResult = Result<StepOutcome, Resp>;

/// The steps and guards of one slot.
#[derive(Default)]
struct SlotShare {
    transaction: Transaction,
    /// The place of each step among all.
    places: Vec<usize>,
}

/// The result of each step; `None` if a guard didn't hold before anything was written. After an error of the whole, no
/// slot but the first has run.
pub(super) async fn commit(
    store: &Store,
    guards: Vec<ValueGuard>,
    steps: Vec<ValueStep>,
) -> Result<Option<Vec<StepResult>>, Resp> {
    let mut results = vec![Err(CHANGED_BETWEEN_SLOTS); steps.len()];
    let mut shares = by_slot(store, guards, steps);
    let is_one_run = shares.len() == 1 && !results.is_empty();
    if !is_one_run && !guards_hold(store, &shares).await? {
        return Ok(None);
    }
    shares.retain(|share| !share.places.is_empty());
    // A value that moves is written before it is deleted. Apart from that, all clients go through the slots in one order,
    // so that those with the same keys meet in the first.
    shares.sort_by_key(|share| {
        let Transaction { guards, steps } = &share.transaction;
        (!steps.iter().any(|step| step.edit.adds()), guards.is_empty())
    });
    for (turn, SlotShare { transaction, places }) in shares.into_iter().enumerate() {
        match store.run(transaction).await {
            Ok(Some(outcomes)) => {
                places.into_iter().zip(outcomes).for_each(|(at, it)| results[at] = Ok(it));
            }
            Ok(None) if turn == 0 => return Ok(None),
            Err(error) if turn == 0 => return Err(error.into()),
            Ok(None) => break,
            Err(error) => {
                let not_run = results.iter_mut().filter(|result| result.is_err());
                not_run.for_each(|result| *result = Err(error.into()));
                break;
            }
        }
    }
    Ok(Some(results))
}

fn by_slot(store: &Store, guards: Vec<ValueGuard>, steps: Vec<ValueStep>) -> Vec<SlotShare> {
    let mut shares = BTreeMap::<Slot, SlotShare>::new();
    for guard in guards {
        shares.entry(store.slot(&guard.key)).or_default().transaction.guards.push(guard);
    }
    for (at, step) in steps.into_iter().enumerate() {
        let share = shares.entry(store.slot(&step.key)).or_default();
        share.transaction.steps.push(step);
        share.places.push(at);
    }
    shares.into_values().collect()
}

async fn guards_hold(store: &Store, shares: &[SlotShare]) -> Result<bool, Resp> {
    let guards: Vec<_> = shares.iter().flat_map(|share| &share.transaction.guards).collect();
    let keys = guards.iter().map(|guard| guard.key.clone()).collect();
    let (mut guards, mut hold) = (guards.into_iter(), true);
    let compare = |_, state: ValueState| {
        hold &= guards.next().is_some_and(|guard| guard.version == state.version);
        Ok(())
    };
    read_keys(store, keys, compare).await?;
    Ok(hold)
}

/// Reads keys, many together, and hands each over in their order.
pub(in crate::redis) async fn read_keys(
    store: &Store,
    keys: Vec<ValueKey>,
    mut take: impl FnMut(ValueKey, ValueState) -> Result<(), Resp>,
) -> Result<(), Resp> {
    for keys in keys.chunks(REQUESTS_AT_ONCE) {
        let mut reads = Vec::with_capacity(keys.len());
        for key in keys {
            reads.push(store.read_behind(reads.last(), key.clone()));
        }
        for (key, read) in keys.iter().zip(reads) {
            take(key.clone(), read.await?)?;
        }
    }
    Ok(())
}

/// The outcome of a step that only reads.
pub(in crate::redis) fn outcome_of_read(state: ValueState) -> StepOutcome {
    StepOutcome { end: StepEnd::Done(0), before: state.value }
}

/// An error of a command that has written to other slots. It begins with `ERR`, because libraries repeat a command after
/// `TRYAGAIN`.
pub(super) fn in_part(error: Resp) -> Resp {
    let Resp::Error(text) = &error else { return error };
    let cause = text.strip_prefix("ERR ").unwrap_or(text);
    Resp::error(format!("ERR {cause} (keys of other slots were written)"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::StoreError;

    #[test]
    fn no_library_repeats_a_command_that_was_written_in_part() {
        for error in
            [StoreError::Busy, StoreError::NoReplica, StoreError::NoMemory, StoreError::Unknown]
        {
            let Resp::Error(text) = in_part(error.into()) else { panic!("an error stays one") };
            assert!(text.starts_with("ERR ") && !text.starts_with("ERR ERR"), "{text}");
        }
    }
}
