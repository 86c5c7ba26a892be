//! Makes a follower a full replica. The owner asks it to pull a snapshot; the follower merges that, applies the changes
//! that have arrived meanwhile, and acknowledges the snapshot.
use std::collections::{BTreeMap, BTreeSet};

use crate::application::{Application, ReplicaEvent};
use crate::log::Log;
use crate::message::{Message, SLOTS_PER_MESSAGE};
use crate::mutant::{Rule, is_disabled};
use crate::node::Context;
use crate::replicated::{DiskRule, Replicated};
use crate::replication::Replication;
use crate::slot::FollowerState;
use crate::snapshots::PendingSnapshot;
use crate::timeouts::SNAPSHOT_RETRY_MS;
use orbweb_primitives::frames::{FollowAck, FollowRequest, Lane};
use orbweb_primitives::ids::{Epoch, Incarnation, Slot};

// The owner's side.
impl<A: Application> Replication<A> {
    /// Asks the followers of these slots to pull the snapshots that are due. Returns the slots whose followers still
    /// need one.
    pub(super) fn request_snapshots(
        &mut self,
        mut slots: BTreeSet<Slot>,
        cx: &mut Context<'_, A>,
    ) -> BTreeSet<Slot> {
        let mut requests: BTreeMap<Incarnation, Vec<FollowRequest>> = BTreeMap::new();
        let backlog = slots.len();
        slots.retain(|&slot| {
            let Some(mut owned) = self.slots.owned(slot) else { return false };
            let is_sending = |node| self.served_pulls.is_sending(node, slot, cx.now);
            owned.request_snapshots(is_sending, backlog, cx.now, |node, it| {
                requests.entry(node).or_default().push(it)
            });
            owned.replica.data().is_some() && owned.owner.log().is_some_and(Log::needs_snapshots)
        });

        for (node, requests) in requests {
            for chunk in requests.chunks(SLOTS_PER_MESSAGE) {
                cx.send(node, Lane::Control, Message::Follow(chunk.to_vec()));
            }
        }
        slots
    }

    /// Handles `Message::Followed`.
    pub(super) fn handle_followed(
        &mut self,
        from: Incarnation,
        snapshots: &[FollowAck],
        cx: &mut Context<'_, A>,
    ) {
        for &FollowAck { slot, term, number } in snapshots {
            if let Some(mut owned) = self.slots.owned_in(slot, term) {
                owned.handle_snapshot_ack(from, number, cx);
            }
        }
    }
}

// The follower's side.
impl<A: Application> Replication<A> {
    /// Handles `Message::Follow`.
    pub(super) fn handle_follow(
        &mut self,
        owner: Incarnation,
        requests: &[FollowRequest],
        cx: &mut Context<'_, A>,
    ) {
        let complete =
            requests.iter().filter_map(|request| self.follow(owner, request, cx)).collect();
        acknowledge(owner, complete, cx);
        self.pull_snapshots(cx);
    }

    /// Handles the request for one slot. Returns its acknowledgement if this node has the owner's data already.
    fn follow(
        &mut self,
        owner: Incarnation,
        request: &FollowRequest,
        cx: &mut Context<'_, A>,
    ) -> Option<FollowAck> {
        let FollowRequest { slot, term, number, .. } = *request;
        let epoch = Epoch { term, owner };
        self.slots[slot].record_needed();
        if let Some(higher) = self.promise_to(slot, epoch, cx) {
            cx.node.fence(owner, slot, higher);
            return None;
        }

        let state = &mut self.slots[slot];
        let is_equal = request.committed && state.digest() == Some(request.digest);
        let follower = state.follow(0);
        if is_equal {
            follower.record_equal();
            if let Some(ack) = state.acknowledge_snapshot(number) {
                A::on_replica(state, ReplicaEvent::Verified, cx);
                self.snapshots.cancel(slot);
                return Some(ack);
            }
        }

        // The owner also repeats its request while the disk is slow.
        let is_known = cx.node.disk.acks.has_snapshot(FollowAck { slot, term, number })
            || self.snapshots.record_retry(request, &mut self.pulls, cx.now);
        if !is_known {
            let pending = PendingSnapshot::new(
                epoch,
                request,
                state.owner_has_data(),
                state.replica.registered().is_large,
            );
            self.snapshots.insert(slot, pending);
        }
        None
    }

    /// Revokes the snapshots of dropped replicas again, until their owners ask for new ones. If the first revocation
    /// was lost, an idle slot would otherwise count as replicated until its next change.
    pub(super) fn repeat_revocations(&mut self, cx: &mut Context<'_, A>) {
        if cx.now.since(self.revoked_at) < SNAPSHOT_RETRY_MS {
            return;
        }
        self.revoked_at = cx.now;

        let mut dropped = std::mem::take(&mut cx.node.pending.dropped);
        dropped.retain(|&slot| self.slots[slot].follower().is_some_and(FollowerState::has_dropped));
        for &slot in &dropped {
            // An owner sends snapshots only to designated replicas, so any other node would repeat this forever.
            let is_needed = cx.node.cluster.is_designated_replica(cx.node.me, slot);
            if is_needed && !is_disabled(Rule::RepeatRevocations) {
                self.slots[slot].revoke_snapshot(cx.node);
            }
        }
        cx.node.pending.dropped = dropped;
    }

    /// Pulls the pending snapshots, a few at a time.
    pub(super) fn pull_snapshots(&mut self, cx: &mut Context<'_, A>) {
        while let Some((owner, slots)) = self.snapshots.next_pull(&self.pulls) {
            let pull = self.pulls.start_background(
                owner,
                slots.iter().copied(),
                Vec::new(),
                &self.slots,
                cx,
            );
            for slot in slots {
                let follower = self.slots[slot].follow(0);
                follower.start_pull();
                self.snapshots.record_pull(slot, pull, follower.committed());
            }
        }
    }

    /// Handles a finished pull.
    pub(super) fn finish_snapshots(&mut self, pull: u64, cx: &mut Context<'_, A>) {
        let slots = self.snapshots.record_arrival(pull);
        self.catch_up(slots, cx);
        self.pull_snapshots(cx);
    }

    /// Whether changes that have waited for snapshots are yet to be applied.
    pub fn has_catch_ups(&self) -> bool {
        self.snapshots.arrived().next().is_some()
    }

    /// Applies one step of those changes for each slot.
    pub fn continue_catch_ups(&mut self, cx: &mut Context<'_, A>) {
        self.catch_up(self.snapshots.arrived().collect(), cx);
    }

    /// Applies some buffered changes of each slot. Acknowledges the snapshots of those that have no more.
    fn catch_up(&mut self, slots: Vec<Slot>, cx: &mut Context<'_, A>) {
        let mut complete: BTreeMap<Incarnation, Vec<FollowAck>> = BTreeMap::new();
        for slot in slots {
            let state = &mut self.slots[slot];
            if !A::catch_up(
                &mut state.followed().expect("the end of a role cancels its snapshot"),
                cx,
            ) {
                continue;
            }

            // A claimant would have got this node's digest from before the snapshot.
            let snapshot = self.snapshots.finish(slot);
            assert_eq!(state.promised(), snapshot.epoch, "{slot:?} was claimed meanwhile");

            A::on_replica(state, ReplicaEvent::SnapshotMerged(snapshot.snapshot_index), cx);
            if snapshot.owner_has_data && state.owner_has_data() {
                A::on_replica(state, ReplicaEvent::Absorbed, cx);
            }
            complete
                .entry(snapshot.epoch.owner)
                .or_default()
                .extend(state.acknowledge_snapshot(snapshot.snapshot_id));
        }

        for (owner, snapshots) in complete {
            cx.node.counters.snapshots_pulled += snapshots.len() as u64;
            acknowledge(owner, snapshots, cx);
        }
    }
}

/// Acknowledges snapshots to their owner: at once, or when they are on the disk.
fn acknowledge<A: Replicated>(
    owner: Incarnation,
    snapshots: Vec<FollowAck>,
    cx: &mut Context<'_, A>,
) {
    if cx.node.disk.delays_commit(DiskRule::EveryDisk) {
        cx.node.disk.acks.hold_snapshots(owner, snapshots);
    } else if !snapshots.is_empty() {
        cx.send(owner, Lane::Control, Message::Followed(snapshots));
    }
}
