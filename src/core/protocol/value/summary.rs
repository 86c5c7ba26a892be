//! A node's summary of its keys. With one from each node, a scan skips the slots without keys.
use std::collections::BTreeMap;
use std::ops::AddAssign;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::KeySpace;
use crate::collection::CollectionKind;
use crate::ids::Slot;

/// How many keys there are, and how many of them expire.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct KeyCount {
    /// The keys that have a value.
    pub keys: u64,
    /// How many of them have a TTL.
    pub with_ttl: u64,
}

impl AddAssign for KeyCount {
    fn add_assign(&mut self, other: Self) {
        self.keys = self.keys.saturating_add(other.keys);
        self.with_ttl = self.with_ttl.saturating_add(other.with_ttl);
    }
}

/// The collections of one type.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CollectionCount {
    /// The number of collections.
    pub keys: u64,
    /// The sum of their lengths.
    pub members: u64,
}

/// The values that a node stores, by type.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ValueCounts {
    /// The number of all values and jobs.
    pub all: u64,
    /// The collections among them, in the order of [`CollectionKind::ALL`].
    pub collections: [CollectionCount; CollectionKind::ALL.len()],
}

/// A set of slots, with one bit for each.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct SlotBitmap(Bytes);

impl SlotBitmap {
    /// Whether the set contains a slot.
    pub fn contains(&self, slot: Slot) -> bool {
        self.0.get(slot.index() / 8).is_some_and(|byte| byte >> (slot.0 % 8) & 1 == 1)
    }
}

impl FromIterator<Slot> for SlotBitmap {
    fn from_iter<I: IntoIterator<Item = Slot>>(slots: I) -> Self {
        let mut bytes = Vec::new();
        for slot in slots {
            bytes.resize(bytes.len().max(slot.index() / 8 + 1), 0);
            bytes[slot.index() / 8] |= 1 << (slot.0 % 8);
        }
        Self(bytes.into())
    }
}

/// The keys that a node stores.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct KeySummary {
    /// The slots whose values the node serves as their owner.
    pub served: SlotBitmap,
    /// The slots in which the node has keys of the requested key space, in any role.
    pub with_keys: SlotBitmap,
    /// The keys of the served slots, for all key spaces.
    pub counts: BTreeMap<KeySpace, KeyCount>,
}
