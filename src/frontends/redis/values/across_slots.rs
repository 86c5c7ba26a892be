//! Runs parts whose keys, or watched keys, are in several slots. That isn't atomic: see `commit.rs`.
use super::batch::GroupResult;
use super::commit::{StepResult, commit};
use super::parts::as_steps;
use super::route::keys_of;
use super::{ConflictRetry, PartResult, PlanPart, ValueOverlay, run_parts};
use crate::remote::RemoteReply;
use crate::resp::Resp;
use orbweb_client::store::{Store, StoreError};
use orbweb_protocol::value::ValueGuard;
use orbweb_runtime::offload::offload;

/// Commands on an overlay up to this size run on the connection's thread.
const INLINE_BYTES_MAX: usize = 64 << 10;
/// The same for the number of their parts.
const INLINE_PARTS_MAX: usize = 8;

pub(super) async fn run(store: &Store, parts: &[PlanPart], watched: &[ValueGuard]) -> GroupResult {
    let Some(steps) = as_steps(parts) else {
        return read_modify_write(store, parts, watched).await;
    };

    let results = commit(store, watched.to_vec(), steps).await?;
    let to_part = |result: StepResult| result.map_or_else(PartResult::Failed, PartResult::Step);
    Ok(results.map(|results| results.into_iter().map(to_part).collect()))
}

/// Reads the keys, computes on this node, and writes the results unless a key has changed meanwhile.
pub(super) async fn read_modify_write(
    store: &Store,
    parts: &[PlanPart],
    watched: &[ValueGuard],
) -> GroupResult {
    let keys: Vec<_> = keys_of(parts, watched).cloned().collect();
    let layout = store.layout().await?;

    let mut retry = ConflictRetry::default();
    loop {
        let mut values = ValueOverlay::default();
        values.load(store, &keys).await?;
        if !watched.iter().all(|guard| values.satisfies(guard)) {
            return Ok(None);
        }

        let is_small = values.size_bytes() <= INLINE_BYTES_MAX && parts.len() <= INLINE_PARTS_MAX;
        let (parts, layout) = (parts.to_vec(), layout.clone());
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
