//! Counts for the node's memory budget what the clients of a shard haven't read yet. A frame that waits for
//! many clients counts once. Frames that can be written at once don't count.
use std::collections::HashMap;
use std::collections::hash_map::Entry;

use bytes::Bytes;

use super::backlog::Backlog;
use crate::memory::{MemoryBudget, MemoryTracker};

/// After so many further bytes of frames, the shard looks which frames no client waits for any more.
const SWEEP_INTERVAL_BYTES: u64 = 8 * 1024 * 1024;

/// See the module.
#[derive(Debug)]
pub(super) struct Unsent {
    tracker: MemoryTracker,
    /// Deliveries that wait for a client, by the address of their end. A client that has got the beginning of
    /// a frame holds only the rest, which has the same end.
    frames: HashMap<usize, Bytes>,
    /// When so many bytes are in use, the shard looks at the frames.
    sweep_at: u64,
}

impl Unsent {
    pub(super) fn new(memory: &MemoryBudget) -> Self {
        Self {
            tracker: memory.unsent_tracker(),
            frames: HashMap::new(),
            sweep_at: SWEEP_INTERVAL_BYTES,
        }
    }

    /// Counts a delivery until no client waits for it.
    pub(super) fn track(&mut self, frame: &Bytes) {
        if let Entry::Vacant(entry) = self.frames.entry(frame.as_ptr_range().end.addr()) {
            entry.insert(frame.clone());
            self.tracker.add(frame.len());
            if self.tracker.bytes() >= self.sweep_at {
                self.sweep();
            }
        }
    }

    /// Forgets the deliveries that no client waits for any more. The shard calls this several times a second.
    pub(super) fn sweep(&mut self) {
        self.frames.retain(|_, frame| {
            let is_queued = !frame.is_unique();
            if !is_queued {
                self.tracker.sub(frame.len());
            }
            is_queued
        });
        self.frames.shrink_to(2 * self.frames.len());
        // In proportion to what waits. Otherwise, while much waits, each new frame would cause a look at all
        // of them.
        self.sweep_at = 2 * self.tracker.bytes() + SWEEP_INTERVAL_BYTES;
    }

    /// Counts the bytes that wait for one client alone.
    pub(super) fn account(&mut self, backlog: &mut Backlog) {
        let bytes = if backlog.is_empty() { 0 } else { backlog.exclusive_bytes() };
        match bytes.checked_sub(backlog.accounted) {
            Some(more) => self.tracker.add(more),
            None => self.tracker.sub(backlog.accounted - bytes),
        }
        backlog.accounted = bytes;
    }

    /// Forgets the bytes that waited for a client that is gone.
    pub(super) fn release(&mut self, backlog: &Backlog) {
        self.tracker.sub(backlog.accounted);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::MemoryCategory;

    #[test]
    fn a_frame_counts_once_until_the_last_client_has_it() {
        let memory = MemoryBudget::new(1 << 30);
        let mut unsent = Unsent::new(&memory);
        let frame = Bytes::from(vec![0; 100_000]);
        let (one, other) = (frame.clone(), frame.slice(60_000..));
        unsent.track(&one);
        unsent.track(&other);
        unsent.track(&Bytes::from(vec![0; 1_000]));
        assert_eq!(memory.used_by(MemoryCategory::Unsent), 100_000);
        drop((frame, one));
        unsent.sweep();
        assert_eq!(unsent.tracker.bytes(), 100_000, "the rest of a begun frame keeps all of it");
        drop(other);
        unsent.sweep();
        assert_eq!((unsent.tracker.bytes(), memory.used_by(MemoryCategory::Unsent)), (0, 0));
    }

    #[test]
    fn a_shared_reply_counts_until_its_last_reference_is_dropped() {
        let memory = MemoryBudget::new(1 << 30);
        let reply = memory.track_unsent(vec![7; 200_000]);
        let clones = vec![reply.clone(); 100];
        drop(reply);
        assert_eq!(
            (&clones[99][..2], memory.used_by(MemoryCategory::Unsent)),
            (&[7, 7][..], 200_000)
        );
        drop(clones);
        assert_eq!(memory.used_by(MemoryCategory::Unsent), 0);
    }
}
