//! Read leases. An owner serves reads only if enough other nodes have confirmed recently that they have promised the
//! slot to no other node. So an owner that was stalled or partitioned asks first, and learns that it was replaced.
//! The lease must be valid when a read *arrives*, not when it is served. So a read that has waited for a confirmation is
//! served however long the round trip took: no other node had taken over when the read began.
//! Operations need no lease, because they are replicated before they are acknowledged. The exception is a stall: after
//! it, the owner also needs a lease for operations, because the next owner may have applied them already.
//!
//! A confirmation is for one slot, or for all slots of the owner (`slot/node_lease.rs`).
use super::backoff::Backoff;
use super::log::Log;
use super::node_state::{NodeState, SlotContext};
use super::owned::OwnerState;
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::ids::Slot;
use orbweb_protocol::time::Millis;

/// How long a confirmation is valid, counted from the request.
pub(crate) const LEASE_MS: u64 = 500;
/// The delay before a lease request is retried.
pub(super) const RETRY_MS: u64 = 100;
/// A read renews a node lease that is this old. So steady reads never wait, and an idle node sends nothing.
const RENEW_AFTER_MS: u64 = LEASE_MS / 2;

/// Whether a lease permits a read. The order is from the worst to the best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum LeaseState {
    /// The read must wait.
    Missing,
    /// The read may be served, and must start a renewal.
    Expiring,
    Fresh,
}

impl LeaseState {
    /// The state for a read that arrived at `received_at`, if the last confirmed request was sent at `confirmed_at`.
    fn new(confirmed_at: Option<Millis>, received_at: Millis) -> Self {
        match confirmed_at.map(|at| received_at.since(at)) {
            None | Some(LEASE_MS..) => Self::Missing,
            Some(RENEW_AFTER_MS..) => Self::Expiring,
            Some(_) => Self::Fresh,
        }
    }
}

/// The read lease of an owned slot.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Lease {
    /// When the last confirmed request was sent.
    confirmed_at: Option<Millis>,
    /// The wait for the responses to the pending request.
    request: Backoff,
    /// When a stall of this process was detected, if no node has confirmed the ownership since. One confirmation is
    /// enough, even if the process stalls again in the meantime.
    suspect_since: Option<Millis>,
    /// The number of the first request for a node lease that has listed the slot. All later lists have it, too.
    pub(crate) listed_from: Option<u64>,
}

impl Lease {
    /// Invalidates the lease, because another node may have taken over the slot.
    pub(crate) fn invalidate(&mut self, now: Millis) {
        let suspect_since = self.suspect_since.or(Some(now));
        *self = Self { suspect_since, listed_from: self.listed_from, ..Self::default() };
    }

    /// Records that enough nodes have confirmed the ownership, in response to a request sent at `at`.
    pub(crate) fn confirm(&mut self, at: Millis) {
        self.suspect_since = self.suspect_since.filter(|since| at < *since);
        self.confirmed_at = self.confirmed_at.max(Some(at));
    }

    /// Whether a request was sent so recently that its response may still arrive.
    pub(crate) fn is_request_pending(&self, now: Millis) -> bool {
        !self.request.is_due(now)
    }

    /// Stops waiting for responses, so that the next request is sent at once. Returns whether a request was pending.
    pub(crate) fn cancel_request(&mut self) -> bool {
        std::mem::take(&mut self.request).started_at().is_some()
    }
}

impl OwnerState {
    /// Whether operations may be applied. If not, requests a lease.
    pub(crate) fn accepts_operations(&mut self, slot: Slot, cx: &mut SlotContext<'_>) -> bool {
        if self.lease.suspect_since.is_none() {
            return true;
        }
        let has_lease = self.ensure_lease(slot, cx.now, cx);
        if has_lease {
            self.lease.suspect_since = None;
        }
        has_lease
    }

    /// Whether a read that arrived at `received_at` may be served. If only a confirmation is missing, this node requests
    /// one, and the parked requests wait for it.
    pub(crate) fn ensure_lease(
        &mut self,
        slot: Slot,
        received_at: Millis,
        cx: &mut SlotContext<'_>,
    ) -> bool {
        let state = self.lease_state(slot, cx.node, received_at);
        self.use_lease(state, slot, cx)
    }

    /// Whether a lease in this state permits a read. Requests or renews it if that is due.
    pub(super) fn use_lease(
        &mut self,
        state: LeaseState,
        slot: Slot,
        cx: &mut SlotContext<'_>,
    ) -> bool {
        if state != LeaseState::Fresh {
            self.request_lease(slot, cx);
        }
        state != LeaseState::Missing
    }

    /// Requests a confirmation from other nodes, unless a request is pending.
    pub(crate) fn request_lease(&mut self, slot: Slot, cx: &mut SlotContext<'_>) {
        if self.has_committed_inherited() && !self.lease.is_request_pending(cx.now) {
            self.lease.request = Backoff::start(cx.now, RETRY_MS);
            cx.node.pending.lease_requested.insert(slot);
            cx.node.pending.needs_lease.insert(slot);
        }
    }

    /// The lease for reads of values. It must come from a set of nodes of which the next owner must reach at least one.
    pub(super) fn lease_state_for_values(
        &self,
        slot: Slot,
        node: &NodeState,
        received_at: Millis,
    ) -> LeaseState {
        let state = self.lease_state(slot, node, received_at);
        let set = self.values.set.as_deref().filter(|set| set.replicas.len() > 1);
        let Some(set) = set.filter(|_| !is_disabled(Rule::LeaseFromReplicas)) else { return state };
        let confirmed_at = node.confirmed_by_replicas(set, &self.lease);
        let confirmed_at = confirmed_at.max(self.values.lease_confirmed_at);
        state.min(LeaseState::new(confirmed_at, received_at))
    }

    /// The lease for all other reads. All changes inherited from earlier owners must be committed, and enough nodes must
    /// have confirmed recently that this node still owns the slot.
    fn lease_state(&self, slot: Slot, node: &NodeState, received_at: Millis) -> LeaseState {
        let alone = node.cluster.view.members().iter().all(|it| it.id.incarnation == node.me);
        if !self.has_committed_inherited() {
            LeaseState::Missing
        } else if alone || is_disabled(Rule::ReadLease) {
            LeaseState::Fresh
        } else {
            let confirmed_at = node.confirmed_by_grantors(slot, &self.lease);
            LeaseState::new(confirmed_at.max(self.lease.confirmed_at), received_at)
        }
    }

    /// An earlier owner may have acknowledged the inherited changes. They must be committed here before any data of the
    /// slot is served.
    pub(super) fn has_committed_inherited(&self) -> bool {
        self.log.as_deref().is_none_or(Log::has_committed_inherited)
            || is_disabled(Rule::CommitInheritedFirst)
    }
}
