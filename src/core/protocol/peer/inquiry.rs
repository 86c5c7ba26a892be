//! A requester's question whether an owner still has its requests. It replaces a blind retry, which would send a large
//! request or its response again while the first is still in transit.
use serde::{Deserialize, Serialize};

use super::Lane;
use crate::ids::Slot;
use crate::time::Millis;

/// Requests for one slot that have no response yet.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Inquiry {
    /// The slot of all listed requests.
    pub slot: Slot,
    /// When the requester sent the inquiry, by its own clock.
    pub sent_at: Millis,
    /// The lane of the reply. It is the slowest lane of the responses, so that the reply arrives after them.
    pub reply_lane: Lane,
    /// The [`Operation::number`](super::Operation::number) of each operation.
    pub operations: Vec<u64>,
    /// The number in each [`PeerFrame::Query`](super::PeerFrame::Query).
    pub queries: Vec<u64>,
}
