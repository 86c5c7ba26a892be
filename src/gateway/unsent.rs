//! Counts for the node's memory budget what the clients of a shard haven't read yet. A frame that waits for
//! many clients counts once. Frames that can be written at once don't count.
use std::collections::HashMap;
use std::collections::hash_map::Entry;

use bytes::Bytes;

use super::backlog::Backlog;
use crate::memory::{Memory, Meter};

/// After so many further bytes of frames, the shard looks which frames no client waits for any more.
const LOOK_BYTES: u64 = 8 * 1024 * 1024;

/// See the module.
#[derive(Debug)]
pub(super) struct Unsent {
    meter: Meter,
    /// Deliveries that wait for a client, by the address of their end. A client that has got the beginning of
    /// a frame holds only the rest, which has the same end.
    frames: HashMap<usize, Bytes>,
    /// When so many bytes are in use, the shard looks at the frames.
    look_at: u64,
}

impl Unsent {
    pub(super) fn new(memory: &Memory) -> Self {
        Self { meter: memory.unsent(), frames: HashMap::new(), look_at: LOOK_BYTES }
    }

    /// Counts a delivery until no client waits for it.
    pub(super) fn hold(&mut self, frame: &Bytes) {
        if let Entry::Vacant(entry) = self.frames.entry(frame.as_ptr_range().end.addr()) {
            entry.insert(frame.clone());
            self.meter.add(frame.len());
            if self.meter.bytes() >= self.look_at {
                self.let_go();
            }
        }
    }

    /// Forgets the deliveries that no client waits for any more. The shard calls this several times a second.
    pub(super) fn let_go(&mut self) {
        self.frames.retain(|_, frame| {
            let waits = !frame.is_unique();
            if !waits {
                self.meter.sub(frame.len());
            }
            waits
        });
        self.frames.shrink_to(2 * self.frames.len());
        // In proportion to what waits. Otherwise, while much waits, each new frame would cause a look at all
        // of them.
        self.look_at = 2 * self.meter.bytes() + LOOK_BYTES;
    }

    /// Counts the bytes that wait for one client alone.
    pub(super) fn count(&mut self, backlog: &mut Backlog) {
        let bytes = if backlog.is_empty() { 0 } else { backlog.own_bytes() };
        match bytes.checked_sub(backlog.counted) {
            Some(more) => self.meter.add(more),
            None => self.meter.sub(backlog.counted - bytes),
        }
        backlog.counted = bytes;
    }

    /// Forgets the bytes that waited for a client that is gone.
    pub(super) fn forget(&mut self, backlog: &Backlog) {
        self.meter.sub(backlog.counted);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::MemoryPart;

    #[test]
    fn a_frame_counts_once_until_the_last_client_has_it() {
        let memory = Memory::new(1 << 30);
        let mut unsent = Unsent::new(&memory);
        let frame = Bytes::from(vec![0; 100_000]);
        let (one, other) = (frame.clone(), frame.slice(60_000..));
        unsent.hold(&one);
        unsent.hold(&other);
        unsent.hold(&Bytes::from(vec![0; 1_000]));
        assert_eq!(memory.used_by(MemoryPart::Unsent), 100_000);
        drop((frame, one));
        unsent.let_go();
        assert_eq!(unsent.meter.bytes(), 100_000, "the rest of a begun frame keeps all of it");
        drop(other);
        unsent.let_go();
        assert_eq!((unsent.meter.bytes(), memory.used_by(MemoryPart::Unsent)), (0, 0));
    }

    #[test]
    fn an_answer_that_many_get_counts_while_anybody_holds_it() {
        let memory = Memory::new(1 << 30);
        let answer = memory.counted(vec![7; 200_000]);
        let copies = vec![answer.clone(); 100];
        drop(answer);
        assert_eq!((&copies[99][..2], memory.used_by(MemoryPart::Unsent)), (&[7, 7][..], 200_000));
        drop(copies);
        assert_eq!(memory.used_by(MemoryPart::Unsent), 0);
    }
}
