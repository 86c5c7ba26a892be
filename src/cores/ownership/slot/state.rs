//! The state of one slot: the highest promise, this node's role, the data, and how far others have it. Promises are
//! given only here, and never decrease. When a role ends, all that belongs to it is gone.
use std::collections::{BTreeSet, HashSet};

use super::follower::FollowerState;
use super::handoff::{HandoffState, ReportedReplica};
use super::log::Log;
use super::node_state::NodeState;
use super::owned::{OwnedSlot, OwnerState};
use super::subscribers::Subscribers;
use crate::mutant::{Rule, without};
use crate::ownership::cluster::departures::MissingDataWindow;
use crate::ownership::data::slot_data::SlotData;
use crate::protocol::ids::{Epoch, Incarnation, Slot};
use crate::protocol::peer::ChannelInterest;
use crate::protocol::time::Millis;

/// This node's role in a slot, with the state that it needs only in that role.
#[derive(Debug, Default)]
pub(crate) enum Role {
    /// No role. It may have a copy that it keeps for others.
    #[default]
    Idle,
    /// It takes the changes of the slot's owner, to which it has promised the slot.
    Follower(Box<FollowerState>),
    /// It claims the slot.
    Claimant(Box<ClaimantState>),
    /// It owns the slot, under the epoch that it promised to itself.
    Owner(Box<OwnerState>),
}

/// A claimant's state of a slot.
#[derive(Debug)]
pub(crate) struct ClaimantState {
    /// The number of the claim.
    pub(crate) claim: u64,
    /// The channels that gateways want, from their answers so far.
    pub(crate) interest: Vec<GatewayInterest>,
}

/// A gateway, and what it wants of a slot.
pub(crate) type GatewayInterest = (Incarnation, Vec<ChannelInterest>);

/// The answer to a node that asks for a promise.
#[derive(Debug)]
pub(crate) enum PromiseResult {
    /// It is given to another node now. That has ended this node's role.
    Granted {
        /// The promise before.
        previous_epoch: Epoch,
        /// This node's role before.
        previous_role: Role,
    },
    /// It was given before, or this node gives it to itself. No role ends.
    RoleUnchanged,
    /// It is refused, because this higher epoch was promised.
    Refused(Epoch),
}

/// All that a node has and knows of one slot.
#[derive(Debug)]
pub(crate) struct SlotState {
    pub(crate) id: Slot,
    promised: Epoch,
    role: Role,
    /// The data. It stands beside the role because it outlives each role: the next owner may lack something
    /// that is in it.
    data: Option<Box<SlotData>>,
    handoff: Option<Box<HandoffState>>,
}

// The promise, and the roles.
impl SlotState {
    /// A slot that this node knows nothing of.
    pub(crate) fn new(id: Slot) -> Self {
        Self { id, promised: Epoch::NONE, role: Role::Idle, data: None, handoff: None }
    }

    /// The highest epoch that was promised.
    pub(crate) fn promised(&self) -> Epoch {
        self.promised
    }

    pub(crate) fn role(&self) -> &Role {
        &self.role
    }

    /// Changes the promise, and returns the one before. The new owner hasn't been told yet what is held here.
    fn set_promised(&mut self, epoch: Epoch) -> Epoch {
        let before = std::mem::replace(&mut self.promised, epoch);
        if let Some(handoff) = self.handoff.as_mut().filter(|_| epoch != before) {
            handoff.reported = None;
        }
        before
    }

    /// Promises an epoch unless a higher one was promised. A promise to another node than this one, `me`, ends this
    /// node's role.
    pub(crate) fn promise(&mut self, epoch: Epoch, me: Incarnation) -> PromiseResult {
        if epoch < self.promised && !without(Rule::Fence) {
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

    /// Takes over the promise of an earlier start. No role ends, because there is none yet.
    pub(crate) fn restore(&mut self, promised: Epoch) {
        self.set_promised(promised.max(self.promised));
    }

    /// Takes the next epoch for a claim and promises it to this node, `me`.
    pub(crate) fn start_claim(&mut self, claim: u64, me: Incarnation) -> Epoch {
        let epoch = Epoch { term: self.promised.term + 1, owner: me };
        self.set_promised(epoch);
        self.role = Role::Claimant(Box::new(ClaimantState { claim, interest: vec![] }));
        epoch
    }

    /// Makes this node the owner of the slot that it has claimed. Returns what gateways want of the slot.
    pub(crate) fn win(&mut self, now: Millis, missing: MissingDataWindow) -> Vec<GatewayInterest> {
        let owner = Role::Owner(Box::new(OwnerState::new(now, missing)));
        match std::mem::replace(&mut self.role, owner) {
            Role::Claimant(claimant) => claimant.interest,
            _ => vec![],
        }
    }

    /// Ends this node's claim, without a promise to another node.
    pub(crate) fn abandon_claim(&mut self) {
        self.role = Role::Idle;
    }

    /// This node's state of the slot in the claim of this number.
    pub(crate) fn claimant_mut(&mut self, claim: u64) -> Option<&mut ClaimantState> {
        match &mut self.role {
            Role::Claimant(claimant) if claimant.claim == claim => Some(claimant),
            _ => None,
        }
    }
}

// The state of an owner, and of a follower.
impl SlotState {
    /// The slot as its owner sees it. `None` if this node doesn't own it.
    pub(crate) fn owned(&mut self) -> Option<OwnedSlot<'_>> {
        let Self { id, promised, role: Role::Owner(state), data, .. } = self else {
            return None;
        };
        Some(OwnedSlot { id: *id, epoch: *promised, state, data })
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

    /// Where the log stands: its term, and the index of its last change.
    pub(crate) fn log_position(&self) -> (u64, u64) {
        (self.promised.term, self.log().map_or(0, Log::last))
    }

    /// Follows the owner to which the slot is promised, from a change on, if this node doesn't do so yet.
    pub(crate) fn follow(&mut self, from: u64) -> Option<&mut FollowerState> {
        if matches!(self.role, Role::Idle) {
            self.role = Role::Follower(Box::new(FollowerState::new(from)));
        }
        self.follower_mut().map(|(follower, _)| follower)
    }

    pub(crate) fn follower(&self) -> Option<&FollowerState> {
        match &self.role {
            Role::Follower(follower) => Some(follower),
            _ => None,
        }
    }

    /// A follower's state, and the data.
    pub(crate) fn follower_mut(&mut self) -> Option<(&mut FollowerState, Option<&mut SlotData>)> {
        match &mut self.role {
            Role::Follower(follower) => Some((follower, self.data.as_deref_mut())),
            _ => None,
        }
    }
}

// The data, and how far others are known to have it.
impl SlotState {
    pub(crate) fn data(&self) -> Option<&SlotData> {
        self.data.as_deref()
    }

    pub(crate) fn data_mut(&mut self) -> Option<&mut SlotData> {
        self.data.as_deref_mut()
    }

    /// The holding. It is made if there is none yet, and noted among those that are `held`.
    pub(crate) fn data_or_insert(&mut self, slots_with_data: &mut BTreeSet<Slot>) -> &mut SlotData {
        data_or_insert(self.id, &mut self.data, slots_with_data)
    }

    /// Forgets all that is held, if there is anything, and takes the slot out of the list of those that are held.
    pub(crate) fn drop_data(&mut self, node: &mut NodeState) {
        if node.slots_with_data.remove(&self.id) {
            node.journal.mark_for_rewrite(self.id);
            self.data = None;
            self.handoff.iter_mut().for_each(|handoff| handoff.reported = None);
        }
    }

    /// Whether anything is held.
    pub(crate) fn has_data(&self) -> bool {
        self.data().is_some_and(|data| !data.is_empty())
    }

    /// The fingerprint of what is held.
    pub(crate) fn digest(&self) -> Option<u64> {
        self.data().map(SlotData::digest)
    }

    pub(crate) fn handoff(&self) -> HandoffState {
        self.handoff.as_deref().copied().unwrap_or_default()
    }

    pub(crate) fn handoff_mut(&mut self) -> &mut HandoffState {
        self.handoff.get_or_insert_default()
    }

    /// Forgets which copy others have, because there may be another owner.
    pub(crate) fn reset_replicated_digest(&mut self) {
        self.handoff.iter_mut().for_each(|handoff| handoff.replicated_digest = None);
    }

    /// Notes that data has come from a node. `held`: there was some before.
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

    /// Drops loose publications from before the present epoch. Call this only if the epoch's owner has all
    /// that was here, and this node has all that the owner has. The owner has then appended those
    /// publications anew, and may have dropped them since by its limits. Publications from the owner's log
    /// that wait for their places stay, because they count as held.
    pub(crate) fn drop_reappended(&mut self, node: &mut NodeState) {
        let Self { promised, role, data, .. } = self;
        let Some(data) = data.as_mut().filter(|data| data.detached_count() > 0) else { return };
        let log_position = match role {
            Role::Follower(follower) => follower.pending_publications(),
            _ => HashSet::new(),
        };
        let before = data.detached_count();
        data.drop_detached(|channel, name| {
            name.epoch.epoch < *promised && !log_position.contains(&(channel, name))
        });
        if data.detached_count() != before {
            node.journal.mark_for_rewrite(self.id);
        }
    }
}

/// The holding of a slot. It is made if there is none yet, and noted among those that are `held`.
pub(super) fn data_or_insert<'a>(
    slot: Slot,
    data: &'a mut Option<Box<SlotData>>,
    slots_with_data: &mut BTreeSet<Slot>,
) -> &'a mut SlotData {
    data.get_or_insert_with(|| {
        slots_with_data.insert(slot);
        Box::default()
    })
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
        let mut next = || slot.owned().map(|mut owned| owned.next_index().1);
        assert_eq!([next(), next()], [Some(1), Some(2)]);
        slot.promise(epoch(2, OTHER), ME);
        assert!(slot.owned().is_none());
    }

    #[test]
    fn the_state_of_a_role_is_dropped_with_the_role() {
        let mut slot = SlotState::new(Slot(2));
        slot.promise(epoch(1, OTHER), ME);
        assert!(slot.follow(5).is_some());
        let mut report = |digest| slot.handoff_mut().report(digest);
        assert_eq!([report(7), report(8)], [7, 7]);
        assert!(matches!(slot.promise(epoch(1, OTHER), ME), PromiseResult::RoleUnchanged));
        assert!(slot.follower().is_some(), "the owner is the same");
        assert!(matches!(slot.promise(epoch(2, OTHER), ME), PromiseResult::Granted { .. }));
        assert!(slot.follower().is_none());
        assert_eq!(slot.handoff_mut().report(8), 8, "the next owner is told what is here now");
    }
}
