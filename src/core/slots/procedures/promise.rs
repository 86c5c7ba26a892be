//! Promises a slot to another node. This ends this node's role in the slot, and drops the role's state. It is the only
//! way for an owner to step down.
use crate::mutant::{Rule, is_disabled};
use crate::owner::Ownership;
use crate::slot::node_state::NodeState;
use crate::slot::output::Output;
use crate::slot::state::{PromiseResult, Role, SlotState};
use orbweb_protocol::ids::{Epoch, Slot};
use orbweb_protocol::peer::SlotEpoch;
use orbweb_protocol::time::Millis;

/// The delay before this node reclaims a slot that it lost to a live claimant, if its own view still makes it the
/// preferred owner. By then, it should have the claimant's view.
const RECLAIM_DELAY_MS: u64 = 500;
/// A slot that is lost within this time after it was won isn't reclaimed at once.
const EARLY_LOSS_MS: u64 = 10_000;

impl Ownership {
    /// Promises a slot to another node. If a higher epoch was promised, returns that and changes nothing.
    pub(crate) fn promise_to(&mut self, slot: Slot, epoch: Epoch, now: Millis) -> Option<Epoch> {
        self.promise_to_claimant(slot, epoch, false, now)
    }

    /// Like [`Self::promise_to`]. `prepares_all`: the claimant sends its `Prepare` to all nodes that this node sees.
    pub(super) fn promise_to_claimant(
        &mut self,
        slot: Slot,
        epoch: Epoch,
        prepares_all: bool,
        now: Millis,
    ) -> Option<Epoch> {
        let (previous_epoch, previous_role) = match self.slots.promise(slot, epoch, self.node.me) {
            PromiseResult::Refused(higher) => return Some(higher),
            PromiseResult::RoleUnchanged => return None,
            PromiseResult::Granted { previous_epoch, previous_role } => {
                (previous_epoch, previous_role)
            }
        };

        let NodeState { me, cluster, .. } = &self.node;
        // The claimant then asks the old owner itself. It waits for the response longer than a read lease lasts, which
        // permits the old owner to serve reads.
        let gets_prepare = prepares_all && cluster.is_live(previous_epoch.owner);
        let must_fence = matches!(previous_role, Role::Follower(_))
            || (!gets_prepare
                && cluster.grantors(previous_epoch.owner, slot).any(|node| node == *me))
            || is_disabled(Rule::TargetedFencing);
        if previous_epoch != Epoch::NONE && must_fence {
            // The old owner may learn of this from no other node. It relies on its followers and on the grantors of its
            // read lease, so these notify it. If all nodes did, healing a partition would take a quadratic number of
            // frames.
            self.node.replies.fence(previous_epoch.owner, slot, epoch);
        }

        self.pending_snapshots.cancel(slot);
        if self.node.large_slots.contains(&slot) {
            self.handovers.promised_at = now;
        }
        if self.slots.get(slot).is_some_and(SlotState::has_data) {
            // The slot's owner may be missing some of this node's data.
            self.node.pending.orphan_report.schedule_soon(now);
        }
        self.claims.schedule(now);

        // This node may be about to get the claimant's view, in which the claimant is the preferred owner. If it
        // claimed the slot at once, ownership would flap.
        let NodeState { me, cluster, .. } = &self.node;
        let is_preferred_owner = cluster.placement.preferred_owner(slot) == Some(*me);
        match previous_role {
            Role::Owner(owned) => {
                if is_preferred_owner && !is_disabled(Rule::ClaimWhenStable) {
                    self.claims.preemptors.record(epoch.owner, cluster.view.len(), now);
                }
                if is_preferred_owner && cluster.is_live(epoch.owner) {
                    self.claims.back_off_at_least(RECLAIM_DELAY_MS, slot, now);
                } else if now.since(owned.won_at) < EARLY_LOSS_MS {
                    self.claims.back_off(slot, now);
                }
                owned.redirect_waiters(slot, epoch.owner, &mut self.node);
            }
            Role::Claimant(claimant) => {
                self.claims.remove_slot(claimant.claim, slot);
                self.claims.back_off(slot, now);
            }
            Role::Idle | Role::Follower(_) => {}
        }
        None
    }

    /// Steps down as owner of slots that another node has promised to a higher epoch.
    pub(crate) fn handle_fenced(&mut self, slots: &[SlotEpoch], now: Millis, out: &mut Output) {
        for SlotEpoch { slot, epoch } in slots {
            if *epoch > self.slots.promised(*slot) && epoch.owner != self.node.me {
                self.promise_to(*slot, *epoch, now);
                self.serve_parked(*slot, now, out);
            }
        }
    }
}
