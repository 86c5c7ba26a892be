//! Ownership announcements. An owner announces its slots after a claim to all affected nodes, to each node that becomes
//! reachable, and periodically to the preferred owner if that is another node. So two owners of one slot discover each
//! other.
use std::collections::BTreeMap;

use crate::mutant::{Rule, is_disabled};
use crate::owner::Ownership;
use crate::procedures::pull::NO_CLAIM;
use crate::slot::output::Output;
use orbweb_protocol::ids::{Epoch, Incarnation, Slot};
use orbweb_protocol::peer::{Lane, RangeTerm};
use orbweb_protocol::time::Millis;

/// How often a node announces the slots that it owns without being their preferred owner, while its view doesn't
/// change.
const ANNOUNCE_NON_PREFERRED_MS: u64 = 1_000;

impl Ownership {
    /// Handles the announcement that `from` owns slots. This node promises them to `from`, so its own next claim gets a
    /// higher epoch.
    pub fn handle_owned(
        &mut self,
        from: Incarnation,
        ranges: &[RangeTerm],
        is_preferred_owner: bool,
        now: Millis,
        out: &mut Output,
    ) {
        if from == self.node.me {
            return;
        }

        // The owner can pull this node's data for the slots.
        self.node.pending.orphan_report.schedule_soon(now);

        let mut conflicting = Vec::new();
        for RangeTerm { slots, term } in ranges.iter().copied() {
            for slot in slots.iter() {
                let refused = self.promise_to(slot, Epoch { term, owner: from }, now);
                if let Some(higher) = refused {
                    if self.slots.owns(slot) {
                        conflicting.push(slot);
                    } else {
                        // The higher epoch may belong to a claimant that never won. The owner must learn of it, and
                        // claim the slot again with a higher one.
                        self.node.replies.fence(from, slot, higher);
                    }
                }

                let may_reclaim = is_preferred_owner && !is_disabled(Rule::ClaimAgain);
                if may_reclaim && self.claims.backoffs.remove(&slot).is_some() {
                    // The owner agrees that this node is the preferred owner, so ownership won't flap.
                    self.claims.schedule(now);
                }
            }
        }

        if !conflicting.is_empty() {
            // Both nodes own these slots, because they didn't see each other. The other node has the lower epoch: it
            // steps down when it gets this announcement, and this node pulls its data.
            let slots = conflicting.iter().copied();
            self.slots.announce(Lane::Control, &[from], slots, false, out);
            let slots = conflicting
                .into_iter()
                .map(|slot| self.pulls.stream_positions(&self.slots, slot))
                .collect();
            self.pulls.start(from, NO_CLAIM, slots, now, out);
        }
    }

    /// Announces to their preferred owners the slots that this node owns instead of them. Either they never learned of
    /// this node's ownership, or they also own the slots and this node never learned of that.
    pub(crate) fn announce_non_preferred(&mut self, now: Millis, out: &mut Output) {
        if now.since(self.claims.announced_at) < ANNOUNCE_NON_PREFERRED_MS {
            return;
        }
        self.claims.announced_at = now;
        let mut by_preferred_owner: BTreeMap<Incarnation, Vec<Slot>> = BTreeMap::new();
        for slot in self.slots.active(now).filter(|slot| slot.owner().is_some()) {
            if let Some(preferred_owner) = slot.remote_preferred_owner(&self.node) {
                by_preferred_owner.entry(preferred_owner).or_default().push(slot.id);
            }
        }
        for (preferred_owner, slots) in by_preferred_owner {
            self.slots.announce(Lane::Data, &[preferred_owner], slots.into_iter(), true, out);
        }
    }
}
