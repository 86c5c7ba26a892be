//! Pulls: a node asks a holder for what it lacks of some slots. The copies come in parts, within a byte
//! budget, so that they neither overflow a link nor delay other frames on it. This file is the side that
//! asks; `served` is the holder's.
mod sender;

use std::collections::{BTreeMap, BTreeSet, HashSet};

use super::slots::Slots;
use crate::ownership::data::slot_data::SnapshotAssembler;
use crate::ownership::owner::Ownership;
use crate::ownership::procedures::claim::NO_CLAIM;
use crate::ownership::procedures::snapshot_transfer::PendingSnapshots;
use crate::ownership::slot::output::Output;
use crate::protocol::ids::{Incarnation, Slot};
use crate::protocol::peer::{Lane, PeerFrame, SlotDigest, SlotSnapshot, SlotTops};
use crate::protocol::time::Millis;
pub use sender::PARTS_IN_FLIGHT;
pub(crate) use sender::ServedPulls;

/// Sent in place of a part's number: no more of the pull is wanted.
const CANCEL_PULL: u64 = 0;
/// Both sides give up a pull if none of its parts has moved for this long.
const IDLE_TIMEOUT_MS: u64 = 5_000;
/// A pull is lost if its first part hasn't come for this long and the holder isn't sending it: a question and
/// its answer take less.
const FIRST_PART_TIMEOUT_MS: u64 = 1_000;
/// The same once a part has come: the next one may be on a slow link.
const NEXT_PART_TIMEOUT_MS: u64 = 2_000;
/// While the holder sends parts of other pulls, a pull is given up only after this time. It may wait behind
/// them, or the holder may never have got the question.
const QUEUED_TIMEOUT_MS: u64 = 15_000;

/// A pull that this node has begun.
#[derive(Debug)]
struct Pull {
    from: Incarnation,
    slots: Vec<Slot>,
    received: u64,
    assembler: SnapshotAssembler,
    /// The strays for which it was begun, with their fingerprints.
    orphans: Vec<SlotDigest>,
    last_progress_at: Millis,
}

impl Pull {
    fn is_lost(&self, now: Millis) -> bool {
        let timeout_ms =
            if self.received == 0 { FIRST_PART_TIMEOUT_MS } else { NEXT_PART_TIMEOUT_MS };
        now.since(self.last_progress_at) >= timeout_ms
    }
}

/// The pulls that this node has begun, by their numbers, the copies that it is still to pull, and the pulls
/// that it serves.
#[derive(Debug, Default)]
pub(crate) struct Pulls {
    open: BTreeMap<u64, Pull>,
    started: u64,
    /// Slots of which a copy didn't continue what is here. The next pull asks for everything.
    needs_full_pull: BTreeSet<Slot>,
    pub(crate) pending_snapshots: PendingSnapshots,
    /// The pulls of other nodes.
    pub(crate) served: ServedPulls,
}

/// The result of taking a part.
enum PartResult {
    /// It came before.
    Duplicate,
    /// It can't be used, and the pull is over.
    Refused,
    /// It completes these copies.
    Accepted(Vec<SlotSnapshot>),
}

impl Pulls {
    /// Where this node's streams of a slot end. The holder sends what comes after that.
    pub(crate) fn stream_positions(&self, slots: &Slots, slot: Slot) -> SlotTops {
        let known = slots.data(slot).filter(|_| !self.needs_full_pull.contains(&slot));
        SlotTops { slot, streams: known.map(|data| data.last_positions()).unwrap_or_default() }
    }

    /// Asks a holder for what is lacking here of these slots. Returns the pull's number.
    pub(crate) fn start(
        &mut self,
        from: Incarnation,
        claim: u64,
        slots: Vec<SlotTops>,
        now: Millis,
        out: &mut Output,
    ) -> u64 {
        self.started += 1;
        let pull = self.started;
        let slot_ids = slots.iter().map(|positions| positions.slot).collect();
        let new = Pull {
            from,
            slots: slot_ids,
            received: 0,
            assembler: SnapshotAssembler::default(),
            orphans: vec![],
            last_progress_at: now,
        };
        self.open.insert(pull, new);
        out.send(from, Lane::Control, PeerFrame::Pull { claim, pull, slots });
        pull
    }

    /// Notes the strays for which a pull was begun. When it has ended, this node has what is in them.
    pub(crate) fn set_orphans(&mut self, pull: u64, orphans: Vec<SlotDigest>) {
        if let Some(pull) = self.open.get_mut(&pull) {
            pull.orphans = orphans;
        }
    }

    /// Whether a pull hasn't ended.
    pub(crate) fn is_open(&self, pull: u64) -> bool {
        self.open.contains_key(&pull)
    }

    /// Whether a pull from this holder already brings a stray as it is now.
    pub(crate) fn is_pulling(&self, from: Incarnation, orphan: SlotDigest) -> bool {
        self.open.values().any(|pull| pull.from == from && pull.orphans.contains(&orphan))
    }

    /// The strays that these pulls bring, with their fingerprints.
    pub(crate) fn orphans<'a>(&self, pulls: impl Iterator<Item = &'a u64>) -> HashSet<SlotDigest> {
        let pulls = pulls.filter_map(|pull| self.open.get(pull));
        pulls.flat_map(|pull| &pull.orphans).copied().collect()
    }

    /// Drops lost pulls of a stray that its holder reports. A holder doesn't report what it is sending.
    pub(crate) fn drop_lost_for_orphan(
        &mut self,
        from: Incarnation,
        orphan: SlotDigest,
        now: Millis,
    ) {
        let is_match = |pull: &Pull| pull.from == from && pull.orphans.contains(&orphan);
        self.open.retain(|_, pull| !is_match(pull) || !pull.is_lost(now));
    }

    /// Drops a pull if it is lost. Call this when the holder reports that it isn't sending it.
    pub(crate) fn drop_if_lost(&mut self, pull: u64, now: Millis) {
        if self.open.get(&pull).is_some_and(|pull| pull.is_lost(now)) {
            self.open.remove(&pull);
        }
    }

    /// Gives up pulls of both directions that no longer move.
    pub(crate) fn expire(&mut self, slots: &Slots, now: Millis, out: &mut Output) {
        self.served.expire(slots, now, out);
        let mut last_progress: BTreeMap<Incarnation, Millis> = BTreeMap::new();
        for pull in self.open.values() {
            let last = last_progress.entry(pull.from).or_default();
            *last = pull.last_progress_at.max(*last);
        }
        self.open.retain(|_, pull| {
            let idle_ms = now.since(pull.last_progress_at);
            let is_queued =
                last_progress.get(&pull.from).is_some_and(|at| now.since(*at) < IDLE_TIMEOUT_MS);
            idle_ms < if is_queued { QUEUED_TIMEOUT_MS } else { IDLE_TIMEOUT_MS }
        });
    }

    fn receive_part(
        &mut self,
        (from, pull): (Incarnation, u64),
        number: u64,
        snapshots: Vec<SlotSnapshot>,
        now: Millis,
    ) -> PartResult {
        let Some(open) = self.open.get_mut(&pull).filter(|open| open.from == from) else {
            return PartResult::Refused;
        };
        if number <= open.received {
            return PartResult::Duplicate;
        }
        let lost = number > open.received + 1;
        (open.received, open.last_progress_at) = (number, now);
        let assembled = snapshots.into_iter().map(|snapshot| open.assembler.push(snapshot));
        match if lost { None } else { assembled.collect() } {
            Some(snapshots) => PartResult::Accepted(snapshots),
            None => {
                // A part is missing. The next pull goes on from what is here.
                self.open.remove(&pull);
                PartResult::Refused
            }
        }
    }
}

impl Ownership {
    /// Notes that the link to a node is new, and that frames on the old one are lost. This node's pulls from
    /// the other one are over and will be begun anew. The other one is told that parts of its own pulls are
    /// lost.
    pub fn handle_reconnect(&mut self, node: Incarnation, now: Millis, out: &mut Output) {
        self.pulls.open.retain(|_, pull| pull.from != node);
        self.node.pending.orphan_report.schedule_soon(now);
        self.pulls.served.abort_pulls(node, out);
    }

    /// Ends the pulls of all nodes. A copy whose parts had different versions could pass for a whole one.
    pub(crate) fn abort_served_pulls(&mut self, out: &mut Output) {
        self.node.cluster.live.iter().for_each(|node| self.pulls.served.abort_pulls(*node, out));
    }

    /// Takes a part of a pull.
    pub(crate) fn handle_pulled(
        &mut self,
        from: Incarnation,
        claim: u64,
        (pull, number): (u64, u64),
        (snapshots, last): (Vec<SlotSnapshot>, bool),
        now: Millis,
        out: &mut Output,
    ) {
        // This counts even for a pull that was given up: awaited copies may come after its parts.
        self.claims.record_transfer(from, now);
        let assembled = match self.pulls.receive_part((from, pull), number, snapshots, now) {
            PartResult::Duplicate => return,
            PartResult::Refused => return cancel_pull(from, pull, out),
            PartResult::Accepted(snapshots) => snapshots,
        };
        for snapshot in assembled {
            let slot = snapshot.slot;
            let Some(state) = self.slots.get_mut(slot) else { continue };
            if !snapshot.detached.is_empty() {
                self.pulls.pending_snapshots.record_detached(slot, pull);
            }
            let had_data = state.has_data();
            let merged = state.merge(snapshot, from, now, &mut self.node);
            // An owner must not append under a lower epoch than any in its streams. If the copy has a higher
            // one, the owner steps down, and claims the slot again.
            if let Some(higher) = merged.epoch.filter(|higher| *higher > state.promised()) {
                self.promise_to(slot, higher, now);
            }
            if let Some(state) = self.slots.get_mut(slot).filter(|_| merged.changed) {
                match state.owned() {
                    Some(mut owned) => owned.handle_merged_data(&mut self.node.context(now, out)),
                    None => state.record_source(from, had_data, now, &mut self.node),
                }
            }
            if !merged.is_complete {
                // The line that this part continues isn't here any more: the line of another copy has
                // replaced it meanwhile. The next pull asks for everything. The part that did fit was dealt
                // with above, because by the next pull it won't be new any more.
                self.pulls.needs_full_pull.insert(slot);
                self.pulls.open.remove(&pull);
                return cancel_pull(from, pull, out);
            }
        }
        if last && let Some(finished) = self.pulls.open.remove(&pull) {
            self.pulls.needs_full_pull.retain(|slot| !finished.slots.contains(slot));
            self.orphans.record_merged(&self.slots, from, &finished.orphans);
            self.finish_snapshots(from, pull, now, out);
        }
        out.send(from, Lane::Control, PeerFrame::PulledAck { pull, number });
        if last && claim != NO_CLAIM {
            self.claims.finish_pull(claim, from, pull);
            self.check_claim(claim, now, out);
        }
    }
}

/// Tells a holder that no more of a pull is wanted.
fn cancel_pull(sender: Incarnation, pull: u64, out: &mut Output) {
    out.send(sender, Lane::Control, PeerFrame::PulledAck { pull, number: CANCEL_PULL });
}
