//! Memory accounting for buffered client input: incomplete messages, and commands that wait for the connect reply
//! or for a hook. Unauthenticated connections and authenticated ones have separate shares of the node's memory. When a
//! share is exhausted, the connection with the oldest incomplete message is evicted, because legitimate clients finish
//! quickly.
use std::collections::{BTreeMap, HashMap};

use orbweb_runtime::memory::{MemoryBudget, MemoryCategory, MemoryTracker};

use super::connection::ConnectionKey;

/// Input up to this size is covered by a connection's base cost. Most commands are shorter.
pub(super) const UNTRACKED_BYTES_MAX: usize = 512;

/// The buffered input of a shard's connections.
#[derive(Debug)]
pub(super) struct PendingInput {
    /// Keyed by the connection's index.
    entries: HashMap<usize, PendingEntry>,
    /// The sequence number of the most recently started message.
    sequence: u64,
    unauthenticated: PendingQueue,
    authenticated: PendingQueue,
    /// The number of shards that use the same memory shares.
    shards: usize,
}

#[derive(Debug)]
struct PendingEntry {
    sequence: u64,
    bytes: usize,
    authenticated: bool,
}

#[derive(Debug)]
struct PendingQueue {
    tracker: MemoryTracker,
    /// The connections, in the order in which their messages started.
    keys: BTreeMap<u64, ConnectionKey>,
}

impl PendingQueue {
    fn new(memory: &MemoryBudget, category: MemoryCategory) -> Self {
        Self { tracker: memory.tracker(category), keys: BTreeMap::new() }
    }

    /// The connection to evict, if any. A shard with low usage leaves eviction to the others.
    fn eviction_candidate(&mut self, shards: usize) -> Option<ConnectionKey> {
        if self.keys.is_empty()
            || self.tracker.is_within_capacity()
            || self.tracker.is_within_fair_share(shards)
        {
            return None;
        }
        self.keys.first_key_value().map(|(_, key)| *key)
    }
}

impl PendingInput {
    pub(super) fn new(memory: &MemoryBudget, shards: usize) -> Self {
        let (unauthenticated, authenticated) =
            (MemoryCategory::Unauthenticated, MemoryCategory::Messages);
        Self {
            entries: HashMap::new(),
            sequence: 0,
            unauthenticated: PendingQueue::new(memory, unauthenticated),
            authenticated: PendingQueue::new(memory, authenticated),
            shards,
        }
    }

    /// Updates the size of a connection's buffered input. `message_completed` says whether a message was completed
    /// since the previous update.
    pub(super) fn update(
        &mut self,
        key: ConnectionKey,
        authenticated: bool,
        bytes: usize,
        message_completed: bool,
    ) {
        if bytes <= UNTRACKED_BYTES_MAX && self.entries.is_empty() {
            return;
        }
        let mut sequence = None;
        if let Some(before) = self.entries.remove(&key.index) {
            let queue = self.queue(before.authenticated);
            queue.tracker.sub(before.bytes);
            queue.keys.remove(&before.sequence);
            sequence = Some(before.sequence).filter(|_| !message_completed);
        }
        if bytes > UNTRACKED_BYTES_MAX {
            let sequence = sequence.unwrap_or_else(|| {
                self.sequence += 1;
                self.sequence
            });
            self.entries.insert(key.index, PendingEntry { sequence, bytes, authenticated });
            let queue = self.queue(authenticated);
            queue.tracker.add(bytes);
            queue.keys.insert(sequence, key);
        }
    }

    fn queue(&mut self, authenticated: bool) -> &mut PendingQueue {
        if authenticated { &mut self.authenticated } else { &mut self.unauthenticated }
    }

    /// A connection to evict, if a memory share is exhausted.
    pub(super) fn eviction_candidate(&mut self) -> Option<ConnectionKey> {
        let unauthenticated = self.unauthenticated.eviction_candidate(self.shards);
        unauthenticated.or_else(|| self.authenticated.eviction_candidate(self.shards))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sets the buffered bytes of these connections.
    fn update_all(
        pending: &mut PendingInput,
        indexes: std::ops::Range<usize>,
        authenticated: bool,
        bytes: usize,
    ) {
        for index in indexes {
            pending.update(key(index), authenticated, bytes, false);
        }
    }

    fn key(index: usize) -> ConnectionKey {
        ConnectionKey { index, generation: 7 }
    }

    #[test]
    fn the_oldest_incomplete_message_is_evicted_first() {
        let memory = MemoryBudget::new(16 << 20);
        let mut pending = PendingInput::new(&memory, 1);
        update_all(&mut pending, 0..10, false, 100_000);
        assert_eq!(pending.eviction_candidate(), None);
        // The first connection has completed a message and started another.
        pending.update(key(0), false, 200_000, true);
        assert_eq!(pending.eviction_candidate(), Some(key(1)));
        pending.update(key(1), false, 0, false);
        assert_eq!(pending.eviction_candidate(), None);
        assert_eq!(memory.used_by(MemoryCategory::Unauthenticated), 1_000_000);
    }

    #[test]
    fn unauthenticated_connections_have_a_separate_budget() {
        let memory = MemoryBudget::new(16 << 20);
        let mut pending = PendingInput::new(&memory, 1);
        update_all(&mut pending, 0..11, false, 100_000);
        update_all(&mut pending, 20..30, true, 100_000);
        assert_eq!(pending.eviction_candidate(), Some(key(0)));
        // One of them authenticates, and starts its next message.
        pending.update(key(0), true, 1_000, true);
        assert_eq!(pending.eviction_candidate(), None);
        update_all(&mut pending, 0..40, false, 0);
        assert_eq!(
            (
                memory.used_by(MemoryCategory::Unauthenticated),
                memory.used_by(MemoryCategory::Messages)
            ),
            (0, 0)
        );
    }

    #[test]
    fn a_shard_with_low_usage_evicts_nothing() {
        let memory = MemoryBudget::new(16 << 20);
        let [mut one, mut other] = [(); 2].map(|()| PendingInput::new(&memory, 2));
        update_all(&mut one, 0..10, false, 100_000);
        update_all(&mut other, 0..4, false, 100_000);
        assert_eq!((one.eviction_candidate(), other.eviction_candidate()), (Some(key(0)), None));
    }

    #[test]
    fn short_messages_are_not_tracked() {
        let memory = MemoryBudget::new(1 << 20);
        let mut pending = PendingInput::new(&memory, 1);
        update_all(&mut pending, 0..10_000, false, UNTRACKED_BYTES_MAX);
        assert_eq!(
            (pending.eviction_candidate(), memory.used_by(MemoryCategory::Unauthenticated)),
            (None, 0)
        );
    }
}
