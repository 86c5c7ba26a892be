//! Webhook events, as nodes store them until the backend has acknowledged them.
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::channel::Channel;
use crate::ids::{ClientId, Epoch, Position};
use crate::message::Message;
use crate::user::Stamp;

/// A snapshot of the webhook events of a slot, or of a part of them.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct EventsSnapshot {
    /// The events that the backend hasn't acknowledged.
    pub pending: Vec<PendingEvent>,
    /// For each epoch, how far events were delivered or dropped.
    pub watermarks: Vec<EventWatermark>,
}

impl EventsSnapshot {
    /// The approximate size in bytes.
    pub fn size_bytes(&self) -> usize {
        let pending = self.pending.iter().map(PendingEvent::size_bytes);
        pending.sum::<usize>() + self.watermarks.len() * size_of::<EventWatermark>()
    }
}

/// An event that the backend hasn't acknowledged.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct PendingEvent {
    /// The stamp of the change that triggered the event.
    pub stamp: Stamp,
    /// The inbox of the user, or the channel.
    pub subject: Channel,
    /// True if a user or subscriber has arrived; false if the last one has left.
    pub is_present: bool,
    /// Milliseconds since it happened.
    pub ago_ms: u64,
    /// The connection or the publication that the event is about, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<Box<EventDetail>>,
}

impl PendingEvent {
    /// The approximate size in bytes.
    pub fn size_bytes(&self) -> usize {
        let detail = self.detail.as_ref().map_or(0, |detail| detail.size_bytes());
        size_of::<Self>() + self.subject.as_str().len() + detail
    }
}

/// The part of a user or channel that an event is about.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum EventDetail {
    /// One connection of the user.
    Connection(ClientId),
    /// A publication to the channel.
    Publication {
        /// The publication's original position.
        position: Position,
        /// The event has its own reference, because the stream may evict the publication first.
        message: Arc<Message>,
    },
}

impl EventDetail {
    /// The approximate size in bytes.
    pub fn size_bytes(&self) -> usize {
        match self {
            Self::Connection(_) => size_of::<Self>(),
            Self::Publication { message, .. } => size_of::<Self>() + message.size_bytes(),
        }
    }
}

/// The point up to which the events of one epoch don't need to be sent any more.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EventWatermark {
    /// The epoch in the stamps of these events.
    pub epoch: Epoch,
    /// The index of the last of these events.
    pub up_to: u64,
    /// How many of these events were dropped because too many were pending.
    pub dropped: u64,
    /// How many of the dropped events were reported to the backend.
    pub reported: u64,
}
