//! Messages that tell another node that this one has data of a slot, and so must wait until the disk has it.
use super::unsynced::SyncedBatch;
use super::{Disk, SyncPolicy};
use orbweb_primitives::ids::Slot;

/// The maximum number of messages that wait: what a fast node acknowledges during a slow sync. Further ones are
/// dropped, and their receivers ask again.
const HELD_MAX: usize = 1 << 17;

/// Messages that wait until this node's disk has all that it had of their slots when they were held.
#[derive(Debug)]
pub struct AfterSync<T>(Vec<Held<T>>);

#[derive(Debug)]
struct Held<T> {
    slot: Slot,
    /// The last batch that was taken before. It may lack the data.
    after_batch: u64,
    message: T,
}

impl<T> Default for AfterSync<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T> AfterSync<T> {
    /// Holds a message, and requests a sync of its slot. Returns the message if it can be sent at once, because the
    /// policy lets nothing wait for the disk, or because a commit has waited already.
    #[must_use]
    pub fn hold(&mut self, slot: Slot, message: T, disk: &mut Disk) -> Option<T> {
        if disk.policy() != SyncPolicy::BeforeAcknowledgement {
            return Some(message);
        }

        disk.acks.request_sync_for_message(slot);
        if self.0.len() < HELD_MAX {
            self.0.push(Held { slot, after_batch: disk.acks.last_taken(), message });
        }
        None
    }

    /// Removes the messages that a batch releases, and returns them in the order in which they were held.
    pub fn release(&mut self, batch: &SyncedBatch) -> impl Iterator<Item = T> {
        let is_released =
            |held: &mut Held<T>| held.after_batch < batch.number && batch.has_slot(held.slot);
        self.0.extract_if(.., is_released).map(|held| held.message)
    }

    /// The messages that wait for a slot.
    pub fn of_slot(&self, slot: Slot) -> impl Iterator<Item = &T> {
        self.0.iter().filter(move |held| held.slot == slot).map(|held| &held.message)
    }

    /// Whether no message waits.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
