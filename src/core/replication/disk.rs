//! What waits for this node's disk. The application writes the data, in numbered batches. The protocol only needs to
//! know when a batch is taken and when it is synced.
mod held;
mod stored;
mod unsynced;
mod votes;

use crate::mutant::{Rule, is_disabled};
use crate::replicated::DiskRule;
pub use held::AfterSync;
use orbweb_primitives::frames::Predecessor;
use orbweb_primitives::ids::Slot;
use orbweb_primitives::time::Millis;
pub(crate) use stored::StoredIndex;
pub use unsynced::SyncedBatch;
use unsynced::UnsyncedAcks;
pub(crate) use unsynced::{AppliedRange, InFlightBatch};
pub(crate) use votes::Vote;
use votes::VoteJournal;

/// Selects the changes that wait for a node's disk. Other nodes needn't know it, so it may differ between nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum SyncPolicy {
    /// Nothing does. The node has no disk, or writes it at intervals.
    #[default]
    Periodic,
    /// The commit of registered data does, and so do snapshots. Other changes are committed from memory, and only their
    /// acknowledgements wait, in an [`AfterSync`].
    BeforeAcknowledgement,
    /// Every commit does.
    BeforeCommit,
}

/// The protocol's side of the disk. Without a disk, nothing ever waits.
#[derive(Debug, Default)]
pub struct Disk {
    policy: SyncPolicy,
    pub(crate) acks: UnsyncedAcks,
    pub(crate) votes: VoteJournal,
    /// The earlier runs whose data this node has restored.
    pub(crate) predecessors: Vec<Predecessor>,
    /// When it did so. Those runs may have granted read leases until then.
    pub(crate) restored_at: Option<Millis>,
    /// The same, if the last run has ended without a final sync.
    pub(crate) crash_recovered_at: Option<Millis>,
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
    /// Whether other nodes may rely on this disk for the batch, also after a restart. A loss of it must then be detected.
    pub is_relied_on: bool,
}

impl Disk {
    /// Sets what waits for the disk. Call this before the first event.
    pub fn set_policy(&mut self, policy: SyncPolicy) {
        self.policy = policy;
    }

    /// Records that the restored run has ended without a final sync.
    pub fn record_crash(&mut self, now: Millis) {
        self.crash_recovered_at = Some(now);
    }

    /// Selects the changes that wait for the disk.
    #[inline]
    pub fn policy(&self) -> SyncPolicy {
        self.policy
    }

    /// Makes this node promise a slot or register a replica set only once its disk has that. Call this before the
    /// first event.
    pub fn require_synced_votes(&mut self) {
        self.votes.require_sync();
    }

    /// Whether this node counts as a replica of such a change only once its disk has it.
    #[inline]
    pub fn delays_commit(&self, rule: DiskRule) -> bool {
        let is_delayed = match self.policy {
            SyncPolicy::Periodic => false,
            SyncPolicy::BeforeAcknowledgement => rule == DiskRule::EveryDisk,
            SyncPolicy::BeforeCommit => rule != DiskRule::Volatile,
        };
        is_delayed && !is_disabled(Rule::PersistFirst)
    }

    /// Whether the disk has all registered data that this node has acknowledged, also after a power loss.
    pub fn is_always_complete(&self) -> bool {
        self.policy != SyncPolicy::Periodic
    }

    /// Records that the next batch has data of a slot that is no change of its log.
    #[inline]
    pub fn record_write(&mut self, slot: Slot) {
        if self.policy == SyncPolicy::BeforeCommit {
            self.acks.request_sync(slot);
        }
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
        if self.policy != SyncPolicy::Periodic {
            self.acks.record_stall();
        }
    }

    /// Records that the batch with this number couldn't be written.
    pub fn record_failure(&mut self, number: u64) {
        if self.policy != SyncPolicy::Periodic {
            self.acks.record_write_failure(number);
        }
        self.votes.record_failure();
    }

    /// Whether the last write has failed. A stall is no failure.
    #[inline]
    pub fn has_failed(&self) -> bool {
        self.acks.has_failed()
    }

    /// Whether the disk can't be written, so that nothing new can be acknowledged.
    pub fn is_failing(&self) -> bool {
        self.acks.is_disk_failing()
    }
}
