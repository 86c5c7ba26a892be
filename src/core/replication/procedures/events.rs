//! The events that aren't messages: a new cluster state, a tick, and the end of an event.
use std::sync::Arc;

use crate::application::{Application, NodeEvent, OwnerEvent};
use crate::node::{Context, Node};
use crate::replication::Replication;
use orbweb_members::state::ClusterState;
use orbweb_primitives::frames::Lane;
use orbweb_primitives::ids::Incarnation;
use orbweb_primitives::time::Millis;

impl<A: Application> Replication<A> {
    /// Applies a new cluster state: claims the slots whose preferred owner is this node, and assigns new followers.
    /// Any route may change, so the application should [`Self::resume`] the slots with waiting requests afterwards.
    pub fn set_cluster(&mut self, cluster: Arc<ClusterState>, cx: &mut Context<'_, A>) {
        let before = cx.node.cluster.clone();
        self.record_members(&before, &cluster, cx);
        if before.view != cluster.view {
            self.schedule.record_view_change(cluster.view.len(), cx.now);
            self.handovers.record_view_change(cx.now);
        }
        cx.node.set_cluster(cluster, cx.now);

        // While this node couldn't serve, others may have taken its slots, as during a stall.
        let has_regained_quorum = !before.has_quorum && cx.node.cluster.has_quorum;
        if cx.node.cluster.serving.is_allowed()
            && (!before.serving.is_allowed() || has_regained_quorum)
        {
            self.invalidate_leases(cx.now);
        }

        self.update_voter(&before, cx);
        self.update_registrations(&before, cx.node);
        self.slots.invalidate_roles();
        self.update_claims(cx);

        // Each confirmation of a replica may be outdated, and each owner may have another preferred owner.
        self.orphans.handle_cluster_change(&self.slots, cx.node);
        for state in self.slots.iter_mut() {
            state.reset_replicated_digest();
        }
        cx.node.pending.orphan_report.schedule_soon(cx.now);
        self.announced_at = Millis(0);

        let is_owner_live = |slot| cx.node.cluster.is_live(self.slots.promised(slot).owner);
        self.schedule.record_cluster_change(is_owner_live, cx.now);
        self.claim_due_slots(cx);

        for mut slot in self.slots.all_owned() {
            slot.assign_followers(cx.now, cx.node);
        }
        self.check_handovers(cx);
        self.check_caught_up(cx);
    }

    /// Handles the nodes that have left, and those that have arrived.
    fn record_members(
        &mut self,
        before: &ClusterState,
        after: &ClusterState,
        cx: &mut Context<'_, A>,
    ) {
        for node in before.live.iter().copied().filter(|node| !after.is_live(*node)) {
            cx.node.departures.record_departure(node, before, cx.now);
            for mut slot in self.slots.all_owned() {
                slot.notify(OwnerEvent::Departed(node), cx);
            }
        }

        let arrived =
            after.live.iter().copied().filter(|node| !before.is_live(*node) && *node != cx.node.me);
        let arrived: Vec<Incarnation> = arrived.collect();
        cx.node.departures.record_arrivals(&arrived, after, cx.now);
        cx.node.departures.record_replication_factor(before.copies, after.copies, cx.now);

        // A node that was unreachable may own the same slots.
        let owned = self.slots.iter().filter(|slot| slot.owner().is_some()).map(|slot| slot.id);
        self.announce(Lane::Data, &arrived, owned, cx);
    }

    /// Runs all work that is due. Call this about every 50 ms.
    pub fn tick(&mut self, cx: &mut Context<'_, A>) {
        self.served_pulls.expire(&self.slots, cx);
        self.pulls.expire(&mut cx.node.transit, cx.now);

        self.check_claim_timeouts(cx);
        self.check_handovers(cx);
        self.release_blocked_slots(cx);
        self.claim_due_slots(cx);

        self.check_logs(cx);
        self.learner_notices.tick(&self.slots, &self.registrations, cx);
        self.repeat_revocations(cx);
        self.continue_catch_ups(cx);
        self.pull_snapshots(cx);

        self.check_leases(cx);
        self.reconcile_pacer.tick(&self.slots, cx.now, cx.node);
        self.send_batches(cx);
        self.send_recalls(cx);

        if self.learner.check_bootstrap(cx.node.me, &cx.node.cluster, cx.now) {
            A::on_node(NodeEvent::CaughtUp, cx);
        }
        self.announce_non_preferred(cx);
        self.report_orphans(cx);
    }

    /// Sends what was buffered while an event was handled, so that changes and replies travel in batches. After each
    /// event, call [`Self::reconcile`] and then this, for as long as `Node::needs_flush` says so.
    pub fn flush(&mut self, cx: &mut Context<'_, A>) {
        self.send_tails(cx);
        if !cx.node.pending.urgent_snapshots.is_empty() {
            let urgent = std::mem::take(&mut cx.node.pending.urgent_snapshots);
            self.request_snapshots(urgent, cx);
        }
        self.send_lease_requests(cx);

        cx.node.replies.flush::<A>(cx.out);
        A::on_node(NodeEvent::Flushing, cx);
        cx.node.transit.flush::<A>(cx.out);
    }

    /// Handles `Message::CaughtUp`.
    pub(super) fn handle_caught_up(&mut self, owner: Incarnation, cx: &mut Context<'_, A>) {
        self.learner.record_caught_up(owner);
        self.check_caught_up(cx);
    }

    fn check_caught_up(&mut self, cx: &mut Context<'_, A>) {
        // A node that is recalling confirms no replica set, not even to its own claim. The owners repeat their notices.
        let Node { me, cluster, .. } = &*cx.node;
        if !self.voter.awaits_response(*me, cluster) && self.learner.check_caught_up(cx.node) {
            A::on_node(NodeEvent::CaughtUp, cx);
        }
    }

    /// Whether this node is about to get slots, and doesn't have replicas of all of them yet.
    pub fn is_catching_up(&self, node: &Node<A>) -> bool {
        self.learner.is_catching_up(node.me, &node.cluster)
    }
}
