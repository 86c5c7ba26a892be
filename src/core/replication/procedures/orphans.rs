//! Orphaned replicas and their handoff. An *orphaned replica* (or *orphan*) is a node's replica of a slot whose
//! preferred owner is another node. That includes the replicas of followers. A node doesn't drop a replica because the
//! ring has changed: the preferred owner may be missing some of its data, for example if other nodes declared it dead
//! and continued without it. So the node reports the replica's digest to the preferred owner, which
//! pulls what it is missing.
//!
//! The slot *needs a handoff* until the preferred owner owns it and has all of the node's data. Before that, the node
//! may have the only replica. Data that came from the preferred owner itself doesn't count.
use std::collections::BTreeMap;

use crate::application::{Application, ReplicaEvent};
use crate::disk::SyncedBatch;
use crate::message::{Message, SLOTS_PER_MESSAGE};
use crate::mutant::{Rule, is_disabled};
use crate::node::{Context, Node, OrphanReportTimer};
use crate::orphans::OrphanStatus;
use crate::replication::Replication;
use crate::slot::SlotState;
use crate::timeouts::{
    LEAVING_REPORT_DIVISOR, LEAVING_REPORT_MS, LEAVING_REPORT_MS_MAX, REPORT_INTERVAL_MS,
};
use orbweb_primitives::frames::{AckedOrphan, Lane, SlotDigest};
use orbweb_primitives::ids::{Incarnation, Slot};

// The side of the node with the orphan.
impl<A: Application> Replication<A> {
    /// Reports two kinds of replicas to their preferred owners: those that need a handoff, and those that the ring
    /// doesn't assign to this node. It repeats the second kind until enough other nodes have their data.
    pub(super) fn report_orphans(&mut self, cx: &mut Context<'_, A>) {
        if !cx.node.pending.orphan_report.is_due(cx.now) {
            return;
        }
        let slots: Vec<Slot> = match self.is_leaving {
            true => cx.node.slots_with_data.iter().copied().collect(),
            false => self.slots.active(cx.now).map(|slot| slot.id).collect(),
        };

        let in_flight = self.served_pulls.slots_in_flight(cx.now);
        let mut reports: BTreeMap<Incarnation, Vec<SlotDigest>> = BTreeMap::new();
        let mut has_handoff = false;
        for slot in slots {
            let Some(preferred_owner) = cx.node.remote_preferred_owner(slot) else { continue };
            let needs_handoff = self.slots[slot].needs_handoff(cx.node);
            let Some(digest) = self.digest_to_report(slot, needs_handoff, cx.node) else {
                continue;
            };
            has_handoff |= needs_handoff;

            // The preferred owner takes a report for a sign that its pull is lost.
            if !in_flight.contains(&(preferred_owner, slot)) {
                reports.entry(preferred_owner).or_default().push(SlotDigest { slot, digest });
            }
        }

        let delay_ms = if self.is_leaving {
            let delay_ms = cx.now.since(self.handovers.view_changed_at()) / LEAVING_REPORT_DIVISOR;
            Some(delay_ms.clamp(LEAVING_REPORT_MS, LEAVING_REPORT_MS_MAX))
        } else {
            (!has_handoff).then_some(REPORT_INTERVAL_MS)
        };
        cx.node.pending.orphan_report.schedule_next(cx.now, delay_ms);

        for (preferred_owner, orphans) in reports {
            for chunk in orphans.chunks(SLOTS_PER_MESSAGE) {
                cx.send(preferred_owner, Lane::Control, Message::OrphanReport(chunk.to_vec()));
            }
        }
    }

    /// The digest under which a replica must be reported, if it must.
    fn digest_to_report(&mut self, slot: Slot, needs_handoff: bool, node: &Node<A>) -> Option<u64> {
        let state = &self.slots[slot];
        let is_orphan =
            needs_handoff || self.is_leaving || !node.cluster.is_designated_replica(node.me, slot);
        if !is_orphan || state.owner().is_some() || !state.has_data() {
            return None;
        }

        let digest = state.digest()?;
        if needs_handoff {
            return Some(self.slots[slot].report(digest));
        }
        let is_settled = state.redundant_digest() == Some(digest)
            || self.is_leaving && state.is_replicated(digest);
        (!is_settled).then_some(digest)
    }

    /// Handles `Message::OrphanAck`.
    pub(super) fn handle_orphan_ack(
        &mut self,
        from: Incarnation,
        acks: &[AckedOrphan],
        cx: &mut Context<'_, A>,
    ) {
        for &ack in acks {
            // An earlier owner can't say what the current one has.
            let Some(state) = self.slots.get_mut(ack.slot).filter(|it| it.promised().owner == from)
            else {
                continue;
            };
            if state.record_replicated(ack) && ack.is_full_replica {
                A::on_replica(state, ReplicaEvent::Absorbed, cx);
            }
        }
    }

    /// Records that this node is leaving. It then reports its replicas frequently, until other nodes have their data.
    pub fn leave(&mut self, node: &mut Node<A>) {
        self.is_leaving = true;
        node.pending.orphan_report = OrphanReportTimer::default();
    }

    /// Whether other nodes have all of this node's data, and need it neither as a registered replica nor for a majority.
    pub fn is_handoff_complete(&self, node: &Node<A>) -> bool {
        let cluster = &node.cluster;
        let is_needed_for_majority = cluster.has_quorum
            && cluster.serving.is_allowed()
            && !cluster.is_majority(|_| true)
            && !is_disabled(Rule::LeaveAfterCommit);

        let is_handed_off = |slot: &SlotState<A>| {
            let is_replicated =
                !slot.has_data() || slot.digest().is_some_and(|digest| slot.is_replicated(digest));
            is_replicated && !slot.is_last_registered_replica(node)
        };
        !is_needed_for_majority
            && (is_disabled(Rule::StayUntilReplicated) || self.slots.iter().all(is_handed_off))
    }
}

// The owner's side.
impl<A: Application> Replication<A> {
    /// Handles `Message::OrphanReport`. Acknowledges the orphans whose data all replicas have, and pulls those that this
    /// owner lacks, once per digest.
    pub(super) fn handle_orphan_report(
        &mut self,
        from: Incarnation,
        orphans: &[SlotDigest],
        cx: &mut Context<'_, A>,
    ) {
        let mut replicated = Vec::new();
        let mut unmerged = Vec::new();
        for &orphan @ SlotDigest { slot, digest } in
            orphans.iter().filter(|it| self.slots.owns(it.slot))
        {
            self.pulls.drop_lost_for_orphan(from, orphan, cx.now);

            match self.orphans.status(&self.slots[slot], digest, cx.node) {
                OrphanStatus::Unmerged if !self.pulls.is_pulling(from, orphan) => {
                    unmerged.push(orphan)
                }
                OrphanStatus::Unmerged | OrphanStatus::Merged => {}
                // The orphan's disk may be the only one that has an acknowledged change.
                OrphanStatus::Replicated if !is_disabled(Rule::SyncBeforeRelease) => {
                    let disk = &mut cx.node.disk;
                    let unheld = self.unsynced_orphans.hold(slot, (from, orphan), disk);
                    replicated.extend(unheld.map(|(_, orphan)| orphan));
                }
                OrphanStatus::Replicated => replicated.push(orphan),
            }
        }

        self.acknowledge_orphans(from, &replicated, cx);
        if !unmerged.is_empty() {
            let wanted = Vec::from_iter(unmerged.iter().map(|it| it.slot));
            self.pulls.start_background(from, wanted.into_iter(), unmerged, &self.slots, cx);
        }
    }

    /// Sends the acknowledgements that have waited for a batch.
    pub(super) fn release_orphan_acks(&mut self, batch: &SyncedBatch, cx: &mut Context<'_, A>) {
        let mut released: BTreeMap<Incarnation, Vec<SlotDigest>> = BTreeMap::new();
        for (from, orphan) in self.unsynced_orphans.release(batch) {
            if self.slots.owns(orphan.slot) {
                released.entry(from).or_default().push(orphan);
            }
        }

        for (from, orphans) in released {
            for chunk in orphans.chunks(SLOTS_PER_MESSAGE) {
                self.acknowledge_orphans(from, chunk, cx);
            }
        }
    }

    /// Tells a node that the replicas of these slots have the data of its orphans.
    fn acknowledge_orphans(
        &mut self,
        to: Incarnation,
        orphans: &[SlotDigest],
        cx: &mut Context<'_, A>,
    ) {
        let mut acks = Vec::new();
        for &SlotDigest { slot, digest } in orphans {
            // A node that has missed a replica set may not know that claimants rely on it, and drop its replica.
            let is_full_replica = self.slots[slot].log().is_some_and(|log| log.is_full_replica(to));
            if is_full_replica
                || is_disabled(Rule::RegisterBeforeRelease)
                || self.ensure_set_is_known(slot, to, cx.node)
            {
                acks.push(AckedOrphan { slot, digest, is_full_replica });
            }
        }

        // A node that doesn't know this owner yet gets an announcement first, so that it accepts the acknowledgement.
        if !acks.is_empty() {
            self.announce(Lane::Control, &[to], acks.iter().map(|it| it.slot), cx);
            cx.send(to, Lane::Control, Message::OrphanAck(acks));
        }
    }
}
