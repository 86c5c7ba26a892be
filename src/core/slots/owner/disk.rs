//! The state machines' interface to the node's disk: they produce the writes, and get their data back after a restart.
use super::Ownership;
use crate::slot::journal::Batch;
use crate::slot::node_state::{NodeState, Shared};
use crate::slot::output::Output;
use orbweb_protocol::ids::Slot;
use orbweb_protocol::membership::Votes;
use orbweb_protocol::slot_set::SlotSet;
use orbweb_protocol::time::Millis;
use orbweb_replication::Replication;
pub use orbweb_replication::SyncPolicy;

/// A handle to the journal and the slots, for the code that reads and writes the disk.
pub struct DiskState<'a> {
    pub(super) replication: &'a mut Replication<Shared>,
    is_closed: &'a mut bool,
    pub(super) node: &'a mut NodeState,
}

impl DiskState<'_> {
    /// Sets what waits for the disk. Call this before the first cluster state is set.
    pub fn set_sync_policy(&mut self, policy: SyncPolicy) {
        self.node.disk.set_policy(policy);
    }

    /// Makes this node send a promise or register a replica set only once its disk has it. Call this before the first
    /// event.
    pub fn require_synced_votes(&mut self) {
        self.node.disk.require_synced_votes();
    }

    /// Records that this node acknowledges nothing more. Once the last batch is written, the disk is complete.
    pub fn close(&mut self) {
        *self.is_closed = true;
    }

    /// Starts to buffer writes for the disk. The disk may already have data for the slots in `known`.
    pub fn enable_journal(&mut self, known: impl IntoIterator<Item = Slot>) {
        self.node.app.journal.enabled = true;
        self.node.disk.rewrite_votes();
        let slots_with_data = self.node.slots_with_data().clone();
        self.rewrite(known.into_iter().chain(slots_with_data));
    }

    /// Marks slots to be rewritten in full, because their old file will be deleted.
    pub fn compact(&mut self, slots: impl IntoIterator<Item = Slot>) {
        for state in slots.into_iter().filter_map(|slot| self.replication.slots.get(slot)) {
            self.node.app.journal.mark_for_compaction(state);
        }
    }

    /// Marks slots to be rewritten in full, because the disk has lost them.
    pub fn rewrite(&mut self, slots: impl IntoIterator<Item = Slot>) {
        let slots = slots.into_iter().filter(|slot| self.replication.slots.get(*slot).is_some());
        slots.for_each(|slot| self.node.app.journal.mark_for_rewrite(slot));
    }

    /// Takes the next batch to write. Call it again at once if there is more. Among the slots to rewrite, those in
    /// `priority` come first.
    pub fn take_batch(&mut self, now: Millis, priority: &SlotSet) -> Batch {
        let node = &mut *self.node;
        let (mut batch, started) =
            node.app.journal.take_batch(priority, self.replication, &mut node.disk, now);

        let large = node
            .large_slots()
            .iter()
            .filter_map(|slot| Some((*slot, self.replication.slots.data(*slot)?)));
        batch.large_slots = large.map(|(slot, data)| (slot, data.bytes() as u64)).collect();

        let is_last = *self.is_closed && !batch.has_more;
        if started.has_votes || is_last {
            batch.is_relied_on = true;
            batch.votes =
                Some(self.replication.votes(is_last || node.disk.is_always_complete(), now, node));
        }
        batch
    }

    /// Restores the votes of the previous run. Call this before the first cluster state is set.
    pub fn restore_votes(&mut self, votes: &Votes, stopped_cleanly: bool, now: Millis) {
        self.replication.restore_votes(votes, now, self.node);
        if !stopped_cleanly {
            self.node.disk.record_crash(now);
        }
    }

    /// Records that a write takes too long. It may still succeed.
    pub fn record_stall(&mut self) {
        self.node.disk.record_stall();
    }

    /// Records that a batch couldn't be written. These slots must be rewritten in full.
    pub fn record_write_failure(&mut self, number: u64, slots: Vec<Slot>) {
        self.node.disk.record_failure(number);
        self.rewrite(slots);
    }
}

impl Ownership {
    /// The interface for this node's disk.
    pub fn disk(&mut self) -> DiskState<'_> {
        DiskState {
            replication: &mut self.replication,
            is_closed: &mut self.is_closed,
            node: &mut self.node,
        }
    }

    /// Whether the disk must be written at once, because something waits for it. Returns true once per batch.
    #[inline]
    pub fn needs_disk_write(&mut self) -> bool {
        self.node.disk.needs_write()
    }

    /// Whether the result of an operation waits for the disk.
    pub fn has_unsynced_results(&self) -> bool {
        !self.node.app.unsynced_results.is_empty()
    }

    /// Whether [`DiskState::close`] was called.
    #[inline]
    pub fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Handles the notification that the batch with this number and all earlier ones are synced.
    pub fn handle_synced(&mut self, number: u64, now: Millis, out: &mut Output) {
        self.replication.handle_synced(number, &mut self.node.context(now, out));
    }
}
