//! Runs the steps of one slot as one request to its owner.
use super::PartResult;
use super::commit::CONCURRENT_REQUESTS_MAX;
use crate::errors::REPLY_BYTES_MAX;
use orbweb_client::store::{Store, StoreError};
use orbweb_protocol::value::{Transaction, ValueEdit, ValueGuard, ValueKey, ValueState, ValueStep};

/// Returns `None` if a watched key has changed. Fails with [`StoreError::TooLarge`], and has no effect, if the steps
/// find more data than one request may handle.
pub(super) async fn run(
    store: &Store,
    steps: Vec<ValueStep>,
    watched: &[ValueGuard],
) -> Result<Option<Vec<PartResult>>, StoreError> {
    let outcomes = match (&steps[..], watched) {
        ([], []) => Vec::new(),
        ([step], []) if !step.writes() => {
            let outcome = store.read_step(step).await?;
            if outcome.rest().is_some() {
                return Err(StoreError::TooLarge);
            }
            vec![outcome]
        }
        (_, []) if steps.iter().all(|step| step.edit == ValueEdit::ReadOnly) => {
            let keys = steps.iter().map(|step| step.key.clone()).collect();
            let needs_bytes = steps.iter().any(|step| step.return_previous);
            let states = read_together(store, keys, needs_bytes).await?;
            steps.iter().zip(states).map(|(step, mut state)| step.run(&mut state.value)).collect()
        }
        _ => {
            match store.run(Transaction { guards: watched.to_vec(), steps: steps.into() }).await? {
                Some(outcomes) => outcomes.into_vec(),
                None => return Ok(None),
            }
        }
    };
    Ok(Some(outcomes.into_iter().map(PartResult::Step).collect()))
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
