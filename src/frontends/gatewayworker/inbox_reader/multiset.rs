//! The messages that wait for their other copy.
use std::collections::HashMap;
use std::collections::hash_map::Entry;

/// The maximum number of different messages that wait for their other copy. It exceeds a slot's pending operations.
const UNMATCHED_MAX: usize = 16_384;

/// Counts the messages with each hash.
#[derive(Debug, Clone, Default)]
pub(super) struct Multiset(HashMap<u64, u32>);

impl Multiset {
    pub(super) fn contains(&self, hash: u64) -> bool {
        self.0.contains_key(&hash)
    }

    pub(super) fn insert(&mut self, hash: u64) {
        if self.0.len() < UNMATCHED_MAX {
            *self.0.entry(hash).or_default() += 1;
        }
    }

    /// Returns whether there was such a message.
    pub(super) fn remove(&mut self, hash: u64) -> bool {
        let Entry::Occupied(mut entry) = self.0.entry(hash) else { return false };
        *entry.get_mut() -= 1;
        if *entry.get() == 0 {
            entry.remove();
        }
        true
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// One hash for each message.
    pub(super) fn hashes(&self) -> impl Iterator<Item = u64> {
        self.0
            .iter()
            .flat_map(|(hash, count)| std::iter::repeat_n(*hash, *count as usize))
            .take(UNMATCHED_MAX)
    }

    pub(super) fn bytes(&self) -> usize {
        self.0.capacity() * size_of::<(u64, u32)>()
    }
}
