//! How an owner steps down: it promises the slot to another node, or releases it. Also decides where the requests for a slot
//! go.
use crate::application::{Application, LostSlot, NodeEvent, OwnerEvent, Route};
use crate::mutant::{Rule, is_disabled};
use crate::node::{Context, Node};
use crate::replicated::Replicated;
use crate::replication::Replication;
use crate::slot::{OwnerState, PromiseResult, Role};
use crate::timeouts::{EARLY_LOSS_MS, FOLLOWER_TIMEOUT_MS, RECLAIM_DELAY_MS};
use orbweb_primitives::frames::SlotEpoch;
use orbweb_primitives::ids::{Epoch, Incarnation, Slot};
use orbweb_primitives::time::Millis;

impl<A: Application> Replication<A> {
    /// Promises a slot to an epoch that another node has used. If a higher one was promised, returns that and changes
    /// nothing.
    pub fn promise_to(
        &mut self,
        slot: Slot,
        epoch: Epoch,
        cx: &mut Context<'_, A>,
    ) -> Option<Epoch> {
        self.promise_to_claimant(slot, epoch, false, cx)
    }

    /// Like [`Self::promise_to`]. `prepares_all`: the claimant sends its `Prepare` to all nodes that this node sees.
    pub(super) fn promise_to_claimant(
        &mut self,
        slot: Slot,
        epoch: Epoch,
        prepares_all: bool,
        cx: &mut Context<'_, A>,
    ) -> Option<Epoch> {
        match self.slots.promise(slot, epoch, cx.node.me) {
            PromiseResult::Refused(higher) => Some(higher),
            PromiseResult::RoleUnchanged => None,
            PromiseResult::Granted { previous_epoch, previous_role } => {
                if must_fence(slot, previous_epoch, &previous_role, prepares_all, cx.node) {
                    cx.node.fence(previous_epoch.owner, slot, epoch);
                }
                self.end_role(slot, previous_role, epoch.owner, cx);
                None
            }
        }
    }

    #[cold]
    fn end_role(
        &mut self,
        slot: Slot,
        role: Role<A>,
        new_owner: Incarnation,
        cx: &mut Context<'_, A>,
    ) {
        assert_ne!(new_owner, cx.node.me, "{slot:?} is lost to this node");
        self.snapshots.cancel(slot);
        self.schedule.wake_at(cx.now);
        if cx.node.large_slots.contains(&slot) {
            self.handovers.record_promise(cx.now);
        }

        // The new owner may lack some of this node's data.
        if self.slots[slot].has_data() {
            cx.node.pending.orphan_report.schedule_soon(cx.now);
        }

        match role {
            Role::Owner(role) => {
                let (owner, app) = *role;
                self.delay_reclaim(slot, owner.won_at(), new_owner, cx.now, cx.node);
                report_loss(slot, owner, app, Some(new_owner), cx);
            }
            Role::Claimant(claimant) => {
                self.claims.remove_slot(claimant.claim, slot);
                self.schedule.back_off(slot, 0, cx.now);
            }
            Role::Idle | Role::Follower(_) => {}
        }
    }

    /// This node may be about to get the view of the new owner, in which that is the preferred owner. If it claimed the
    /// slot again at once, ownership would flap.
    fn delay_reclaim(
        &mut self,
        slot: Slot,
        won_at: Millis,
        new_owner: Incarnation,
        now: Millis,
        node: &Node<A>,
    ) {
        let is_preferred_owner = node.is_preferred_owner(slot);
        if is_preferred_owner && !is_disabled(Rule::ClaimWhenStable) {
            self.schedule.record_preemption(new_owner, node.cluster.view.len(), now);
        }

        if is_preferred_owner && node.cluster.is_live(new_owner) {
            self.schedule.back_off(slot, RECLAIM_DELAY_MS, now);
        } else if now.since(won_at) < EARLY_LOSS_MS {
            self.schedule.back_off(slot, 0, now);
        }
    }

    /// Releases the slots whose logs are blocked by registered data that this node can't commit without a quorum. Commits
    /// are in order, so no other change could follow. The next claim starts an empty log, and leaves that data waiting.
    ///
    /// A node that has left the view never claims again. It keeps its slots, so that it can hand them over.
    pub(super) fn release_blocked_slots(&mut self, cx: &mut Context<'_, A>) {
        let Node { me, cluster, pending, .. } = &*cx.node;
        let is_due = !cluster.has_quorum
            && cx.node.ms_since_quorum_change(cx.now) >= FOLLOWER_TIMEOUT_MS
            && cluster.serving.is_allowed()
            && cluster.view.contains(*me);
        if !is_due || is_disabled(Rule::UnblockWithoutQuorum) {
            return;
        }

        let is_blocked = |slot: &Slot| {
            self.slots[*slot].log().is_some_and(|log| log.first_registered_change(0).is_some())
        };
        for slot in Vec::from_iter(pending.unacked.iter().filter(is_blocked)) {
            self.release(slot, cx);
        }
    }

    /// Steps down in an owned slot without a promise to another node. The slot is claimed again soon.
    pub(super) fn release(&mut self, slot: Slot, cx: &mut Context<'_, A>) {
        let (owner, app) = self.slots.release(slot);
        report_loss(slot, owner, app, None, cx);
        self.schedule.record_release(slot, self.slots.promised(slot), cx.now);
        if !cx.node.is_preferred_owner(slot) {
            self.announced_at = Millis(0);
        }
    }

    /// Handles `Message::Fenced`: steps down in the slots that another node has promised to a higher epoch.
    pub(super) fn handle_fenced(&mut self, slots: &[SlotEpoch], cx: &mut Context<'_, A>) {
        for &SlotEpoch { slot, epoch } in slots {
            if epoch > self.slots.promised(slot) && epoch.owner != cx.node.me {
                self.promise_to(slot, epoch, cx);
                self.resume(slot, cx);
            }
        }
    }

    /// Decides where a request for a slot can be served.
    pub fn route(&self, slot: Slot, now: Millis, node: &Node<A>) -> Route {
        let Node { me, cluster, .. } = node;
        let redirect = || Route::Redirect(cluster.placement.preferred_owner(slot));
        let Some(state) = self.slots.get(slot) else { return redirect() };

        if state.owner().is_some() && cluster.required_replicas() > 0 {
            return Route::Serve;
        } else if !state.may_claim() {
            return Route::Wait;
        } else if !node.is_preferred_owner(slot) {
            return redirect();
        }

        // This node will claim the slot. Until it does, a live owner serves it.
        let owner = state.promised().owner;
        let is_deferred = self.schedule.defers_to(owner, slot, now)
            || self.handovers.awaits_copy(slot, &self.slots, now, node)
            || self.holder(slot, node).is_some();
        match is_deferred && owner != *me && cluster.is_live(owner) {
            true => Route::Redirect(Some(owner)),
            false => Route::Wait,
        }
    }

    /// Lets the application serve or redirect the waiting requests of a slot.
    pub fn resume(&mut self, slot: Slot, cx: &mut Context<'_, A>) {
        if !cx.node.app.has_waiting_requests(slot) {
            return;
        }
        match self.route(slot, cx.now, cx.node) {
            Route::Serve => self.unblock(slot, cx),
            route => A::on_node(NodeEvent::Rerouted(slot, route), cx),
        }
    }

    /// Lets the application continue with whatever waits in a slot that this node serves.
    pub(super) fn unblock(&mut self, slot: Slot, cx: &mut Context<'_, A>) {
        self.slots.owned(slot).expect("only an owner serves").notify(OwnerEvent::Unblocked, cx);
    }
}

/// Notifies the application that this node no longer owns a slot, and passes it the uncommitted changes.
fn report_loss<A: Application>(
    slot: Slot,
    owner: OwnerState<A>,
    app: A::Owner,
    new_owner: Option<Incarnation>,
    cx: &mut Context<'_, A>,
) {
    let uncommitted = owner.log.map(|log| log.into_uncommitted()).unwrap_or_default();
    cx.node.counters.changes_fenced += uncommitted.len() as u64;
    A::on_node(NodeEvent::Lost(LostSlot { slot, new_owner, app, uncommitted }), cx);
}

/// Whether this node must tell the owner of the `previous` epoch that it is over. That owner may learn it from no other
/// node. It relies on its followers and on the grantors of its lease, so these tell it. If all nodes did, healing a
/// partition would take a quadratic number of messages.
fn must_fence<A: Replicated>(
    slot: Slot,
    previous: Epoch,
    role: &Role<A>,
    prepares_all: bool,
    node: &Node<A>,
) -> bool {
    let is_follower = matches!(role, Role::Follower(_));
    let is_grantor = || node.cluster.grantors(previous.owner, slot).any(|it| it == node.me);

    // The claimant then asks that owner itself, and waits for the response longer than a lease lasts.
    let gets_prepare = prepares_all && node.cluster.is_live(previous.owner);

    previous != Epoch::NONE
        && (is_follower || !gets_prepare && is_grantor() || is_disabled(Rule::TargetedFencing))
}
