//! Decides whether an owner may serve a read now, and asks for a lease if not. `lease.rs` of the crate explains why.
use super::owner::OwnerState;
use crate::lease::LeaseState;
use crate::mutant::{Rule, is_disabled};
use crate::node::{Context, Node};
use crate::replicated::{CommitRule, Replicated};
use orbweb_primitives::ids::Slot;
use orbweb_primitives::time::Millis;

impl<A: Replicated> OwnerState<A> {
    /// Whether writes may be applied. If not, requests a lease; `OwnerEvent::Unblocked` follows.
    pub fn accepts_writes(&mut self, slot: Slot, cx: &mut Context<'_, A>) -> bool {
        if self.lease.is_suspect() && self.ensure_lease(CommitRule::AnyReplicas, slot, cx.now, cx) {
            self.lease.clear_suspicion();
        }
        !self.lease.is_suspect()
    }

    /// Whether a read may be served that arrived at `received_at`, and reads what changes with this `rule` write.
    /// Requests or renews the lease if that is due; `OwnerEvent::Unblocked` follows.
    pub fn ensure_lease(
        &mut self,
        rule: CommitRule,
        slot: Slot,
        received_at: Millis,
        cx: &mut Context<'_, A>,
    ) -> bool {
        let state = self.lease_state(rule, slot, received_at, cx.node);

        let is_due = state != LeaseState::Fresh && !self.lease.is_request_pending(cx.now);
        if is_due && self.has_committed_inherited() {
            self.lease.start_request(cx.now);
            cx.node.pending.lease_requested.insert(slot);
            cx.node.pending.needs_lease.insert(slot);
        }

        state != LeaseState::Missing
    }

    /// Like [`Self::ensure_lease`], for a read that arrives now and can't request anything. It is refused while a
    /// renewal is due, so that its retry starts that.
    pub fn has_lease(&self, rule: CommitRule, slot: Slot, now: Millis, node: &Node<A>) -> bool {
        match self.lease_state(rule, slot, now, node) {
            LeaseState::Missing => false,
            LeaseState::Expiring => self.lease.is_request_pending(now),
            LeaseState::Fresh => true,
        }
    }

    fn lease_state(
        &self,
        rule: CommitRule,
        slot: Slot,
        received_at: Millis,
        node: &Node<A>,
    ) -> LeaseState {
        let from_grantors = self.lease_from_grantors(slot, received_at, node);
        match rule {
            CommitRule::AnyReplicas => from_grantors,
            CommitRule::RegisteredSet => from_grantors.min(self.lease_from_set(received_at, node)),
        }
    }

    fn lease_from_grantors(&self, slot: Slot, received_at: Millis, node: &Node<A>) -> LeaseState {
        let Node { me, cluster, leases, .. } = node;
        if !self.has_committed_inherited() {
            return LeaseState::Missing;
        }
        let is_alone = cluster.view.storing().all(|it| it.id.incarnation == *me);
        if is_alone || is_disabled(Rule::ReadLease) {
            return LeaseState::Fresh;
        }

        let by_nodes = leases.confirmed_by(
            cluster.grantors(*me, slot),
            cluster.required_confirmations(),
            &self.lease,
        );
        let by_nodes = by_nodes.filter(|at| node.follows_stall(*at));
        LeaseState::new(by_nodes.max(self.lease.confirmed_at()), received_at)
    }

    /// Any grantors may be on this node's side of a partition. But the next owner must hear from a replica of the set,
    /// and waits until that replica's grant has ended. So no read misses a write of that owner.
    fn lease_from_set(&self, received_at: Millis, node: &Node<A>) -> LeaseState {
        match self.set.chosen() {
            Some(set) if set.replicas.len() > 1 && !is_disabled(Rule::LeaseFromReplicas) => {
                let by_nodes = node.leases.confirmed_by_set(set, node.me, &self.lease);
                let by_nodes = by_nodes.filter(|at| node.follows_stall(*at));
                LeaseState::new(by_nodes.max(self.set.lease_confirmed_at()), received_at)
            }
            _ => LeaseState::Fresh,
        }
    }
}
