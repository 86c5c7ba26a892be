//! The node's disk, as the cores know it: they tell it what they hold, and get that back after a start.
use std::collections::BTreeMap;

use super::slots::Slots;
use crate::ownership::owner::Ownership;
use crate::ownership::slot::journal::Batch;
use crate::ownership::slot::node_state::NodeState;
use crate::ownership::slot::output::Output;
use crate::ownership::slot::state::SlotState;
use crate::ownership::slot::unsynced::InFlightBatch;
use crate::protocol::ids::{Epoch, Incarnation, Slot};
use crate::protocol::peer::{FollowAck, Lane, PeerFrame};
use crate::protocol::time::Millis;

/// See the module.
pub struct DiskState<'a> {
    pub(super) slots: &'a mut Slots,
    pub(super) node: &'a mut NodeState,
}

impl DiskState<'_> {
    /// From now on, this node holds only what its disk has. Call this before the first outlook.
    pub fn require_sync(&mut self) {
        self.node.journal.unsynced.enable();
    }

    /// Begins to note what the disk must be told. The disk may have something of the slots `known`.
    pub fn enable_journal(&mut self, known: impl IntoIterator<Item = Slot>) {
        self.node.journal.enabled = true;
        let slots_with_data = self.node.slots_with_data.clone();
        self.rewrite(known.into_iter().chain(slots_with_data));
    }

    /// Marks slots to be written whole: the disk has lost them, or their old file is to go.
    pub fn rewrite(&mut self, slots: impl IntoIterator<Item = Slot>) {
        let slots = slots.into_iter().filter(|slot| self.slots.get(*slot).is_some());
        slots.for_each(|slot| self.node.journal.mark_for_rewrite(slot));
    }

    /// Takes what the disk is to be told next. Call it again at once if there is more. If whole slots are to be written,
    /// these come `priority`.
    pub fn take_batch(&mut self, now: Millis, priority: &[Slot]) -> Batch {
        let slots = &*self.slots;
        let slot_records =
            |slot| slots.get(slot).map(|slot| slot.to_records(now)).unwrap_or_default();
        let applied = |slot| slots.get(slot).and_then(SlotState::applied_range);
        self.node.journal.take_batch(priority, slot_records, applied)
    }

    /// Notes that a write takes too long. It may still succeed.
    pub fn record_stall(&mut self) {
        self.node.journal.unsynced.record_stall();
    }

    /// Notes that a batch couldn't be written. These slots must be written again in full.
    pub fn record_write_failure(&mut self, number: u64, slots: Vec<Slot>) {
        self.node.journal.unsynced.record_write_failure(number);
        self.rewrite(slots);
    }
}

impl Ownership {
    /// This node's disk.
    pub fn disk(&mut self) -> DiskState<'_> {
        DiskState { slots: &mut self.slots, node: &mut self.node }
    }

    /// Whether the disk must be written now, because something waits for it. Says so once for each batch.
    #[inline]
    pub fn needs_disk_write(&mut self) -> bool {
        self.node.journal.unsynced.needs_disk_write()
    }

    /// Notes that the disk has the batch of this number and all before it.
    pub fn handle_synced(&mut self, number: u64, now: Millis, out: &mut Output) {
        let mut acks: BTreeMap<Incarnation, Vec<FollowAck>> = BTreeMap::new();
        for InFlightBatch { ranges: applied, snapshots, .. } in
            self.node.journal.unsynced.record_synced(number)
        {
            for applied in applied {
                let state = self.slots.get_mut(applied.slot);
                let cx = &mut self.node.context(now, out);
                state.into_iter().for_each(|state| state.record_synced(applied, cx));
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
