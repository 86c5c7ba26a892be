//! Strays. A *stray* is a node's copy of a slot that belongs to another node, the slot's *home*. Followers' copies
//! count, too. A node doesn't drop a copy because the ring has changed: the home may lack something that is in it, for
//! example if others took the home for dead and went on without it. So the node reports a fingerprint of the copy to
//! the home, and the home pulls what it lacks.
//!
//! The slot is *astray* at the node until the home owns it and has everything that the node holds. Before
//! that, the node may have the only copy. Data that came from the home itself doesn't count.
use std::collections::BTreeMap;

use super::slots::Slots;
use crate::mutant::{Rule, without};
use crate::ownership::owner::Ownership;
use crate::ownership::procedures::claim::NO_CLAIM;
use crate::ownership::slot::node_state::NodeState;
use crate::ownership::slot::output::Output;
use crate::ownership::slot::pending::OrphanReportTimer;
use crate::ownership::slot::state::SlotState;
use crate::protocol::ids::{Incarnation, Slot};
use crate::protocol::peer::{AckedOrphan, Lane, PeerFrame, SlotDigest};
use crate::protocol::time::Millis;

/// How often strays are reported while nothing changes and none is astray.
const REPORT_INTERVAL_MS: u64 = 5_000;
/// How often a leaving node reports its copies. It stays until others have them.
const LEAVING_REPORT_MS: u64 = 200;
/// Slots in one frame.
const SLOTS_PER_FRAME: usize = 2_048;

/// A stray whose content this owner has.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MergedOrphan {
    /// The fingerprint of the stray when it was asked for.
    digest: u64,
    /// The log's term and last index when this owner had all of the stray.
    term: u64,
    index: u64,
}

/// This node's notes on its own strays, and on those that others report to it.
#[derive(Debug, Default)]
pub(crate) struct Orphans {
    /// Whether this node leaves.
    leaving: bool,
    merged: BTreeMap<(Slot, Incarnation), MergedOrphan>,
}

impl Orphans {
    /// `Some(true)`: all nodes that are to hold a slot have what is in the stray with this fingerprint. `Some(false)`:
    /// this owner has it, and a follower doesn't yet. `None`: this owner lacks some of it.
    fn replication_status(
        &mut self,
        SlotDigest { slot, digest }: SlotDigest,
        slots: &Slots,
        node: &NodeState,
    ) -> Option<bool> {
        let state = slots.get(slot)?;
        let is_replicated =
            |index| state.log().is_none_or(|log| log.is_replicated(slot, index, node));
        let (term, last) = state.log_position();
        if state.digest() == Some(digest) {
            return Some(is_replicated(last));
        }
        let of_slot = (slot, Incarnation(0))..=(slot, Incarnation(u128::MAX));
        let mut merged = self.merged.range_mut(of_slot).map(|(_, merged)| merged);
        let merged = merged.find(|merged| merged.digest == digest)?;
        if merged.term != term {
            // The log of this term began with what was here before, and so with the stray's content.
            (merged.term, merged.index) = (term, last);
        }
        Some(is_replicated(merged.index))
    }

    /// Notes that this node has what another one holds, by fingerprint.
    pub(crate) fn record_merged(
        &mut self,
        slots: &Slots,
        from: Incarnation,
        orphans: &[SlotDigest],
    ) {
        for SlotDigest { slot, digest } in orphans.iter().copied() {
            let (term, index) = slots.get(slot).map(SlotState::log_position).unwrap_or_default();
            self.merged.insert((slot, from), MergedOrphan { digest, term, index });
        }
    }

    /// Adapts to a new outlook: forgets which strays this node has taken in, unless the holder `is_live` and
    /// the slot is still `is_ours`.
    pub(crate) fn retain(
        &mut self,
        is_live: impl Fn(Incarnation) -> bool,
        is_ours: impl Fn(Slot) -> bool,
    ) {
        self.merged.retain(|(slot, node), _| is_live(*node) && is_ours(*slot));
    }
}

// The holder's side.
impl Ownership {
    /// Reports two kinds of copies to their homes: those that are astray, and those that this node no longer has to
    /// hold. It repeats the second kind until enough others have them.
    pub(crate) fn report_orphans(&mut self, now: Millis, out: &mut Output) {
        if now < self.node.pending.orphan_report.due {
            return;
        }
        let mut by_preferred_owner: BTreeMap<Incarnation, Vec<SlotDigest>> = BTreeMap::new();
        let (mut needs_handoff, served) = (false, self.pulls.served.slots_in_flight(now));
        let NodeState { me, cluster, slots_with_data, .. } = &self.node;
        for slot in slots_with_data.iter().copied() {
            let state = self.slots.get_mut(slot).filter(|it| it.owner().is_none() && it.has_data());
            let Some(state) = state else { continue };
            let Some(preferred_owner) = state.remote_preferred_owner(&self.node) else { continue };
            let Some(mut digest) = state.digest() else { continue };
            if state.needs_handoff(&self.node) {
                needs_handoff = true;
                digest = state.handoff_mut().report(digest);
            } else if state.handoff().needs_no_report(digest, self.orphans.leaving)
                || !self.orphans.leaving && cluster.is_designated_replica(*me, slot)
            {
                continue;
            }
            // A copy that is being sent to the home isn't reported.
            if !served.contains(&(preferred_owner, slot)) {
                by_preferred_owner
                    .entry(preferred_owner)
                    .or_default()
                    .push(SlotDigest { slot, digest });
            }
        }
        let delay_ms = match (self.orphans.leaving, needs_handoff) {
            (true, _) => Some(LEAVING_REPORT_MS),
            (false, true) => None,
            (false, false) => Some(REPORT_INTERVAL_MS),
        };
        self.node.pending.orphan_report.schedule_next(now, delay_ms);
        for (preferred_owner, slots) in by_preferred_owner {
            for slots in slots.chunks(SLOTS_PER_FRAME) {
                let slots = slots.to_vec();
                out.send(preferred_owner, Lane::Control, PeerFrame::OrphanReport { slots });
            }
        }
    }

    /// Notes that this node leaves. It then reports its copies often, until others have them.
    pub fn leave(&mut self) {
        self.orphans.leaving = true;
        self.node.pending.orphan_report = OrphanReportTimer::default();
    }

    /// Whether others have all that is held here.
    pub fn is_handoff_complete(&self) -> bool {
        let mut slots_with_data = self.slots.iter().filter(|slot| slot.has_data());
        without(Rule::StayUntilReplicated)
            || slots_with_data.all(|slot| slot.handoff().replicated_digest == slot.digest())
    }
}

// The owner's side.
impl Ownership {
    /// Answers a node that reports strays. Names those that all holders have by now, and pulls those that
    /// this owner lacks, once for each state of a stray.
    pub(crate) fn handle_orphan_report(
        &mut self,
        from: Incarnation,
        slots: Vec<SlotDigest>,
        now: Millis,
        out: &mut Output,
    ) {
        let (mut missing, mut orphans, mut replicated) = (Vec::new(), Vec::new(), Vec::new());
        for orphan in slots {
            let SlotDigest { slot, digest } = orphan;
            if !self.slots.owns(slot) {
                continue;
            }
            self.pulls.drop_lost_for_orphan(from, orphan, now);
            match self.orphans.replication_status(orphan, &self.slots, &self.node) {
                Some(true) => {
                    let log = self.slots.get(slot).and_then(SlotState::log);
                    let is_full_replica = log.is_some_and(|log| log.is_full_replica(from));
                    replicated.push(AckedOrphan { slot, digest, is_complete: is_full_replica });
                }
                // The stray is needed until enough others have what is in it.
                Some(false) => {}
                None if self.pulls.is_pulling(from, orphan) => {}
                None => {
                    missing.push(self.pulls.stream_positions(&self.slots, slot));
                    orphans.push(orphan);
                }
            }
        }
        if !replicated.is_empty() {
            // A holder that doesn't know this owner yet hears of it first, and can use its next answer.
            let slots = replicated.iter().map(|replicated| replicated.slot);
            self.slots.announce(Lane::Control, &[from], (slots, false), out);
            out.send(from, Lane::Control, PeerFrame::OrphanAck { slots: replicated });
        }
        if !missing.is_empty() {
            let pull = self.pulls.start(from, NO_CLAIM, missing, now, out);
            self.pulls.set_orphans(pull, orphans);
        }
    }
}
