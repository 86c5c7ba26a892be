//! A requester's interest: the channels of a slot that it subscribes to at the owner, with the clients present in them.
//! Requesters send it complete or in spans.
use std::num::NonZeroU64;

use serde::{Deserialize, Serialize};

use crate::channel::{Channel, ChannelOptions};
use crate::ids::{ClientId, Position, Slot};
use crate::message::ClientInfo;

/// A requester's interest in one slot.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct SlotInterest {
    /// The slot that all of `channels` hash to.
    pub slot: Slot,
    /// The slot's channels that have subscribers at the requester.
    pub channels: Vec<ChannelInterest>,
}

impl SlotInterest {
    /// The approximate size in bytes.
    pub fn size_bytes(&self) -> usize {
        let present =
            |c: &ChannelInterest| c.present.iter().map(ClientInfo::size_bytes).sum::<usize>();
        self.channels.iter().map(|c| c.channel.as_str().len() + present(c)).sum()
    }
}

/// A bound of a span in a requester's sorted interest in a slot. Each channel sorts directly before the clients that are
/// present in it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct InterestBound {
    /// Bounds are ordered by channel first, and then by client.
    pub channel: Channel,
    /// The client; `None` for the channel itself.
    pub client: Option<ClientId>,
}

/// A contiguous range of a requester's interest in a slot.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct InterestSpan {
    /// The exclusive lower bound; `None` = unbounded.
    pub after: Option<InterestBound>,
    /// The inclusive upper bound; `None` = unbounded.
    pub up_to: Option<InterestBound>,
}

impl InterestSpan {
    /// Whether the span contains a channel (`client` is `None`) or a client in that channel.
    pub fn contains(&self, channel: &Channel, client: Option<ClientId>) -> bool {
        let key = (channel, client);
        let is_after_start =
            self.after.as_ref().is_none_or(|bound| (&bound.channel, bound.client) < key);
        is_after_start
            && self.up_to.as_ref().is_none_or(|bound| key <= (&bound.channel, bound.client))
    }
}

/// A requester's interest in one channel.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ChannelInterest {
    /// The owner sends this channel's deliveries to the requester.
    pub channel: Channel,
    /// The requester's configuration of the channel.
    pub options: ChannelOptions,
    /// The position up to which the requester has delivered; `None` for ephemeral channels.
    pub position: Option<Position>,
    /// The clients that are present.
    pub present: Vec<ClientInfo>,
    /// The latest `Message::time_ms` among the publications that it has delivered. Only a response to a claim has it,
    /// from `PROTOCOL_OF_PARTIAL_RECORDS` on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub latest_time_ms: Option<NonZeroU64>,
}
