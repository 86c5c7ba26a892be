//! Handoff state: how much of this node's data for a slot other nodes are known to have. A node needs this in every
//! role except that of the owner.
use super::node_state::NodeState;
use super::state::SlotState;
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::ids::{Incarnation, NodeId};

/// The owner's confirmations of this node's replica of a slot.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct HandoffState {
    /// The replica as it was when this node first reported it to the current owner. Later data came only from that
    /// owner.
    pub(crate) reported: Option<ReportedReplica>,
    /// The fingerprint of a replica whose data the owner and all its followers have, as the owner has confirmed.
    pub(crate) replicated_digest: Option<u64>,
    /// Whether the owner has responded that this node isn't one of its full replicas. This can be wrong if the owner
    /// and this node have different cluster states.
    pub(crate) is_redundant: bool,
}

/// A replica that was reported to the slot's owner.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReportedReplica {
    pub(crate) digest: u64,
    /// Whether the owner has all of its data.
    pub(crate) owner_has_data: bool,
}

impl HandoffState {
    /// Returns the fingerprint to report: the one that the replica had when it was first reported.
    pub(crate) fn report(&mut self, digest: u64) -> u64 {
        self.reported.get_or_insert(ReportedReplica { digest, owner_has_data: false }).digest
    }

    /// Whether an orphaned replica needs no further report.
    pub(crate) fn needs_no_report(&self, digest: u64, leaving: bool) -> bool {
        self.replicated_digest == Some(digest) && (self.is_redundant || leaving)
    }

    /// Whether the owner and its followers have all data of this replica, and the owner doesn't need the replica.
    pub(crate) fn is_safe_to_drop(&self, digest: u64) -> bool {
        self.replicated_digest == Some(digest) && self.is_redundant
    }

    /// Whether the owner of the current epoch has the data that was stored here.
    pub(crate) fn owner_has_data(&self) -> bool {
        self.reported.is_some_and(|reported| reported.owner_has_data)
    }
}

impl SlotState {
    /// The slot's preferred owner, unless it is this node.
    pub(crate) fn remote_preferred_owner(&self, node: &NodeState) -> Option<Incarnation> {
        node.cluster
            .placement
            .preferred_owner(self.id)
            .filter(|preferred_owner| *preferred_owner != node.me)
    }

    /// Whether the slot needs a handoff: its preferred owner is another node, which may be missing some of this node's
    /// data.
    pub(crate) fn needs_handoff(&self, node: &NodeState) -> bool {
        let preferred_owner = self.remote_preferred_owner(node).filter(|_| self.owner().is_none());
        preferred_owner.is_some_and(|preferred_owner| {
            !self.handoff().owner_has_data()
                || self.promised().owner != preferred_owner
                || !node.cluster.is_live(preferred_owner)
        })
    }

    /// Whether this node is in the latest replica set that it knows. A claimant then expects it to have all commits. That
    /// holds even if the owner no longer needs this replica: the owner may be unable to register another set.
    pub(crate) fn is_registered_replica(&self, node: &NodeState) -> bool {
        let known = node.registry.get(self.id);
        known.is_some_and(|known| known.set.replicas.iter().any(|it| it.incarnation == node.me))
    }

    /// Whether this node is a registered replica of the slot, and no node in the view is. The slot's values
    /// would be refused once these nodes are gone and its owner changes.
    pub(crate) fn is_last_registered_replica(&self, node: &NodeState) -> bool {
        let known = node.registry.get(self.id);
        let is_in_view = |replica: &NodeId| node.cluster.view.contains(replica.incarnation);
        known.is_some_and(|known| !known.set.replicas.iter().any(is_in_view))
            && self.is_registered_replica(node)
            && !is_disabled(Rule::StayWhileRegistered)
    }

    /// Whether this node has data of the slot that no node in the view is known to have.
    pub(crate) fn may_be_only_replica(&self, node: &NodeState) -> bool {
        let is_replicated = match self.log() {
            Some(log) => log.followers.iter().any(|(follower, progress)| {
                node.cluster.view.contains(*follower) && progress.is_full_replica()
            }),
            None => !self.needs_handoff(node),
        };
        self.has_data() && (!is_replicated || self.is_last_registered_replica(node))
    }

    /// Records the owner's response to a report: the owner and all its followers have the replica's data.
    /// `is_full_replica`: this node is one of these followers.
    pub(crate) fn record_replicated(
        &mut self,
        digest: u64,
        is_full_replica: bool,
        node: &mut NodeState,
    ) {
        let handoff = self.handoff_mut();
        (handoff.replicated_digest, handoff.is_redundant) = (Some(digest), !is_full_replica);
        if let Some(reported) = handoff.reported.as_mut().filter(|it| it.digest == digest) {
            reported.owner_has_data = true;
            if is_full_replica {
                self.drop_reappended(node);
            }
        }
    }
}
