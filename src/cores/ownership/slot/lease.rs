//! Leases. An owner answers reads as current only if enough other nodes confirmed a moment ago that they have
//! promised the slot to nobody else. So an owner that was paused or cut off asks first, and hears that its
//! time is over. Operations need no lease, because other nodes hold them before they are answered. Only after
//! a pause the owner asks before it takes operations, too: the next owner may have them already.
use super::log::Log;
use super::node_state::{NodeState, SlotContext};
use super::owned::OwnerState;
use crate::mutant::{Rule, without};
use crate::protocol::ids::Slot;
use crate::protocol::time::Millis;

/// How long a confirmation holds, counted from the question.
pub(crate) const LEASE_MS: u64 = 500;
/// Pause before an unanswered question is asked again.
const RETRY_MS: u64 = 100;

/// Whether other nodes have confirmed an owned slot.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Lease {
    /// When the last confirmation was asked for.
    confirmed_at: Option<Millis>,
    /// When other nodes were asked last, if that was a moment ago.
    requested_at: Option<Millis>,
    /// When this process was found to have been held up, if no node has confirmed the ownership since. One
    /// confirmation is enough, however often the process is held up meanwhile.
    suspect_since: Option<Millis>,
}

impl Lease {
    /// Notes that another node may have taken over the slot.
    pub(crate) fn invalidate(&mut self, now: Millis) {
        *self = Self { suspect_since: self.suspect_since.or(Some(now)), ..Self::default() };
    }

    /// Notes that enough nodes have confirmed the ownership, as asked at `at`.
    pub(crate) fn confirm(&mut self, at: Millis, now: Millis) {
        self.suspect_since = self.suspect_since.filter(|since| at < *since);
        if now.since(at) < LEASE_MS {
            self.confirmed_at = Some(at);
        }
    }

    /// Whether other nodes were asked so short a time ago that their answer may still come.
    pub(crate) fn is_request_pending(&self, now: Millis) -> bool {
        self.requested_at.is_some_and(|at| now.since(at) < RETRY_MS)
    }

    /// Stops waiting for answers, so that the next question goes at once. Returns whether there was a question.
    pub(crate) fn cancel_request(&mut self) -> bool {
        self.requested_at.take().is_some()
    }
}

impl OwnerState {
    /// Whether operations may be taken. If not, other nodes are asked.
    pub(super) fn accepts_operations(&mut self, slot: Slot, cx: &mut SlotContext<'_>) -> bool {
        if self.lease.suspect_since.is_none() {
            return true;
        }
        let has_lease = self.ensure_lease(slot, cx);
        if has_lease {
            self.lease.suspect_since = None;
        }
        has_lease
    }

    /// Whether the content of the slot may be shown as current. If only a confirmation is missing, this node asks for
    /// one, and the parked requests wait for the answer.
    pub(crate) fn ensure_lease(&mut self, slot: Slot, cx: &mut SlotContext<'_>) -> bool {
        let has_lease = self.has_lease(cx.node, cx.now);
        if !has_lease {
            self.request_lease(slot, cx);
        }
        has_lease
    }

    /// Asks other nodes for a confirmation, unless they were asked a moment ago.
    pub(crate) fn request_lease(&mut self, slot: Slot, cx: &mut SlotContext<'_>) {
        if self.has_committed_inherited() && !self.lease.is_request_pending(cx.now) {
            self.lease.requested_at = Some(cx.now);
            cx.node.pending.lease_requested.insert(slot);
            cx.node.pending.needs_lease.insert(slot);
        }
    }

    /// Whether values may be shown as current. That takes a lease from nodes of which the next owner must hear one.
    pub(super) fn has_lease_for_values(&self, node: &NodeState, now: Millis) -> bool {
        let has_followers = self.values.set.as_deref().is_some_and(|set| set.replicas.len() > 1);
        let confirmed = self.values.lease_confirmed_at.is_some_and(|at| now.since(at) < LEASE_MS);
        self.has_lease(node, now)
            && (confirmed || !has_followers || without(Rule::LeaseFromReplicas))
    }

    /// The same without asking. All that was taken over with the slot must be committed, and enough nodes must have
    /// confirmed a moment ago that this node still owns the slot.
    pub(super) fn has_lease(&self, node: &NodeState, now: Millis) -> bool {
        let alone = node.cluster.view.members().iter().all(|it| it.id.incarnation == node.me);
        let confirmed = self.lease.confirmed_at.is_some_and(|at| now.since(at) < LEASE_MS);
        self.has_committed_inherited() && (alone || confirmed || without(Rule::ReadLease))
    }

    /// An earlier owner may have acknowledged what was taken over with the slot. It must be committed here before
    /// anything of the slot is shown.
    pub(super) fn has_committed_inherited(&self) -> bool {
        self.log.as_deref().is_none_or(Log::has_committed_inherited)
            || without(Rule::CommitInheritedFirst)
    }
}
