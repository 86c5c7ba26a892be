//! The requests for leases that this node has sent, and the leases that it has granted to others.
use std::collections::BTreeMap;

use super::node_lease::SentRequest;
use crate::timeouts::{GRANT_MS, LEASE_MS};
use orbweb_primitives::frames::SlotTerm;
use orbweb_primitives::ids::{Incarnation, Slot};
use orbweb_primitives::time::{Millis, PARKED_TIMEOUT_MS};

/// The leases that this node has requested and granted.
#[derive(Debug, Default)]
pub(crate) struct Grants {
    /// By number. A request is kept as long as a response can be useful.
    requests: BTreeMap<u64, SentRequest>,
    last_request: u64,
    /// When the last request that a grantor has confirmed was sent, by slot and term. Empty if one grantor is enough,
    /// and the slot has no replica set.
    confirmed: BTreeMap<(Slot, u64, Incarnation), Millis>,
    /// When this node last granted a lease to each owner.
    granted: BTreeMap<Incarnation, Millis>,
}

impl Grants {
    /// Numbers a request that is sent now.
    pub(crate) fn start_request(&mut self, now: Millis, has_list: bool) -> SentRequest {
        self.last_request += 1;
        let request = SentRequest { number: self.last_request, at: now, has_list };
        self.requests.insert(request.number, request);
        request
    }

    /// The request with this number, unless it is too old.
    pub(crate) fn request(&self, number: u64) -> Option<SentRequest> {
        self.requests.get(&number).copied()
    }

    /// Records that a grantor has confirmed a request sent at `at`. If enough grantors have confirmed the slot
    /// recently, returns the time of the oldest of their requests.
    pub(crate) fn record_confirmation(
        &mut self,
        SlotTerm { slot, term }: SlotTerm,
        grantor: Incarnation,
        at: Millis,
        is_quorum: impl Fn(&[Incarnation]) -> bool,
    ) -> Option<Millis> {
        if is_quorum(&[grantor]) {
            return Some(at);
        }

        let last = self.confirmed.entry((slot, term, grantor)).or_insert(at);
        *last = at.max(*last);

        let all = (slot, term, Incarnation(0))..=(slot, term, Incarnation(u128::MAX));
        let all = self.confirmed.range(all).map(|((.., grantor), time)| (*time, *grantor));
        let mut latest: Vec<_> = all.filter(|(time, _)| at.since(*time) < LEASE_MS).collect();
        latest.sort_unstable_by(|a, b| b.cmp(a));

        let grantors: Vec<Incarnation> = latest.iter().map(|(_, grantor)| *grantor).collect();
        (0..latest.len()).find(|last| is_quorum(&grantors[..=*last])).map(|last| latest[last].0)
    }

    /// Forgets all confirmations, because a stall has ended their leases.
    pub(crate) fn invalidate(&mut self) {
        self.confirmed.clear();
    }

    /// Records that this node has granted a lease, so that the next owner waits for its end.
    pub(crate) fn record_grant(&mut self, owner: Incarnation, now: Millis) {
        self.granted.insert(owner, now);
    }

    /// Milliseconds until all leases have expired that this node has granted to an owner. The run whose disk it has
    /// restored may have granted one until `restored_at`.
    pub(crate) fn remaining_ms(
        &self,
        owner: Incarnation,
        restored_at: Option<Millis>,
        now: Millis,
    ) -> u32 {
        let granted_at = self.granted.get(&owner).copied().max(restored_at);
        granted_at.map_or(0, |at| GRANT_MS.saturating_sub(now.since(at)) as u32)
    }

    /// Drops the grants that have ended, and the requests for which no read can still wait.
    pub(crate) fn expire(&mut self, now: Millis) {
        self.requests.retain(|_, request| now.since(request.at) < PARKED_TIMEOUT_MS);
        self.confirmed.retain(|_, at| now.since(*at) < PARKED_TIMEOUT_MS);
        self.granted.retain(|_, at| now.since(*at) < GRANT_MS);
    }
}
