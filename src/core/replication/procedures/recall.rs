//! A node recalls the members' promises before it votes. `voter.rs` says when and why.
use super::each_promise;
use crate::application::Application;
use crate::message::Message;
use crate::mutant::{Rule, is_disabled};
use crate::node::{Context, Node};
use crate::replication::Replication;
use orbweb_members::state::ClusterState;
use orbweb_primitives::frames::{KnownReplicaSet, Lane, SlotEpoch};
use orbweb_primitives::ids::Incarnation;
use orbweb_primitives::membership::PromisedSlots;

impl<A: Application> Replication<A> {
    /// Adapts to a new cluster state.
    pub(super) fn update_voter(&mut self, before: &ClusterState, cx: &mut Context<'_, A>) {
        // The acknowledgements so far are from nodes that hadn't recalled. The remaining majority may consist of them.
        if self.former_members.set_cluster(cx.node.me, before, &cx.node.cluster) {
            self.registrations.retain(|_| false);
        }

        // It leaves the members on purpose, and never returns in this run.
        if self.is_leaving && self.voter.may_vote() {
            return;
        }

        let has_stored_votes = !cx.node.disk.predecessors.is_empty();
        self.voter.set_cluster(cx.node.me, &cx.node.cluster, has_stored_votes);
        self.send_recalls(cx);
    }

    pub(super) fn send_recalls(&mut self, cx: &mut Context<'_, A>) {
        let mut due = self.voter.due_requests(cx.node.me, &cx.node.cluster, cx.now);
        if self.former_members.is_recalling() {
            due.extend(self.former_members.due_requests(&cx.node.cluster, cx.now));
            due.sort_unstable();
            due.dedup();
        }
        cx.send_all(&due, Lane::Control, Message::Recall);
    }

    /// Handles `Message::Recall`.
    pub(super) fn handle_recall(&self, from: Incarnation, cx: &mut Context<'_, A>) {
        let (promises, is_voter) = (self.promises(), self.voter.may_vote());
        let replica_sets = self.known_sets(self.slots.iter().map(|it| it.id), cx.now, cx.node);
        cx.send(from, Lane::Data, Message::Recalled { promises, is_voter, replica_sets });
    }

    /// Handles `Message::Recalled`.
    pub(super) fn handle_recalled(
        &mut self,
        from: Incarnation,
        promises: &[PromisedSlots],
        replica_sets: &[KnownReplicaSet],
        is_voter: bool,
        cx: &mut Context<'_, A>,
    ) {
        if !self.voter.is_recalling() && !self.former_members.is_recalling() {
            return;
        }
        let promises = Vec::from_iter(each_promise(promises));
        self.handle_fenced(&promises, cx);
        if !is_disabled(Rule::RecallSets) {
            let missed = if self.voter.is_recalling() { &promises[..] } else { &[] };
            update_sets(replica_sets, missed, cx);
        }

        cx.node.disk.votes.record_change();
        self.voter.record_response(from, is_voter, cx.node.me, &cx.node.cluster);
        self.former_members.record_response(from, is_voter, &cx.node.cluster);
    }
}

/// This node may have a set from a replaced owner, or from its own disk. Together with that owner, it would convince a
/// claimant that the set is the latest.
fn update_sets<A: Application>(
    sets: &[KnownReplicaSet],
    promises: &[SlotEpoch],
    cx: &mut Context<'_, A>,
) {
    let Node { registry, disk, .. } = &mut *cx.node;

    // An earlier run may have acknowledged a set that no responder had got yet. Only a disk would still have that.
    if disk.predecessors.is_empty() {
        for promise in promises {
            registry.record_missed_epoch(promise.slot, promise.epoch);
        }
    }

    for known in sets {
        registry.learn_from_peer(known, cx.now);
    }
}
