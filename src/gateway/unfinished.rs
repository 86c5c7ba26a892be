//! Messages of clients that haven't come to their end, and commands that wait for an answer about their client.
//! Strangers, which haven't connected yet, have a share of the node's memory for them, and connected clients another
//! one. When a share is used up, the connection whose message began first must go: honest clients need a moment only.
use std::collections::{BTreeMap, HashMap};

use crate::memory::{Memory, MemoryPart, Meter};

use super::connection::ConnectionKey;

/// Bytes for which a connection needs no room beside what it takes anyway. Most commands are shorter.
pub(super) const SHORT_BYTES: usize = 512;

/// See the module.
#[derive(Debug)]
pub(super) struct Unfinished {
    /// By the place of the connection.
    entries: HashMap<usize, UnfinishedBytes>,
    /// Counts messages that have begun.
    number: u64,
    strangers: UnfinishedQueue,
    known: UnfinishedQueue,
    /// How many shards use the same shares.
    shards: usize,
}

#[derive(Debug)]
struct UnfinishedBytes {
    number: u64,
    bytes: usize,
    known: bool,
}

#[derive(Debug)]
struct UnfinishedQueue {
    meter: Meter,
    /// The connections in the order in which their messages began.
    keys: BTreeMap<u64, ConnectionKey>,
}

impl UnfinishedQueue {
    fn new(memory: &Memory, part: MemoryPart) -> Self {
        Self { meter: memory.meter(part), keys: BTreeMap::new() }
    }

    /// The connection that must go. A shard with little leaves it to the others.
    fn excess(&mut self, shards: usize) -> Option<ConnectionKey> {
        if self.keys.is_empty() || self.meter.fits() || self.meter.is_modest(shards) {
            return None;
        }
        self.keys.first_key_value().map(|(_, key)| *key)
    }
}

impl Unfinished {
    pub(super) fn new(memory: &Memory, shards: usize) -> Self {
        let (strangers, known) = (MemoryPart::Strangers, MemoryPart::Messages);
        Self {
            entries: HashMap::new(),
            number: 0,
            strangers: UnfinishedQueue::new(memory, strangers),
            known: UnfinishedQueue::new(memory, known),
            shards,
        }
    }

    /// Notes how much a connection has sent and not finished. `anew`: a message has come to its end since.
    pub(super) fn note(&mut self, key: ConnectionKey, known: bool, bytes: usize, anew: bool) {
        if bytes <= SHORT_BYTES && self.entries.is_empty() {
            return;
        }
        let mut number = None;
        if let Some(before) = self.entries.remove(&key.index) {
            let queue = self.queue(before.known);
            queue.meter.sub(before.bytes);
            queue.keys.remove(&before.number);
            number = Some(before.number).filter(|_| !anew);
        }
        if bytes > SHORT_BYTES {
            let number = number.unwrap_or_else(|| {
                self.number += 1;
                self.number
            });
            self.entries.insert(key.index, UnfinishedBytes { number, bytes, known });
            let queue = self.queue(known);
            queue.meter.add(bytes);
            queue.keys.insert(number, key);
        }
    }

    fn queue(&mut self, known: bool) -> &mut UnfinishedQueue {
        if known { &mut self.known } else { &mut self.strangers }
    }

    /// A connection that must go, because there is too little memory.
    pub(super) fn excess(&mut self) -> Option<ConnectionKey> {
        let strangers = self.strangers.excess(self.shards);
        strangers.or_else(|| self.known.excess(self.shards))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Notes bytes for these connections.
    fn note(
        unfinished: &mut Unfinished,
        indexes: std::ops::Range<usize>,
        known: bool,
        bytes: usize,
    ) {
        for index in indexes {
            unfinished.note(key(index), known, bytes, false);
        }
    }

    fn key(index: usize) -> ConnectionKey {
        ConnectionKey { index, generation: 7 }
    }

    #[test]
    fn the_first_to_begin_is_the_first_to_go() {
        let memory = Memory::new(16 << 20);
        let mut unfinished = Unfinished::new(&memory, 1);
        note(&mut unfinished, 0..10, false, 100_000);
        assert_eq!(unfinished.excess(), None);
        // The first one has sent a whole message and begun another.
        unfinished.note(key(0), false, 200_000, true);
        assert_eq!(unfinished.excess(), Some(key(1)));
        unfinished.note(key(1), false, 0, false);
        assert_eq!(unfinished.excess(), None);
        assert_eq!(memory.used_by(MemoryPart::Strangers), 1_000_000);
    }

    #[test]
    fn strangers_take_nothing_from_connected_clients() {
        let memory = Memory::new(16 << 20);
        let mut unfinished = Unfinished::new(&memory, 1);
        note(&mut unfinished, 0..11, false, 100_000);
        note(&mut unfinished, 20..30, true, 100_000);
        assert_eq!(unfinished.excess(), Some(key(0)));
        // One of them connects, and its next message has begun.
        unfinished.note(key(0), true, 1_000, true);
        assert_eq!(unfinished.excess(), None);
        note(&mut unfinished, 0..40, false, 0);
        assert_eq!(
            (memory.used_by(MemoryPart::Strangers), memory.used_by(MemoryPart::Messages)),
            (0, 0)
        );
    }

    #[test]
    fn a_shard_with_little_leaves_it_to_others() {
        let memory = Memory::new(16 << 20);
        let [mut one, mut other] = [(); 2].map(|()| Unfinished::new(&memory, 2));
        note(&mut one, 0..10, false, 100_000);
        note(&mut other, 0..4, false, 100_000);
        assert_eq!((one.excess(), other.excess()), (Some(key(0)), None));
    }

    #[test]
    fn short_messages_need_no_room() {
        let memory = Memory::new(1 << 20);
        let mut unfinished = Unfinished::new(&memory, 1);
        note(&mut unfinished, 0..10_000, false, SHORT_BYTES);
        assert_eq!((unfinished.excess(), memory.used_by(MemoryPart::Strangers)), (None, 0));
    }
}
