//! The messages of pulls, and what a merged part means for its slot. `pulls.rs` of the crate has their state.
use crate::application::{Application, IncomingPart};
use crate::message::{ForSlot, Message};
use crate::mutant::{Rule, is_disabled};
use crate::node::Context;
use crate::pulls::{Arrival, NO_CLAIM, PartId, PullId};
use crate::replication::Replication;
use orbweb_primitives::frames::Lane;
use orbweb_primitives::ids::Incarnation;

/// A `Message::Pulled` that has arrived.
#[derive(Debug)]
pub(super) struct PulledPart<P> {
    /// The pull, and the place in it.
    pub id: PartId,
    /// 0 if no claim waits for the pull.
    pub claim: u64,
    /// Several small slots may share one message.
    pub parts: Vec<ForSlot<P>>,
    /// Whether it ends the pull.
    pub last: bool,
}

// The sender's side.
impl<A: Application> Replication<A> {
    /// Handles `Message::Pull`.
    pub(super) fn handle_pull(
        &mut self,
        from: Incarnation,
        id: PullId,
        summaries: Vec<ForSlot<A::Summary>>,
        cx: &mut Context<'_, A>,
    ) {
        // An owner holds a slot for a follower only while that follower's pulls can succeed.
        for ForSlot { slot, value: summary } in &summaries {
            if let Some(owned) = self.slots.owned(*slot)
                && let Some(log) = owned.owner.log_mut()
            {
                log.count_pull(
                    from,
                    owned.replica.data().is_some_and(|data| A::has_diverged(data, summary)),
                );
            }
        }

        self.served_pulls.start(from, id, summaries, &self.slots, cx);
    }

    /// Handles `Message::PulledAck`.
    pub(super) fn handle_pulled_ack(
        &mut self,
        from: Incarnation,
        id: PartId,
        cx: &mut Context<'_, A>,
    ) {
        self.served_pulls.acknowledge(from, id, &self.slots, cx);
    }

    /// Handles a new link to a node. The messages on the old one are lost, so all pulls between the two start over.
    pub fn handle_reconnect(&mut self, node: Incarnation, cx: &mut Context<'_, A>) {
        self.pulls.drop_from(node);
        self.served_pulls.abort(node, cx);
        cx.node.pending.orphan_report.schedule_soon(cx.now);
    }
}

// The receiver's side.
impl<A: Application> Replication<A> {
    /// Handles `Message::Pulled`.
    pub(super) fn handle_pulled(
        &mut self,
        from: Incarnation,
        pulled: PulledPart<A::Part>,
        cx: &mut Context<'_, A>,
    ) {
        let PulledPart { id: id @ PartId { pull, number }, claim, parts, last } = pulled;

        // This counts even for a pull that was dropped: the snapshots that a claim waits for may come after its parts.
        self.claims.record_transfer(from, cx.now);
        match self.pulls.receive(from, id, parts.last().map(|part| part.slot), cx.now) {
            Arrival::Duplicate => return,
            Arrival::Refused => return self.pulls.cancel(from, pull, cx),
            Arrival::Next => cx.node.counters.snapshot_parts_pulled += 1,
        }

        let is_for_follower = claim == NO_CLAIM && self.pulls.orphans(pull).is_empty();
        for part in parts {
            if !self.merge_part(from, pull, is_for_follower, part, cx) {
                return self.pulls.cancel(from, pull, cx);
            }
        }

        if last {
            let orphans = self.pulls.finish(pull);
            self.orphans.record(from, &orphans, &self.slots);
            self.finish_snapshots(pull, cx);
        }
        cx.send(from, Lane::Control, Message::PulledAck { pull, number });

        if last && let Some(waiting) = self.claims.get_mut(claim) {
            waiting.finish_pull(from, pull);
            self.check_claim(claim, cx);
        }
    }

    /// Merges the next part of a pull. Returns whether the pull can go on.
    fn merge_part(
        &mut self,
        from: Incarnation,
        pull: u64,
        is_for_follower: bool,
        ForSlot { slot, value: part }: ForSlot<A::Part>,
        cx: &mut Context<'_, A>,
    ) -> bool {
        let Some(state) = self.slots.get_mut(slot) else { return true };
        let had_data = state.has_data();
        let incoming = IncomingPart { from, part, assembler: self.pulls.assembler(pull) };
        let Some(merged) = A::merge(state, incoming, cx) else { return false };

        if merged.is_from_non_owner {
            self.snapshots.record_non_owner(slot, pull);
        }

        // The owner must merge the commits that this replica has and it lacks, or they would be lost.
        if let Some(digest) = merged.refused_as
            && state.promised().owner == from
        {
            state.report_again(digest);
            cx.node.pending.orphan_report.schedule_soon(cx.now);
        }

        // An owner must not append under a lower epoch than any in its data: a merge would take its changes for the
        // older ones. So it steps down, and claims the slot again.
        if let Some(higher) = merged.epoch.filter(|epoch| *epoch > state.promised()) {
            self.promise_to(slot, higher, cx);
        }

        // This comes before any failure, because what was applied won't be new in the next pull.
        if merged.has_changed {
            // An owner's data changes only through its log, which is all that its followers and subscribers get.
            if self.slots.owns(slot) && !is_disabled(Rule::ClaimAfterDivergence) {
                self.release(slot, cx);
            }
            self.slots[slot].record_source(from, had_data, cx.now, cx.node);
        }

        // The other slots of a follower's pull needn't wait. The owner asks again after it has merged this replica. Any
        // other pull that is refused has lost its slot.
        let is_refused = merged.refused_as.is_some();
        if is_refused && is_for_follower {
            self.snapshots.refuse(slot, pull);
        }

        let can_go_on = merged.is_complete && (!is_refused || is_for_follower);
        if !can_go_on {
            self.pulls.request_all(slot, merged.lacks_registered_data);
        }
        can_go_on
    }
}
