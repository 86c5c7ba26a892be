//! Requests, renews and grants read leases, and detects the stalls that end them. `lease.rs` of the crate explains them.
use std::collections::{BTreeMap, BTreeSet};

use super::epochs;
use crate::application::{Application, Route};
use crate::message::Message;
use crate::mutant::{Rule, is_disabled};
use crate::node::{Context, Node};
use crate::replication::Replication;
use crate::slot::SlotState;
use crate::timeouts::STALL_MS;
use orbweb_primitives::frames::{Lane, RangeTerm, SlotEpoch, ranges_by_term};
use orbweb_primitives::ids::{Incarnation, Slot};
use orbweb_primitives::time::Millis;

// Stalls.
impl<A: Application> Replication<A> {
    /// Records the time of an event, and detects whether this process has stalled since the previous one. Call this
    /// before each event that may serve a request.
    pub fn detect_stall(&mut self, now: Millis, node: &mut Node<A>) {
        if self.has_stalled(now) {
            node.stalled_at = Some(now);
            self.grants.invalidate();
            self.invalidate_leases(now);
        }
        self.last_event_at = Some(now);
    }

    /// Makes each owned slot confirm its ownership before the next write.
    pub(super) fn invalidate_leases(&mut self, now: Millis) {
        for slot in self.slots.all_owned() {
            slot.owner.lease.invalidate(now);
        }
    }

    /// Whether this process has handled no event for so long that its leases are invalid.
    pub fn has_stalled(&self, now: Millis) -> bool {
        self.last_event_at.is_some_and(|last| now.since(last) >= STALL_MS)
    }
}

// The owner's side.
impl<A: Application> Replication<A> {
    /// Sends the lease requests that are due.
    pub(super) fn send_lease_requests(&mut self, cx: &mut Context<'_, A>) {
        if cx.node.pending.needs_lease.is_empty() {
            return;
        }
        let due = std::mem::take(&mut cx.node.pending.needs_lease);
        let timed_out = std::mem::take(&mut cx.node.pending.lease_timed_out);

        let mut requests: BTreeMap<Incarnation, Vec<Slot>> = BTreeMap::new();
        for slot in due {
            // The slot may have been lost since.
            let Some(owner) = self.slots[slot].owner() else { continue };
            let Node { me, cluster, .. } = &*cx.node;

            let mut grantors = BTreeSet::from_iter(cluster.grantors(*me, slot));
            if let Some(set) = owner.set.chosen() {
                grantors.extend(set.replicas.iter().map(|it| it.incarnation));

                // A majority can confirm in place of an unresponsive replica.
                if timed_out.contains(&slot) {
                    grantors.extend(&cluster.live);
                }
            }
            for grantor in grantors.into_iter().filter(|it| it != me) {
                requests.entry(grantor).or_default().push(slot);
            }
        }

        for (grantor, slots) in requests {
            self.request_lease(grantor, &slots, cx);
        }
    }

    /// Asks a grantor to confirm owned slots, unless a request that covers them is in flight.
    fn request_lease(&mut self, grantor: Incarnation, slots: &[Slot], cx: &mut Context<'_, A>) {
        let lease = cx.node.leases.get_or_insert(grantor);
        for slot in slots {
            lease.add_waiting(*slot, cx.now);
        }

        let mut owners =
            slots.iter().map(|slot| self.slots[*slot].owner().expect("only owned slots ask"));
        if owners.any(|owner| lease.needs_list(&owner.lease)) {
            self.send_list(grantor, cx);
        } else if !lease.is_request_pending(cx.now) {
            let request = self.grants.start_request(cx.now, false);
            lease.record_request(request);
            cx.send(
                grantor,
                Lane::Control,
                Message::LeaseRequest { number: request.number, slots: Vec::new() },
            );
        }
    }

    fn send_list(&mut self, grantor: Incarnation, cx: &mut Context<'_, A>) {
        let request = self.grants.start_request(cx.now, true);
        cx.node.leases.get_or_insert(grantor).record_request(request);

        let slots = ranges_by_term(self.slots.all_owned().map(|owned| {
            owned.owner.lease.record_listed(request.number);
            (owned.id, owned.epoch.term)
        }));
        cx.send(grantor, Lane::Control, Message::LeaseRequest { number: request.number, slots });
    }

    /// Handles `Message::LeaseGrant`, and serves the requests that have waited for it.
    pub(super) fn handle_lease_grant(
        &mut self,
        grantor: Incarnation,
        number: u64,
        generation: u64,
        rejected: &[SlotEpoch],
        cx: &mut Context<'_, A>,
    ) {
        // The grant confirms the whole list, so the rejected slots must be gone first.
        if !is_disabled(Rule::LeaseExcludesRejected) {
            self.handle_fenced(rejected, cx);
        }

        let Some(request) = self.grants.request(number) else { return };
        let Some(lease) = cx.node.leases.get_mut(grantor) else { return };
        let needs_list =
            lease.record_grant(request, generation, self.registrations.last_registered_by(grantor));

        let waiting = lease.take_waiting();
        let mut confirmed = Vec::new();
        for (&slot, &since) in &waiting {
            let Some(owned) = self.slots.owned(slot) else { continue };

            // An earlier request may have been sent before a stall.
            match lease.confirmed_at(&owned.owner.lease).filter(|at| *at >= since) {
                Some(at) => confirmed.push((slot, at)),
                None => lease.add_waiting(slot, since),
            }
        }

        for (slot, at) in confirmed {
            self.confirm_slot(slot, grantor, at, cx.node);
        }
        for slot in waiting.into_keys() {
            // A reply may wait for the lease, too, and not only a request.
            match self.route(slot, cx.now, cx.node) {
                Route::Serve => self.unblock(slot, cx),
                _ => self.resume(slot, cx),
            }
        }
        if needs_list {
            self.send_list(grantor, cx);
        }
    }

    /// Records that a grantor has confirmed a slot, in response to a request sent at `at`. This also counts a grantor
    /// that only substitutes for an unresponsive one.
    fn confirm_slot(&mut self, slot: Slot, grantor: Incarnation, at: Millis, node: &Node<A>) {
        let owned = self.slots.owned(slot).expect("only owned slots are confirmed");
        let term = owned.term();

        let needed = node.cluster.required_confirmations();
        if let Some(at) =
            self.grants.record_confirmation(term, grantor, at, |all| all.len() >= needed)
        {
            owned.owner.lease.confirm(at);
        }

        // The next owner gets a response from a replica, and from a majority that knows the set. Either reports the lease.
        let Some(set) = owned.owner.set.chosen() else { return };
        let is_quorum = |all: &[Incarnation]| {
            let confirms = |it| {
                it == node.me
                    || all.contains(&it) && self.registrations.has_registered(it, set.number)
            };
            set.replicas.iter().all(|it| confirms(it.incarnation))
                || node.cluster.is_majority(confirms)
        };
        if let Some(at) = self.grants.record_confirmation(term, grantor, at, is_quorum) {
            owned.owner.set.confirm_lease(at);
        }
    }

    /// Retries the lease requests of slots that still have waiting requests.
    pub(super) fn check_leases(&mut self, cx: &mut Context<'_, A>) {
        self.grants.expire(cx.now);

        for slot in std::mem::take(&mut cx.node.pending.lease_requested) {
            let Some(owned) = self.slots.owned(slot) else { continue };
            if owned.owner.lease.is_request_pending(cx.now) {
                cx.node.pending.lease_requested.insert(slot);
            } else if owned.owner.lease.cancel_request() && cx.node.app.has_waiting_requests(slot) {
                cx.node.pending.lease_timed_out.insert(slot);
                self.resume(slot, cx);
            }
        }
    }

    /// The grantors whose leases cover an owned slot, each with the time at which the confirmed request was sent. The
    /// simulations compare them with these nodes' promises.
    pub fn leases(
        &self,
        slot: Slot,
        node: &Node<A>,
    ) -> impl Iterator<Item = (Incarnation, Millis)> {
        let owner = self.slots.get(slot).and_then(SlotState::owner);
        owner.into_iter().flat_map(|owner| node.leases.confirmations(&owner.lease))
    }
}

// The grantor's side.
impl<A: Application> Replication<A> {
    /// Handles `Message::LeaseRequest`: promises the listed slots to their owner, and grants the lease.
    pub(super) fn handle_lease_request(
        &mut self,
        owner: Incarnation,
        number: u64,
        list: &[RangeTerm],
        cx: &mut Context<'_, A>,
    ) {
        let mut rejected = Vec::new();
        for SlotEpoch { slot, epoch } in epochs(list, owner) {
            if self.slots.promised(slot) != epoch
                && let Some(higher) = self.promise_to(slot, epoch, cx)
            {
                rejected.push(SlotEpoch { slot, epoch: higher });
            }
        }

        // A node that sees too few others may have missed a claim, just like the requesting owner.
        let cluster = &cx.node.cluster;
        if cluster.required_replicas() == 0 && cluster.view.len() < cluster.replication_factor() {
            for SlotEpoch { slot, epoch } in rejected {
                cx.node.fence(owner, slot, epoch);
            }
            return;
        }

        self.grants.record_grant(owner, cx.now);
        cx.send(
            owner,
            Lane::Control,
            Message::LeaseGrant { number, generation: self.slots.generation(), rejected },
        );
    }
}
