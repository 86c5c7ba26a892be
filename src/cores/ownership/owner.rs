//! `Ownership`: this node's part in all slots, as owner, claimant and holder. It passes on what comes: to one slot, which
//! decides by itself, or to a procedure that spans several slots. Frames to send go into [`Out`].
use std::collections::BTreeMap;
use std::sync::Arc;

use super::across::claim::Claims;
use super::across::learner::Learning;
use super::across::leases::Leases;
use super::across::pull::Pulls;
use super::across::registration::Registrations;
use super::across::replication::Rounds;
pub use super::across::slots::Roles;
use super::across::slots::Slots;
use super::across::stray::Strays;
use super::across::telling::ToldEvents;
use super::cluster::outlook::Outlook;
use super::data::holding::Holding;
use super::slot::attendance::Sessions;
pub use super::slot::counts::Counts;
use super::slot::headroom::{Headroom, Usage};
use super::slot::host::SlotHost;
use super::slot::out::Out;
use super::slot::owned::Owned;
use super::slot::state::{Role, SlotState};
use crate::mutant::{Rule, without};
use crate::ownership::slot::registry::are_still_missing;
use crate::protocol::backend::Wanted;
use crate::protocol::channel::Channel;
use crate::protocol::ids::{Epoch, Incarnation, Slot};
use crate::protocol::peer::{KeptSlot, Lane, PeerFrame, SlotTail};
use crate::protocol::time::Millis;

/// See the module.
#[derive(Debug)]
pub struct Ownership {
    pub(super) node: SlotHost,
    pub(super) slots: Slots,
    /// The number of copies that this node is set to. The cluster goes by the one in the outlook.
    pub(super) copies_set: u8,
    pub(super) claims: Claims,
    pub(super) pulls: Pulls,
    pub(super) strays: Strays,
    pub(super) leases: Leases,
    pub(super) registrations: Registrations,
    pub(super) telling: ToldEvents,
    learning: Learning,
    rounds: Rounds,
}

impl Ownership {
    /// The ownership of a node that has just started. `copies` is the configured number, 1 to 5, which this
    /// node only reports. `seed` is for the random part of pauses.
    pub fn new(me: Incarnation, slots: u16, copies: u8, sessions: Sessions, seed: u64) -> Self {
        Self {
            node: SlotHost::new(me, sessions),
            slots: Slots::new(slots),
            copies_set: copies,
            claims: Claims::new(seed),
            pulls: Pulls::default(),
            strays: Strays::default(),
            leases: Leases::default(),
            registrations: Registrations::default(),
            telling: ToldEvents::default(),
            learning: Learning::default(),
            rounds: Rounds::default(),
        }
    }

    /// Takes a new outlook: forgets dead nodes, claims the slots that now belong here, and
    /// chooses new followers.
    pub fn set_outlook(&mut self, outlook: Arc<Outlook>, now: Millis, out: &mut Out) {
        let me = self.node.me;
        let before = self.node.outlook.clone();
        for node in before.live.iter().copied().filter(|node| !outlook.lives(*node)) {
            self.node.departures.note(node, &before, now);
            self.slots.forget_gateway(node, &mut self.node.context(now, out));
        }
        let came = outlook.live.iter().filter(|node| !before.lives(**node) && **node != me);
        let came: Vec<Incarnation> = came.copied().collect();
        self.node.departures.welcome(&came, &outlook, now);
        let owned = self.slots.iter().filter(|slot| slot.owner().is_some()).map(|slot| slot.id);
        self.slots.announce(Lane::Data, &came, (owned, false), out);
        self.node.departures.note_copies((before.copies, outlook.copies), now);
        if before.view != outlook.view {
            self.claims.note_view(outlook.view.len(), now);
        }
        self.node.outlook = outlook;
        let SlotHost { outlook, abandoned, .. } = &mut self.node;
        abandoned.retain(|_, missing| are_still_missing(missing, outlook));
        if self.node.outlook.has_older_nodes != before.has_older_nodes {
            self.end_served_pulls(out);
        }
        self.renew_registrations(&before);
        self.slots.count_again();
        self.renew_claims(now, out);
        let (slots, outlook) = (&self.slots, &self.node.outlook);
        self.claims.look_again(now, |slot| outlook.lives(slots.promised(slot).owner));
        let ours = |slot| slots.owns(slot) || outlook.placement.home(slot) == Some(me);
        self.strays.renew(|node| outlook.lives(node), ours);
        self.slots.iter_mut().for_each(SlotState::forget_kept);
        self.node.agenda.stray_report.soon(now);
        self.claim_due_slots(now, out);
        self.slots.all_owned().for_each(|mut slot| slot.plan_followers(now, &mut self.node));
        if without(Rule::KeepStrays) {
            for slot in self.slots.iter_mut() {
                if !self.node.outlook.is_holder(me, slot.id) {
                    slot.drop_holding(&mut self.node);
                }
            }
        }
        self.learning.check_caught_up(&self.node, out);
        for slot in self.node.parked.slots() {
            let role = self.slots.get(slot).map(SlotState::role);
            if !matches!(role, Some(Role::Claimant(_))) {
                self.serve_parked(slot, now, out);
            }
        }
    }

    /// Does everything that is due by now.
    pub fn tick(&mut self, now: Millis, out: &mut Out) {
        self.note_time(now);
        self.node.parked.expire(now);
        self.node.refusals.expire(now);
        self.pulls.expire(&self.slots, now, out);
        self.check_silent_claims(now, out);
        self.claim_due_slots(now, out);
        let cx = &mut self.node.context(now, out);
        self.rounds.tick(&mut self.slots, &self.pulls.served, cx);
        self.pull_wanted(now, out);
        self.check_leases(now, out);
        self.review_again(now);
        self.send_batches(now, out);
        self.learning.check_founding(&self.node, now, out);
        self.announce_misplaced(now, out);
        self.report_strays(now, out);
        let cx = &mut self.node.context(now, out);
        self.slots.expire_some(cx);
        self.slots.call_offline(cx);
        self.slots.attend_unsure(cx);
        self.tell_backend(now, out);
        self.slots.sweep_audiences(&mut self.node.context(now, out));
        self.slots.weigh(now, &mut self.node);
    }

    /// Sends what was gathered while an event was handled, such as changes for followers. The delivery core
    /// calls this after each event.
    pub fn send_gathered(&mut self, now: Millis, out: &mut Out) {
        self.review_replicas(now, out);
        self.slots.send_tails(&mut self.node.context(now, out));
        if !self.node.agenda.urgent.is_empty() {
            let (urgent, served) =
                (std::mem::take(&mut self.node.agenda.urgent), &self.pulls.served);
            self.slots.ask_to_follow_in(urgent, served, &mut self.node.context(now, out));
        }
        self.ask_for_leases(now, out);
        self.node.owed.pay(out);
    }

    /// Whether sending has left more to do.
    pub fn has_gathered(&self) -> bool {
        !self.node.agenda.unreviewed.is_empty()
    }

    /// Takes a frame for an owner, claimant or holder. Returns any other frame.
    pub fn handle(
        &mut self,
        from: Incarnation,
        frame: PeerFrame,
        now: Millis,
        out: &mut Out,
    ) -> Option<PeerFrame> {
        self.note_time(now);
        match frame {
            PeerFrame::Operation(_)
            | PeerFrame::Fanout { .. }
            | PeerFrame::Ask { .. }
            | PeerFrame::Unsubscribe { .. }
            | PeerFrame::Interest { .. } => self.handle_request(from, frame, now, out),
            PeerFrame::Digest { slots } => {
                self.slots.compare_interest(from, &slots, &mut self.node.context(now, out));
            }
            PeerFrame::Promise(answer) => self.handle_promise(from, answer, now, out),
            PeerFrame::Pull { claim, pull, slots } => {
                self.pulls.served.begin(from, (claim, pull), slots, (&self.slots, now), out);
            }
            PeerFrame::Pulled { claim, pull, number, copies, last } => {
                self.handle_pulled(from, claim, (pull, number), (copies, last), now, out);
            }
            PeerFrame::Stray { slots } => self.handle_stray(from, slots, now, out),
            PeerFrame::PulledAck { pull, number } => {
                self.pulls.served.acknowledge(from, (pull, number), (&self.slots, now), out);
            }
            PeerFrame::Replicated { slots } => {
                self.slots.note_held(from, slots, &mut self.node.context(now, out));
            }
            PeerFrame::Fenced { slots } => self.handle_fenced(&slots, now, out),
            PeerFrame::Follow { slots } => self.handle_follow(from, &slots, now, out),
            PeerFrame::Followed { slots } => {
                self.slots.note_followed(from, &slots, &mut self.node.context(now, out));
            }
            PeerFrame::Confirm { number, slots } => {
                self.handle_confirm(from, (number, slots), now, out);
            }
            PeerFrame::Confirmed { number, slots } => {
                self.handle_confirmed(from, number, slots, now, out);
            }
            PeerFrame::Kept { slots } => {
                for KeptSlot { slot, digest, whole } in slots {
                    let state = self.slots.get_mut(slot).filter(|it| it.promised().owner == from);
                    let node = &mut self.node;
                    state.into_iter().for_each(|state| state.note_kept(digest, whole, node));
                }
            }
            PeerFrame::Register { number, sets } => {
                self.handle_register(from, (number, &sets), now, out)
            }
            PeerFrame::Registered { number, rejected } => {
                self.handle_registered(from, (number, &rejected), now, out);
            }
            PeerFrame::Covered => self.learning.cover(from, &self.node, out),
            other => return Some(other),
        }
        None
    }

    /// Takes changes from an owner. `asks` says whether this node waits for the owner's answer about a channel's
    /// position. If it waits for a channel that has a new publication, the owner shows all of the slot's new
    /// publications instead.
    pub fn handle_replicate(
        &mut self,
        owner: Incarnation,
        tails: Vec<SlotTail>,
        asks: impl Fn(Slot, &Channel) -> bool,
        now: Millis,
        out: &mut Out,
    ) {
        self.note_time(now);
        for tail in tails {
            let (slot, epoch) = (tail.slot, Epoch { term: tail.term, owner });
            if let Some(higher) = self.promise_to(slot, epoch, now) {
                self.node.owed.fence(owner, slot, higher);
            } else if let Some(state) = self.slots.get_mut(slot) {
                state.take_tail(tail, &asks, &mut self.node.context(now, out));
            }
        }
    }

    /// Sets which events the backend wants. Call this before the first outlook.
    pub fn want_events(&mut self, wanted: Wanted) {
        self.node.wanted = wanted;
    }

    /// Sets how many bytes streams, records and waiting operations may take together.
    pub fn set_room(&mut self, bytes: u64) {
        self.node.memory.usage.max = bytes;
    }

    /// Sets which other nodes have little room, or none.
    pub fn set_rooms(&mut self, rooms: BTreeMap<Incarnation, Headroom>) {
        self.node.memory.others = rooms;
    }
}

// Answers to others. Nothing here changes anything.
impl Ownership {
    /// The highest epoch that this node has promised for a slot.
    pub fn promised(&self, slot: Slot) -> Epoch {
        self.slots.promised(slot)
    }

    /// Whether this node owns a slot.
    pub fn owns(&self, slot: Slot) -> bool {
        self.slots.owns(slot)
    }

    /// This node's data of a slot, if it holds any.
    pub fn holding(&self, slot: Slot) -> Option<&Holding> {
        self.slots.holding(slot)
    }

    /// Whether an owned slot was won a moment ago while a node was missing.
    pub fn is_incomplete(&self, slot: Slot, now: Millis) -> bool {
        let owned = self.slots.get(slot).and_then(SlotState::owner);
        owned.is_some_and(|owned: &Owned| owned.is_incomplete(now))
    }

    /// Whether members disappeared a moment ago without saying that they leave.
    pub fn misses_members(&self, now: Millis) -> bool {
        self.node.departures.misses_members(now)
    }

    /// The latest outlook.
    pub fn outlook(&self) -> &Outlook {
        &self.node.outlook
    }

    /// The slots that this node owns, and how many it claims.
    pub fn roles(&self) -> Roles {
        let SlotHost { me, outlook, .. } = &self.node;
        self.slots.count(|slot| outlook.placement.home(slot) == Some(*me))
    }

    /// How many slots have data here, and how many requests are parked.
    pub fn sizes(&self) -> (usize, u64) {
        (self.node.held.len(), self.node.parked.len() as u64)
    }

    /// The counters of this node's slots since the start.
    pub fn counts(&self) -> Counts {
        let (begun, no_memory) = (self.claims.begun(), self.node.memory.refused());
        Counts { begun, no_memory, ..self.node.counts }
    }

    /// The bytes in use.
    pub fn usage(&self) -> Usage {
        let usage = self.node.memory.usage;
        let fails = self.node.journal.unsynced.fails();
        Usage { room: if fails { Headroom::NoDisk } else { usage.room }, ..usage }
    }

    /// Whether the backend is told of each connection.
    pub fn tells_connections(&self) -> bool {
        self.node.wanted.connections
    }
}
