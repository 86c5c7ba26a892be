//! Pulls: a node requests the data that it lacks for some slots from a node with a replica, the *sender*. The snapshots
//! arrive in parts, within a byte budget, so that they neither overflow a link nor delay other messages on it.
//! This file is the receiver's side, and `pulls/sender.rs` is the sender's.
mod sender;

use std::collections::{BTreeMap, BTreeSet};

use crate::message::{ForSlot, Measured, Message};
use crate::node::Context;
use crate::replicated::{Replicated, SummaryScope};
use crate::slots::Slots;
use crate::timeouts::{
    FIRST_PART_TIMEOUT_MS, NEXT_PART_TIMEOUT_MS, PULL_IDLE_TIMEOUT_MS, PULL_PROBE_AFTER_MS,
};
use crate::transit::{ResponseTimer, Transit};
use orbweb_primitives::frames::{Lane, SlotDigest};
use orbweb_primitives::ids::{Incarnation, Slot};
use orbweb_primitives::time::Millis;
pub use sender::PARTS_IN_FLIGHT;
pub(crate) use sender::ServedPulls;

/// The claim number of a pull that belongs to no claim.
pub(crate) const NO_CLAIM: u64 = 0;
/// Sent in place of a part's number to cancel the pull.
const CANCEL_PULL: u64 = 0;
/// After this many parts, a pull that no claim waits for lets the others go first.
const LONG_PULL_PARTS: u64 = 32;

/// The numbers of a pull and of its claim, both assigned by the node that pulls.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PullId {
    /// 0 if no claim waits for the pull.
    pub claim: u64,
    /// The receiver never uses this number again.
    pub pull: u64,
}

/// Identifies a part of a pull. Parts are numbered from 1.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PartId {
    /// The receiver never uses this number again.
    pub pull: u64,
    /// The place of the part in its pull.
    pub number: u64,
}

/// The pulls that this node has started.
#[derive(Debug)]
pub(crate) struct Pulls<A: Replicated> {
    open: BTreeMap<u64, Pull<A>>,
    last_number: u64,
    /// Slots for which a snapshot didn't continue the replica. The next pull requests all of their other data.
    needs_other_data: BTreeSet<Slot>,
    /// The same for their registered data.
    needs_registered_data: BTreeSet<Slot>,
}

/// A pull that this node has started.
#[derive(Debug)]
struct Pull<A: Replicated> {
    from: Incarnation,
    /// Whether no claim waits for it.
    is_background: bool,
    /// The slots, in the order in which they arrive.
    slots: Vec<Slot>,
    /// How many of them have arrived completely.
    completed: usize,
    /// The number of the last part that has arrived.
    received: u64,
    assembler: A::Assembler,
    /// The orphaned replicas that it transfers, with their digests.
    orphans: Vec<SlotDigest>,
    /// The timer for the next part.
    timer: ResponseTimer,
}

impl<A: Replicated> Pull<A> {
    fn is_lost(&self, now: Millis) -> bool {
        let timeout_ms =
            if self.received == 0 { FIRST_PART_TIMEOUT_MS } else { NEXT_PART_TIMEOUT_MS };
        self.timer.elapsed_ms(now) >= timeout_ms
    }
}

/// What to do with a part that has arrived.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Arrival {
    Duplicate,
    /// The pull is unknown, or has lost an earlier part.
    Refused,
    Next,
}

impl<A: Replicated> Pulls<A> {
    pub(crate) fn new() -> Self {
        Self {
            open: BTreeMap::new(),
            last_number: 0,
            needs_other_data: BTreeSet::new(),
            needs_registered_data: BTreeSet::new(),
        }
    }

    /// Describes this node's replica of a slot, so that a sender can omit what it has.
    pub(crate) fn summary(
        &self,
        slots: &Slots<A>,
        slot: Slot,
        entries_max: usize,
    ) -> Measured<ForSlot<A::Summary>> {
        let scope = SummaryScope {
            has_registered_data: !self.needs_registered_data.contains(&slot),
            has_other_data: !self.needs_other_data.contains(&slot),
            entries_max,
        };
        let Measured { value, size } = A::summary(slot, slots.data(slot), scope);
        Measured { value: ForSlot { slot, value }, size }
    }

    /// Starts a pull that no claim waits for. Returns its number.
    pub(crate) fn start_background(
        &mut self,
        from: Incarnation,
        wanted: impl Iterator<Item = Slot>,
        orphans: Vec<SlotDigest>,
        slots: &Slots<A>,
        cx: &mut Context<'_, A>,
    ) -> u64 {
        let summaries = wanted.map(|slot| self.summary(slots, slot, usize::MAX).value).collect();
        self.start(from, NO_CLAIM, summaries, orphans, cx)
    }

    /// Requests what these summaries lack from a node, and returns the pull's number. When the pull finishes, this node
    /// has all data of the `orphans`.
    pub(crate) fn start(
        &mut self,
        from: Incarnation,
        claim: u64,
        summaries: Vec<ForSlot<A::Summary>>,
        orphans: Vec<SlotDigest>,
        cx: &mut Context<'_, A>,
    ) -> u64 {
        self.last_number += 1;
        let new = Pull {
            from,
            is_background: claim == NO_CLAIM,
            slots: summaries.iter().map(|summary| summary.slot).collect(),
            completed: 0,
            received: 0,
            assembler: A::Assembler::default(),
            orphans,
            timer: ResponseTimer::start(cx.now),
        };
        self.open.insert(self.last_number, new);

        cx.send(
            from,
            Lane::Control,
            Message::Pull { claim, pull: self.last_number, slots: summaries },
        );
        self.last_number
    }

    /// Whether a pull is still in progress.
    pub(crate) fn is_open(&self, pull: u64) -> bool {
        self.open.contains_key(&pull)
    }

    /// Whether any pull is in progress.
    pub(crate) fn has_open(&self) -> bool {
        !self.open.is_empty()
    }

    /// The slots that a pull has yet to transfer completely; `None` if it isn't in progress.
    pub(crate) fn remaining_slots(&self, pull: u64) -> Option<&[Slot]> {
        self.open.get(&pull).map(|pull| &pull.slots[pull.completed..])
    }

    /// Whether a pull from this node already transfers an orphaned replica with this digest.
    pub(crate) fn is_pulling(&self, from: Incarnation, orphan: SlotDigest) -> bool {
        self.open.values().any(|pull| pull.from == from && pull.orphans.contains(&orphan))
    }

    /// The orphaned replicas that a pull transfers.
    pub(crate) fn orphans(&self, pull: u64) -> &[SlotDigest] {
        self.open.get(&pull).map_or(&[], |pull| &pull.orphans)
    }
}

// Parts.
impl<A: Replicated> Pulls<A> {
    /// Records that a part has arrived. It ends with data of the slot `last`.
    pub(crate) fn receive(
        &mut self,
        from: Incarnation,
        id: PartId,
        last: Option<Slot>,
        now: Millis,
    ) -> Arrival {
        let Some(open) = self.open.get_mut(&id.pull).filter(|open| open.from == from) else {
            return Arrival::Refused;
        };
        if id.number <= open.received {
            return Arrival::Duplicate;
        }

        let has_gap = id.number > open.received + 1;
        open.received = id.number;
        open.completed +=
            open.slots[open.completed..].iter().position(|slot| Some(*slot) == last).unwrap_or(0);

        // The sender serves pulls in this order, so the later ones are queued behind this one.
        let rank = rank_of(open.is_background, open.received, id.pull);
        for (number, other) in self.open.iter_mut().filter(|(_, other)| other.from == from) {
            if rank_of(other.is_background, other.received + PARTS_IN_FLIGHT, *number) >= rank {
                other.timer = ResponseTimer::start(now);
            }
        }

        // Later parts may claim effects of the missing one. The next pull resumes from what the replica has.
        if has_gap {
            self.open.remove(&id.pull);
            return Arrival::Refused;
        }
        Arrival::Next
    }

    /// What the application has kept of the earlier parts of an open pull.
    pub(crate) fn assembler(&mut self, pull: u64) -> &mut A::Assembler {
        &mut self.open.get_mut(&pull).expect("only an open pull has parts").assembler
    }

    /// Makes the next pull of a slot request everything, or all but the registered data.
    pub(crate) fn request_all(&mut self, slot: Slot, with_registered_data: bool) {
        self.needs_other_data.insert(slot);
        if with_registered_data {
            self.needs_registered_data.insert(slot);
        }
    }

    /// Ends a pull whose last part is merged. Returns the orphaned replicas whose data this node now has.
    pub(crate) fn finish(&mut self, pull: u64) -> Vec<SlotDigest> {
        let Pull { slots, orphans, .. } =
            self.open.remove(&pull).expect("only an open pull has parts");
        self.needs_other_data.retain(|slot| !slots.contains(slot));
        self.needs_registered_data.retain(|slot| !slots.contains(slot));
        orphans
    }

    /// Drops a pull, if it is open, and asks its sender to stop.
    pub(crate) fn cancel(&mut self, sender: Incarnation, pull: u64, cx: &mut Context<'_, A>) {
        if self.open.get(&pull).is_some_and(|open| open.from == sender) {
            self.open.remove(&pull);
        }
        cx.send(sender, Lane::Control, Message::PulledAck { pull, number: CANCEL_PULL });
    }
}

// Lost pulls.
impl<A: Replicated> Pulls<A> {
    /// Drops the lost pulls of an orphaned replica that a node has reported. A node doesn't report a replica while it
    /// is sending it.
    pub(crate) fn drop_lost_for_orphan(
        &mut self,
        from: Incarnation,
        orphan: SlotDigest,
        now: Millis,
    ) {
        let is_match = |pull: &Pull<A>| pull.from == from && pull.orphans.contains(&orphan);
        self.open.retain(|_, pull| !is_match(pull) || !pull.is_lost(now));
    }

    /// Drops a pull if it is lost. Call this when the sender signals that it isn't sending it.
    pub(crate) fn drop_if_lost(&mut self, pull: u64, now: Millis) {
        if self.open.get(&pull).is_some_and(|pull| pull.is_lost(now)) {
            self.open.remove(&pull);
        }
    }

    /// Drops all pulls from a node.
    pub(crate) fn drop_from(&mut self, node: Incarnation) {
        self.open.retain(|_, pull| pull.from != node);
    }

    /// Drops the pulls that make no progress, although none of their parts is in transit.
    pub(crate) fn expire(&mut self, transit: &mut Transit, now: Millis) {
        self.open.retain(|_, pull| !has_expired(&mut pull.timer, pull.from, transit, now));
    }
}

/// The order in which a sender serves the pulls of one node, given how many `parts` each has had: those of claims first,
/// and long copies last.
fn rank_of(is_background: bool, parts: u64, number: u64) -> (bool, bool, u64) {
    (is_background, is_background && parts > LONG_PULL_PARTS, number)
}

/// Runs the timer of a pull from or to a node, and returns whether the pull must be dropped.
fn has_expired(
    timer: &mut ResponseTimer,
    node: Incarnation,
    transit: &mut Transit,
    now: Millis,
) -> bool {
    if now.since(timer.started_at()) >= PULL_PROBE_AFTER_MS {
        transit.pause_timer(timer, node, Lane::Bulk, now);
    }
    timer.elapsed_ms(now) >= PULL_IDLE_TIMEOUT_MS
}
