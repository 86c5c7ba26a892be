//! The state machines' interface to the node's disk: they produce the writes, and get their data back after a restart.
use std::collections::BTreeMap;

use super::slots::Slots;
use crate::owner::Ownership;
use crate::slot::journal::Batch;
use crate::slot::node_state::NodeState;
use crate::slot::output::Output;
use crate::slot::unsynced::InFlightBatch;
use orbweb_protocol::ids::{Epoch, Incarnation, Slot};
use orbweb_protocol::peer::{FollowAck, Lane, PeerFrame};
use orbweb_protocol::slot_set::SlotSet;
use orbweb_protocol::time::Millis;

/// A handle to the journal and the slots, for the code that reads and writes the disk.
pub struct DiskState<'a> {
    pub(super) slots: &'a mut Slots,
    pub(super) node: &'a mut NodeState,
}

impl DiskState<'_> {
    /// Makes this node count as a replica only for what is on its disk. Call this before the first cluster state is
    /// set.
    pub fn require_sync(&mut self) {
        self.node.journal.unsynced.enable();
    }

    /// Makes this node send a promise or register a replica set only once its disk has it. Call this before the first
    /// event.
    pub fn require_synced_votes(&mut self) {
        self.node.votes.require_sync();
    }

    /// Records that this node acknowledges nothing more. Once the last batch is written, the disk is complete.
    pub fn close(&mut self) {
        self.node.votes.is_closed = true;
    }

    /// Starts to buffer writes for the disk. The disk may already have data for the slots in `known`.
    pub fn enable_journal(&mut self, known: impl IntoIterator<Item = Slot>) {
        self.node.journal.enabled = true;
        self.node.votes.record_change();
        let slots_with_data = self.node.slots_with_data.clone();
        self.rewrite(known.into_iter().chain(slots_with_data));
    }

    /// Marks slots to be rewritten in full, because their old file will be deleted.
    pub fn compact(&mut self, slots: impl IntoIterator<Item = Slot>) {
        for state in slots.into_iter().filter_map(|slot| self.slots.get(slot)) {
            self.node.journal.mark_for_compaction(state);
        }
    }

    /// Marks slots to be rewritten in full, because the disk has lost them.
    pub fn rewrite(&mut self, slots: impl IntoIterator<Item = Slot>) {
        let slots = slots.into_iter().filter(|slot| self.slots.get(*slot).is_some());
        slots.for_each(|slot| self.node.journal.mark_for_rewrite(slot));
    }

    /// Takes the next batch to write. Call it again at once if there is more. Among the slots to rewrite, those in
    /// `priority` come first.
    pub fn take_batch(&mut self, now: Millis, priority: &SlotSet) -> Batch {
        let slots = &*self.slots;
        let mut batch = self.node.journal.take_batch(priority, |slot| &slots[slot], now);
        let large =
            self.node.large_slots.iter().filter_map(|slot| Some((*slot, slots.data(*slot)?)));
        batch.large_slots = large.map(|(slot, data)| (slot, data.bytes() as u64)).collect();
        let is_last = self.node.votes.is_closed && !batch.has_more;
        if self.node.votes.start_batch(batch.number) || is_last {
            batch.votes = Some(self.votes(is_last || self.node.journal.unsynced.is_enabled(), now));
        }
        batch.has_waiters |= self.node.votes.has_waiters();
        batch
    }

    /// Records that a write takes too long. It may still succeed.
    pub fn record_stall(&mut self) {
        self.node.journal.unsynced.record_stall();
    }

    /// Records that a batch couldn't be written. These slots must be rewritten in full.
    pub fn record_write_failure(&mut self, number: u64, slots: Vec<Slot>) {
        self.node.journal.unsynced.record_write_failure(number);
        self.node.votes.record_failure();
        self.rewrite(slots);
    }
}

impl Ownership {
    /// The interface for this node's disk.
    pub fn disk(&mut self) -> DiskState<'_> {
        DiskState { slots: &mut self.slots, node: &mut self.node }
    }

    /// Whether the disk must be written at once, because something waits for it. Returns true once per batch.
    #[inline]
    pub fn needs_disk_write(&mut self) -> bool {
        self.node.journal.unsynced.needs_disk_write() | self.node.votes.needs_disk_write()
    }

    /// Whether [`DiskState::close`] was called.
    #[inline]
    pub fn is_closed(&self) -> bool {
        self.node.votes.is_closed
    }

    /// Handles the notification that the batch with this number and all earlier ones are synced.
    pub fn handle_synced(&mut self, number: u64, now: Millis, out: &mut Output) {
        self.node.votes.record_synced(number, out);
        let mut acks: BTreeMap<Incarnation, Vec<FollowAck>> = BTreeMap::new();
        for InFlightBatch { ranges: applied, snapshots, .. } in
            self.node.journal.unsynced.record_synced(number)
        {
            for applied in applied {
                let state = self.slots.get_mut(applied.slot);
                let cx = &mut self.node.context(now, out);
                if let Some(state) = state {
                    state.record_synced(applied, cx);
                }
            }
            for (owner, snapshot) in snapshots.into_values() {
                if self.slots.promised(snapshot.slot) == (Epoch { term: snapshot.term, owner }) {
                    acks.entry(owner).or_default().push(snapshot);
                }
            }
        }
        for (owner, slots) in acks {
            out.send(owner, Lane::Control, PeerFrame::Followed { slots });
        }
    }
}
