//! Runs scripts and read-modify-write commands on the node that owns the slot of their keys. Other writes to the slot
//! wait meanwhile, so nothing conflicts, and no collection crosses a link. This is the sender's side; `runner.rs` is the
//! owner's. Work that turns out to need another slot is run by the sender instead.
mod runner;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::resp::Resp;
use super::script::{RemoteCall, ScriptEffects};
use super::values::{ConflictRetry, PartResult, PlanPart};
use orbweb_client::store::{Store, StoreError};
use orbweb_protocol::value::{GroupId, ScriptRequest, ValueGuard, ValueKey};
pub use runner::RemoteRunner;

/// What the owner runs. It is encoded as MessagePack, and nodes of different versions exchange it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RemoteRequest {
    pub(crate) work: Work,
    /// Nothing is written if one of these keys has changed. They must be in the slot.
    pub(crate) watched: Vec<ValueGuard>,
    /// The group that the sender has prepared. Keys of other groups count as being in another slot.
    pub(crate) group: Option<GroupId>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Work {
    Script(RemoteCall),
    Parts(Vec<PlanPart>),
}

/// The owner's reply. Only `Script` and `Parts` have had an effect.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum RemoteReply {
    Script(ScriptEffects),
    Parts(Vec<PartResult>),
    Failed(Resp),
    WatchedKeyChanged,
    /// The request must include the source of the script.
    NeedsSource,
    /// The sender must run the work: it needs another slot, or is too large.
    Declined,
}

fn encode(message: &impl Serialize) -> Bytes {
    rmp_serde::to_vec(message).unwrap_or_default().into()
}

/// Sends a request to the owner of a key.
pub(crate) async fn run_at_owner(
    store: &Store,
    key: &ValueKey,
    request: &RemoteRequest,
) -> Result<RemoteReply, Resp> {
    let (code, mut retry) = (encode(request), ConflictRetry::default());
    loop {
        match store.run_script(ScriptRequest { key: key.clone(), code: code.clone() }).await {
            Ok(Some(reply)) => {
                return rmp_serde::from_slice(&reply)
                    .map_err(|_| StoreError::OutcomeUnknown.into());
            }
            Ok(None) => retry.backoff().await?,
            Err(StoreError::NeedsUpgrade | StoreError::Limit(_)) => {
                return Ok(RemoteReply::Declined);
            }
            Err(error) => return Err(error.into()),
        }
    }
}
