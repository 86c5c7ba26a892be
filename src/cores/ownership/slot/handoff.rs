//! How far other nodes are known to have this node's data of a slot. A node needs to know this in each role but that of
//! the owner.
use super::node_state::NodeState;
use super::state::SlotState;
use crate::protocol::ids::Incarnation;

/// See the module.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct HandoffState {
    /// The copy as it was when this node first reported it to the present owner. Later data came only from that
    /// owner.
    pub(crate) reported: Option<ReportedReplica>,
    /// The fingerprint of a copy of which the owner has said that it and all its followers have it, too.
    pub(crate) replicated_digest: Option<u64>,
    /// Whether the owner said that this node isn't one of its followers with a whole copy. This can be wrong if the
    /// owner and this node go by different outlooks.
    pub(crate) is_redundant: bool,
}

/// A copy that was reported to the slot's owner.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReportedReplica {
    pub(crate) digest: u64,
    /// Whether the owner has what was in it.
    pub(crate) owner_has_data: bool,
}

impl HandoffState {
    /// The fingerprint that is reported of a copy: that of the copy when it was reported first.
    pub(crate) fn report(&mut self, digest: u64) -> u64 {
        self.reported.get_or_insert(ReportedReplica { digest, owner_has_data: false }).digest
    }

    /// Whether nothing needs to be reported of a copy that belongs elsewhere.
    pub(crate) fn needs_no_report(&self, digest: u64, leaving: bool) -> bool {
        self.replicated_digest == Some(digest) && (self.is_redundant || leaving)
    }

    /// Whether the owner and its followers have all of this copy, and the owner doesn't need it here.
    pub(crate) fn is_safe_to_drop(&self, digest: u64) -> bool {
        self.replicated_digest == Some(digest) && self.is_redundant
    }

    /// Whether the owner of the present epoch has what was held here.
    pub(crate) fn owner_has_data(&self) -> bool {
        self.reported.is_some_and(|reported| reported.owner_has_data)
    }
}

impl SlotState {
    /// The node to which the slot belongs, if that is another one.
    pub(crate) fn remote_preferred_owner(&self, node: &NodeState) -> Option<Incarnation> {
        node.cluster
            .placement
            .preferred_owner(self.id)
            .filter(|preferred_owner| *preferred_owner != node.me)
    }

    /// Whether the slot is astray here: it belongs to another node, which may lack something that this one holds.
    pub(crate) fn needs_handoff(&self, node: &NodeState) -> bool {
        let preferred_owner = self.remote_preferred_owner(node).filter(|_| self.owner().is_none());
        preferred_owner.is_some_and(|preferred_owner| {
            !self.handoff().owner_has_data()
                || self.promised().owner != preferred_owner
                || !node.cluster.is_live(preferred_owner)
        })
    }

    /// This node reported a copy to the owner. The owner now answers that it and all its followers have what was in it.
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
