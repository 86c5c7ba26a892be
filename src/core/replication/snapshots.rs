//! The snapshots that owners have asked this node to pull. It pulls only a few at a time.
use std::collections::{BTreeMap, BTreeSet};

use crate::pulls::Pulls;
use crate::replicated::Replicated;
use orbweb_primitives::frames::FollowRequest;
use orbweb_primitives::ids::{Epoch, Incarnation, Slot};
use orbweb_primitives::time::Millis;

/// The maximum number of concurrent snapshot pulls. With the byte budget of pulls, this bounds how much a node receives
/// at once during rebalancing, and so how much may delay the snapshots that a claim waits for.
const CONCURRENT_PULLS_MAX: usize = 2;
/// The maximum number of slots in one of these pulls.
const SLOTS_PER_PULL: usize = 64;
/// The maximum number of concurrent pulls of recent changes. There is one for each slot: it may need all of its data.
const CATCH_UP_PULLS_MAX: usize = 16;

/// The snapshots that owners have asked this node to pull, and that aren't complete yet.
#[derive(Debug, Default)]
pub(crate) struct PendingSnapshots {
    /// Those that are yet to arrive.
    awaited: BTreeMap<Slot, PendingSnapshot>,
    /// Those that have arrived. This node is applying the changes since. Another snapshot of such a slot waits for
    /// that: it then needs only the last few changes, and the owner may no longer have all that are buffered here.
    arrived: BTreeMap<Slot, PendingSnapshot>,
}

/// A snapshot that this node must pull.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingSnapshot {
    /// The epoch of the owner that has asked.
    pub(crate) epoch: Epoch,
    pub(crate) snapshot_id: u64,
    /// Whether the owner had all of this node's data when it asked this node to follow.
    pub(crate) owner_has_data: bool,
    /// The snapshot includes all changes up to this index: they were committed when this node requested it.
    pub(crate) snapshot_index: u64,
    /// Whether requests wait for it.
    urgent: bool,
    size: TransferSize,
    /// The pull that transfers it.
    pull: Option<u64>,
}

/// How much a snapshot is expected to transfer. Each size has pulls and limits of its own, so that none waits for a
/// larger one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum TransferSize {
    /// The recent changes of a large slot that this node has already.
    Changes,
    Small,
    Large,
}

impl PendingSnapshot {
    /// `has_large_replica`: this node has a large replica of the slot already.
    pub(crate) fn new(
        epoch: Epoch,
        request: &FollowRequest,
        owner_has_data: bool,
        has_large_replica: bool,
    ) -> Self {
        let size = match (request.is_large, has_large_replica) {
            (true, true) => TransferSize::Changes,
            (true, false) => TransferSize::Large,
            (false, _) => TransferSize::Small,
        };
        Self {
            epoch,
            snapshot_id: request.number,
            owner_has_data,
            snapshot_index: 0,
            urgent: request.urgent,
            size,
            pull: None,
        }
    }

    fn is_in_flight<A: Replicated>(&self, pulls: &Pulls<A>) -> bool {
        self.pull.is_some_and(|pull| pulls.is_open(pull))
    }
}

impl PendingSnapshots {
    pub(crate) fn len(&self) -> usize {
        self.awaited.len() + self.arrived.len()
    }

    /// Cancels the pending snapshot of a slot, because the slot has another owner. That owner sends its own request if
    /// this node must be a replica.
    pub(crate) fn cancel(&mut self, slot: Slot) {
        self.awaited.remove(&slot);
        self.arrived.remove(&slot);
    }

    pub(crate) fn insert(&mut self, slot: Slot, pending: PendingSnapshot) {
        self.awaited.insert(slot, pending);
    }

    /// Records that the owner has repeated a request. Returns false if it is a new one.
    pub(crate) fn record_retry<A: Replicated>(
        &mut self,
        request: &FollowRequest,
        pulls: &mut Pulls<A>,
        now: Millis,
    ) -> bool {
        let pending = self.awaited.get_mut(&request.slot).or(self.arrived.get_mut(&request.slot));
        let Some(pending) =
            pending.filter(|it| (it.epoch.term, it.snapshot_id) == (request.term, request.number))
        else {
            return false;
        };
        pending.urgent |= request.urgent;

        // An owner doesn't ask for a snapshot that it is sending.
        if let Some(pull) = pending.pull {
            pulls.drop_if_lost(pull, now);
        }
        true
    }

    /// The slots whose snapshots have arrived, and that are applying the changes since.
    pub(crate) fn arrived(&self) -> impl Iterator<Item = Slot> {
        self.arrived.keys().copied()
    }

    /// Takes the snapshot of such a slot, because it has applied them all.
    pub(crate) fn finish(&mut self, slot: Slot) -> PendingSnapshot {
        self.arrived.remove(&slot).expect("only a snapshot that has arrived is finished")
    }

    /// Drops the snapshot that a pull transfers, so that it isn't acknowledged.
    pub(crate) fn refuse(&mut self, slot: Slot, pull: u64) {
        if self.awaited.get(&slot).is_some_and(|pending| pending.pull == Some(pull)) {
            self.cancel(slot);
        }
    }

    /// Records that the sender of a pull has lost the slot, or has not won it yet. Its snapshot then proves nothing
    /// about the owner.
    pub(crate) fn record_non_owner(&mut self, slot: Slot, pull: u64) {
        if let Some(pending) = self.awaited.get_mut(&slot).filter(|it| it.pull == Some(pull)) {
            pending.owner_has_data = false;
        }
    }

    /// The owner and the slots of the next pull. `None` if there is nothing more to pull, or enough is in flight.
    pub(crate) fn next_pull<A: Replicated>(
        &self,
        pulls: &Pulls<A>,
    ) -> Option<(Incarnation, Vec<Slot>)> {
        [TransferSize::Changes, TransferSize::Small, TransferSize::Large]
            .into_iter()
            .find_map(|size| self.next_pull_of(size, pulls))
    }

    /// Urgent snapshots go first, and may use one extra pull.
    fn next_pull_of<A: Replicated>(
        &self,
        size: TransferSize,
        pulls: &Pulls<A>,
    ) -> Option<(Incarnation, Vec<Slot>)> {
        let (pulls_max, slots_max) = match size {
            TransferSize::Changes => (CATCH_UP_PULLS_MAX, 1),
            TransferSize::Small => (CONCURRENT_PULLS_MAX, SLOTS_PER_PULL),
            TransferSize::Large => (1, 1),
        };

        let due = || self.awaited.iter().filter(|(slot, _)| !self.arrived.contains_key(slot));
        let all = || due().filter(move |(_, it)| it.size == size);
        let in_flight = all().filter(|(_, pending)| pending.is_in_flight(pulls));
        let in_flight: BTreeSet<Option<u64>> = in_flight.map(|(_, pending)| pending.pull).collect();
        let urgent = all().any(|(_, pending)| pending.urgent && !pending.is_in_flight(pulls));
        if in_flight.len() >= pulls_max + usize::from(urgent) {
            return None;
        }

        let idle = || all().filter(move |(_, it)| it.urgent == urgent && !it.is_in_flight(pulls));
        let owner = idle().next()?.1.epoch.owner;
        let of_owner = idle().filter(|(_, pending)| pending.epoch.owner == owner);
        Some((owner, of_owner.map(|(slot, _)| *slot).take(slots_max).collect()))
    }

    /// Records that a pull transfers a snapshot with all changes up to `snapshot_index`.
    pub(crate) fn record_pull(&mut self, slot: Slot, pull: u64, snapshot_index: u64) {
        if let Some(pending) = self.awaited.get_mut(&slot) {
            (pending.pull, pending.snapshot_index) = (Some(pull), snapshot_index);
        }
    }

    /// Records that a pull has transferred its snapshots, and returns their slots.
    pub(crate) fn record_arrival(&mut self, pull: u64) -> Vec<Slot> {
        let arrived = self.awaited.extract_if(.., |_, pending| pending.pull == Some(pull));
        let record = |(slot, pending)| {
            self.arrived.insert(slot, PendingSnapshot { pull: None, ..pending });
            slot
        };
        arrived.map(record).collect()
    }
}
