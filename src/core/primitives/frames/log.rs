//! The frames between the owner of a slot and its followers. `C` is a change of the slot's data.
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use crate::ids::Slot;

/// Consecutive changes of a slot. Under a load that is spread over many slots, a tail has one.
pub type Changes<C> = SmallVec<[Arc<C>; 1]>;

/// The tail of one slot's replication log, in order.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct SlotTail<C> {
    /// The slot whose log this is.
    pub slot: Slot,
    /// The term of the owner's epoch.
    pub term: u64,
    /// The receiver gets the changes after this index in tails, and all earlier ones in a full snapshot.
    pub from: u64,
    /// The index of the change before the first of these.
    pub after: u64,
    /// Consecutive changes, from the index `after + 1` on. There may be none.
    #[serde(
        deserialize_with = "crate::deserialize::arcs",
        bound(deserialize = "C: Deserialize<'de>")
    )]
    pub changes: Changes<C>,
    /// Changes up to this index are committed.
    pub committed: u64,
    /// Whether the changes are committed as soon as the receiver has stored them, too. It can then deliver them
    /// without waiting for the owner.
    pub commit_on_receipt: bool,
}

/// Acknowledges the changes of a slot that a node has stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TailAck {
    /// The slot whose replication log the indexes refer to.
    pub slot: Slot,
    /// The term of the owner's epoch.
    pub term: u64,
    /// The `from` of the acknowledged tail.
    pub from: u64,
    /// The node has all changes after `from`, up to this index.
    pub index: u64,
    /// Whether changes are missing before those of the tail.
    pub has_gap: bool,
    /// The node has delivered the changes after this index itself, so the owner must not deliver them there.
    pub delivered_after: u64,
    /// Set if the node has dropped data, or can't apply some of the changes: the number of the last snapshot that it has
    /// acknowledged, or 0. It isn't a full replica until it has a later one (version 6).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revoked_snapshot: Option<u64>,
}

/// Asks a node to keep a full replica of a slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
pub struct FollowRequest {
    /// A slot that the sender owns.
    pub slot: Slot,
    /// The term of the owner's epoch.
    pub term: u64,
    /// The owner's number for this request; a later request replaces it.
    pub number: u64,
    /// The fingerprint of the owner's slot data.
    pub digest: u64,
    /// Whether all of that data is committed.
    pub committed: bool,
    /// Whether requests are waiting for this replica, so that its transfer has priority (version 5).
    #[serde(default)]
    pub urgent: bool,
    /// Whether the slot is large, so that no other transfer should wait behind it (version 6).
    #[serde(default)]
    pub is_large: bool,
}

/// Earlier versions read fewer fields, so those at the end are omitted while they are false.
impl Serialize for FollowRequest {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { slot, term, number, digest, committed, urgent, is_large } = *self;
        match (urgent, is_large) {
            (false, false) => (slot, term, number, digest, committed).serialize(serializer),
            (true, false) => (slot, term, number, digest, committed, urgent).serialize(serializer),
            _ => (slot, term, number, digest, committed, urgent, is_large).serialize(serializer),
        }
    }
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
