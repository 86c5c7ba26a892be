//! Revocations of tokens are fields of user records, but need the guarantee of values: an owner must know whether it has
//! all of them. So only a slot's registered replicas commit one, and a slot that waits for its values admits no user.
//!
//! Without a quorum, it is enough that a replica of the slot is on this side. Otherwise the wait ends after `values.replica_wait`. What the slot lacks then is a *loss*. It can only concern tokens that are
//! older, so gateways refuse those, and admit later ones. The loss ends when a replica returns with its data, or when
//! the lost revocations would have expired.
//!
//! All this applies only while the cluster has a revocation that hasn't expired. A majority knows that time before the
//! revocation is committed: the replication protocol *tracks losses* until then.
use super::OwnedValues;
use crate::mutant::{Rule, is_disabled};
use crate::slot::node_state::SlotContext;
use crate::slot::owned::OwnedSlot;
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::UserState;
use orbweb_replication::{CommitRule, Completeness, SetPhase};

impl OwnedSlot<'_> {
    /// Whether users must wait, because missing nodes may have a revocation that this owner lacks.
    pub(crate) fn may_miss_revocations(&self, cx: &SlotContext<'_>) -> bool {
        let must_wait = match self.owner.completeness(self.id, cx.now, cx.node) {
            Completeness::All => false,
            Completeness::Unknown => true,
            Completeness::YoungerThan(_) => is_disabled(Rule::AdmitFreshTokens),
        };
        must_wait && !is_disabled(Rule::UsersWaitForRevocations)
    }

    /// Adds the slot's loss, if it has one, to the state that a user's connections get.
    pub(crate) fn with_loss(&self, state: UserState, cx: &SlotContext<'_>) -> UserState {
        match self.owner.completeness(self.id, cx.now, cx.node) {
            Completeness::YoungerThan(age_ms) => state.with_loss(age_ms),
            Completeness::All | Completeness::Unknown => state,
        }
    }

    /// Whether a user's record may be read. An owner that was replaced would miss later revocations. One without a quorum
    /// may miss them anyway, and the call that makes one names its node.
    pub(crate) fn ensure_record_lease(
        &mut self,
        received_at: Millis,
        cx: &mut SlotContext<'_>,
    ) -> bool {
        let has_revocations = cx.node.tracks_losses_until().is_some() && cx.node.cluster.has_quorum;
        let rule =
            if has_revocations { CommitRule::RegisteredSet } else { CommitRule::AnyReplicas };
        self.owner.ensure_lease(rule, self.id, received_at, cx)
    }
}

impl OwnedValues<'_, '_> {
    /// Whether a revocation with this TTL can be applied or refused at once.
    pub(in crate::slot) fn accepts_revocation(
        &mut self,
        ttl_ms: u64,
        cx: &mut SlotContext<'_>,
    ) -> bool {
        if self.may_be_stale(cx) {
            return self.is_refusing(cx);
        }

        self.0.protocol().take_over(cx);
        let is_registered = self.0.protocol().track_losses(ttl_ms, cx);
        self.0.protocol().request_set(cx) == SetPhase::Serving && is_registered
    }
}
