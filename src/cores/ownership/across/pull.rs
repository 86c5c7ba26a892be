//! Pulls: a node asks a holder for what it lacks of some slots. The copies come in parts, within a byte
//! budget, so that they neither overflow a link nor delay other frames on it. This file is the side that
//! asks; `served` is the holder's.
mod served;

use std::collections::{BTreeMap, BTreeSet, HashSet};

use super::slots::Slots;
use crate::ownership::across::claim::NO_CLAIM;
use crate::ownership::across::copying::Copying;
use crate::ownership::data::holding::Pieces;
use crate::ownership::owner::Ownership;
use crate::ownership::slot::out::Out;
use crate::protocol::ids::{Incarnation, Slot};
use crate::protocol::peer::{Lane, PeerFrame, SlotCopy, SlotDigest, SlotTops};
use crate::protocol::time::Millis;
pub use served::PARTS_IN_FLIGHT;
pub(crate) use served::Served;

/// Sent in place of a part's number: no more of the pull is wanted.
const NOT_WANTED: u64 = 0;
/// Both sides give up a pull if none of its parts has moved for this long.
const ABANDONED_MS: u64 = 5_000;
/// A pull is lost if its first part hasn't come for this long and the holder isn't sending it: a question and
/// its answer take less.
const LOST_MS: u64 = 1_000;
/// The same once a part has come: the next one may be on a slow link.
const REST_LOST_MS: u64 = 2_000;
/// While the holder sends parts of other pulls, a pull is given up only after this time. It may wait behind
/// them, or the holder may never have got the question.
const BEHIND_OTHERS_MS: u64 = 15_000;

/// A pull that this node has begun.
#[derive(Debug)]
struct Pull {
    from: Incarnation,
    slots: Vec<Slot>,
    received: u64,
    pieces: Pieces,
    /// The strays for which it was begun, with their fingerprints.
    strays: Vec<SlotDigest>,
    progress: Millis,
}

impl Pull {
    fn is_lost(&self, now: Millis) -> bool {
        let most = if self.received == 0 { LOST_MS } else { REST_LOST_MS };
        now.since(self.progress) >= most
    }
}

/// The pulls that this node has begun, by their numbers, the copies that it is still to pull, and the pulls
/// that it serves.
#[derive(Debug, Default)]
pub(crate) struct Pulls {
    open: BTreeMap<u64, Pull>,
    begun: u64,
    /// Slots of which a copy didn't continue what is here. The next pull asks for everything.
    misfits: BTreeSet<Slot>,
    pub(crate) copying: Copying,
    /// The pulls of other nodes.
    pub(crate) served: Served,
}

/// The result of taking a part.
enum TakenPart {
    /// It came before.
    Known,
    /// It can't be used, and the pull is over.
    Refused,
    /// It completes these copies.
    Taken(Vec<SlotCopy>),
}

impl Pulls {
    /// Where this node's streams of a slot end. The holder sends what comes after that.
    pub(crate) fn tops(&self, slots: &Slots, slot: Slot) -> SlotTops {
        let known = slots.holding(slot).filter(|_| !self.misfits.contains(&slot));
        SlotTops { slot, streams: known.map(|holding| holding.tops()).unwrap_or_default() }
    }

    /// Asks a holder for what is lacking here of these slots. Returns the pull's number.
    pub(crate) fn begin(
        &mut self,
        from: Incarnation,
        claim: u64,
        slots: Vec<SlotTops>,
        now: Millis,
        out: &mut Out,
    ) -> u64 {
        self.begun += 1;
        let pull = self.begun;
        let wanted = slots.iter().map(|tops| tops.slot).collect();
        let new = Pull {
            from,
            slots: wanted,
            received: 0,
            pieces: Pieces::default(),
            strays: vec![],
            progress: now,
        };
        self.open.insert(pull, new);
        out.send(from, Lane::Control, PeerFrame::Pull { claim, pull, slots });
        pull
    }

    /// Notes the strays for which a pull was begun. When it has ended, this node has what is in them.
    pub(crate) fn note_strays(&mut self, pull: u64, strays: Vec<SlotDigest>) {
        if let Some(pull) = self.open.get_mut(&pull) {
            pull.strays = strays;
        }
    }

    /// Whether a pull hasn't ended.
    pub(crate) fn has(&self, pull: u64) -> bool {
        self.open.contains_key(&pull)
    }

    /// Whether a pull from this holder already brings a stray as it is now.
    pub(crate) fn brings(&self, from: Incarnation, stray: SlotDigest) -> bool {
        self.open.values().any(|pull| pull.from == from && pull.strays.contains(&stray))
    }

    /// The strays that these pulls bring, with their fingerprints.
    pub(crate) fn strays<'a>(&self, pulls: impl Iterator<Item = &'a u64>) -> HashSet<SlotDigest> {
        let pulls = pulls.filter_map(|pull| self.open.get(pull));
        pulls.flat_map(|pull| &pull.strays).copied().collect()
    }

    /// Drops lost pulls of a stray that its holder reports. A holder doesn't report what it is sending.
    pub(crate) fn drop_lost_of(&mut self, from: Incarnation, stray: SlotDigest, now: Millis) {
        let of = |pull: &Pull| pull.from == from && pull.strays.contains(&stray);
        self.open.retain(|_, pull| !of(pull) || !pull.is_lost(now));
    }

    /// Drops a pull if it is lost. Call this when the holder reports that it isn't sending it.
    pub(crate) fn drop_if_lost(&mut self, pull: u64, now: Millis) {
        if self.open.get(&pull).is_some_and(|pull| pull.is_lost(now)) {
            self.open.remove(&pull);
        }
    }

    /// Gives up pulls of both directions that no longer move.
    pub(crate) fn expire(&mut self, slots: &Slots, now: Millis, out: &mut Out) {
        self.served.expire(slots, now, out);
        let mut heard: BTreeMap<Incarnation, Millis> = BTreeMap::new();
        for pull in self.open.values() {
            let last = heard.entry(pull.from).or_default();
            *last = pull.progress.max(*last);
        }
        self.open.retain(|_, pull| {
            let silent_ms = now.since(pull.progress);
            let waits = heard.get(&pull.from).is_some_and(|at| now.since(*at) < ABANDONED_MS);
            silent_ms < if waits { BEHIND_OTHERS_MS } else { ABANDONED_MS }
        });
    }

    fn take_part(
        &mut self,
        (from, pull): (Incarnation, u64),
        number: u64,
        copies: Vec<SlotCopy>,
        now: Millis,
    ) -> TakenPart {
        let Some(open) = self.open.get_mut(&pull).filter(|open| open.from == from) else {
            return TakenPart::Refused;
        };
        if number <= open.received {
            return TakenPart::Known;
        }
        let lost = number > open.received + 1;
        (open.received, open.progress) = (number, now);
        let joined = copies.into_iter().map(|copy| open.pieces.join(copy));
        match if lost { None } else { joined.collect() } {
            Some(copies) => TakenPart::Taken(copies),
            None => {
                // A part is missing. The next pull goes on from what is here.
                self.open.remove(&pull);
                TakenPart::Refused
            }
        }
    }
}

impl Ownership {
    /// Notes that the link to a node is new, and that frames on the old one are lost. This node's pulls from
    /// the other one are over and will be begun anew. The other one is told that parts of its own pulls are
    /// lost.
    pub fn renew_link(&mut self, node: Incarnation, now: Millis, out: &mut Out) {
        self.pulls.open.retain(|_, pull| pull.from != node);
        self.node.agenda.stray_report.soon(now);
        self.pulls.served.renew_link(node, out);
    }

    /// Ends the pulls of all nodes. A copy whose parts had different versions could pass for a whole one.
    pub(crate) fn end_served_pulls(&mut self, out: &mut Out) {
        self.node.outlook.live.iter().for_each(|node| self.pulls.served.renew_link(*node, out));
    }

    /// Takes a part of a pull.
    pub(crate) fn handle_pulled(
        &mut self,
        from: Incarnation,
        claim: u64,
        (pull, number): (u64, u64),
        (copies, last): (Vec<SlotCopy>, bool),
        now: Millis,
        out: &mut Out,
    ) {
        // This counts even for a pull that was given up: awaited copies may come after its parts.
        self.claims.note_transfer(from, now);
        let joined = match self.pulls.take_part((from, pull), number, copies, now) {
            TakenPart::Known => return,
            TakenPart::Refused => return refuse(from, pull, out),
            TakenPart::Taken(copies) => copies,
        };
        for copy in joined {
            let slot = copy.slot;
            let Some(state) = self.slots.get_mut(slot) else { continue };
            if !copy.loose.is_empty() {
                self.pulls.copying.note_loose(slot, pull);
            }
            let held = state.holds();
            let merged = state.merge(copy, from, now, &mut self.node);
            // An owner must not append under a lower epoch than any in its streams. If the copy has a higher
            // one, the owner steps down, and claims the slot again.
            if let Some(higher) = merged.epoch.filter(|higher| *higher > state.promised()) {
                self.promise_to(slot, higher, now);
            }
            if let Some(state) = self.slots.get_mut(slot).filter(|_| merged.changed) {
                match state.owned() {
                    Some(mut owned) => owned.take_in_growth(&mut self.node.context(now, out)),
                    None => state.note_source(from, held, now, &mut self.node),
                }
            }
            if !merged.whole {
                // The line that this part continues isn't here any more: the line of another copy has
                // replaced it meanwhile. The next pull asks for everything. The part that did fit was dealt
                // with above, because by the next pull it won't be new any more.
                self.pulls.misfits.insert(slot);
                self.pulls.open.remove(&pull);
                return refuse(from, pull, out);
            }
        }
        if last && let Some(ended) = self.pulls.open.remove(&pull) {
            self.pulls.misfits.retain(|slot| !ended.slots.contains(slot));
            self.strays.take_in(&self.slots, from, &ended.strays);
            self.note_copied(from, pull, now, out);
        }
        out.send(from, Lane::Control, PeerFrame::PulledAck { pull, number });
        if last && claim != NO_CLAIM {
            self.claims.end_pull(claim, from, pull);
            self.check_claim(claim, now, out);
        }
    }
}

/// Tells a holder that no more of a pull is wanted.
fn refuse(holder: Incarnation, pull: u64, out: &mut Out) {
    out.send(holder, Lane::Control, PeerFrame::PulledAck { pull, number: NOT_WANTED });
}
