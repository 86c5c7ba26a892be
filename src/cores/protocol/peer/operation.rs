//! Operations: changes that gateways ask owners to make, and their outcomes. The gateway numbers each
//! operation, and the owner applies it once.
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::protocol::channel::{Channel, ChannelOptions};
use crate::protocol::codes::ErrorCode;
use crate::protocol::ids::{Epoch, Incarnation, Position, Slot};
use crate::protocol::message::Message;
use crate::protocol::user::UserChange;
use crate::protocol::value::{ValueOperation, ValueReply};

/// An operation on a slot, numbered by the gateway that sends it.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Operation {
    /// The slot.
    pub slot: Slot,
    /// The highest epoch of the slot that the sender promised.
    pub epoch: Epoch,
    /// The lowest number that the sender still wants applied.
    pub lowest_pending: u64,
    /// This operation's number.
    pub number: u64,
    /// The channel; for a change of a user's record, the user's inbox; for values, any.
    pub channel: Channel,
    /// The channel's configuration at the sender.
    pub options: ChannelOptions,
    /// The change.
    pub body: OperationBody,
}

/// The change that an operation asks for.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum OperationBody {
    /// Publish to the channel.
    Publish {
        /// The message.
        message: Arc<Message>,
        /// The idempotency key. Publications of a channel with the same key count as one.
        key: Option<Arc<str>>,
    },
    /// Change the record of the user whose inbox the channel is.
    User(UserChange),

    // Version 2.
    /// Remove the publications of the channel's history.
    RemoveHistory,

    // Version 3.
    /// Show a publication to the subscribers of a channel with history, which keeps only the key.
    #[serde(rename = "Show")]
    PublishTransient {
        /// The message.
        message: Arc<Message>,
        /// The idempotency key, as for `Publish`.
        key: Arc<str>,
    },

    // Version 4.
    /// Change values. Their keys give the slot; the operation's channel doesn't matter.
    Values(ValueOperation),
}

impl OperationBody {
    /// Roughly its bytes.
    pub fn len(&self) -> usize {
        match self {
            Self::Publish { message, .. } | Self::PublishTransient { message, .. } => {
                message.size_bytes()
            }
            Self::User(change) => change.len(),
            Self::RemoveHistory => 0,
            Self::Values(operation) => operation.request.size_bytes(),
        }
    }

    /// Whether it carries nothing.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// The outcome of an operation.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum Outcome {
    /// The publication was applied, now or before, and `copies` nodes hold it. The position is unknown if the
    /// stream has dropped the publication since.
    Published {
        /// Its place.
        position: Option<Position>,
        /// Nodes that are known to hold it, the owner included.
        replicas: u8,
    },
    /// The user's record was changed or the history was removed, now or before, and `copies` nodes hold the
    /// change.
    Changed {
        /// Nodes that are known to hold it, the owner included.
        replicas: u8,
    },
    /// Earlier numbers are missing: the gateway must send again from this one.
    Expected(u64),
    /// The receiver doesn't own the slot. It names the owner, if it knows one.
    NotOwner(Option<Incarnation>),
    /// The operation wasn't applied.
    Failed(ErrorCode),

    // Version 4.
    /// The request about values has run, now or before, and as many nodes hold its result as must.
    Values(ValueReply),
}
