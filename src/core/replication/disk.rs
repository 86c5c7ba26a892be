//! What waits for this node's disk. The application writes the data, in numbered batches. The protocol only needs to
//! know when a batch is taken and when it is synced.
mod unsynced;
mod votes;

use orbweb_primitives::frames::Predecessor;
use orbweb_primitives::ids::Slot;
use orbweb_primitives::time::Millis;
use unsynced::UnsyncedAcks;
pub(crate) use unsynced::{AppliedRange, InFlightBatch};
pub(crate) use votes::Vote;
use votes::VoteJournal;

/// The protocol's side of the disk. Without a disk, nothing ever waits.
#[derive(Debug, Default)]
pub struct Disk {
    pub(crate) acks: UnsyncedAcks,
    pub(crate) votes: VoteJournal,
    /// The earlier runs whose data this node has restored.
    pub(crate) predecessors: Vec<Predecessor>,
    /// When it did so. Those runs may have granted read leases until then.
    pub(crate) restored_at: Option<Millis>,
}

/// The protocol's part in a batch of writes.
#[derive(Clone, Copy, Debug)]
pub struct DiskBatch {
    /// Later batches have higher numbers.
    pub number: u64,
    /// Whether the batch must include the votes.
    pub has_votes: bool,
    /// Whether the protocol must learn when the batch is synced.
    pub has_waiters: bool,
}

impl Disk {
    /// Makes this node count as a replica only for what is on its disk. Call this before the first event.
    pub fn require_synced_changes(&mut self) {
        self.acks.enable();
    }

    /// Makes this node promise a slot or register a replica set only once its disk has that. Call this before the
    /// first event.
    pub fn require_synced_votes(&mut self) {
        self.votes.require_sync();
    }

    /// Whether this node counts as a replica only for what is on its disk.
    pub fn syncs_changes(&self) -> bool {
        self.acks.is_enabled()
    }

    /// Records that the next batch has data of a slot.
    #[inline]
    pub fn record_write(&mut self, slot: Slot) {
        self.acks.add(slot);
    }

    /// Makes the next batch include the votes.
    pub fn rewrite_votes(&mut self) {
        self.votes.record_change();
    }

    /// Whether a batch must be taken at once, because something waits for it. Returns true once per batch.
    #[inline]
    pub fn needs_write(&mut self) -> bool {
        self.acks.needs_disk_write() | self.votes.needs_disk_write()
    }

    /// Records that a write takes too long. It may still succeed.
    pub fn record_stall(&mut self) {
        self.acks.record_stall();
    }

    /// Records that the batch with this number couldn't be written.
    pub fn record_failure(&mut self, number: u64) {
        self.acks.record_write_failure(number);
        self.votes.record_failure();
    }

    /// Whether the disk can't be written, so that nothing new can be acknowledged.
    pub fn is_failing(&self) -> bool {
        self.acks.is_disk_failing()
    }
}
