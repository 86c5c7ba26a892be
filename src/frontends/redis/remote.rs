//! Runs scripts and read-modify-write commands on the node that owns the slot of their keys. Other writes to the slot
//! wait meanwhile, so nothing conflicts, and no collection crosses a link. This is the sender's side; `runner.rs` is the
//! owner's. Only a script that turns out to need another slot is run by the sender instead.
mod batcher;
mod owned_slot;
mod runner;
#[cfg(test)]
mod tests;

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::resp::Resp;
use super::script::{RemoteCall, ScriptEffects};
use super::values::{ConflictRetry, PartResult, PlanPart};
pub(crate) use batcher::{BATCH_BYTES, BATCH_LEN_MAX, JobBatcher};
use orbweb_client::store::{Store, StoreError, Withdrawal};
use orbweb_protocol::time::BUSY_EXTENSION_MS;
use orbweb_protocol::value::{
    ClusterLayout, GroupId, ScriptRequest, VALUE_BYTES_MAX, ValueEdit, ValueGuard, ValueKey,
    ValueStep,
};
use orbweb_runtime::offload::offload;
pub(crate) use owned_slot::{OwnedSlot, key_of_whole};
pub use runner::RemoteRunner;

/// The error of work that has timed out although its deadline was extended.
pub(crate) const BUSY_TIMEOUT: Resp = Resp::static_error(
    "ERR the outcome is unknown: the request timed out during a long script or a large write",
);

/// The error of commands that their sender must run, although they are on one slot. With the layout of 0.4, one request
/// can't have keys of two groups.
pub(crate) const DECLINED: Resp =
    Resp::static_error("TRYAGAIN the owner of the keys has declined the command");

/// What the owner runs. It is encoded as MessagePack, and nodes of different versions exchange it.
#[derive(Debug, Serialize, Deserialize)]
struct RemoteRequest {
    work: Work,
    /// Nothing is written if one of these keys has changed. They must be in the slot.
    watched: Vec<ValueGuard>,
    /// The group that the sender has prepared. Keys of other groups count as being in another slot.
    group: Option<GroupId>,
    /// The layout with which the sender has placed the keys. Every supported release sends it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    layout: Option<ClusterLayout>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Work {
    Script(RemoteCall),
    Parts(Vec<PlanPart>),
    /// The request is large, so these values have its parts.
    Uploaded(Vec<ValueKey>),
    /// `Commands` that are all scripts. Only release 0.7 sends this.
    Batch(Vec<RemoteCall>),
    /// The parts of several commands that share one commit.
    Commands(Vec<Vec<PlanPart>>),
}

/// The owner's reply. Only `Script`, `Parts`, `Stored` and `Batch` have had an effect.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum RemoteReply {
    Script(ScriptEffects),
    Parts(Vec<PartResult>),
    Failed(Resp),
    WatchedKeyChanged,
    /// The request must include the source of the script.
    NeedsSource,
    /// The sender must run the work: it needs another slot.
    Declined,
    /// These keys must move to the slot first.
    NeedsKeys(Vec<ValueKey>),
    /// The reply is large, so these values have its parts.
    Stored(Vec<ValueKey>),
    /// The replies to the first commands of a batch; the others haven't run. All but the last are `Script` or `Parts`.
    Batch(Vec<RemoteReply>),
}

impl Work {
    fn of_commands(mut commands: Vec<Vec<PlanPart>>) -> Self {
        if commands.len() == 1 { Self::Parts(commands.remove(0)) } else { Self::Commands(commands) }
    }
}

impl RemoteReply {
    /// Turns the `Parts` of a command that is one script into `Script`.
    pub(crate) fn into_script(mut self) -> Self {
        if let Self::Parts(results) = &mut self
            && let Some(PartResult::Script(effects)) = results.pop()
        {
            return Self::Script(effects);
        }
        self
    }
}

fn encode(message: &impl Serialize) -> Bytes {
    rmp_serde::to_vec(message).unwrap_or_default().into()
}

fn decode(bytes: &[u8]) -> Result<RemoteReply, Resp> {
    orbweb_protocol::msgpack::decode(bytes).map_err(|_| StoreError::OutcomeUnknown.into())
}

/// Sends work to the owner of `keys`: at least one key of its slot, and all that are known in advance. Nothing is written
/// if one of the `watched` keys has changed.
pub(crate) async fn run_at_owner(
    store: &Store,
    layout: &ClusterLayout,
    keys: &[ValueKey],
    work: Work,
    watched: Vec<ValueGuard>,
) -> Result<RemoteReply, Resp> {
    run_unless_withdrawn(store, layout, keys, work, watched, &Withdrawal::default()).await
}

/// Work that is withdrawn before the owner starts it fails with [`StoreError::Busy`].
async fn run_unless_withdrawn(
    store: &Store,
    layout: &ClusterLayout,
    keys: &[ValueKey],
    work: Work,
    watched: Vec<ValueGuard>,
    withdrawal: &Withdrawal,
) -> Result<RemoteReply, Resp> {
    store.move_keys(layout, keys).await?;
    let key = &keys[0];
    let request = RemoteRequest { work, watched, group: key.group(), layout: Some(layout.clone()) };
    let (mut code, mut uploaded) = (encode(&request), Vec::new());
    if code.len() > VALUE_BYTES_MAX {
        for step in store.steps_to_upload(store.slot(key), &code) {
            uploaded.push(step.key.clone());
            let stored = store.run_step(step).await;
            stored.map_err(|error| {
                if error == StoreError::OutcomeUnknown { StoreError::Busy } else { error }
            })?;
        }
        code = encode(&RemoteRequest {
            work: Work::Uploaded(uploaded.clone()),
            watched: Vec::new(),
            ..request
        });
    }
    let reply = send(store, layout, ScriptRequest { key: key.clone(), code }, withdrawal).await;
    delete(store, uploaded);
    reply
}

/// Runs commands whose `keys` are all in one slot. Returns `None` if a watched key has changed.
pub(crate) async fn run_parts_at_owner(
    store: &Store,
    keys: &[ValueKey],
    parts: Vec<PlanPart>,
    watched: Vec<ValueGuard>,
) -> Result<Option<Vec<PartResult>>, Resp> {
    let layout = store.layout().await?;
    if !keys.iter().all(|key| layout.current.has_placed(key)) {
        return Err(StoreError::LayoutChanged.into());
    }

    match run_at_owner(store, &layout, keys, Work::Parts(parts), watched).await? {
        RemoteReply::Parts(results) => Ok(Some(results)),
        RemoteReply::WatchedKeyChanged => Ok(None),
        RemoteReply::Failed(error) => Err(error),
        _ => Err(DECLINED),
    }
}

async fn send(
    store: &Store,
    layout: &ClusterLayout,
    request: ScriptRequest,
    withdrawal: &Withdrawal,
) -> Result<RemoteReply, Resp> {
    let mut retry = ConflictRetry::default();
    loop {
        let sent_at = Instant::now();
        match store.run_script(request.clone(), withdrawal).await {
            Ok(Some(reply)) => match decode(&reply)? {
                RemoteReply::NeedsKeys(keys) => store.move_keys(layout, &keys).await?,
                RemoteReply::Stored(keys) => return download(store, keys).await,
                reply => return Ok(reply),
            },
            Ok(None) => {}
            Err(StoreError::OutcomeUnknown)
                if sent_at.elapsed() >= Duration::from_millis(BUSY_EXTENSION_MS) =>
            {
                return Err(BUSY_TIMEOUT);
            }
            Err(error) => return Err(error.into()),
        }
        retry.backoff().await?;
    }
}

/// Reads the parts of a reply, and deletes them.
async fn download(store: &Store, keys: Vec<ValueKey>) -> Result<RemoteReply, Resp> {
    const LOST: Resp = Resp::static_error("ERR the command has run, but its reply was lost");
    let mut parts = Vec::new();
    let mut retry = ConflictRetry::default();
    while let Some(key) = keys.get(parts.len()) {
        match store.read(key.clone()).await {
            Ok(state) => parts.push(state.value.ok_or(LOST)?.bytes),
            Err(error) if error.is_temporary() => retry.backoff().await.map_err(|_| LOST)?,
            Err(_) => return Err(LOST),
        }
    }

    delete(store, keys);
    let join_and_decode = move || {
        let bytes = parts.concat();
        drop(parts);
        decode(&bytes)
    };
    offload(join_and_decode).await.map_err(|_| LOST)?
}

/// Doesn't wait for the result: the values expire anyway.
fn delete(store: &Store, keys: Vec<ValueKey>) {
    for key in keys {
        drop(store.run_step(ValueStep::new(key, ValueEdit::Delete)));
    }
}
