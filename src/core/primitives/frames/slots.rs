//! Parts of frames that describe slots. Each is encoded as an array of its fields, in declaration order.
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::{Epoch, Slot};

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

/// A fingerprint of a node's state for a slot, such as its replica.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct SlotDigest {
    /// The slot whose state was hashed.
    pub slot: Slot,
    /// Equal on two nodes if they have the same state.
    pub digest: u64,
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

/// Coalesces sorted slots into ranges that each have one term.
pub fn ranges_by_term(slots: impl IntoIterator<Item = (Slot, u64)>) -> Vec<RangeTerm> {
    let mut terms: BTreeMap<u64, Vec<Slot>> = BTreeMap::new();
    for (slot, term) in slots {
        terms.entry(term).or_default().push(slot);
    }
    let to_ranges =
        |(term, slots)| ranges(slots).into_iter().map(move |slots| RangeTerm { slots, term });
    terms.into_iter().flat_map(to_ranges).collect()
}

/// Coalesces sorted slots into ranges.
pub fn ranges(slots: impl IntoIterator<Item = Slot>) -> Vec<SlotRange> {
    let mut ranges: Vec<SlotRange> = Vec::new();
    for slot in slots {
        match ranges.last_mut() {
            Some(range) if range.last.0.checked_add(1) == Some(slot.0) => range.last = slot,
            _ => ranges.push(SlotRange { first: slot, last: slot }),
        }
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adjacent_slots_are_coalesced() {
        let range = |first, last| SlotRange { first: Slot(first), last: Slot(last) };
        let slots = [1, 2, 3, 7, 9, 10].map(Slot);
        assert_eq!(ranges(slots), [range(1, 3), range(7, 7), range(9, 10)]);
    }
}
