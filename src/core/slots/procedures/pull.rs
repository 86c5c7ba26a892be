//! Pulls: a node requests the data that it is missing for some slots from a node with a replica, the *sender*. The
//! snapshots arrive in parts, within a byte budget, so that they neither overflow a link nor delay other frames on it.
//! This file is the receiver's side, and `pull/sender.rs` is the sender's.
mod sender;

use std::collections::{BTreeMap, BTreeSet, HashSet};

use super::slots::Slots;
use crate::data::slot_data::{AssembledPart, SnapshotAssembler};
use crate::owner::Ownership;
use crate::slot::output::Output;
use crate::slot::transit::{ResponseTimer, Transit};
use orbweb_protocol::ids::{Incarnation, Slot};
use orbweb_protocol::peer::{Lane, PeerFrame, SlotDigest, SlotPositions, SlotSnapshot};
use orbweb_protocol::time::Millis;
pub use sender::PARTS_IN_FLIGHT;
pub(crate) use sender::ServedPulls;

/// The claim number of a pull that belongs to no claim.
pub(crate) const NO_CLAIM: u64 = 0;
/// Sent in place of a part's number to cancel the pull.
const CANCEL_PULL: u64 = 0;
/// Both sides drop a pull that has made no progress for this long.
const IDLE_TIMEOUT_MS: u64 = 5_000;
/// A pull is lost if its first part hasn't arrived after this time and the sender isn't sending it. A round trip takes
/// less.
const FIRST_PART_TIMEOUT_MS: u64 = 1_000;
/// The same timeout once a part has arrived. It is longer, because the next part may be on a slow link.
const NEXT_PART_TIMEOUT_MS: u64 = 2_000;
/// Both sides probe the bulk lane once a pull has made no progress for this long.
const PROBE_AFTER_MS: u64 = 500;
/// After this many parts, a pull that no claim waits for lets the others go first.
const LONG_PULL_PARTS: u64 = 32;

/// The numbers of a pull and of its claim, both assigned by the node that pulls.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PullId {
    pub(crate) claim: u64,
    pub(crate) pull: u64,
}

/// Identifies a part of a pull. Parts are numbered from 1.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PartId {
    pub(crate) pull: u64,
    pub(crate) number: u64,
}

/// A received [`PeerFrame::Pulled`].
pub(crate) struct PulledPart {
    pub(crate) id: PartId,
    pub(crate) claim: u64,
    pub(crate) snapshots: Vec<SlotSnapshot>,
    pub(crate) last: bool,
}

/// A pull that this node has started.
#[derive(Debug)]
struct Pull {
    from: Incarnation,
    /// Whether no claim waits for it.
    is_background: bool,
    /// The slots, in the order in which they arrive.
    slots: Vec<Slot>,
    /// How many of them have arrived completely.
    completed: usize,
    /// The number of the last part that has arrived.
    received: u64,
    assembler: SnapshotAssembler,
    /// The orphaned replicas that it transfers, with their fingerprints.
    orphans: Vec<SlotDigest>,
    /// The timer for the next part.
    timer: ResponseTimer,
}

impl Pull {
    fn is_lost(&self, now: Millis) -> bool {
        let timeout_ms =
            if self.received == 0 { FIRST_PART_TIMEOUT_MS } else { NEXT_PART_TIMEOUT_MS };
        self.timer.elapsed_ms(now) >= timeout_ms
    }
}

/// The pulls that this node has started, by number, and the pulls that it serves.
#[derive(Debug, Default)]
pub(crate) struct Pulls {
    open: BTreeMap<u64, Pull>,
    started: u64,
    /// Slots for which a snapshot didn't continue the local data. The next pull requests everything.
    needs_full_pull: BTreeSet<Slot>,
    /// The same for their values.
    needs_whole_table: BTreeSet<Slot>,
    /// The pulls of other nodes.
    pub(crate) served: ServedPulls,
}

/// The result of receiving a part.
enum PartResult {
    /// The part was received before.
    Duplicate,
    /// The part can't be used, and the pull is aborted.
    Refused,
    /// The part completes these snapshots.
    Accepted(Vec<AssembledPart>),
}

impl Pulls {
    /// The last positions of this node's streams in a slot, and the version of its values. The sender sends what
    /// follows them.
    pub(crate) fn stream_positions(&self, slots: &Slots, slot: Slot) -> SlotPositions {
        let known = |unless: &BTreeSet<Slot>| slots.data(slot).filter(|_| !unless.contains(&slot));
        let table = known(&self.needs_whole_table);
        SlotPositions {
            slot,
            streams: known(&self.needs_full_pull)
                .map(|data| data.known_positions())
                .unwrap_or_default(),
            table: table.and_then(|data| data.values.known()).map(Box::new),
        }
    }

    /// Requests the missing data of these slots from a node. Returns the pull's number.
    pub(crate) fn start(
        &mut self,
        from: Incarnation,
        claim: u64,
        slots: Vec<SlotPositions>,
        now: Millis,
        out: &mut Output,
    ) -> u64 {
        self.started += 1;
        let pull = self.started;
        let slot_ids = slots.iter().map(|positions| positions.slot).collect();
        let new = Pull {
            from,
            is_background: claim == NO_CLAIM,
            slots: slot_ids,
            completed: 0,
            received: 0,
            assembler: SnapshotAssembler::default(),
            orphans: vec![],
            timer: ResponseTimer::start(now),
        };
        self.open.insert(pull, new);
        out.send(from, Lane::Control, PeerFrame::Pull { claim, pull, slots });
        pull
    }

    /// Sets the orphaned replicas that a pull transfers. When it finishes, this node has all their data.
    pub(crate) fn set_orphans(&mut self, pull: u64, orphans: Vec<SlotDigest>) {
        if let Some(pull) = self.open.get_mut(&pull) {
            pull.orphans = orphans;
        }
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

    /// Whether a pull from this node already transfers an orphaned replica with this fingerprint.
    pub(crate) fn is_pulling(&self, from: Incarnation, orphan: SlotDigest) -> bool {
        self.open.values().any(|pull| pull.from == from && pull.orphans.contains(&orphan))
    }

    /// The orphaned replicas that these pulls transfer, with their fingerprints.
    pub(crate) fn orphans<'a>(&self, pulls: impl Iterator<Item = &'a u64>) -> HashSet<SlotDigest> {
        let pulls = pulls.filter_map(|pull| self.open.get(pull));
        pulls.flat_map(|pull| &pull.orphans).copied().collect()
    }

    /// Drops the lost pulls of an orphaned replica that a node has reported. A node doesn't report a replica while it
    /// is sending it.
    pub(crate) fn drop_lost_for_orphan(
        &mut self,
        from: Incarnation,
        orphan: SlotDigest,
        now: Millis,
    ) {
        let is_match = |pull: &Pull| pull.from == from && pull.orphans.contains(&orphan);
        self.open.retain(|_, pull| !is_match(pull) || !pull.is_lost(now));
    }

    /// Drops a pull if it is lost. Call this when the sender signals that it isn't sending it.
    pub(crate) fn drop_if_lost(&mut self, pull: u64, now: Millis) {
        if self.open.get(&pull).is_some_and(|pull| pull.is_lost(now)) {
            self.open.remove(&pull);
        }
    }

    /// Drops incoming and outgoing pulls that make no progress, although none of their parts is in transit.
    pub(crate) fn expire(
        &mut self,
        slots: &Slots,
        transit: &mut Transit,
        now: Millis,
        out: &mut Output,
    ) {
        self.served.expire(slots, transit, now, out);
        self.open.retain(|_, pull| !has_expired(&mut pull.timer, pull.from, transit, now));
    }

    fn receive_part(
        &mut self,
        from: Incarnation,
        PartId { pull, number }: PartId,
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
        open.received = number;
        let current = snapshots.first().map(|snapshot| snapshot.slot);
        let mut remaining = open.slots[open.completed..].iter();
        open.completed += remaining.position(|slot| Some(*slot) == current).unwrap_or(0);
        let assembled = snapshots.into_iter().map(|snapshot| open.assembler.push(snapshot, now));
        let assembled = if lost { None } else { assembled.collect() };
        // The sender serves pulls in this order, so the later ones are queued behind this one.
        let rank = rank_of(open.is_background, open.received, pull);
        for (number, other) in &mut self.open {
            if other.from == from
                && rank_of(other.is_background, other.received + PARTS_IN_FLIGHT, *number) >= rank
            {
                other.timer = ResponseTimer::start(now);
            }
        }
        match assembled {
            Some(snapshots) => PartResult::Accepted(snapshots),
            None => {
                // A part is missing. The next pull resumes from the local data.
                self.open.remove(&pull);
                PartResult::Refused
            }
        }
    }
}

impl Ownership {
    /// Handles a new link to a node. Frames on the old link are lost. This node's pulls from the peer are dropped, and
    /// will be restarted. The peer is notified that parts of its own pulls are lost.
    pub fn handle_reconnect(&mut self, node: Incarnation, now: Millis, out: &mut Output) {
        self.pulls.open.retain(|_, pull| pull.from != node);
        self.node.pending.orphan_report.schedule_soon(now);
        self.pulls.served.abort_pulls(node, out);
    }

    /// Handles a part of a pull.
    pub(crate) fn handle_pulled(
        &mut self,
        from: Incarnation,
        PulledPart { id: id @ PartId { pull, number }, claim, snapshots, last }: PulledPart,
        now: Millis,
        out: &mut Output,
    ) {
        // This counts even for a pull that was dropped: the snapshots that a claim waits for may come after its parts.
        self.claims.record_transfer(from, now);
        let assembled = match self.pulls.receive_part(from, id, snapshots, now) {
            PartResult::Duplicate => return,
            PartResult::Refused => return cancel_pull(from, pull, out),
            PartResult::Accepted(snapshots) => snapshots,
        };
        self.node.counters.snapshot_parts_pulled += 1;
        for part in assembled {
            let slot = part.snapshot.slot;
            let Some(state) = self.slots.get_mut(slot) else { continue };
            if !part.snapshot.detached.is_empty() {
                self.pending_snapshots.record_detached(slot, pull);
            }
            let had_data = state.has_data();
            let merged = state.merge(part, from, now, &mut self.node);
            // An owner must not append under a lower epoch than any in its streams. If the snapshot has a higher one,
            // the owner steps down, and claims the slot again.
            if let Some(higher) = merged.epoch.filter(|higher| *higher > state.promised()) {
                self.promise_to(slot, higher, now);
            }
            if let Some(state) = self.slots.get_mut(slot).filter(|_| merged.changed) {
                match state.owned() {
                    Some(mut owned) => owned.handle_merged_data(&mut self.node.context(now, out)),
                    None => state.record_source(from, had_data, now, &mut self.node),
                }
            }
            let is_follower_pull = claim == NO_CLAIM
                && self.pulls.open.get(&pull).is_some_and(|open| open.orphans.is_empty());
            if merged.is_refused && is_follower_pull {
                // The other slots of the pull needn't wait. The owner asks again after it has merged this node's value
                // table.
                self.pending_snapshots.refuse(slot, pull);
            }
            if !merged.is_complete || merged.is_refused && !is_follower_pull {
                // Another snapshot has replaced the branch that this part continues, or this node has lost the slot.
                // The next pull requests everything. The data that could be applied was handled above, because it won't
                // be new in the next pull.
                self.pulls.needs_full_pull.insert(slot);
                self.pulls.needs_whole_table.extend(merged.lacks_values.then_some(slot));
                self.pulls.open.remove(&pull);
                return cancel_pull(from, pull, out);
            }
        }
        if last && let Some(finished) = self.pulls.open.remove(&pull) {
            self.pulls.needs_full_pull.retain(|slot| !finished.slots.contains(slot));
            self.pulls.needs_whole_table.retain(|slot| !finished.slots.contains(slot));
            self.orphans.record_merged(&self.slots, from, &finished.orphans);
            self.finish_snapshots(pull, now, out);
        }
        out.send(from, Lane::Control, PeerFrame::PulledAck { pull, number });
        if last && claim != NO_CLAIM {
            self.claims.finish_pull(claim, from, pull);
            self.check_claim(claim, now, out);
        }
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
    if now.since(timer.started_at()) >= PROBE_AFTER_MS {
        transit.pause_timer(timer, node, Lane::Bulk, now);
    }
    timer.elapsed_ms(now) >= IDLE_TIMEOUT_MS
}

/// Notifies the sender that a pull is cancelled.
fn cancel_pull(sender: Incarnation, pull: u64, out: &mut Output) {
    out.send(sender, Lane::Control, PeerFrame::PulledAck { pull, number: CANCEL_PULL });
}
