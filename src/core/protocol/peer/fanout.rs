//! The messages that carry publications without history from their publisher's node, through the owner, to the nodes
//! with subscribers. `src/core/delivery/fanout.rs` describes the protocol.
use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::channel::Channel;
use crate::codes::ErrorCode;
use crate::ids::{Incarnation, Slot};
use crate::message::{Message, PUBLICATION_OVERHEAD_BYTES};
use crate::reliable_channel::ChannelMessage;

/// The most channels that [`MissedChannels`] lists. It bounds the frame, and the memory for a node that never returns.
pub const MISSED_CHANNELS_MAX: usize = 4_096;

/// The channels of the publications that an owner has dropped for one node.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum MissedChannels {
    /// At most [`MISSED_CHANNELS_MAX`].
    Listed(BTreeSet<Channel>),
    /// They are too many to list, so any channel may be among them.
    Any,
    /// Any channel in these slots: the owner took them over without knowing the node's subscribers.
    InSlots(BTreeSet<Slot>),
}

/// A publication without history, with the numbers by which a receiver detects a duplicate.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct NumberedPublication {
    /// The sequence number among all such publications of its publisher's node.
    pub number: u64,
    /// That node won't send any publication below this number again.
    pub lowest_pending: u64,
    /// How long that node had held it when it sent this copy.
    pub age_ms: u64,
    /// The slot that `channel` hashes to.
    pub slot: Slot,
    /// The channel whose subscribers get the message.
    pub channel: Channel,
    /// Shared by all copies on one node.
    #[serde(deserialize_with = "crate::deserialize::arc")]
    pub message: Arc<Message>,
}

impl NumberedPublication {
    /// The approximate size in bytes, in a frame or in memory.
    pub fn size_bytes(&self) -> usize {
        self.message.size_bytes() + self.channel.as_str().len() + PUBLICATION_OVERHEAD_BYTES
    }
}

/// A message on the reliable channel between the state machines of two nodes.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum FanoutMessage {
    /// From the publisher's node to the owner.
    Publish {
        /// The term of the receiver's epoch that the sender has promised. The receiver relays it only in this epoch.
        term: u64,
        /// Whether the publisher waits for `Accepted`.
        needs_reply: bool,
        /// The idempotency key. The receiver relays only the first publication with it.
        key: Option<Arc<str>>,
        /// The sender keeps it until it is `Confirmed`.
        publication: NumberedPublication,
    },
    /// From the owner to a node that may have subscribers.
    Deliver {
        /// The node that has numbered the publication.
        publisher: Incarnation,
        /// It may have arrived before, through another owner.
        publication: NumberedPublication,
    },
    /// The owner has ordered and relayed the publication with this number.
    Accepted(u64),
    /// No node is waiting for the publications with these numbers any more.
    Confirmed(Vec<u64>),
    /// The owner has no capacity for the idempotency key of the publication with this number.
    Refused(u64, ErrorCode),
    /// From version 8: the sender has dropped publications for the receiver, whose subscribers must learn of the gap.
    Missed(MissedChannels),
}

impl ChannelMessage for FanoutMessage {
    fn bytes(&self) -> usize {
        match self {
            Self::Publish { publication, .. } | Self::Deliver { publication, .. } => {
                publication.size_bytes()
            }
            Self::Accepted(_) | Self::Refused(..) | Self::Missed(MissedChannels::Any) => {
                size_of::<Self>()
            }
            Self::Missed(MissedChannels::Listed(channels)) => {
                size_of::<Self>() + channels.iter().map(|it| it.as_str().len()).sum::<usize>()
            }
            Self::Missed(MissedChannels::InSlots(slots)) => {
                size_of::<Self>() + slots.len() * size_of::<Slot>()
            }
            Self::Confirmed(numbers) => size_of::<Self>() + size_of_val(&numbers[..]),
        }
    }
}
