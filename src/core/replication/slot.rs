//! The state of one slot: the highest promise, this node's role, and its replica. Promises are made only here, and
//! never decrease. When a role ends, all of its state is dropped.
mod follower;
mod handoff;
mod lease;
mod owner;
mod replica;
mod replica_set;
mod set_choice;
mod set_phase;

use crate::disk::AppliedRange;
use crate::log::Log;
use crate::mutant::{Rule, is_disabled};
use crate::node::Node;
use crate::replicated::Replicated;
pub use follower::{FollowedSlot, FollowerState};
use handoff::HandoffState;
use orbweb_members::departures::MissingDataWindow;
use orbweb_primitives::ids::{Epoch, Incarnation, Slot};
use orbweb_primitives::time::Millis;
pub use owner::{OwnedSlot, OwnerState};
pub use replica::Replica;
pub use replica_set::Recovery;
pub(crate) use replica_set::Resumption;
pub(crate) use set_choice::Choice;
pub use set_phase::{Completeness, SetPhase};

/// Everything that a node stores and knows about one slot.
#[derive(Debug)]
pub struct SlotState<A: Replicated> {
    /// Its number.
    pub id: Slot,
    promised: Epoch,
    role: Role<A>,
    /// The data isn't part of the role because it outlives each role: the next owner may lack some of it.
    pub replica: Replica<A>,
    handoff: Option<Box<HandoffState>>,
}

/// This node's role in a slot, with the state that it needs only in that role.
#[derive(Debug, Default)]
pub(crate) enum Role<A: Replicated> {
    /// No role. The node may still keep a replica for other nodes.
    #[default]
    Idle,
    /// The node replicates the changes of the owner to which it has promised the slot.
    Follower(Box<(FollowerState, A::Follower)>),
    /// The node is claiming the slot.
    Claimant(Box<ClaimantState<A>>),
    /// The node owns the slot, under the epoch that it promised to itself.
    Owner(Box<(OwnerState<A>, A::Owner)>),
}

/// A claimant's state for a slot.
#[derive(Debug)]
pub(crate) struct ClaimantState<A: Replicated> {
    /// The claim's number.
    pub(crate) claim: u64,
    /// What the acceptors have reported so far.
    pub(crate) reports: Reports<A>,
}

/// Reports for the new owner of a slot, each with its sender.
pub type Reports<A> = Vec<(Incarnation, <A as Replicated>::Report)>;

/// The result of a request for a promise.
#[derive(Debug)]
pub(crate) enum PromiseResult<A: Replicated> {
    /// The slot was promised to another node, which has ended this node's role.
    Granted { previous_epoch: Epoch, previous_role: Role<A> },
    /// The epoch was already promised, or this node promises it to itself. The role doesn't change.
    RoleUnchanged,
    /// The request was refused, because this higher epoch was promised.
    Refused(Epoch),
}

// The promise and the role transitions.
impl<A: Replicated> SlotState<A> {
    /// Creates an empty slot without a promise.
    pub(crate) fn new(id: Slot) -> Self {
        Self { id, promised: Epoch::NONE, role: Role::Idle, replica: Replica::new(), handoff: None }
    }

    /// The highest epoch that was promised.
    pub fn promised(&self) -> Epoch {
        self.promised
    }

    /// Promises an epoch unless a higher one was promised. A promise to a node other than `me` ends this node's role.
    pub(crate) fn promise(&mut self, epoch: Epoch, me: Incarnation) -> PromiseResult<A> {
        // A claimant has pulled this replica when it got the promise. Anything that an earlier owner committed with this
        // node afterwards would be missing there.
        if epoch < self.promised && !is_disabled(Rule::Fence) {
            return PromiseResult::Refused(self.promised);
        }

        let previous_epoch = self.set_promised(epoch);
        if epoch.owner == me || epoch == previous_epoch {
            return PromiseResult::RoleUnchanged;
        }
        PromiseResult::Granted { previous_epoch, previous_role: std::mem::take(&mut self.role) }
    }

    /// Restores the promise of an earlier run. Call this before the first event.
    pub fn restore_promise(&mut self, promised: Epoch) {
        assert!(matches!(self.role, Role::Idle), "{:?} is restored too late", self.id);
        self.set_promised(promised.max(self.promised));
    }

    /// Sets the promise, and returns the previous one. This node's data has not been reported to the new owner yet.
    fn set_promised(&mut self, epoch: Epoch) -> Epoch {
        let before = std::mem::replace(&mut self.promised, epoch);
        if epoch != before {
            self.reset_report();
        }
        before
    }

    /// Picks the next epoch for a claim and promises it to this node, `me`.
    pub(crate) fn start_claim(&mut self, claim: u64, me: Incarnation) -> Epoch {
        assert!(self.may_claim(), "{:?} is claimed twice", self.id);
        let epoch = Epoch { term: self.promised.term + 1, owner: me };
        self.set_promised(epoch);
        self.role = Role::Claimant(Box::new(ClaimantState { claim, reports: Vec::new() }));
        epoch
    }

    /// Makes this node the owner of the slot that it has claimed.
    pub(crate) fn win(&mut self, now: Millis, missing: MissingDataWindow) -> Reports<A> {
        let owner = Role::Owner(Box::new((OwnerState::new(now, missing), A::Owner::default())));
        match std::mem::replace(&mut self.role, owner) {
            Role::Claimant(claimant) => claimant.reports,
            other => unreachable!("{:?} is won in the role {other:?}", self.id),
        }
    }

    /// Ends this node's claim without a promise to another node.
    pub(crate) fn abandon_claim(&mut self) {
        assert!(self.is_claimant(), "{:?} isn't claimed", self.id);
        self.role = Role::Idle;
    }

    /// Ends this node's ownership without a promise to another node, and returns the owner's state.
    pub(crate) fn release(&mut self) -> (OwnerState<A>, A::Owner) {
        match std::mem::take(&mut self.role) {
            Role::Owner(role) => *role,
            other => unreachable!("{:?} is given up in the role {other:?}", self.id),
        }
    }

    /// Makes an idle node a follower of the promised owner, starting after the index `from`.
    pub(crate) fn follow(&mut self, from: u64) -> &mut FollowerState {
        if matches!(self.role, Role::Idle) {
            self.role =
                Role::Follower(Box::new((FollowerState::new(from), A::Follower::default())));
        }
        match &mut self.role {
            Role::Follower(role) => &mut role.0,
            other => {
                unreachable!("{:?} is promised to another node in the role {other:?}", self.id)
            }
        }
    }

    /// Asserts that the role matches the promise, and the invariants of that role.
    pub fn assert_invariants(&self, node: &Node<A>) {
        if !cfg!(debug_assertions) {
            return;
        }
        let Self { id, promised, role, replica, .. } = self;
        assert_eq!(replica.data().is_some(), node.slots_with_data.contains(id), "{id:?} has data");

        match role {
            Role::Idle => {}
            Role::Follower(role) => role.0.assert_invariants(),
            Role::Claimant(_) => {
                assert_eq!(promised.owner, node.me, "{id:?} is claimed for another node")
            }
            Role::Owner(role) => {
                assert_eq!(promised.owner, node.me, "{id:?} is owned for another node");
                role.0.assert_invariants(*id, node);
            }
        }
    }
}

// Access to the state of each role.
impl<A: Replicated> SlotState<A> {
    /// Whether this node is claiming the slot.
    pub fn is_claimant(&self) -> bool {
        matches!(self.role, Role::Claimant(_))
    }

    /// Whether this node neither owns nor claims the slot.
    pub(crate) fn may_claim(&self) -> bool {
        matches!(self.role, Role::Idle | Role::Follower(_))
    }

    /// The claimant state, if the slot is part of the claim with this number.
    pub(crate) fn claimant_mut(&mut self, claim: u64) -> Option<&mut ClaimantState<A>> {
        match &mut self.role {
            Role::Claimant(claimant) if claimant.claim == claim => Some(claimant),
            _ => None,
        }
    }

    /// The owner's handle to the slot, if this node owns it.
    pub fn owned(&mut self) -> Option<OwnedSlot<'_, A>> {
        let Self { id, promised, role: Role::Owner(role), replica, .. } = self else { return None };
        let (owner, app) = &mut **role;
        Some(OwnedSlot { id: *id, epoch: *promised, owner, app, replica })
    }

    /// The protocol's state and the application's, if this node owns the slot.
    pub fn as_owner(&self) -> Option<(&OwnerState<A>, &A::Owner)> {
        match &self.role {
            Role::Owner(role) => Some((&role.0, &role.1)),
            _ => None,
        }
    }

    /// Only the first of those.
    pub fn owner(&self) -> Option<&OwnerState<A>> {
        self.as_owner().map(|(owner, _)| owner)
    }

    /// The log, if this node owns the slot and that has ever had data.
    pub fn log(&self) -> Option<&Log<A>> {
        self.owner()?.log()
    }

    /// The term of the log, and the index of its last change.
    pub fn log_position(&self) -> (u64, u64) {
        (self.promised.term, self.log().map_or(0, Log::last))
    }

    /// The follower's handle to the slot, if this node follows it.
    pub fn followed(&mut self) -> Option<FollowedSlot<'_, A>> {
        let Self { id, promised, role: Role::Follower(role), replica, .. } = self else {
            return None;
        };
        let (follower, app) = &mut **role;
        Some(FollowedSlot { id: *id, epoch: *promised, follower, app, replica })
    }

    /// The progress in the owner's log, if this node follows the slot.
    pub fn follower(&self) -> Option<&FollowerState> {
        match &self.role {
            Role::Follower(role) => Some(&role.0),
            _ => None,
        }
    }

    /// Which changes of the slot's owner this node has applied.
    pub(crate) fn applied_range(&self) -> Option<AppliedRange> {
        let (from, index) = match self.follower() {
            Some(follower) => (follower.from(), follower.last()),
            None => (0, self.log()?.last()),
        };
        Some(AppliedRange { slot: self.id, epoch: self.promised, from, index })
    }
}

// The replica.
impl<A: Replicated> SlotState<A> {
    /// The replica, if this node has one. It may be empty.
    pub fn data(&self) -> Option<&A::Data> {
        self.replica.data()
    }

    /// Whether the replica has anything that another node could lack.
    pub fn has_data(&self) -> bool {
        self.replica.has_data()
    }

    /// The digest of the replica.
    pub fn digest(&self) -> Option<u64> {
        self.data().map(A::digest)
    }

    /// Removes the replica, and returns it.
    pub fn take_data(&mut self, node: &mut Node<A>) -> Option<Box<A::Data>> {
        let data = self.replica.take()?;
        node.slots_with_data.remove(&self.id);
        node.large_slots.remove(&self.id);
        self.reset_report();
        Some(data)
    }

    /// Sets whether the slot needs spare replicas. An owner then assigns its followers again.
    pub fn set_large(&mut self, is_large: bool, now: Millis, node: &mut Node<A>) {
        let has_changed = match is_large {
            true => node.large_slots.insert(self.id),
            false => node.large_slots.remove(&self.id),
        };
        if has_changed && let Some(mut owned) = self.owned() {
            owned.assign_followers(now, node);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Numbers;

    const ME: Incarnation = Incarnation(1);
    const OTHER: Incarnation = Incarnation(2);

    fn epoch(term: u64, owner: Incarnation) -> Epoch {
        Epoch { term, owner }
    }

    #[test]
    fn a_promise_never_decreases() {
        let mut slot = SlotState::<Numbers>::new(Slot(1));
        let high = epoch(3, OTHER);
        assert!(matches!(
            slot.promise(high, ME),
            PromiseResult::Granted { previous_role: Role::Idle, .. }
        ));
        let refused = slot.promise(epoch(3, ME), ME);
        assert!(matches!(refused, PromiseResult::Refused(higher) if higher == high));
        assert_eq!(slot.promised(), high);
        assert_eq!(slot.start_claim(7, ME), epoch(4, ME));
    }

    #[test]
    fn a_promise_to_another_node_ends_ownership() {
        let mut slot = SlotState::<Numbers>::new(Slot(0));
        slot.start_claim(1, ME);
        slot.win(Millis(1), MissingDataWindow::default());
        assert_eq!(slot.owned().map(|owned| owned.next_stamp().index), Some(1));
        slot.promise(epoch(2, OTHER), ME);
        assert!(slot.owned().is_none());
    }

    #[test]
    fn the_state_of_a_role_is_dropped_with_the_role() {
        let mut slot = SlotState::<Numbers>::new(Slot(2));
        slot.promise(epoch(1, OTHER), ME);
        assert_eq!(slot.follow(5).last(), 5);
        let mut report = |digest| slot.report(digest);
        assert_eq!([report(7), report(8)], [7, 7]);
        assert!(matches!(slot.promise(epoch(1, OTHER), ME), PromiseResult::RoleUnchanged));
        assert!(slot.follower().is_some(), "the owner is the same");
        assert!(matches!(slot.promise(epoch(2, OTHER), ME), PromiseResult::Granted { .. }));
        assert!(slot.follower().is_none());
        assert_eq!(slot.report(8), 8, "the next owner gets the current digest");
    }
}
