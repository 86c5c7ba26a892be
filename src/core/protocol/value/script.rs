//! Scripts that run on the node of a slot's owner (version 5). The state machines don't interpret them: the owner
//! passes a [`ScriptJob`] to its node, holds back other writes to the slot, and logs the [`ScriptResult`] like a
//! transaction.
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Transaction, ValueKey};
use crate::ids::Slot;
use crate::message::OperationId;

/// A request to run a script.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ScriptRequest {
    /// Any key of the script. It determines the slot, and so the node that runs the script.
    pub key: ValueKey,
    /// The script and its arguments, in the format of the frontend that runs it.
    pub code: Bytes,
}

/// A script that this node must run for a slot that it owns.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ScriptJob {
    /// The slot. The script may use no other.
    pub slot: Slot,
    /// The operation that has requested it.
    pub operation: OperationId,
    /// See [`ScriptRequest::code`].
    pub code: Bytes,
}

/// The changes of a script, and its reply. The owner applies the changes afterwards.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ScriptResult {
    /// Its writes, with a guard for each key that it has read.
    pub transaction: Transaction,
    /// The reply to its sender, in the frontend's format.
    pub reply: Bytes,
}
