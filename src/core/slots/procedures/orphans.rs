//! Orphaned replicas and their handoff. An *orphaned replica* (or *orphan*) is a node's replica of a slot whose
//! preferred owner is another node. That includes the replicas of followers. A node doesn't drop a replica because the
//! ring has changed: the preferred owner may be missing some of its data, for example if other nodes declared it dead
//! and continued without it. So the node reports the replica's fingerprint (`digest`) to the preferred owner, which
//! pulls what it is missing.
//!
//! The slot *needs a handoff* until the preferred owner owns it and has all of the node's data. Before that, the node
//! may have the only replica. Data that came from the preferred owner itself doesn't count.
use std::collections::BTreeMap;

use super::pull::NO_CLAIM;
use super::slots::Slots;
use crate::data::slot_data::SlotData;
use crate::mutant::{Rule, is_disabled};
use crate::owner::Ownership;
use crate::slot::node_state::NodeState;
use crate::slot::output::Output;
use crate::slot::pending::OrphanReportTimer;
use crate::slot::state::SlotState;
use orbweb_protocol::ids::{Incarnation, Slot};
use orbweb_protocol::peer::{AckedOrphan, Lane, PeerFrame, SlotDigest};
use orbweb_protocol::time::Millis;

/// How often orphans are reported while nothing changes and none needs a handoff.
const REPORT_INTERVAL_MS: u64 = 5_000;
/// How often a leaving node reports its replicas. It stays until other nodes have their data.
const LEAVING_REPORT_MS: u64 = 200;
/// That interval is at least the duration of the handover so far divided by this, up to [`LEAVING_REPORT_MS_MAX`]. A long
/// handover means a narrow link, which the reports would fill.
const LEAVING_REPORT_DIVISOR: u64 = 4;
/// The upper limit of that interval.
const LEAVING_REPORT_MS_MAX: u64 = 1_000;
/// The maximum number of slots in one frame.
const SLOTS_PER_FRAME: usize = 2_048;

/// An orphan whose data this owner has.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MergedOrphan {
    /// The orphan's fingerprint when it was requested.
    digest: u64,
    /// The replication log's term and last index when this owner had all of the orphan's data.
    term: u64,
    index: u64,
}

/// The state of this node's own orphans, and of those that other nodes report to it.
#[derive(Debug, Default)]
pub(crate) struct Orphans {
    /// Whether this node is leaving.
    leaving: bool,
    merged: BTreeMap<(Slot, Incarnation), MergedOrphan>,
}

impl Orphans {
    pub(crate) fn is_leaving(&self) -> bool {
        self.leaving
    }

    /// Returns how far the data of the orphan with this fingerprint is replicated:
    ///
    /// - `Some(true)`: all nodes that must replicate the slot have it.
    /// - `Some(false)`: this owner has it, and a follower doesn't yet.
    /// - `None`: this owner is missing some of it.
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
            // The replication log of this term started with the previous local data, and so with the orphan's data.
            (merged.term, merged.index) = (term, last);
        }
        Some(is_replicated(merged.index))
    }

    /// Records that this node has the data of another node's replicas, by fingerprint.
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

    /// Adapts to a new cluster state: keeps the record of a merged orphan only if its node `is_live` and the slot
    /// `is_ours`.
    pub(crate) fn retain(
        &mut self,
        is_live: impl Fn(Incarnation) -> bool,
        is_ours: impl Fn(Slot) -> bool,
    ) {
        self.merged.retain(|(slot, node), _| is_live(*node) && is_ours(*slot));
    }
}

// The side of the node with the orphan.
impl Ownership {
    /// Reports two kinds of replicas to their preferred owners: those that need a handoff, and those that the ring
    /// doesn't assign to this node. It repeats the second kind until enough other nodes have their data.
    pub(crate) fn report_orphans(&mut self, now: Millis, out: &mut Output) {
        if now < self.node.pending.orphan_report.due {
            return;
        }
        let mut by_preferred_owner: BTreeMap<Incarnation, Vec<SlotDigest>> = BTreeMap::new();
        let (mut needs_handoff, served) = (false, self.pulls.served.slots_in_flight(now));
        let NodeState { me, cluster, slots_with_data, .. } = &self.node;
        let slots: Vec<Slot> = match self.orphans.leaving {
            true => slots_with_data.iter().copied().collect(),
            false => self.slots.active(now).map(|slot| slot.id).collect(),
        };
        for slot in slots {
            let state = &self.slots[slot];
            let Some(preferred_owner) = state.remote_preferred_owner(&self.node) else { continue };
            let is_handoff = state.needs_handoff(&self.node);
            let is_orphan =
                is_handoff || self.orphans.leaving || !cluster.is_designated_replica(*me, slot);
            let data = state.data().filter(|_| is_orphan && state.owner().is_none());
            let Some(mut digest) = data.filter(|it| !it.is_empty()).map(SlotData::digest) else {
                continue;
            };
            if is_handoff {
                needs_handoff = true;
                digest = self.slots[slot].handoff_mut().report(digest);
            } else if state.handoff().needs_no_report(digest, self.orphans.leaving) {
                continue;
            }
            // A replica that is being sent to the preferred owner isn't reported.
            if !served.contains(&(preferred_owner, slot)) {
                by_preferred_owner
                    .entry(preferred_owner)
                    .or_default()
                    .push(SlotDigest { slot, digest });
            }
        }
        let delay_ms = match (self.orphans.leaving, needs_handoff) {
            (true, _) => {
                let delay_ms = now.since(self.handovers.view_changed_at) / LEAVING_REPORT_DIVISOR;
                Some(delay_ms.clamp(LEAVING_REPORT_MS, LEAVING_REPORT_MS_MAX))
            }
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

    /// Records that this node is leaving. It then reports its replicas frequently, until other nodes have their data.
    pub fn leave(&mut self) {
        self.orphans.leaving = true;
        self.node.pending.orphan_report = OrphanReportTimer::default();
    }

    /// Whether other nodes have all of this node's data, and need it neither as a registered replica nor for a majority.
    pub fn is_handoff_complete(&self) -> bool {
        let is_handed_off = |slot: &SlotState| {
            (!slot.has_data() || slot.handoff().replicated_digest == slot.digest())
                && !slot.is_last_registered_replica(&self.node)
        };
        let cluster = &self.node.cluster;
        let is_needed = cluster.memberships.is_some()
            && cluster.serving.is_allowed()
            && !cluster.is_majority(|_| true)
            && !is_disabled(Rule::LeaveAfterCommit);
        !is_needed
            && (is_disabled(Rule::StayUntilReplicated) || self.slots.iter().all(is_handed_off))
    }
}

// The owner's side.
impl Ownership {
    /// Handles a report of orphans. Acknowledges those whose data all replicas have, and pulls those that this owner is
    /// missing, once per fingerprint.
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
                    // A node that has missed a replica set may not know that claimants rely on it.
                    if is_full_replica
                        || is_disabled(Rule::RegisterBeforeRelease)
                        || self.ensure_set_is_known(slot, from)
                    {
                        replicated.push(AckedOrphan { slot, digest, is_full_replica });
                    }
                }
                // The orphan is needed until enough other nodes have its data.
                Some(false) => {}
                None if self.pulls.is_pulling(from, orphan) => {}
                None => {
                    missing.push(self.pulls.stream_positions(&self.slots, slot));
                    orphans.push(orphan);
                }
            }
        }
        if !replicated.is_empty() {
            // A node that doesn't know this owner yet gets an announcement first, so that it accepts the
            // acknowledgement.
            let slots = replicated.iter().map(|replicated| replicated.slot);
            self.slots.announce(Lane::Control, &[from], slots, false, out);
            out.send(from, Lane::Control, PeerFrame::OrphanAck { slots: replicated });
        }
        if !missing.is_empty() {
            let pull = self.pulls.start(from, NO_CLAIM, missing, now, out);
            self.pulls.set_orphans(pull, orphans);
        }
    }
}
