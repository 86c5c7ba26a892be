//! Ownership announcements. An owner announces its slots after a claim to all affected nodes, to each node that becomes
//! reachable, and periodically to the preferred owner if that is another node. So two owners of one slot discover each
//! other.
use std::collections::BTreeMap;

use super::epochs;
use crate::application::Application;
use crate::message::Message;
use crate::mutant::{Rule, is_disabled};
use crate::node::Context;
use crate::replication::Replication;
use crate::slot::SlotState;
use crate::timeouts::ANNOUNCE_NON_PREFERRED_MS;
use orbweb_primitives::frames::{Lane, RangeTerm, SlotEpoch};
use orbweb_primitives::ids::{Incarnation, Slot};

impl<A: Application> Replication<A> {
    /// Announces to nodes that this node owns slots.
    pub(super) fn announce(
        &self,
        lane: Lane,
        to: &[Incarnation],
        slots: impl Iterator<Item = Slot>,
        cx: &mut Context<'_, A>,
    ) {
        if to.is_empty() {
            return;
        }
        let slots = self.slots.terms(slots);
        if !slots.is_empty() {
            cx.send_all(to, lane, Message::Owned { slots, is_preferred_owner: false });
        }
    }

    /// Announces to their preferred owners the slots that this node owns instead of them. Either they never learned of
    /// this node's ownership, or they also own the slots and this node never learned of that. It includes the
    /// slots that this node has released, so that their preferred owners don't back off.
    pub(super) fn announce_non_preferred(&mut self, cx: &mut Context<'_, A>) {
        if cx.now.since(self.announced_at) < ANNOUNCE_NON_PREFERRED_MS {
            return;
        }
        self.announced_at = cx.now;

        let mut by_preferred_owner: BTreeMap<Incarnation, Vec<Slot>> = BTreeMap::new();
        let is_ours = |slot: &&SlotState<A>| {
            slot.owner().is_some() || self.schedule.released_at(slot.id, slot.promised()).is_some()
        };
        for slot in self.slots.active(cx.now).filter(is_ours) {
            if let Some(preferred_owner) = cx.node.remote_preferred_owner(slot.id) {
                by_preferred_owner.entry(preferred_owner).or_default().push(slot.id);
            }
        }

        for (preferred_owner, slots) in by_preferred_owner {
            let owned = Message::Owned { slots: self.slots.terms(slots), is_preferred_owner: true };
            cx.send(preferred_owner, Lane::Data, owned);
        }
    }

    /// Handles `Message::Owned`. This node promises the slots to their owner, so its own next claim gets a higher epoch.
    pub(super) fn handle_owned(
        &mut self,
        from: Incarnation,
        ranges: &[RangeTerm],
        is_preferred_owner: bool,
        cx: &mut Context<'_, A>,
    ) {
        if from == cx.node.me {
            return;
        }

        // The owner can pull this node's data for the slots.
        cx.node.pending.orphan_report.schedule_soon(cx.now);

        let mut conflicting = Vec::new();
        for SlotEpoch { slot, epoch } in epochs(ranges, from) {
            match self.promise_to(slot, epoch, cx) {
                Some(_) if self.slots.owns(slot) => conflicting.push(slot),
                // The higher epoch may belong to a claimant that never won. The owner must learn of it, and claim the
                // slot again with a higher one.
                Some(higher) => cx.node.fence(from, slot, higher),
                None => {}
            }

            // The owner agrees that this node is the preferred owner, so ownership won't flap.
            if is_preferred_owner && !is_disabled(Rule::ClaimAgain) {
                self.schedule.end_backoff(slot, cx.now);
            }
        }

        // Both nodes own these slots, because they didn't see each other. The other node has the lower epoch: it steps
        // down when it gets this announcement. The pull shows which slots have diverged, and must be claimed again.
        if !conflicting.is_empty() {
            self.announce(Lane::Control, &[from], conflicting.iter().copied(), cx);
            self.pulls.start_background(from, conflicting.into_iter(), Vec::new(), &self.slots, cx);
        }
    }
}
