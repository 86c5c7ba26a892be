//! Charges the unsent output of a shard's clients to the node's memory budget. A frame that is queued for many clients
//! counts once. Frames that can be written immediately don't count.
use std::collections::HashMap;
use std::collections::hash_map::Entry;

use bytes::Bytes;

use super::backlog::Backlog;
use orbweb_runtime::memory::{MemoryBudget, MemoryTracker};

/// After this many additional bytes of frames, the shard sweeps the frames that no backlog references.
const SWEEP_INTERVAL_BYTES: u64 = 8 * 1024 * 1024;

/// The memory accounting for a shard's backlogs.
#[derive(Debug)]
pub(super) struct Unsent {
    tracker: MemoryTracker,
    /// Queued deliveries, keyed by their end address. After a partial write, a backlog holds only the rest of a frame,
    /// which has the same end address.
    frames: HashMap<usize, Bytes>,
    /// The usage in bytes that triggers the next sweep.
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

    /// Accounts for a delivery until no backlog references it.
    pub(super) fn track(&mut self, frame: &Bytes) {
        if let Entry::Vacant(entry) = self.frames.entry(frame.as_ptr_range().end.addr()) {
            entry.insert(frame.clone());
            self.tracker.add(frame.len());
            if self.tracker.bytes() >= self.sweep_at {
                self.sweep();
            }
        }
    }

    /// Releases the deliveries that no backlog references. The shard calls this several times per second.
    pub(super) fn sweep(&mut self) {
        self.frames.retain(|_, frame| {
            let is_queued = !frame.is_unique();
            if !is_queued {
                self.tracker.sub(frame.len());
            }
            is_queued
        });
        self.frames.shrink_to(2 * self.frames.len());
        // Proportional to the usage. Otherwise, with large backlogs, each new frame would trigger a full sweep.
        self.sweep_at = 2 * self.tracker.bytes() + SWEEP_INTERVAL_BYTES;
    }

    /// Updates the accounting for the bytes that are exclusive to one backlog.
    pub(super) fn account(&mut self, backlog: &mut Backlog) {
        let bytes = if backlog.is_empty() { 0 } else { backlog.exclusive_bytes() };
        match bytes.checked_sub(backlog.accounted) {
            Some(more) => self.tracker.add(more),
            None => self.tracker.sub(backlog.accounted - bytes),
        }
        backlog.accounted = bytes;
    }

    /// Releases the bytes of a closed connection's backlog.
    pub(super) fn release(&mut self, backlog: &Backlog) {
        self.tracker.sub(backlog.accounted);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweb_runtime::memory::MemoryCategory;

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
        assert_eq!(unsent.tracker.bytes(), 100_000, "a slice keeps the whole frame alive");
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
