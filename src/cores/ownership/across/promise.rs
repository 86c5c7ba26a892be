//! A promise of a slot to another node. It ends this node's role in the slot, with everything that belongs to
//! the role. An owner steps down in no other way.
use crate::mutant::{Rule, without};
use crate::ownership::owner::Ownership;
use crate::ownership::slot::host::SlotHost;
use crate::ownership::slot::out::Out;
use crate::ownership::slot::state::{Promised, Role, SlotState};
use crate::protocol::ids::{Epoch, Slot};
use crate::protocol::peer::SlotEpoch;
use crate::protocol::time::Millis;

/// This node owned a slot and stepped down for a living claimant. By this node's view, the slot still belongs here.
/// The node waits this long before it claims the slot back. By then, it should have the claimant's view.
const LEFT_MS: u64 = 500;
/// A slot that is lost within this time after it was won isn't claimed back at once.
const LOST_SOON_MS: u64 = 10_000;

impl Ownership {
    /// Promises a slot to another node. If a higher epoch was promised, returns that and changes nothing.
    pub(crate) fn promise_to(&mut self, slot: Slot, epoch: Epoch, now: Millis) -> Option<Epoch> {
        self.promise_to_claimant(slot, epoch, false, now)
    }

    /// Like [`Self::promise_to`]. `asks_all`: the claimant asks all nodes that this one sees.
    pub(super) fn promise_to_claimant(
        &mut self,
        slot: Slot,
        epoch: Epoch,
        asks_all: bool,
        now: Millis,
    ) -> Option<Epoch> {
        let (before, was) = match self.slots.promise(slot, epoch, self.node.me) {
            Promised::Refused(higher) => return Some(higher),
            Promised::Stands => return None,
            Promised::Given { before, was } => (before, was),
        };
        let SlotHost { me, outlook, .. } = &self.node;
        // The claimant then asks the old owner itself, and waits for the answer longer than a lease lasts.
        let is_asked = asks_all && outlook.lives(before.owner);
        let matters = matches!(was, Role::Follower(_))
            || (!is_asked && outlook.witnesses(before.owner, slot).any(|node| node == *me))
            || without(Rule::FewFence);
        if before != Epoch::NONE && matters {
            // The old owner may hear of this from nobody else. It counts on its followers and witnesses, so these tell
            // it. If all nodes did, the end of a split would cost the square of their number.
            self.node.owed.fence(before.owner, slot, epoch);
        }
        self.pulls.copying.unwant(slot);
        if self.slots.get(slot).is_some_and(SlotState::holds) {
            // The slot's owner may lack something that is held here.
            self.node.agenda.stray_report.soon(now);
        }
        self.claims.look_at(now);
        // This node may be about to see the claimant's view, in which the slot belongs to the claimant. If it
        // claimed the slot at once, the slot would go to and fro.
        let SlotHost { me, outlook, .. } = &self.node;
        let belongs_here = outlook.placement.home(slot) == Some(*me);
        match was {
            Role::Owner(owned) => {
                if belongs_here && !without(Rule::ClaimWhenQuiet) {
                    self.claims.takers.note(epoch.owner, outlook.view.len(), now);
                }
                if belongs_here && outlook.lives(epoch.owner) {
                    self.claims.back_off_for(LEFT_MS, slot, now);
                } else if now.since(owned.won) < LOST_SOON_MS {
                    self.claims.back_off(slot, now);
                }
                owned.send_on(slot, epoch.owner, &mut self.node);
            }
            Role::Claimant(claimed) => {
                self.claims.leave(claimed.claim, slot);
                self.claims.back_off(slot, now);
            }
            Role::Idle | Role::Follower(_) => {}
        }
        None
    }

    /// Steps down as owner of slots that another node has promised to others.
    pub(crate) fn handle_fenced(&mut self, slots: &[SlotEpoch], now: Millis, out: &mut Out) {
        for SlotEpoch { slot, epoch } in slots {
            if *epoch > self.slots.promised(*slot) && epoch.owner != self.node.me {
                self.promise_to(*slot, *epoch, now);
                self.serve_parked(*slot, now, out);
            }
        }
    }
}
