//! Read leases. An owner serves reads only if enough other nodes, its *grantors*, have confirmed recently that they have
//! promised the slot to no other node. So an owner that was stalled or partitioned asks first, and learns that it was
//! replaced.
//!
//! The lease must be valid when a read *arrives*, not when it is served. So a read that has waited for a confirmation is
//! served however long the round trip took: no other node had taken over when the read began.
//!
//! Writes need no lease, because they are replicated before they are acknowledged. The exception is an *outage*: a stall,
//! or a time in which the node may not serve. After it, the next owner may have applied the waiting writes already.
mod grants;
mod node_lease;

use crate::backoff::Backoff;
use crate::timeouts::{LEASE_MS, LEASE_RETRY_MS, RENEW_AFTER_MS};
pub(crate) use grants::Grants;
pub(crate) use node_lease::NodeLeases;
use orbweb_primitives::time::Millis;

/// Whether a lease permits a read. The order is from the worst to the best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum LeaseState {
    /// The read must wait.
    Missing,
    /// The read may be served, and must start a renewal.
    Expiring,
    /// The read may be served.
    Fresh,
}

impl LeaseState {
    /// The state for a read that arrived at `received_at`, if the last confirmed request was sent at `confirmed_at`.
    pub(crate) fn new(confirmed_at: Option<Millis>, received_at: Millis) -> Self {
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
    /// When an outage of this node ended, if no node has confirmed the ownership since. One confirmation is
    /// enough, even if the process stalls again in the meantime.
    suspect_since: Option<Millis>,
    /// The number of the first request for a node lease that has listed the slot. All later lists have it, too.
    listed_from: Option<u64>,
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

    pub(crate) fn confirmed_at(&self) -> Option<Millis> {
        self.confirmed_at
    }

    /// Whether this node had an outage, and no node has confirmed the ownership since.
    pub(crate) fn is_suspect(&self) -> bool {
        self.suspect_since.is_some()
    }

    /// Records that a lease was obtained after the outage.
    pub(crate) fn clear_suspicion(&mut self) {
        self.suspect_since = None;
    }

    /// Records that the request with this number lists the slot.
    pub(crate) fn record_listed(&mut self, request: u64) {
        self.listed_from.get_or_insert(request);
    }

    /// Starts to wait for the responses to a request.
    pub(crate) fn start_request(&mut self, now: Millis) {
        self.request = Backoff::start(now, LEASE_RETRY_MS);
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
