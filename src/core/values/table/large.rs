//! Large tables. Copying one takes so long that nothing may wait for it. So it is copied and written to the disk in
//! steps, its slot has a spare replica, and replicas catch up from its recent changes. All sizes for that follow from
//! one, so that simulations can scale them down together.
use std::ops::RangeInclusive;

use super::ValueTable;

/// The memory from which a table counts as large. A link of 50 Mbit/s copies it in a sixth of a second.
pub const LARGE_SLOT_BYTES: usize = 1 << 20;
/// The smallest step of a catch-up, for simulations, which take only one at each tick.
const STEP_ENTRIES_MIN: usize = 4;

impl ValueTable {
    /// Overrides [`LARGE_SLOT_BYTES`].
    pub fn set_large_bytes(&mut self, bytes: usize) {
        self.large_bytes = bytes.max(1);
    }

    /// Whether the table is large, and has a history that can describe what another replica lacks.
    pub fn is_large(&self) -> bool {
        self.bytes >= self.large_bytes && self.has_history()
    }

    /// Whether a table that was large no longer needs a spare replica.
    pub fn has_shrunk(&self) -> bool {
        self.bytes < self.large_bytes / 4
    }

    /// The size of its parts in a snapshot.
    pub fn part_bytes(&self) -> usize {
        self.large_bytes / 4
    }

    /// The size of the values that one step of a rewrite reads. Other work runs between two steps.
    pub fn step_bytes(&self) -> RangeInclusive<usize> {
        self.large_bytes.div_ceil(2)..=2 * self.large_bytes
    }

    /// The number of keys and members that one step of a catch-up writes. Their size says little about the cost: while
    /// a snapshot shares the table, each write may copy a whole leaf of its tree. A request of this node's own clients
    /// passes through several tasks, and waits for a step before each.
    pub fn step_entries(&self) -> usize {
        (self.large_bytes / 65_536).max(STEP_ENTRIES_MIN)
    }

    /// A snapshot of the keys and the replies that takes constant time. It has no indexes, so it is only for reading.
    pub fn frozen(&self) -> Self {
        Self {
            history: self.history.clone(),
            buffered: None,
            recent: None,
            layout: None,
            forgotten_by_hash: Default::default(),
            live: self.live.clone(),
            tombstones: self.tombstones.clone(),
            replies: self.replies.clone(),
            expiry_index: Default::default(),
            tombstone_index: Default::default(),
            counts: Default::default(),
            collection_counts: Default::default(),
            ..*self
        }
    }
}
