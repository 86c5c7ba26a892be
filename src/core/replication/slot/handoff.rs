//! Handoff state: how much of this node's replica other nodes are known to have. A node needs this in every role except
//! that of the owner, because it may have the only copy of something.
use super::SlotState;
use crate::mutant::{Rule, is_disabled};
use crate::node::Node;
use crate::replicated::Replicated;
use orbweb_primitives::frames::AckedOrphan;
use orbweb_primitives::ids::{Incarnation, NodeId};
use orbweb_primitives::time::Millis;

/// The owner's confirmations of this node's replica of a slot.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct HandoffState {
    /// The replica as it was when this node first reported it to the current owner. Later data came only from that
    /// owner.
    reported: Option<ReportedReplica>,
    /// The digest of a replica whose data the owner and all its followers have, as the owner has confirmed.
    replicated_digest: Option<u64>,
    /// Whether the owner has responded that this node isn't one of its full replicas. This can be wrong if the owner
    /// and this node have different cluster states.
    is_redundant: bool,
}

/// A replica that was reported to the slot's owner.
#[derive(Clone, Copy, Debug)]
struct ReportedReplica {
    digest: u64,
    /// Whether the owner has all of its data.
    owner_has_data: bool,
}

// What other nodes have.
impl<A: Replicated> SlotState<A> {
    fn handoff(&self) -> HandoffState {
        self.handoff.as_deref().copied().unwrap_or_default()
    }

    /// Whether the owner of the current epoch has the data that was stored here.
    pub(crate) fn owner_has_data(&self) -> bool {
        self.handoff().reported.is_some_and(|reported| reported.owner_has_data)
    }

    /// Whether the owner and all its followers have the data of a replica with this digest.
    pub(crate) fn is_replicated(&self, digest: u64) -> bool {
        self.handoff().replicated_digest == Some(digest)
    }

    /// If the owner doesn't need this replica: the digest with which all of its data is known to be replicated.
    pub fn redundant_digest(&self) -> Option<u64> {
        let handoff = self.handoff();
        handoff.replicated_digest.filter(|_| handoff.is_redundant)
    }

    /// Whether the slot needs a handoff: its preferred owner is another node, which may lack some of this node's data.
    pub fn needs_handoff(&self, node: &Node<A>) -> bool {
        let Some(preferred) = node.remote_preferred_owner(self.id) else { return false };
        let has_arrived = self.owner_has_data()
            && self.promised.owner == preferred
            && node.cluster.is_live(preferred);
        self.owner().is_none() && !has_arrived
    }

    /// Whether this node, or an earlier run whose disk it has restored, is in the latest replica set that it knows. A
    /// claimant then expects it to have all commits. That holds even if the owner no longer needs this replica: the owner
    /// may be unable to register another set.
    pub fn is_registered_replica(&self, node: &Node<A>) -> bool {
        let mut earlier_runs = node.disk.predecessors.iter().map(|run| run.incarnation);
        self.is_registered(node.me, node) || earlier_runs.any(|run| self.is_registered(run, node))
    }

    fn is_registered(&self, run: Incarnation, node: &Node<A>) -> bool {
        let known = node.registry.get(self.id);
        known.is_some_and(|known| known.set.replicas.iter().any(|it| it.incarnation == run))
    }

    /// Whether this node is a registered replica of the slot, and no node in the view is. If it left, the next owner
    /// would wait for it.
    pub(crate) fn is_last_registered_replica(&self, node: &Node<A>) -> bool {
        let known = node.registry.get(self.id);
        let is_in_view = |replica: &NodeId| node.cluster.view.contains(replica.incarnation);
        known.is_some_and(|known| !known.set.replicas.iter().any(is_in_view))
            && self.is_registered(node.me, node)
            && !is_disabled(Rule::StayWhileRegistered)
    }

    /// Whether this node has data of the slot that no node in the view is known to have.
    pub(crate) fn may_be_only_replica(&self, node: &Node<A>) -> bool {
        let is_replicated = match self.log() {
            Some(log) => log
                .followers()
                .any(|(id, it)| node.cluster.view.contains(id) && it.is_full_replica()),
            None => !self.needs_handoff(node),
        };
        self.has_data() && (!is_replicated || self.is_last_registered_replica(node))
    }
}

// Reports, and the responses to them.
impl<A: Replicated> SlotState<A> {
    fn handoff_mut(&mut self) -> &mut HandoffState {
        self.handoff.get_or_insert_default()
    }

    /// Returns the digest to report: the one that the replica had when it was first reported. The current one changes
    /// with each change from the owner, which would then pull the replica again and again.
    pub(crate) fn report(&mut self, digest: u64) -> u64 {
        self.handoff_mut()
            .reported
            .get_or_insert(ReportedReplica { digest, owner_has_data: false })
            .digest
    }

    /// Makes the next report have this digest, because the owner has turned out to lack some of the replica.
    pub(crate) fn report_again(&mut self, digest: u64) {
        self.handoff_mut().reported = Some(ReportedReplica { digest, owner_has_data: false });
    }

    /// Forgets that the replica was reported to the owner.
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
        node: &mut Node<A>,
    ) {
        let is_from_owner = self.promised.owner == from;
        let handoff = self.handoff_mut();
        if !is_from_owner {
            handoff.reported = None;
            node.pending.orphan_report.schedule_soon(now);
        } else if !had_data {
            handoff.reported = Some(ReportedReplica { digest: 0, owner_has_data: true });
        }
    }

    /// Records the owner's response to a report. Returns whether it is about the replica that was first reported.
    pub(crate) fn record_replicated(&mut self, acked: AckedOrphan) -> bool {
        let handoff = self.handoff_mut();
        handoff.replicated_digest = Some(acked.digest);
        handoff.is_redundant = !acked.is_full_replica;

        let Some(reported) = handoff.reported.as_mut().filter(|it| it.digest == acked.digest)
        else {
            return false;
        };
        reported.owner_has_data = true;
        true
    }

    /// Records that the owner may rely on this replica from now on.
    pub(crate) fn record_needed(&mut self) {
        self.handoff_mut().is_redundant = false;
    }

    /// Forgets which data is known to be replicated, because the owner or its followers may have changed.
    pub(crate) fn reset_replicated_digest(&mut self) {
        if let Some(handoff) = &mut self.handoff {
            handoff.replicated_digest = None;
        }
    }
}
