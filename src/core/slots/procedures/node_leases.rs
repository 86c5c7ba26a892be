//! Requests, renews and grants node leases. `slot/node_lease.rs` explains them.
use crate::mutant::{Rule, is_disabled};
use crate::owner::Ownership;
use crate::slot::output::Output;
use crate::slot::state::SlotState;
use orbweb_protocol::ids::{Epoch, Incarnation, Slot};
use orbweb_protocol::peer::{Lane, PeerFrame, RangeTerm, SlotEpoch, SlotTerm, ranges_by_term};
use orbweb_protocol::time::Millis;

// The owner's side.
impl Ownership {
    /// Asks a grantor to confirm owned slots, unless a request that covers them is in flight.
    pub(super) fn request_node_lease(
        &mut self,
        grantor: Incarnation,
        slots: &[SlotTerm],
        now: Millis,
        out: &mut Output,
    ) {
        let lease = self.node.leases.get_or_insert(grantor);
        for SlotTerm { slot, .. } in slots {
            lease.waiting.entry(*slot).or_insert(now);
        }
        let mut owned = slots.iter().filter_map(|it| self.slots[it.slot].owner());
        if owned.any(|owned| lease.needs_list(&owned.lease)) {
            self.send_list(grantor, now, out);
        } else if !lease.is_request_pending(now) {
            let request = self.leases.start_request(now, false);
            lease.record_request(request);
            let frame = PeerFrame::NodeLeaseRequest { number: request.number, slots: Vec::new() };
            out.send(grantor, Lane::Control, frame);
        }
    }

    fn send_list(&mut self, grantor: Incarnation, now: Millis, out: &mut Output) {
        let request = self.leases.start_request(now, true);
        self.node.leases.get_or_insert(grantor).record_request(request);
        let slots = ranges_by_term(self.slots.all_owned().map(|owned| {
            owned.state.lease.listed_from.get_or_insert(request.number);
            (owned.id, owned.epoch.term)
        }));
        let frame = PeerFrame::NodeLeaseRequest { number: request.number, slots };
        out.send(grantor, Lane::Control, frame);
    }

    /// Handles a grant, and serves the requests that have waited for it.
    pub(crate) fn handle_node_lease_grant(
        &mut self,
        grantor: Incarnation,
        number: u64,
        generation: u64,
        rejected: &[SlotEpoch],
        now: Millis,
        out: &mut Output,
    ) {
        if !is_disabled(Rule::LeaseExcludesRejected) {
            self.handle_fenced(rejected, now, out);
        }
        let Some(request) = self.leases.request(number) else { return };
        let Some(lease) = self.node.leases.get_mut(grantor) else { return };
        let registered = self.registrations.last_registered_by(grantor);
        let needs_list = lease.record_grant(request, generation, registered);
        let waiting = std::mem::take(&mut lease.waiting);
        let mut confirmed = Vec::new();
        for (&slot, &since) in &waiting {
            let Some(owned) = self.slots.owned(slot) else { continue };
            // An earlier request may have been sent before a stall.
            match lease.confirmed_at(&owned.state.lease).filter(|at| *at >= since) {
                Some(at) => confirmed.push((owned.term(), at)),
                None => drop(lease.waiting.insert(slot, since)),
            }
        }
        // A slot that has asked also counts a grantor that only substitutes for an unresponsive one.
        for (slot, at) in confirmed {
            self.confirm_slot(slot, grantor, at);
        }
        for slot in waiting.into_keys() {
            self.serve_parked(slot, now, out);
        }
        if needs_list {
            self.send_list(grantor, now, out);
        }
    }

    /// The nodes whose node leases cover an owned slot, each with the time at which the confirmed request was sent. The
    /// simulations compare them with these nodes' promises.
    pub fn node_leases(&self, slot: Slot) -> impl Iterator<Item = (Incarnation, Millis)> {
        let owned = self.slots.get(slot).and_then(SlotState::owner);
        owned.into_iter().flat_map(|owned| self.node.leases.confirmations(&owned.lease))
    }
}

// The grantor's side.
impl Ownership {
    /// Promises the listed slots to their owner, and responds with the generation of this node's promises.
    pub(crate) fn handle_node_lease_request(
        &mut self,
        owner: Incarnation,
        number: u64,
        list: &[RangeTerm],
        now: Millis,
        out: &mut Output,
    ) {
        let mut rejected = Vec::new();
        for RangeTerm { slots, term } in list.iter().copied() {
            let epoch = Epoch { term, owner };
            for slot in slots.iter() {
                if self.slots.promised(slot) != epoch
                    && let Some(higher) = self.promise_to(slot, epoch, now)
                {
                    rejected.push(SlotEpoch { slot, epoch: higher });
                }
            }
        }
        if self.try_grant(owner, now) {
            let generation = self.slots.generation();
            out.send(
                owner,
                Lane::Control,
                PeerFrame::NodeLeaseGrant { number, generation, rejected },
            );
        } else {
            for SlotEpoch { slot, epoch } in rejected {
                self.node.replies.fence(owner, slot, epoch);
            }
        }
    }
}
