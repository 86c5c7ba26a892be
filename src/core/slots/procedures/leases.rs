//! Requests and grants read leases: other nodes, the *lease grantors*, confirm that an owner still owns its slots.
//! `slot/lease.rs` explains why. One lease covers all slots of an owner; `procedures/node_leases.rs` has its frames.
use std::collections::{BTreeMap, BTreeSet};

use crate::owner::Ownership;
use crate::slot::lease::LEASE_MS;
use crate::slot::node_lease::SentRequest;
use crate::slot::output::Output;
use crate::slot::state::SlotState;
use orbweb_protocol::ids::{Incarnation, Slot};
use orbweb_protocol::peer::SlotTerm;
use orbweb_protocol::time::{Millis, PARKED_TIMEOUT_MS};

/// If this process has handled no event for this long, it has stalled. Another node may have taken over its slots.
const STALL_MS: u64 = 300;
/// After this time a lease has expired, even if the owner's clock runs slower than that of its grantor.
const GRANT_MS: u64 = LEASE_MS / 4 * 5;

/// The leases that this node has requested and granted.
#[derive(Debug, Default)]
pub(crate) struct Leases {
    /// By number. A request is kept as long as a response can be useful.
    requests: BTreeMap<u64, SentRequest>,
    last_request: u64,
    /// When the last request that a grantor has confirmed was sent, by slot and term. Empty if one grantor is enough,
    /// and no values are read.
    confirmed: BTreeMap<(Slot, u64, Incarnation), Millis>,
    /// When this node last granted a lease to each owner.
    granted: BTreeMap<Incarnation, Millis>,
    last_event_at: Option<Millis>,
}

impl Leases {
    /// Whether this process has handled no event for so long that its leases are invalid.
    pub(super) fn has_stalled(&self, now: Millis) -> bool {
        self.last_event_at.is_some_and(|last| now.since(last) >= STALL_MS)
    }

    /// Numbers a request that is sent now.
    pub(super) fn start_request(&mut self, now: Millis, has_list: bool) -> SentRequest {
        self.last_request += 1;
        let request = SentRequest { number: self.last_request, at: now, has_list };
        self.requests.insert(request.number, request);
        request
    }

    /// The request with this number, unless it is too old.
    pub(super) fn request(&self, number: u64) -> Option<SentRequest> {
        self.requests.get(&number).copied()
    }

    /// Records that a grantor has confirmed a request sent at `at`. If enough grantors have confirmed the slot
    /// recently, returns the time of the oldest of their requests.
    fn record_confirmation(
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
}

impl Ownership {
    /// Records the time of the current event, and detects whether this process has stalled since the previous one.
    pub(crate) fn detect_stall(&mut self, now: Millis) {
        if self.leases.has_stalled(now) {
            self.node.stalled_at = Some(now);
            self.leases.confirmed.clear();
            self.slots.all_owned().for_each(|slot| slot.state.lease.invalidate(now));
        }
        self.leases.last_event_at = Some(now);
    }

    /// Milliseconds until all leases have expired that this node, or its predecessor, has granted to an owner.
    pub(super) fn remaining_grant_ms(&self, owner: Incarnation, now: Millis) -> u32 {
        let granted_at = self.leases.granted.get(&owner).copied().max(self.node.votes.restored_at);
        granted_at.map_or(0, |at| GRANT_MS.saturating_sub(now.since(at)) as u32)
    }

    /// Sends the lease requests that are due.
    pub(crate) fn send_lease_requests(&mut self, now: Millis, out: &mut Output) {
        if self.node.pending.needs_lease.is_empty() {
            return;
        }
        let mut requests: BTreeMap<Incarnation, Vec<SlotTerm>> = BTreeMap::new();
        let due = std::mem::take(&mut self.node.pending.needs_lease);
        let timed_out = std::mem::take(&mut self.node.pending.lease_timed_out);
        // A slot may have been lost since. Its term is then the new owner's, and this node must not request a lease for
        // it.
        for slot in due.into_iter().filter(|slot| self.slots.owns(*slot)) {
            let term = self.slots.promised(slot).term;
            let set = self.slots.get(slot).and_then(|it| it.owner()?.values.set.as_deref());
            let followers = set.iter().flat_map(|set| &set.replicas).map(|it| it.incarnation);
            // A majority can confirm in place of an unresponsive replica.
            let broadcast = set.is_some() && timed_out.contains(&slot);
            let others = self.node.cluster.live.iter().copied().take_while(|_| broadcast);
            let grantors =
                self.node.cluster.grantors(self.node.me, slot).chain(followers).chain(others);
            for node in grantors.filter(|node| *node != self.node.me).collect::<BTreeSet<_>>() {
                requests.entry(node).or_default().push(SlotTerm { slot, term });
            }
        }
        for (node, slots) in requests {
            self.request_node_lease(node, &slots, now, out);
        }
    }

    /// Retries the lease requests of slots that still have parked requests, and drops old lease requests.
    pub(crate) fn check_leases(&mut self, now: Millis, out: &mut Output) {
        self.leases.requests.retain(|_, request| now.since(request.at) < PARKED_TIMEOUT_MS);
        self.leases.confirmed.retain(|_, at| now.since(*at) < PARKED_TIMEOUT_MS);
        self.leases.granted.retain(|_, at| now.since(*at) < GRANT_MS);
        for slot in std::mem::take(&mut self.node.pending.lease_requested) {
            let Some(owned) = self.slots.get_mut(slot).and_then(SlotState::owner_mut) else {
                continue;
            };
            if owned.lease.is_request_pending(now) {
                self.node.pending.lease_requested.insert(slot);
            } else if owned.lease.cancel_request() && self.node.parked.has_requests(slot) {
                self.node.pending.lease_timed_out.insert(slot);
                self.serve_parked(slot, now, out);
            }
        }
    }

    /// Whether this node may grant a lease. If so, it records the grant, so that the next owner waits for its end.
    pub(super) fn try_grant(&mut self, owner: Incarnation, now: Millis) -> bool {
        // A node that sees too few others may have missed a claim, just like the requesting owner.
        let cluster = &self.node.cluster;
        let is_partitioned =
            cluster.required_replicas() == 0 && cluster.view.len() < cluster.replication_factor();
        if !is_partitioned {
            self.leases.granted.insert(owner, now);
        }
        !is_partitioned
    }

    /// Records that a grantor has confirmed a slot, in response to a request sent at `at`. Returns whether enough
    /// grantors have done so.
    pub(super) fn confirm_slot(
        &mut self,
        slot: SlotTerm,
        grantor: Incarnation,
        at: Millis,
    ) -> bool {
        let (me, cluster) = (self.node.me, &self.node.cluster);
        let needed = cluster.required_confirmations();
        let Some(owned) = self.slots.owned_in(slot.slot, slot.term) else { return false };
        let confirmed =
            self.leases.record_confirmation(slot, grantor, at, |all| all.len() >= needed);
        if let Some(at) = confirmed {
            owned.state.lease.confirm(at);
        }
        let values = &mut owned.state.values;
        let Some(set) = values.set.as_deref() else { return confirmed.is_some() };
        // The next owner gets a response from a replica, and from a majority that knows the set.
        let knows_set = |node| self.registrations.has_registered(node, set.number);
        let is_quorum = |all: &[Incarnation]| {
            let confirms = |node| node == me || all.contains(&node) && knows_set(node);
            set.replicas.iter().all(|it| confirms(it.incarnation)) || cluster.is_majority(confirms)
        };
        let at = self.leases.record_confirmation(slot, grantor, at, is_quorum);
        values.lease_confirmed_at = values.lease_confirmed_at.max(at);
        confirmed.or(at).is_some()
    }
}
