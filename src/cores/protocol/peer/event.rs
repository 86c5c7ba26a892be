//! Events for the operator's backend, as nodes keep them until the backend has confirmed them.
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::protocol::channel::Channel;
use crate::protocol::ids::{ClientId, Epoch, Position};
use crate::protocol::message::Message;
use crate::protocol::user::Stamp;

/// The events of a slot, or a part of them.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct EventsSnapshot {
    /// The events that the backend hasn't confirmed.
    #[serde(rename = "waiting")]
    pub pending: Vec<PendingEvent>,
    /// Earlier ones.
    #[serde(rename = "past")]
    pub watermarks: Vec<EventWatermark>,
}

impl EventsSnapshot {
    /// Roughly its bytes.
    pub fn size_bytes(&self) -> usize {
        let pending = self.pending.iter().map(PendingEvent::size_bytes);
        pending.sum::<usize>() + self.watermarks.len() * size_of::<EventWatermark>()
    }
}

/// An event that the backend hasn't confirmed.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct PendingEvent {
    /// The stamp of the change that made it.
    pub stamp: Stamp,
    /// The inbox of the user, or the channel.
    pub subject: Channel,
    /// Whether somebody came; otherwise nobody is there any more.
    #[serde(rename = "came")]
    pub is_present: bool,
    /// Milliseconds since it happened.
    pub ago_ms: u64,
    /// Its subject, if that isn't the user or the channel itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<Box<EventDetail>>,
}

impl PendingEvent {
    /// Roughly its bytes.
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
        /// The position that it got at first.
        position: Position,
        /// The publication.
        message: Arc<Message>,
    },
}

impl EventDetail {
    /// Roughly its bytes.
    pub fn size_bytes(&self) -> usize {
        match self {
            Self::Connection(_) => size_of::<Self>(),
            Self::Publication { message, .. } => size_of::<Self>() + message.size_bytes(),
        }
    }
}

/// The events of one epoch that needn't be told any more.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EventWatermark {
    /// The epoch.
    pub epoch: Epoch,
    /// The index of the last of them.
    #[serde(rename = "upto")]
    pub up_to: u64,
    /// How many of them were dropped, because there were too many.
    pub dropped: u64,
    /// How many of the dropped ones the backend knows of.
    pub reported: u64,
}
