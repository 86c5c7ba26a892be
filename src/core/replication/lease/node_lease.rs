//! The owner's side of *node leases*: one read lease from each grantor, for all slots of the owner.
//!
//! 1. The owner sends a *list* of its slots. The grantor promises them, and responds with those that it rejects and
//!    with its *generation*, a number that grows whenever it changes a promise.
//! 2. A *renewal* names no slots. If the response has the same generation, the grantor's promises are unchanged, so it
//!    confirms each slot of the list again. Otherwise the owner sends a new list.
//!
//! So a grant means the same as a lease for each listed slot. `simulations/model/lease.pml` models it.
use std::cmp::Reverse;
use std::collections::BTreeMap;

use smallvec::SmallVec;

use super::Lease;
use crate::backoff::Backoff;
use crate::mutant::{Rule, is_disabled};
use crate::timeouts::LEASE_RETRY_MS;
use orbweb_members::placement::PREFERENCE_LIST_LEN;
use orbweb_primitives::frames::ReplicaSet;
use orbweb_primitives::ids::{Incarnation, Slot};
use orbweb_primitives::time::Millis;

/// The node leases that this node has requested, by grantor.
#[derive(Debug, Default)]
pub(crate) struct NodeLeases(BTreeMap<Incarnation, NodeLease>);

/// The lease from one grantor.
#[derive(Debug, Default)]
pub(crate) struct NodeLease {
    confirmed: Option<ConfirmedList>,
    /// The number of the last request with a list. `None` if there is none, or if that list was lost or is outdated.
    last_list: Option<u64>,
    last_request: u64,
    /// The wait for the response to the last request.
    response: Backoff,
    /// The grantor had registered the replica sets up to this batch when its last grant arrived.
    registered: u64,
    /// The slots that have requested this lease, each with the time of its first request that isn't confirmed.
    waiting: BTreeMap<Slot, Millis>,
}

/// The latest list that a grantor has confirmed.
#[derive(Clone, Copy, Debug)]
struct ConfirmedList {
    /// The number of the request that had the list.
    number: u64,
    generation: u64,
    /// When the last request was sent that confirms the list.
    at: Millis,
}

/// A request that was sent to a grantor.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SentRequest {
    pub(crate) number: u64,
    pub(crate) at: Millis,
    /// Whether it lists all slots of this node.
    pub(crate) has_list: bool,
}

impl NodeLeases {
    /// The lease from a grantor. It is empty if none was requested yet.
    pub(crate) fn get_or_insert(&mut self, grantor: Incarnation) -> &mut NodeLease {
        self.0.entry(grantor).or_default()
    }

    pub(crate) fn get_mut(&mut self, grantor: Incarnation) -> Option<&mut NodeLease> {
        self.0.get_mut(&grantor)
    }

    /// Drops the leases of all other grantors.
    pub(crate) fn retain(&mut self, is_kept: impl Fn(Incarnation) -> bool) {
        self.0.retain(|grantor, _| is_kept(*grantor));
    }

    /// The latest time at which `needed` of the `grantors` had confirmed a slot.
    pub(crate) fn confirmed_by(
        &self,
        grantors: impl Iterator<Item = Incarnation>,
        needed: usize,
        slot: &Lease,
    ) -> Option<Millis> {
        let mut times: SmallVec<[Millis; PREFERENCE_LIST_LEN]> =
            grantors.filter_map(|node| self.0.get(&node)?.confirmed_at(slot)).collect();
        times.sort_unstable_by_key(|at| Reverse(*at));
        times.get(needed - 1).copied()
    }

    /// The latest time at which all replicas of a set but `me` had confirmed its slot.
    pub(crate) fn confirmed_by_set(
        &self,
        set: &ReplicaSet,
        me: Incarnation,
        slot: &Lease,
    ) -> Option<Millis> {
        // A replica reports the lease to the next owner together with the set. One that doesn't know the set would let
        // that owner write while this one still reads.
        let knows_set = |it: &&NodeLease| {
            it.registered >= set.number || is_disabled(Rule::LeaseNeedsRegistration)
        };
        let others = set.replicas.iter().map(|it| it.incarnation).filter(|node| *node != me);
        others.map(|node| self.0.get(&node).filter(knows_set)?.confirmed_at(slot)).min()?
    }

    /// The grantors whose leases cover a slot, each with the time of its last confirmed request.
    pub(crate) fn confirmations(
        &self,
        slot: &Lease,
    ) -> impl Iterator<Item = (Incarnation, Millis)> {
        self.0.iter().filter_map(|(grantor, lease)| Some((*grantor, lease.confirmed_at(slot)?)))
    }
}

impl NodeLease {
    /// When the last request was sent whose grant covers a slot.
    pub(crate) fn confirmed_at(&self, slot: &Lease) -> Option<Millis> {
        self.confirmed.filter(|list| is_listed(slot, list.number)).map(|list| list.at)
    }

    /// Whether the grantor must get a new list before it can confirm a slot.
    pub(crate) fn needs_list(&self, slot: &Lease) -> bool {
        self.last_list.is_none_or(|number| !is_listed(slot, number))
    }

    /// Whether a request was sent so recently that its response may still arrive.
    pub(crate) fn is_request_pending(&self, now: Millis) -> bool {
        !self.response.is_due(now)
    }

    /// Records that a slot waits for this lease, unless it has since an earlier time.
    pub(crate) fn add_waiting(&mut self, slot: Slot, since: Millis) {
        self.waiting.entry(slot).or_insert(since);
    }

    /// Takes the slots that wait, each with the time since which it does.
    pub(crate) fn take_waiting(&mut self) -> BTreeMap<Slot, Millis> {
        std::mem::take(&mut self.waiting)
    }

    pub(crate) fn record_request(&mut self, request: SentRequest) {
        (self.last_request, self.response) =
            (request.number, Backoff::start(request.at, LEASE_RETRY_MS));
        if request.has_list {
            self.last_list = Some(request.number);
        }
    }

    /// Records the response to a request. Returns whether the grantor needs a new list, because the last one was lost
    /// or because it has changed a promise since.
    pub(crate) fn record_grant(
        &mut self,
        SentRequest { number, at, has_list }: SentRequest,
        generation: u64,
        registered: u64,
    ) -> bool {
        self.registered = registered;
        if number == self.last_request {
            self.response = Backoff::default();
        }

        if has_list && self.confirmed.is_none_or(|list| list.number < number) {
            self.confirmed = Some(ConfirmedList { number, generation, at });
        }

        // A grantor with another generation may have promised a listed slot to another node since.
        let is_unchanged = |list: &&mut ConfirmedList| {
            list.generation == generation || is_disabled(Rule::LeaseNeedsGeneration)
        };
        let mut renewed_list = None;
        if let Some(list) = self.confirmed.as_mut().filter(is_unchanged) {
            list.at = list.at.max(at);
            renewed_list = Some(list.number);
        }

        // The response to a later list is still to come.
        self.last_list.take_if(|last| *last <= number && renewed_list != Some(*last)).is_some()
    }
}

/// Whether the list of the request with this number has a slot.
fn is_listed(slot: &Lease, list: u64) -> bool {
    slot.listed_from.is_some_and(|first| first <= list) || is_disabled(Rule::LeaseCoversListed)
}
