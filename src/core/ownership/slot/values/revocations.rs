//! Revocations of tokens are fields of user records, but need the guarantee of values: an owner must know whether it has
//! all of them. So only a slot's registered replicas commit one, and a slot without its latest values admits no user.
//!
//! The latter applies only to a cluster that has revoked a token. Registrations and promises carry that flag, and a
//! majority has it before the first revocation is committed.
use super::{OwnedValues, ValuePhase};
use crate::mutant::{Rule, is_disabled};
use crate::slot::node_state::{NodeState, SlotContext};
use crate::slot::owned::OwnedSlot;
use orbweb_protocol::time::Millis;

impl OwnedSlot<'_> {
    /// Whether missing nodes may have a revocation that this owner lacks. Unlike values, users don't resume after
    /// `values.replica_wait`: only an operator can make revoked tokens valid again.
    pub(crate) fn may_miss_revocations(&self, cx: &SlotContext<'_>) -> bool {
        cx.node.registry.has_revocations()
            && (self.state.may_miss_values(cx.now) || self.is_unmerged(cx))
            && !is_disabled(Rule::UsersWaitForRevocations)
    }

    /// Whether the slot has resumed without replicas whose data it still lacks.
    fn is_unmerged(&self, cx: &SlotContext<'_>) -> bool {
        cx.node.abandoned.contains_key(&self.id) || cx.now < self.state.values.merge_deadline
    }

    /// Sets the flag, and starts to register it. Returns whether a revocation may be committed.
    pub(crate) fn register_revocations(&self, cx: &mut SlotContext<'_>) -> bool {
        let NodeState { registry, pending, .. } = &mut *cx.node;
        let batch = registry.record_revocations();
        if registry.batches.get(&self.id).is_none_or(|own| *own < batch) {
            registry.enqueue(self.id);
            pending.to_reconcile.insert(self.id);
        }
        registry.last_registered >= batch
    }

    /// Whether a user's record may be read. An owner that was replaced would miss later revocations.
    pub(crate) fn ensure_record_lease(
        &mut self,
        received_at: Millis,
        cx: &mut SlotContext<'_>,
    ) -> bool {
        if !cx.node.registry.has_revocations() {
            return self.state.ensure_lease(self.id, received_at, cx);
        }
        let lease = self.state.lease_state_for_values(self.id, cx.node, received_at);
        self.state.use_lease(lease, self.id, cx)
    }
}

impl OwnedValues<'_, '_> {
    /// Whether a revocation can be applied or refused at once.
    pub(in crate::slot) fn accepts_revocations(&mut self, cx: &mut SlotContext<'_>) -> bool {
        if self.0.state.may_miss_values(cx.now) {
            return self.is_refusing(cx);
        }

        self.take_over(cx);
        let is_registered = self.0.register_revocations(cx);
        self.phase_for_request(cx) == ValuePhase::Serving && is_registered
    }
}
