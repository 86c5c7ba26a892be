//! Parts of frames that describe slots. Each is written as an array of its fields, in the order in which they
//! stand here.
use serde::{Deserialize, Serialize};

use crate::protocol::channel::Channel;
use crate::protocol::ids::{Epoch, Position, Slot};

/// Neighbouring slots, both ends included.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct SlotRange {
    /// The lowest.
    pub first: Slot,
    /// The highest.
    pub last: Slot,
}

impl SlotRange {
    /// All slots of the range in order.
    pub fn iter(self) -> impl Iterator<Item = Slot> {
        (self.first.0..=self.last.0).map(Slot)
    }

    /// Whether a slot is one of them.
    pub fn contains(self, slot: Slot) -> bool {
        (self.first..=self.last).contains(&slot)
    }
}

/// Slots that one node owns or claims under the same term.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RangeTerm {
    /// The slots.
    pub slots: SlotRange,
    /// The term of the node's epoch in each of them.
    pub term: u64,
}

/// A slot, and a term in it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SlotTerm {
    /// The slot.
    pub slot: Slot,
    /// The term of an owner's epoch.
    pub term: u64,
}

/// A slot, and the epoch that a node has promised for it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SlotEpoch {
    /// The slot.
    pub slot: Slot,
    /// The epoch.
    pub epoch: Epoch,
}

/// A fingerprint of what a node holds or wants of a slot.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct SlotDigest {
    /// The slot.
    pub slot: Slot,
    /// The fingerprint.
    pub digest: u64,
}

/// An owner's comparison of a gateway's interest in a slot with what it has noted of it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SlotComparison {
    /// The slot.
    pub slot: Slot,
    /// Whether the interest is equal.
    pub equal: bool,
    /// A fingerprint of the ends of the slot's streams and of the state of its users, or
    /// [`UNSOLICITED`](super::UNSOLICITED).
    pub tops: u64,
}

/// An owner's answer to a node that reported its copy of a slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AckedOrphan {
    /// The slot.
    pub slot: Slot,
    /// The fingerprint of the copy, as its holder sent it.
    pub digest: u64,
    /// Whether the holder has a whole copy of the slot. It may lack the latest changes.
    pub is_complete: bool,
}

/// A whole copy that a follower now holds, as the slot's owner asked.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FollowAck {
    /// The slot.
    pub slot: Slot,
    /// The term of the owner's epoch.
    pub term: u64,
    /// The owner's number for the copy.
    pub number: u64,
}

/// How far a node has the streams of a slot.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SlotTops {
    /// The slot.
    pub slot: Slot,
    /// Its streams.
    pub streams: Vec<StreamTop>,
}

/// How far a node has a stream.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StreamTop {
    /// The channel.
    pub channel: Channel,
    /// The position of its last publication.
    pub position: Position,
}
