//! The slots that wait for this node's disk. Until a change that must be on the disk is there, the node doesn't count as
//! a replica of it: as a follower it doesn't acknowledge the change, and as the owner it doesn't count itself.
//!
//! The application writes in batches. When a batch is taken, this module records its last change for each slot. When
//! the batch is synced, the node acknowledges the changes up to there to their owners.
use std::collections::{BTreeMap, VecDeque};

use orbweb_primitives::frames::FollowAck;
use orbweb_primitives::ids::{Epoch, Incarnation, Slot};
use orbweb_primitives::slot_set::SlotSet;

/// The changes of a slot that this node had applied when a batch was taken.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AppliedRange {
    pub(crate) slot: Slot,
    pub(crate) epoch: Epoch,
    /// `from` and `index` of a [`TailAck`].
    pub(crate) from: u64,
    pub(crate) index: u64,
}

/// A batch for which something has waited.
#[derive(Debug)]
pub struct SyncedBatch {
    pub(super) number: u64,
    /// The slots for which a sync was requested, in order. The batch has all their data.
    slots: Vec<Slot>,
}

impl SyncedBatch {
    pub(super) fn has_slot(&self, slot: Slot) -> bool {
        self.slots.binary_search(&slot).is_ok()
    }
}

/// A batch that isn't known to be synced.
#[derive(Debug)]
pub(crate) struct InFlightBatch {
    pub(crate) batch: SyncedBatch,
    pub(crate) ranges: Vec<AppliedRange>,
    /// Snapshots to acknowledge, with their owners.
    pub(crate) snapshots: BTreeMap<Slot, (Incarnation, FollowAck)>,
}

/// The acknowledgements that wait for a sync, and the state of the disk writes.
#[derive(Debug, Default)]
pub(crate) struct UnsyncedAcks {
    /// Slots with something to acknowledge once it is on the disk.
    slots: SlotSet,
    /// Whether this node will count as a replica of one of them once it is synced.
    has_replica: bool,
    /// Snapshots to acknowledge, with their owners.
    snapshots: BTreeMap<Slot, (Incarnation, FollowAck)>,
    in_flight: VecDeque<InFlightBatch>,
    /// Whether a write was requested since the last batch was taken.
    flush_requested: bool,
    /// The number of the last batch that was taken.
    last_taken: u64,
    /// The number of the last batch that was synced.
    last_synced: u64,
    /// The number of the last batch that couldn't be written.
    last_failed: u64,
    /// Whether a disk write has stalled.
    is_stalled: bool,
}

impl UnsyncedAcks {
    /// Records that this node counts as a replica of a slot only once the disk has all of its data.
    #[inline]
    pub(crate) fn request_sync(&mut self, slot: Slot) {
        self.slots.insert(slot);
        self.has_replica = true;
    }

    /// Records that only a message waits until the disk has all data of a slot.
    #[inline]
    pub(super) fn request_sync_for_message(&mut self, slot: Slot) {
        self.slots.insert(slot);
    }

    /// Whether the next batch may make this node count as a replica.
    pub(crate) fn has_replica(&self) -> bool {
        self.has_replica
    }

    pub(super) fn last_taken(&self) -> u64 {
        self.last_taken
    }

    /// Records that an owned slot got data that isn't in its replication log. The batches in flight may not include
    /// this data. So when they are synced, this node doesn't yet count as a replica of the slot.
    pub(crate) fn invalidate_in_flight(&mut self, slot: Slot) {
        for batch in &mut self.in_flight {
            batch.ranges.retain(|applied| applied.slot != slot);
        }
        self.request_sync(slot);
    }

    /// Whether this snapshot will be acknowledged once it is on the disk.
    pub(crate) fn has_snapshot(&self, snapshot: FollowAck) -> bool {
        let written = self.in_flight.iter().map(|batch| &batch.snapshots);
        let mut all = written.chain([&self.snapshots]);
        all.any(|snapshots| {
            snapshots.get(&snapshot.slot).is_some_and(|(_, other)| *other == snapshot)
        })
    }

    /// Whether the disk can't be written, so that nothing new can be acknowledged.
    pub(crate) fn is_disk_failing(&self) -> bool {
        self.is_stalled || self.has_failed()
    }

    /// Whether the last batch that has ended couldn't be written.
    #[inline]
    pub(super) fn has_failed(&self) -> bool {
        self.last_failed > self.last_synced
    }

    /// Records what the batch that is being taken covers: all slots except the unwritten ones. `applied` returns
    /// which changes of a slot this node has. Returns the batch's number, and whether anything waits for it.
    pub(crate) fn start_batch(
        &mut self,
        is_unwritten: impl Fn(&Slot) -> bool,
        applied: impl Fn(Slot) -> Option<AppliedRange>,
    ) -> (u64, bool) {
        (self.last_taken, self.flush_requested) = (self.last_taken + 1, false);
        let number = self.last_taken;

        let slots: Vec<Slot> = self.slots.iter().filter(|slot| !is_unwritten(slot)).collect();
        for slot in &slots {
            self.slots.remove(*slot);
        }
        self.has_replica &= !self.slots.is_empty();
        let snapshots = self.snapshots.extract_if(.., |slot, _| !is_unwritten(slot)).collect();

        let has_waiters = !slots.is_empty() || self.is_disk_failing();
        if has_waiters {
            let ranges = slots.iter().copied().filter_map(applied).collect();
            let batch = SyncedBatch { number, slots };
            self.in_flight.push_back(InFlightBatch { batch, ranges, snapshots });
        }
        (number, has_waiters)
    }

    /// Whether the disk must be written at once, because something waits for it. Returns true once per batch.
    #[inline]
    pub(crate) fn needs_disk_write(&mut self) -> bool {
        !self.slots.is_empty() && !std::mem::replace(&mut self.flush_requested, true)
    }

    /// Holds back the acknowledgements of snapshots until they are on the disk.
    pub(crate) fn hold_snapshots(&mut self, owner: Incarnation, snapshots: Vec<FollowAck>) {
        for snapshot in snapshots {
            self.request_sync(snapshot.slot);
            self.snapshots.insert(snapshot.slot, (owner, snapshot));
        }
    }

    /// Records that the batch with this number and all earlier ones are synced. Returns these batches.
    pub(crate) fn record_synced(&mut self, number: u64) -> Vec<InFlightBatch> {
        (self.last_synced, self.is_stalled) = (self.last_synced.max(number), false);
        let synced = self.in_flight.iter().take_while(|it| it.batch.number <= number).count();
        self.in_flight.drain(..synced).collect()
    }

    /// Records that a disk write takes too long. It may still succeed.
    pub(crate) fn record_stall(&mut self) {
        self.is_stalled = true;
    }

    /// Records that a batch couldn't be written.
    pub(crate) fn record_write_failure(&mut self, number: u64) {
        (self.last_failed, self.is_stalled) = (number, false);
        if let Some(InFlightBatch { batch, snapshots, .. }) =
            self.in_flight.pop_back_if(|it| it.batch.number == number)
        {
            for slot in batch.slots {
                self.request_sync(slot);
            }
            for (slot, snapshot) in snapshots {
                self.snapshots.entry(slot).or_insert(snapshot);
            }
        }
    }
}
