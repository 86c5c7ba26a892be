//! Operations: changes that requesters ask owners to make, and their outcomes. The requester numbers each
//! operation, and the owner applies it once.
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::backup::Restore;
use crate::channel::{Channel, ChannelOptions};
use crate::codes::ErrorCode;
use crate::ids::{Epoch, Incarnation, Position, Slot};
use crate::message::Message;
use crate::user::UserChange;
use crate::value::{ValueOperation, ValueReply};

/// An operation on a slot, numbered by the requester that sends it.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Operation {
    /// The slot to change. A requester numbers the operations of each slot separately.
    pub slot: Slot,
    /// The highest epoch of the slot that the sender promised.
    pub epoch: Epoch,
    /// The number of the sender's oldest pending operation.
    pub lowest_pending: u64,
    /// This operation's number.
    pub number: u64,
    /// The channel. For a change of a user's record, it is the user's inbox. For values, it is ignored.
    pub channel: Channel,
    /// The sender's configuration of the channel.
    pub options: ChannelOptions,
    /// It determines the kind of [`Outcome`].
    pub body: OperationBody,
}

/// The change that an operation requests.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum OperationBody {
    /// Publish to the channel.
    Publish {
        /// The owner assigns its position.
        #[serde(deserialize_with = "crate::deserialize::arc")]
        message: Arc<Message>,
        /// The idempotency key. Publications to a channel with the same key are deduplicated.
        key: Option<Arc<str>>,
    },
    /// Change a user's record. The operation's channel is the user's inbox.
    User(UserChange),

    // Version 2.
    /// Remove the publications of the channel's history.
    RemoveHistory,

    // Version 3.
    /// Deliver a publication to the subscribers of a channel with history, but store only its idempotency key.
    #[serde(rename = "Show")]
    PublishTransient {
        /// It gets no position, so clients can't recover it.
        #[serde(deserialize_with = "crate::deserialize::arc")]
        message: Arc<Message>,
        /// The idempotency key, as for `Publish`.
        key: Arc<str>,
    },

    // Version 4.
    /// Change values. Their keys determine the slot; the operation's channel is ignored.
    Values(ValueOperation),

    // Version 5.
    /// Add an entry of a backup to the channel's stream, or to the record of the user with this inbox.
    Restore(Box<Restore>),

    // Version 7.
    /// Like `User`, for an attribute that a client sets or deletes. Lower limits apply.
    ClientAttribute(UserChange),
}

impl OperationBody {
    /// The approximate size in bytes.
    pub fn len(&self) -> usize {
        match self {
            Self::Publish { message, .. } | Self::PublishTransient { message, .. } => {
                message.size_bytes()
            }
            Self::User(change) | Self::ClientAttribute(change) => change.len(),
            Self::RemoveHistory => 0,
            Self::Restore(restore) => restore.size_bytes(),
            Self::Values(operation) => operation.request.size_bytes(),
        }
    }

    /// For how many milliseconds it revokes tokens, also from a backup; `None` if it is no revocation.
    pub fn revocation_ttl_ms(&self) -> Option<u64> {
        let change = match self {
            Self::User(change) => change,
            Self::Restore(restore) => match &**restore {
                Restore::User(change) => change,
                _ => return None,
            },
            _ => return None,
        };
        crate::user::TokenRevocation::from_change(change).map(|(_, ttl_ms)| ttl_ms)
    }

    /// Whether the size is zero.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// The owner's response to an operation.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum Outcome {
    /// The publication was applied, by this attempt or an earlier one, and is replicated. The position is unknown if
    /// the stream has evicted the publication since.
    Published {
        /// Where the stream has it; `None` if that is unknown.
        position: Option<Position>,
        /// The number of nodes that are known to have stored it, including the owner.
        replicas: u8,
    },
    /// The user's record was changed or the history was removed, by this attempt or an earlier one, and the change is
    /// replicated.
    Changed {
        /// The number of nodes that are known to have stored it, including the owner.
        replicas: u8,
    },
    /// Earlier operations are missing: the requester must resend from this number.
    Expected(u64),
    /// The receiver doesn't own the slot. It returns the owner, if it knows one.
    NotOwner(Option<Incarnation>),
    /// The operation wasn't applied.
    Failed(ErrorCode),

    // Version 4.
    /// The request on values has run, in this attempt or an earlier one, and all required replicas have its result.
    Values(ValueReply),

    // Version 9.
    /// The request on values has run, and has changed nothing. Only the sender knows that, so another node may still run it.
    Unchanged(ValueReply),
}
