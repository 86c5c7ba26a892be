//! Snapshot transfer: an owner asks a node to replicate a slot, and the node pulls a snapshot. It pulls only a few at a
//! time.
use std::collections::{BTreeMap, BTreeSet};

use super::pull::{NO_CLAIM, Pulls};
use crate::owner::Ownership;
use crate::slot::output::Output;
use orbweb_protocol::ids::{Epoch, Incarnation, Slot};
use orbweb_protocol::peer::{FollowAck, FollowRequest};
use orbweb_protocol::time::Millis;

/// The maximum number of concurrent snapshot pulls. With the byte budget of pulls, this bounds how much a node receives
/// at once during rebalancing, and so how much may delay the snapshots that a claim waits for.
const CONCURRENT_PULLS_MAX: usize = 2;
/// The maximum number of slots in one of these pulls.
const SLOTS_PER_PULL: usize = 64;
/// The maximum number of concurrent pulls of recent changes. There is one for each slot: it may need the whole table.
const CATCH_UP_PULLS_MAX: usize = 16;
/// While a large slot is transferred, its new changes may use this fraction of the memory for data.
const BUFFER_DIVISOR: u64 = 4;

/// A snapshot that this node must pull.
#[derive(Clone, Copy, Debug)]
struct PendingSnapshot {
    owner: Incarnation,
    term: u64,
    snapshot_id: u64,
    /// Whether the owner had all of this node's data when it asked this node to follow.
    owner_has_data: bool,
    /// The snapshot includes all changes up to this index: they were committed when this node requested it.
    snapshot_index: u64,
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
    fn is_in_flight(&self, pulls: &Pulls) -> bool {
        self.pull.is_some_and(|pull| pulls.is_open(pull))
    }
}

/// The snapshots that owners have asked this node to pull, and that aren't complete yet.
#[derive(Debug, Default)]
pub(crate) struct PendingSnapshots {
    /// Those that are yet to arrive.
    awaited: BTreeMap<Slot, PendingSnapshot>,
    /// Those that have arrived. This node is applying the changes since. Another snapshot of such a slot waits for
    /// that: it then needs only the last few changes, and the owner may no longer have all that are buffered here.
    arrived: BTreeMap<Slot, PendingSnapshot>,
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

    fn get_mut(&mut self, slot: Slot) -> Option<&mut PendingSnapshot> {
        self.awaited.get_mut(&slot).or(self.arrived.get_mut(&slot))
    }

    /// Drops the snapshot that a pull transfers, so that it isn't acknowledged.
    pub(crate) fn refuse(&mut self, slot: Slot, pull: u64) {
        if self.awaited.get(&slot).is_some_and(|pending| pending.pull == Some(pull)) {
            self.cancel(slot);
        }
    }

    /// Records that a pull has returned detached publications. An owner has none, so the sender has lost the slot, or
    /// has not won it yet.
    pub(crate) fn record_detached(&mut self, slot: Slot, pull: u64) {
        let pending = self.awaited.get_mut(&slot).filter(|pending| pending.pull == Some(pull));
        if let Some(pending) = pending {
            pending.owner_has_data = false;
        }
    }

    /// The owner and the slots of the next pull. `None` if there is nothing more to pull, or enough is in flight.
    fn next_pull(&self, pulls: &Pulls) -> Option<(Incarnation, Vec<Slot>)> {
        [TransferSize::Changes, TransferSize::Small, TransferSize::Large]
            .into_iter()
            .find_map(|size| self.next_pull_of(size, pulls))
    }

    /// Urgent snapshots go first, and may use one extra pull.
    fn next_pull_of(&self, size: TransferSize, pulls: &Pulls) -> Option<(Incarnation, Vec<Slot>)> {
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
        let owner = idle().next()?.1.owner;
        let of_owner = idle().filter(|(_, pending)| pending.owner == owner);
        Some((owner, of_owner.map(|(slot, _)| *slot).take(slots_max).collect()))
    }

    /// Records that a pull transfers a snapshot with all changes up to `snapshot_index`.
    fn record_pull(&mut self, slot: Slot, pull: u64, snapshot_index: u64) {
        if let Some(pending) = self.awaited.get_mut(&slot) {
            (pending.pull, pending.snapshot_index) = (Some(pull), snapshot_index);
        }
    }

    /// Records that a pull has transferred its snapshots, and returns their slots.
    fn record_arrival(&mut self, pull: u64) -> Vec<Slot> {
        let arrived = self.awaited.extract_if(.., |_, pending| pending.pull == Some(pull));
        let record = |(slot, pending)| {
            self.arrived.insert(slot, PendingSnapshot { pull: None, ..pending });
            slot
        };
        arrived.map(record).collect()
    }
}

impl Ownership {
    /// Handles an owner's request to replicate slots. Acknowledges at once the slots for which this node already has
    /// the data.
    pub(crate) fn handle_follow(
        &mut self,
        owner: Incarnation,
        slots: &[FollowRequest],
        now: Millis,
        out: &mut Output,
    ) {
        let mut completed = Vec::new();
        for FollowRequest {
            slot,
            term,
            number: snapshot_id,
            digest,
            committed,
            urgent,
            is_large,
        } in slots.iter().copied()
        {
            let epoch = Epoch { term, owner };
            // From here on, the owner may rely on this replica.
            self.slots[slot].handoff_mut().is_redundant = false;
            if let Some(higher) = self.promise_to(slot, epoch, now) {
                self.node.replies.fence(owner, slot, higher);
                continue;
            }
            let state = &mut self.slots[slot];
            let is_equal = committed && state.digest() == Some(digest);
            let (follower, _) = state.follow(0);
            if is_equal {
                follower.start_snapshot();
            }
            if is_equal && let Some(ack) = state.acknowledge_snapshot(snapshot_id) {
                state.commit_all(epoch, &mut self.node);
                self.pending_snapshots.cancel(slot);
                completed.push(ack);
            } else if self.node.journal.unsynced.has_snapshot(FollowAck {
                slot,
                term,
                number: snapshot_id,
            }) {
                // The owner has retried, because the disk is slow.
            } else if let Some(pending) = self.pending_snapshots.get_mut(slot)
                && (pending.term, pending.snapshot_id) == (term, snapshot_id)
            {
                pending.urgent |= urgent;
                // The owner has retried, so it isn't sending the snapshot.
                if let Some(pull) = pending.pull {
                    self.pulls.drop_if_lost(pull, now);
                }
            } else {
                let owner_has_data = state.handoff().owner_has_data();
                let size = match state.data().is_some_and(|data| data.values.is_large()) {
                    true if is_large => TransferSize::Changes,
                    _ if is_large => TransferSize::Large,
                    _ => TransferSize::Small,
                };
                let pending = PendingSnapshot {
                    owner,
                    term,
                    snapshot_id,
                    owner_has_data,
                    snapshot_index: 0,
                    urgent,
                    size,
                    pull: None,
                };
                self.pending_snapshots.awaited.insert(slot, pending);
            }
        }
        self.node.journal.unsynced.ack_snapshots(owner, completed, out);
        self.pull_snapshots(now, out);
    }

    /// Pulls the pending snapshots, a few at a time.
    pub(crate) fn pull_snapshots(&mut self, now: Millis, out: &mut Output) {
        while let Some((owner, slots)) = self.pending_snapshots.next_pull(&self.pulls) {
            let missing =
                slots.iter().map(|slot| self.pulls.stream_positions(&self.slots, *slot)).collect();
            let pull = self.pulls.start(owner, NO_CLAIM, missing, now, out);
            for slot in slots {
                let (follower, _) = self.slots[slot].follow(0);
                follower.start_snapshot();
                let bytes_max = self.node.memory.usage.max_bytes / BUFFER_DIVISOR;
                follower.set_transfer_bytes_max(usize::try_from(bytes_max).unwrap_or(usize::MAX));
                self.pending_snapshots.record_pull(slot, pull, follower.committed());
            }
        }
    }

    /// Handles a finished pull.
    pub(crate) fn finish_snapshots(&mut self, pull: u64, now: Millis, out: &mut Output) {
        let slots = self.pending_snapshots.record_arrival(pull);
        self.catch_up(slots, now, out);
        self.pull_snapshots(now, out);
    }

    /// Whether changes that have waited for snapshots are yet to be applied.
    pub fn has_catch_ups(&self) -> bool {
        !self.pending_snapshots.arrived.is_empty()
    }

    /// Applies one step of those changes for each slot.
    pub fn continue_catch_ups(&mut self, now: Millis, out: &mut Output) {
        self.catch_up(self.pending_snapshots.arrived.keys().copied().collect(), now, out);
    }

    /// Applies some buffered changes of each slot. Acknowledges the snapshots of those that have no more.
    fn catch_up(&mut self, slots: Vec<Slot>, now: Millis, out: &mut Output) {
        let mut completed: BTreeMap<Incarnation, Vec<_>> = BTreeMap::new();
        for slot in slots {
            let state = &mut self.slots[slot];
            state.apply_buffered(None, &mut self.node);
            if state.is_catching_up() {
                continue;
            }
            // Only if no node has claimed the slot in the meantime: a claimant got the digest from before this
            // snapshot.
            let pending = self.pending_snapshots.arrived.remove(&slot);
            if let Some(PendingSnapshot {
                owner,
                snapshot_id,
                owner_has_data,
                snapshot_index,
                ..
            }) =
                pending.filter(|it| state.promised() == Epoch { term: it.term, owner: it.owner })
            {
                state.complete_snapshot(
                    snapshot_index,
                    owner_has_data,
                    &mut self.node.context(now, out),
                );
                completed.entry(owner).or_default().extend(state.acknowledge_snapshot(snapshot_id));
            }
        }
        for (owner, snapshots) in completed {
            self.node.counters.snapshots_pulled += snapshots.len() as u64;
            self.node.journal.unsynced.ack_snapshots(owner, snapshots, out);
        }
    }
}
