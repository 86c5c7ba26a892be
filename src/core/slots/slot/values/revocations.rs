//! Revocations of tokens are fields of user records, but need the guarantee of values: an owner must know whether it has
//! all of them. So only a slot's registered replicas commit one, and a slot that waits for its values admits no user.
//!
//! That wait ends after `values.replica_wait`. What the slot lacks then is a *loss*. It can only concern tokens that are
//! older, so gateways refuse those, and admit later ones. The loss ends when a replica returns with its data, or when
//! the lost revocations would have expired.
//!
//! All this applies only while the cluster has a revocation that hasn't expired. A majority knows that time before the
//! revocation is committed (`slot/registry/revocations.rs`).
use super::OwnedValues;
use super::replicas::ValuePhase;
use crate::mutant::{Rule, is_disabled};
use crate::slot::node_state::{NodeState, SlotContext};
use crate::slot::owned::OwnedSlot;
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::{PROTOCOL_OF_LOST_REVOCATIONS, UserState};

/// Which revocations of its users an owner knows.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Knowledge {
    All,
    /// Missing nodes may have others, and may still return.
    Waiting,
    /// Those of tokens that are younger than this many milliseconds.
    YoungerThan(u64),
}

impl OwnedSlot<'_> {
    /// Whether users must wait, because missing nodes may have a revocation that this owner lacks.
    pub(crate) fn may_miss_revocations(&self, cx: &SlotContext<'_>) -> bool {
        let must_wait = match self.revocation_knowledge(cx) {
            Knowledge::All => false,
            Knowledge::Waiting => true,
            // An older gateway can't refuse tokens by their age.
            Knowledge::YoungerThan(_) => {
                cx.node.cluster.protocol_version < PROTOCOL_OF_LOST_REVOCATIONS
                    || is_disabled(Rule::AdmitFreshTokens)
            }
        };
        must_wait && !is_disabled(Rule::UsersWaitForRevocations)
    }

    /// Adds the slot's loss, if it has one, to the state that a user's connections get.
    pub(crate) fn with_loss(&self, state: UserState, cx: &SlotContext<'_>) -> UserState {
        match self.revocation_knowledge(cx) {
            Knowledge::YoungerThan(age_ms) => state.with_loss(age_ms),
            Knowledge::All | Knowledge::Waiting => state,
        }
    }

    fn revocation_knowledge(&self, cx: &SlotContext<'_>) -> Knowledge {
        let NodeState { cluster, registry, memory, .. } = &*cx.node;
        if !self.state.may_miss_values(cx.now) {
            let loss = self.state.values.loss.as_ref().filter(|loss| cx.now < loss.expires_at);
            return loss.map_or(Knowledge::All, |loss| Knowledge::YoungerThan(loss.age_ms(cx.now)));
        }
        if registry.revocations_expire_at() <= cx.now && !is_disabled(Rule::RevocationsExpire)
            || !registry.has_revocations()
        {
            return Knowledge::All;
        }

        // With `majority`, values may wait for an operator. Users needn't: the missing replicas can't have committed a
        // revocation since this claim. Otherwise they may still serve, so users wait as long as values do.
        let owned_ms = cx.now.since(self.state.won_at);
        let waited_ms = registry.waited_ms(self.id, cx.now).max(owned_ms);
        match waited_ms.checked_sub(memory.value_settings.replica_wait_ms) {
            Some(overdue_ms) if cluster.memberships.is_some() => {
                Knowledge::YoungerThan(overdue_ms.min(owned_ms))
            }
            _ => Knowledge::Waiting,
        }
    }

    /// Accepts all tokens again that only lost revocations can have concerned. The next replica set says so.
    pub(crate) fn give_up_revocations(&mut self, node: &mut NodeState) {
        if self.state.values.loss.take().is_some() {
            self.state.values.set = None;
            node.pending.to_reconcile.insert(self.id);
        }
    }

    /// Starts to register that the cluster has a revocation with this TTL. Returns whether it may be committed.
    pub(crate) fn register_revocation(&self, ttl_ms: u64, cx: &mut SlotContext<'_>) -> bool {
        let NodeState { registry, pending, .. } = &mut *cx.node;
        let batch = registry.announce_revocation(ttl_ms, cx.now);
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
    /// Whether a revocation with this TTL can be applied or refused at once.
    pub(in crate::slot) fn accepts_revocation(
        &mut self,
        ttl_ms: u64,
        cx: &mut SlotContext<'_>,
    ) -> bool {
        if self.0.state.may_miss_values(cx.now) {
            return self.is_refusing(cx);
        }

        self.take_over(cx);
        let is_registered = self.0.register_revocation(ttl_ms, cx);
        self.phase_for_request(cx) == ValuePhase::Serving && is_registered
    }
}
