//! Has other nodes confirm that this one still owns its slots. `slot/lease.rs` says what for.
use std::collections::{BTreeMap, BTreeSet};

use crate::ownership::owner::Ownership;
use crate::ownership::slot::lease::LEASE_MS;
use crate::ownership::slot::output::Output;
use crate::ownership::slot::parked::PARKED_TIMEOUT_MS;
use crate::ownership::slot::state::SlotState;
use crate::protocol::ids::{Epoch, Incarnation, Slot};
use crate::protocol::peer::{Lane, PeerFrame, SlotTerm};
use crate::protocol::time::Millis;

/// If this process has handled nothing for this long, it was held up. Another node may own its slots by now.
const STALL_MS: u64 = 300;
/// A lease has ended after this time, even if the owner's clock runs slower than that of its witness.
const GRANT_MS: u64 = LEASE_MS / 4 * 5;
/// Slots named in one frame.
const SLOTS_PER_FRAME: usize = 2_048;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Leases {
    /// When each question was asked, by its number. A question is kept as long as an answer can be of use.
    requests: BTreeMap<u64, Millis>,
    last_request: u64,
    /// When the last question was asked that a witness has confirmed, by slot and term. Empty if one witness is
    /// enough, and no values are read.
    confirmed: BTreeMap<(Slot, u64, Incarnation), Millis>,
    /// When this node last confirmed a slot of each owner.
    granted: BTreeMap<Incarnation, Millis>,
    /// When something was handled last.
    last_event_at: Option<Millis>,
}

impl Leases {
    /// Whether this process has handled nothing for so long that its leases don't count.
    pub(super) fn has_stalled(&self, now: Millis) -> bool {
        self.last_event_at.is_some_and(|last| now.since(last) >= STALL_MS)
    }

    /// Milliseconds until all leases have ended that this node gave an owner.
    pub(super) fn remaining_grant_ms(&self, owner: Incarnation, now: Millis) -> u32 {
        self.granted.get(&owner).map_or(0, |at| GRANT_MS.saturating_sub(now.since(*at)) as u32)
    }

    /// Notes that a witness confirms a question of the time `at`. If enough witnesses have confirmed the slot lately,
    /// returns the time of the oldest of their questions.
    fn record_confirmation(
        &mut self,
        SlotTerm { slot, term }: SlotTerm,
        witness: Incarnation,
        at: Millis,
        is_quorum: impl Fn(&[Incarnation]) -> bool,
    ) -> Option<Millis> {
        if is_quorum(&[witness]) {
            return Some(at);
        }
        let last = self.confirmed.entry((slot, term, witness)).or_insert(at);
        *last = at.max(*last);
        let all = (slot, term, Incarnation(0))..=(slot, term, Incarnation(u128::MAX));
        let all = self.confirmed.range(all).map(|((.., witness), time)| (*time, *witness));
        let mut latest: Vec<_> = all.filter(|(time, _)| at.since(*time) < LEASE_MS).collect();
        latest.sort_unstable_by(|a, b| b.cmp(a));
        let witnesses: Vec<Incarnation> = latest.iter().map(|(_, witness)| *witness).collect();
        (0..latest.len()).find(|last| is_quorum(&witnesses[..=*last])).map(|last| latest[last].0)
    }
}

impl Ownership {
    /// Notes that something is handled now, and finds out whether this process was held up before.
    pub(crate) fn detect_stall(&mut self, now: Millis) {
        if self.leases.has_stalled(now) {
            self.node.stalled_at = Some(now);
            self.leases.confirmed.clear();
            self.slots.all_owned().for_each(|slot| slot.state.lease.invalidate(now));
        }
        self.leases.last_event_at = Some(now);
    }

    /// Sends the questions that are due.
    pub(crate) fn send_lease_requests(&mut self, now: Millis, out: &mut Output) {
        if self.node.pending.needs_lease.is_empty() {
            return;
        }
        let mut requests: BTreeMap<Incarnation, Vec<SlotTerm>> = BTreeMap::new();
        let due = std::mem::take(&mut self.node.pending.needs_lease);
        let timed_out = std::mem::take(&mut self.node.pending.lease_timed_out);
        // A slot may be lost since. Its term is the new owner's by now, and isn't this node's to ask about.
        for slot in due.into_iter().filter(|slot| self.slots.owns(*slot)) {
            let term = self.slots.promised(slot).term;
            let set = self.slots.get(slot).and_then(|it| it.owner()?.values.set.as_deref());
            let followers = set.iter().flat_map(|set| &set.replicas).map(|it| it.incarnation);
            // A majority can confirm in place of a silent replica.
            let broadcast = set.is_some() && timed_out.contains(&slot);
            let others = self.node.cluster.live.iter().copied().take_while(|_| broadcast);
            let witnesses =
                self.node.cluster.witnesses(self.node.me, slot).chain(followers).chain(others);
            for node in witnesses.filter(|node| *node != self.node.me).collect::<BTreeSet<_>>() {
                requests.entry(node).or_default().push(SlotTerm { slot, term });
            }
        }
        for (node, slots) in requests {
            for slots in slots.chunks(SLOTS_PER_FRAME) {
                self.leases.last_request += 1;
                let number = self.leases.last_request;
                self.leases.requests.insert(number, now);
                let slots = slots.to_vec();
                out.send(node, Lane::Control, PeerFrame::Confirm { number, slots });
            }
        }
    }

    /// Asks again about slots for which requests still wait, and forgets old questions.
    pub(crate) fn check_leases(&mut self, now: Millis, out: &mut Output) {
        self.leases.requests.retain(|_, at| now.since(*at) < PARKED_TIMEOUT_MS);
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

    /// Confirms to an owner which of its epochs are still the highest that this node has promised.
    pub(crate) fn handle_confirm(
        &mut self,
        owner: Incarnation,
        (number, slots): (u64, Vec<SlotTerm>),
        now: Millis,
        out: &mut Output,
    ) {
        let mut confirmed = Vec::new();
        for SlotTerm { slot, term } in slots {
            match self.promise_to(slot, Epoch { term, owner }, now) {
                None => confirmed.push(SlotTerm { slot, term }),
                Some(higher) => self.node.replies.fence(owner, slot, higher),
            }
        }
        // A node that sees too few others may have missed a claim, like the owner that asks.
        let cluster = &self.node.cluster;
        let is_partitioned =
            cluster.required_replicas() == 0 && cluster.view.len() < cluster.replication_factor();
        if !confirmed.is_empty() && !is_partitioned {
            self.leases.granted.insert(owner, now);
            let slots = confirmed;
            out.send(owner, Lane::Control, PeerFrame::Confirmed { number, slots });
        }
    }

    /// Notes a confirmation. If it is the last one that a slot needs, handles the requests that waited for it.
    pub(crate) fn handle_confirmed(
        &mut self,
        witness: Incarnation,
        number: u64,
        slots: Vec<SlotTerm>,
        now: Millis,
        out: &mut Output,
    ) {
        let Some(at) = self.leases.requests.get(&number).copied() else { return };
        let (me, cluster) = (self.node.me, self.node.cluster.clone());
        let needed = cluster.required_confirmations();
        for slot_term @ SlotTerm { slot, term } in slots {
            let Some(owned) = self.slots.owned_in(slot, term) else { continue };
            let mut confirmed =
                self.leases.record_confirmation(slot_term, witness, at, |all| all.len() >= needed);
            confirmed.into_iter().for_each(|at| owned.state.lease.confirm(at, now));
            let values = &mut owned.state.values;
            if let Some(set) = values.set.as_deref() {
                // The next owner hears from a replica, and from a majority that knows the set.
                let knows_set = |node| self.registrations.has_registered(node, set.number);
                let is_quorum = |all: &[Incarnation]| {
                    let confirms = |node| node == me || all.contains(&node) && knows_set(node);
                    set.replicas.iter().all(|it| confirms(it.incarnation))
                        || cluster.is_majority(confirms)
                };
                let at = self.leases.record_confirmation(slot_term, witness, at, is_quorum);
                (values.lease_confirmed_at, confirmed) =
                    (values.lease_confirmed_at.max(at), confirmed.or(at));
            }
            if confirmed.is_some() {
                self.serve_parked(slot, now, out);
            }
        }
    }
}
