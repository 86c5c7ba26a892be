//! Parts of frames that describe slots. Each is encoded as an array of its fields, in declaration order.
use serde::{Deserialize, Serialize};

use super::KnownTable;

use crate::channel::Channel;
use crate::ids::{Position, Slot};

/// The result of an owner comparing a requester's interest in a slot with its own record of that interest.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SlotComparison {
    /// A slot from the requester's `Digest`, unless the result is unsolicited.
    pub slot: Slot,
    /// Whether the interest is equal.
    pub equal: bool,
    /// A fingerprint of the last positions of the slot's streams and of the state of its users, or
    /// [`UNSOLICITED`](super::UNSOLICITED).
    pub positions_digest: u64,
    /// A fingerprint of the members of those channels in the interest that have join and leave events (version 6).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub members_digest: Option<u64>,
}

/// The last positions of the streams that a node has in a slot.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SlotPositions {
    /// The slot to pull.
    pub slot: Slot,
    /// The streams that the node has already, so that it needs only what follows. A stream's last position may
    /// follow the ends of its earlier epochs.
    pub streams: Vec<LastPosition>,
    /// The values that the node has already, if they are large (version 6).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub table: Option<Box<KnownTable>>,
}

/// The last position that a node has of a stream.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LastPosition {
    /// The channel name identifies the stream.
    pub channel: Channel,
    /// The position of the last publication.
    pub position: Position,
}
