//! The state of one slot: the highest promise, this node's role, the data, and its handoff state. Promises are made
//! only here, and never decrease. When a role ends, all of its state is dropped.
use super::follower::FollowerState;
use super::handoff::{HandoffState, ReportedReplica};
use super::log::Log;
use super::node_state::NodeState;
use super::owned::{OwnedSlot, OwnerState};
use super::replica::Replica;
use crate::data::slot_data::SlotData;
use crate::mutant::{Rule, is_disabled};
use orbweb_members::departures::MissingDataWindow;
use orbweb_protocol::ids::{Epoch, Incarnation, Slot};
use orbweb_protocol::peer::ChannelInterest;
use orbweb_protocol::time::Millis;
use orbweb_users::subscribers::Subscribers;

/// This node's role in a slot, with the state that it needs only in that role.
#[derive(Debug, Default)]
pub(crate) enum Role {
    /// No role. The node may still keep a replica for other nodes.
    #[default]
    Idle,
    /// The node replicates the changes of the owner to which it has promised the slot.
    Follower(Box<FollowerState>),
    /// The node is claiming the slot.
    Claimant(Box<ClaimantState>),
    /// The node owns the slot, under the epoch that it promised to itself.
    Owner(Box<OwnerState>),
}

/// A claimant's state for a slot.
#[derive(Debug)]
pub(crate) struct ClaimantState {
    /// The claim's number.
    pub(crate) claim: u64,
    /// The interest that requesters have reported in their responses so far.
    pub(crate) interest: Vec<RequesterInterest>,
}

/// A requester, and the channels of a slot that it subscribes to.
pub(crate) type RequesterInterest = (Incarnation, Vec<ChannelInterest>);

/// The result of a request for a promise.
#[derive(Debug)]
pub(crate) enum PromiseResult {
    /// The slot was promised to another node, which has ended this node's role.
    Granted {
        /// The epoch that was promised before.
        previous_epoch: Epoch,
        /// This node's previous role.
        previous_role: Role,
    },
    /// The epoch was already promised, or this node promises it to itself. The role doesn't change.
    RoleUnchanged,
    /// The request was refused, because this higher epoch was promised.
    Refused(Epoch),
}

/// Everything that a node stores and knows about one slot.
#[derive(Debug)]
pub(crate) struct SlotState {
    pub(crate) id: Slot,
    promised: Epoch,
    role: Role,
    /// The data isn't part of the role because it outlives each role: the next owner may be missing some of it.
    pub(super) replica: Replica,
    handoff: Option<Box<HandoffState>>,
}

// The promise and the role transitions.
impl SlotState {
    /// Creates an empty slot without a promise.
    pub(crate) fn new(id: Slot) -> Self {
        Self {
            id,
            promised: Epoch::NONE,
            role: Role::Idle,
            replica: Replica::default(),
            handoff: None,
        }
    }

    /// The highest epoch that was promised.
    pub(crate) fn promised(&self) -> Epoch {
        self.promised
    }

    pub(crate) fn role(&self) -> &Role {
        &self.role
    }

    /// Asserts that the role matches the promise, and that the accounting is correct.
    pub(crate) fn assert_invariants(&self, node: &NodeState) {
        if !cfg!(debug_assertions) {
            return;
        }
        let Self { id, promised, role, replica, .. } = self;
        if let Role::Owner(_) | Role::Claimant(_) = role {
            assert_eq!(promised.owner, node.me, "{id:?} is promised to another node");
        }
        assert_eq!(replica.data().is_some(), node.slots_with_data.contains(id), "{id:?} has data");
        if let Some(log) = self.log() {
            log.assert_accounting();
            assert!(!log.followers.contains_key(&node.me), "{id:?} follows itself");
            assert!(
                log.uncommitted_len() == 0 || node.pending.unacked.contains(*id),
                "{id:?} is never retried"
            );

            assert_eq!(
                replica.data().map(SlotData::detached_count),
                Some(0),
                "detached on the owner of {id:?}"
            );
        }
    }

    /// Sets the promise, and returns the previous one. This node's data has not been reported to the new owner yet.
    fn set_promised(&mut self, epoch: Epoch) -> Epoch {
        let before = std::mem::replace(&mut self.promised, epoch);
        if epoch != before {
            self.reset_report();
        }
        before
    }

    /// Promises an epoch unless a higher one was promised. A promise to a node other than `me` ends this node's role.
    pub(crate) fn promise(&mut self, epoch: Epoch, me: Incarnation) -> PromiseResult {
        if epoch < self.promised && !is_disabled(Rule::Fence) {
            return PromiseResult::Refused(self.promised);
        }
        let before = self.set_promised(epoch);
        if epoch.owner == me || epoch == before {
            return PromiseResult::RoleUnchanged;
        }
        PromiseResult::Granted {
            previous_epoch: before,
            previous_role: std::mem::take(&mut self.role),
        }
    }

    /// Restores the promise of an earlier incarnation. No role ends, because there is none yet.
    pub(crate) fn restore(&mut self, promised: Epoch) {
        debug_assert!(matches!(self.role, Role::Idle), "{:?} is restored too late", self.id);
        self.set_promised(promised.max(self.promised));
    }

    /// Picks the next epoch for a claim and promises it to this node, `me`.
    pub(crate) fn start_claim(&mut self, claim: u64, me: Incarnation) -> Epoch {
        debug_assert!(
            matches!(self.role, Role::Idle | Role::Follower(_)),
            "claimed twice: {:?}",
            self.id
        );
        let epoch = Epoch { term: self.promised.term + 1, owner: me };
        self.set_promised(epoch);
        self.role = Role::Claimant(Box::new(ClaimantState { claim, interest: vec![] }));
        epoch
    }

    /// Makes this node the owner of the slot that it has claimed. Returns the interest that requesters have reported.
    pub(crate) fn win(
        &mut self,
        now: Millis,
        missing: MissingDataWindow,
    ) -> Vec<RequesterInterest> {
        let owner = Role::Owner(Box::new(OwnerState::new(now, missing)));
        match std::mem::replace(&mut self.role, owner) {
            Role::Claimant(claimant) => claimant.interest,
            other => unreachable!("{:?} is won in the role {other:?}", self.id),
        }
    }

    /// Ends this node's claim without a promise to another node.
    pub(crate) fn abandon_claim(&mut self) {
        debug_assert!(matches!(self.role, Role::Claimant(_)), "{:?} isn't claimed", self.id);
        self.role = Role::Idle;
    }

    /// The claimant state, if the slot is part of the claim with this number.
    pub(crate) fn claimant_mut(&mut self, claim: u64) -> Option<&mut ClaimantState> {
        match &mut self.role {
            Role::Claimant(claimant) if claimant.claim == claim => Some(claimant),
            _ => None,
        }
    }
}

// Access to the owner state and the follower state.
impl SlotState {
    /// The owner's handle to the slot. `None` if this node doesn't own it.
    pub(crate) fn owned(&mut self) -> Option<OwnedSlot<'_>> {
        let Self { id, promised, role: Role::Owner(state), replica, .. } = self else {
            return None;
        };
        Some(OwnedSlot { id: *id, epoch: *promised, state, replica })
    }

    pub(crate) fn owner(&self) -> Option<&OwnerState> {
        match &self.role {
            Role::Owner(owned) => Some(owned),
            _ => None,
        }
    }

    pub(crate) fn owner_mut(&mut self) -> Option<&mut OwnerState> {
        match &mut self.role {
            Role::Owner(owned) => Some(owned),
            _ => None,
        }
    }

    pub(crate) fn log(&self) -> Option<&Log> {
        self.owner()?.log.as_deref()
    }

    pub(crate) fn subscribers(&self) -> Option<&Subscribers> {
        self.owner()?.subscribers.as_deref()
    }

    /// The replication log's term, and the index of its last change.
    pub(crate) fn log_position(&self) -> (u64, u64) {
        (self.promised.term, self.log().map_or(0, Log::last))
    }

    /// Makes an idle node a follower of the promised owner, starting after index `from`. Returns the follower state and
    /// the replica.
    pub(crate) fn follow(&mut self, from: u64) -> (&mut FollowerState, &mut Replica) {
        if matches!(self.role, Role::Idle) {
            self.role = Role::Follower(Box::new(FollowerState::new(from)));
        }
        match &mut self.role {
            Role::Follower(follower) => (follower, &mut self.replica),
            other => {
                unreachable!("{:?} is promised to another node in the role {other:?}", self.id)
            }
        }
    }

    pub(crate) fn follower(&self) -> Option<&FollowerState> {
        match &self.role {
            Role::Follower(follower) => Some(follower),
            _ => None,
        }
    }

    /// The follower state, and the replica.
    pub(super) fn follower_mut(&mut self) -> Option<(&mut FollowerState, &mut Replica)> {
        match &mut self.role {
            Role::Follower(follower) => Some((follower, &mut self.replica)),
            _ => None,
        }
    }
}

// The data and its handoff state.
impl SlotState {
    pub(crate) fn data(&self) -> Option<&SlotData> {
        self.replica.data()
    }

    pub(crate) fn has_data(&self) -> bool {
        self.data().is_some_and(|data| !data.is_empty())
    }

    /// The fingerprint of the data.
    pub(crate) fn digest(&self) -> Option<u64> {
        self.data().map(SlotData::digest)
    }

    pub(crate) fn handoff(&self) -> HandoffState {
        self.handoff.as_deref().copied().unwrap_or_default()
    }

    pub(crate) fn handoff_mut(&mut self) -> &mut HandoffState {
        self.handoff.get_or_insert_default()
    }

    /// Forgets which data is known to be replicated, because the owner may have changed.
    pub(crate) fn reset_replicated_digest(&mut self) {
        if let Some(handoff) = &mut self.handoff {
            handoff.replicated_digest = None;
        }
    }

    /// Forgets that the data was reported to the owner.
    pub(super) fn reset_report(&mut self) {
        if let Some(handoff) = &mut self.handoff {
            handoff.reported = None;
        }
    }

    /// Records that data has arrived from a node. `had_data`: the slot had data before.
    pub(crate) fn record_source(
        &mut self,
        from: Incarnation,
        had_data: bool,
        now: Millis,
        node: &mut NodeState,
    ) {
        let from_owner = self.promised.owner == from;
        let handoff = self.handoff_mut();
        if !from_owner {
            handoff.reported = None;
            node.pending.orphan_report.schedule_soon(now);
        } else if !had_data {
            handoff.reported = Some(ReportedReplica { digest: 0, owner_has_data: true });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: Incarnation = Incarnation(1);
    const OTHER: Incarnation = Incarnation(2);

    fn epoch(term: u64, owner: Incarnation) -> Epoch {
        Epoch { term, owner }
    }

    #[test]
    fn a_promise_never_decreases() {
        let mut slot = SlotState::new(Slot(1));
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
        let mut slot = SlotState::new(Slot(0));
        slot.start_claim(1, ME);
        slot.win(Millis(1), MissingDataWindow::default());
        assert_eq!(slot.owned().map(|owned| owned.next_stamp().index), Some(1));
        slot.promise(epoch(2, OTHER), ME);
        assert!(slot.owned().is_none());
    }

    #[test]
    fn the_state_of_a_role_is_dropped_with_the_role() {
        let mut slot = SlotState::new(Slot(2));
        slot.promise(epoch(1, OTHER), ME);
        assert_eq!(slot.follow(5).0.range(), (5, 5));
        let mut report = |digest| slot.handoff_mut().report(digest);
        assert_eq!([report(7), report(8)], [7, 7]);
        assert!(matches!(slot.promise(epoch(1, OTHER), ME), PromiseResult::RoleUnchanged));
        assert!(slot.follower().is_some(), "the owner is the same");
        assert!(matches!(slot.promise(epoch(2, OTHER), ME), PromiseResult::Granted { .. }));
        assert!(slot.follower().is_none());
        assert_eq!(slot.handoff_mut().report(8), 8, "the next owner gets the current fingerprint");
    }
}
