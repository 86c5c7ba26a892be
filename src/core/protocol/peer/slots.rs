//! Parts of frames that describe slots. Each is encoded as an array of its fields, in declaration order.
use serde::{Deserialize, Serialize};

use super::KnownTable;

use crate::channel::Channel;
use crate::ids::{Epoch, Position, Slot};

/// An inclusive range of slots.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct SlotRange {
    /// The lowest slot that the range includes.
    pub first: Slot,
    /// The highest slot that the range includes. It equals `first` in a range of one slot.
    pub last: Slot,
}

impl SlotRange {
    /// All slots of the range in order.
    pub fn iter(self) -> impl Iterator<Item = Slot> {
        (self.first.0..=self.last.0).map(Slot)
    }

    /// Whether the range contains a slot.
    pub fn contains(self, slot: Slot) -> bool {
        (self.first..=self.last).contains(&slot)
    }
}

/// Slots that one node owns or claims under the same term.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RangeTerm {
    /// Consecutive slots share one entry, which keeps frames small.
    pub slots: SlotRange,
    /// The term of the node's epoch in each of them.
    pub term: u64,
}

/// A slot, and a term in it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SlotTerm {
    /// A slot that the requester of a lease owns.
    pub slot: Slot,
    /// The term of an owner's epoch.
    pub term: u64,
}

/// A slot, and the epoch that a node has promised for it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SlotEpoch {
    /// A slot for which the receiver's epoch is superseded.
    pub slot: Slot,
    /// The highest epoch that the sender has promised for it.
    pub epoch: Epoch,
}

/// A fingerprint of a node's data or interest for a slot.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct SlotDigest {
    /// The slot whose data or interest was hashed.
    pub slot: Slot,
    /// Equal on two nodes if they have the same data or interest.
    pub digest: u64,
}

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

/// An owner's response to a node that reported its replica of a slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AckedOrphan {
    /// A slot from the node's `OrphanReport`.
    pub slot: Slot,
    /// The fingerprint of the replica, as the node reported it.
    pub digest: u64,
    /// Whether the node has a full replica of the slot. It may be missing the latest changes.
    pub is_full_replica: bool,
}

/// Acknowledges that a follower has the full replica that the slot's owner requested.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FollowAck {
    /// The slot of which the node now has a full replica.
    pub slot: Slot,
    /// The term of the owner's epoch.
    pub term: u64,
    /// The owner's number for the request.
    pub number: u64,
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
