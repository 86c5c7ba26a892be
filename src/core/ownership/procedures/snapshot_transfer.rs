//! Snapshot transfer: an owner asks a node to replicate a slot, and the node pulls a snapshot. It pulls only a few at a
//! time.
use std::collections::{BTreeMap, BTreeSet};

use crate::owner::Ownership;
use crate::procedures::pull::{NO_CLAIM, Pulls};
use crate::slot::output::Output;
use orbweb_protocol::ids::{Epoch, Incarnation, Slot};
use orbweb_protocol::peer::{FollowAck, FollowRequest};
use orbweb_protocol::time::Millis;

/// The maximum number of concurrent snapshot pulls. With the byte budget of pulls, this bounds how much a node receives
/// at once during rebalancing, and so how much may delay the snapshots that a claim waits for.
const CONCURRENT_PULLS_MAX: usize = 2;
/// The maximum number of slots in one of these pulls.
const SLOTS_PER_PULL: usize = 64;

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
    /// The pull that transfers it.
    pull: Option<u64>,
}

impl PendingSnapshot {
    fn is_in_flight(&self, pulls: &Pulls) -> bool {
        self.pull.is_some_and(|pull| pulls.is_open(pull))
    }
}

/// The snapshots that owners have asked this node to pull, and that aren't complete yet.
#[derive(Debug, Default)]
pub(crate) struct PendingSnapshots(BTreeMap<Slot, PendingSnapshot>);

impl PendingSnapshots {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Cancels the pending snapshot of a slot, because the slot has another owner. That owner sends its own request if
    /// this node must be a replica.
    pub(crate) fn cancel(&mut self, slot: Slot) {
        self.0.remove(&slot);
    }

    /// Drops the snapshot that a pull transfers, so that it isn't acknowledged.
    pub(crate) fn refuse(&mut self, slot: Slot, pull: u64) {
        if self.0.get(&slot).is_some_and(|pending| pending.pull == Some(pull)) {
            self.cancel(slot);
        }
    }

    /// Records that a pull has returned detached publications. An owner has none, so the sender has lost the slot, or
    /// has not won it yet.
    pub(crate) fn record_detached(&mut self, slot: Slot, pull: u64) {
        let pending = self.0.get_mut(&slot).filter(|pending| pending.pull == Some(pull));
        if let Some(pending) = pending {
            pending.owner_has_data = false;
        }
    }

    /// The owner and the slots of the next pull. `None` if there is nothing more to pull, or enough is in flight.
    /// Urgent snapshots go first, and may use one extra pull.
    fn next_pull(&self, pulls: &Pulls) -> Option<(Incarnation, Vec<Slot>)> {
        let in_flight = self.0.values().filter(|pending| pending.is_in_flight(pulls));
        let in_flight: BTreeSet<Option<u64>> = in_flight.map(|pending| pending.pull).collect();
        let urgent = self.0.values().any(|pending| pending.urgent && !pending.is_in_flight(pulls));
        if in_flight.len() >= CONCURRENT_PULLS_MAX + usize::from(urgent) {
            return None;
        }
        let is_next = move |pending: &PendingSnapshot| {
            pending.urgent == urgent && !pending.is_in_flight(pulls)
        };
        let idle = || self.0.iter().filter(move |(_, pending)| is_next(pending));
        let owner = idle().next()?.1.owner;
        let of_owner = idle().filter(|(_, pending)| pending.owner == owner);
        Some((owner, of_owner.map(|(slot, _)| *slot).take(SLOTS_PER_PULL).collect()))
    }

    /// Records that a pull transfers a snapshot with all changes up to `snapshot_index`.
    fn record_pull(&mut self, slot: Slot, pull: u64, snapshot_index: u64) {
        if let Some(pending) = self.0.get_mut(&slot) {
            (pending.pull, pending.snapshot_index) = (Some(pull), snapshot_index);
        }
    }

    /// Removes and returns the snapshots that a pull has transferred.
    fn take(&mut self, pull: u64) -> Vec<(Slot, PendingSnapshot)> {
        self.0.extract_if(.., |_, pending| pending.pull == Some(pull)).collect()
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
        for FollowRequest { slot, term, number: snapshot_id, digest, committed, urgent } in
            slots.iter().copied()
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
            } else if let Some(pending) = self.pending_snapshots.0.get_mut(&slot)
                && (pending.term, pending.snapshot_id) == (term, snapshot_id)
            {
                pending.urgent |= urgent;
                // The owner has retried, so it isn't sending the snapshot.
                if let Some(pull) = pending.pull {
                    self.pulls.drop_if_lost(pull, now);
                }
            } else {
                let owner_has_data = state.handoff().owner_has_data();
                let (pull, snapshot_index) = (None, 0);
                let pending = PendingSnapshot {
                    owner,
                    term,
                    snapshot_id,
                    owner_has_data,
                    snapshot_index,
                    urgent,
                    pull,
                };
                self.pending_snapshots.0.insert(slot, pending);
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
                self.pending_snapshots.record_pull(slot, pull, follower.committed());
            }
        }
    }

    /// Handles a finished pull, and acknowledges its snapshots to the owner.
    pub(crate) fn finish_snapshots(
        &mut self,
        owner: Incarnation,
        pull: u64,
        now: Millis,
        out: &mut Output,
    ) {
        let mut completed = Vec::new();
        for (slot, PendingSnapshot { term, snapshot_id, owner_has_data, snapshot_index, .. }) in
            self.pending_snapshots.take(pull)
        {
            // Only if no node has claimed the slot in the meantime: a claimant got the digest from before this
            // snapshot.
            let state = self.slots.get_mut(slot);
            if let Some(state) = state.filter(|it| it.promised() == Epoch { term, owner }) {
                state.complete_snapshot(
                    snapshot_index,
                    owner_has_data,
                    &mut self.node.context(now, out),
                );
                completed.extend(state.acknowledge_snapshot(snapshot_id));
            }
        }
        self.node.counters.snapshots_pulled += completed.len() as u64;
        self.node.journal.unsynced.ack_snapshots(owner, completed, out);
        self.pull_snapshots(now, out);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::cluster::placement::Placement;
    use crate::cluster::serving::Serving;
    use crate::cluster::state::ClusterState;
    use crate::cluster::view::{Member, View};
    use crate::slot::presence::SessionSettings;
    use orbweb_protocol::ids::NodeId;
    use orbweb_protocol::peer::PeerFrame;

    fn cluster_state(nodes: &[Incarnation]) -> Arc<ClusterState> {
        let member = |node: &Incarnation| {
            let name = format!("n{}", { node.0 }).parse().expect("a name");
            Member { id: NodeId { name, incarnation: *node }, weight: 1 }
        };
        let view = View::new(nodes.iter().map(member));
        let placement = Arc::new(Placement::compute(&view, 1));
        let live = nodes.iter().copied().collect();
        let (planned, serving) = (placement.clone(), Serving::Full);
        Arc::new(ClusterState {
            view,
            placement,
            planned,
            live,
            copies: 1,
            serving,
            joining: vec![],
            ..ClusterState::default()
        })
    }

    #[test]
    fn a_claimant_pulls_no_snapshot_from_the_previous_owner() {
        let [me, owner] = [1, 2].map(Incarnation);
        let mut ownership = Ownership::new(me, 1, 1, SessionSettings::default(), 0);
        ownership.set_cluster_state(cluster_state(&[me, owner]), Millis(1), &mut Output::default());
        let request = FollowRequest {
            slot: Slot(0),
            term: 9,
            number: 1,
            digest: 7,
            committed: true,
            urgent: false,
        };
        let mut out = Output::default();
        ownership.handle_follow(owner, &[request], Millis(2), &mut out);
        let pulls = |out: &Output| {
            out.frames.iter().filter(|it| matches!(it.frame, PeerFrame::Pull { .. })).count()
        };
        assert_eq!(pulls(&out), 1);
        let mut out = Output::default();
        ownership.set_cluster_state(cluster_state(&[me]), Millis(3), &mut out);
        assert_eq!(ownership.roles().claiming, 1);
        (1..400).for_each(|tick| ownership.tick(Millis(50 * tick), &mut out));
        assert_eq!(pulls(&out), 0, "the owner is dead");
    }
}
