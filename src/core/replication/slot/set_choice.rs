//! Chooses the nodes of a replica set. These functions only read.
use super::owner::OwnedSlot;
use super::replica_set::Recovery;
use crate::log::Log;
use crate::mutant::{Rule, is_disabled};
use crate::node::Node;
use crate::replicated::Replicated;
use orbweb_members::state::ClusterState;
use orbweb_primitives::frames::ReplicaSet;
use orbweb_primitives::ids::{Incarnation, NodeId, Stamp};
use orbweb_primitives::time::Millis;

/// Which set an owner should use now.
#[derive(Debug)]
pub(crate) enum Choice {
    /// The one that it has chosen last.
    Keep,
    /// A new one, of these nodes.
    New(Vec<NodeId>),
    /// None yet.
    Wait,
}

impl<A: Replicated> OwnedSlot<'_, A> {
    /// Keeps the replica set while all of its nodes are eligible, and otherwise picks the first eligible ones.
    pub(crate) fn choose_set(&self, now: Millis, node: &Node<A>) -> Choice {
        let Node { me, cluster, .. } = node;
        let state = &self.owner.set;

        // The previous owner may still serve reads, which would miss the writes of this set.
        if matches!(state.recovery(), Recovery::Replica { leased_until } if now < leased_until) {
            return Choice::Wait;
        }

        let targets = cluster.replication_targets(*me, self.id);
        let committed = self.replica.registered().committed;
        let is_eligible = |candidate: Incarnation| match self.owner.log() {
            _ if candidate == *me => true,
            None => targets.contains(&candidate),
            Some(log) => self.has_all_commits(log, candidate, committed, now),
        };

        // When all nodes stop together, each sees the others leave. None may then make itself the only replica: its disk
        // would be needed for the next start.
        let len_min = match state.chosen() {
            Some(set) if !cluster.view.contains(*me) && !is_disabled(Rule::LeaverKeepsReplicas) => {
                set.replicas.len()
            }
            _ => 0,
        };
        let len = cluster.required_replicas().max(len_min);

        let is_still_valid = |set: &ReplicaSet| {
            set.missing == node.abandoned.get(&self.id).map_or(&[][..], Vec::as_slice)
                && set.replicas.len() == len
                && satisfies_zones(&set.replicas, cluster)
                && set.replicas.iter().all(|it| is_eligible(it.incarnation))
        };
        if state.chosen().is_some_and(is_still_valid) {
            return Choice::Keep;
        }

        // The leaving nodes would store a set that can't be registered, and wait for its replicas after a restart.
        if !cluster.is_majority(|_| true) && !is_disabled(Rule::SetNeedsMajority) {
            return Choice::Wait;
        }

        let followers =
            self.owner.log().into_iter().flat_map(Log::followers).map(|(follower, _)| follower);
        let others = followers.filter(|follower| !targets.contains(follower));
        let candidates = [*me]
            .into_iter()
            .chain(targets.iter().copied())
            .chain(others)
            .filter(|it| is_eligible(*it));
        let ids = candidates.filter_map(|incarnation| {
            Some(NodeId { name: cluster.names.get(&incarnation)?.clone(), incarnation })
        });
        first_valid_set(ids, len, cluster).map_or(Choice::Wait, Choice::New)
    }

    /// Whether a node is a responsive follower with all commits. The next owner trusts any one replica of the set, and
    /// would lose what that one lacks.
    fn has_all_commits(
        &self,
        log: &Log<A>,
        node: Incarnation,
        committed: Stamp,
        now: Millis,
    ) -> bool {
        let Some(follower) = log.follower(node) else { return false };
        let state = &self.owner.set;

        let has_registered_data =
            committed.epoch != self.epoch || follower.acked() >= committed.index;
        let has_tracked_changes = follower.acked() >= state.tracked_index().min(log.committed());
        state.has_data(follower)
            && has_registered_data
            && has_tracked_changes
            && follower.is_responsive(now)
    }
}

/// Takes the first `len` candidates. If they share a zone, the next one from another zone replaces the last.
fn first_valid_set(
    mut candidates: impl Iterator<Item = NodeId>,
    len: usize,
    cluster: &ClusterState,
) -> Option<Vec<NodeId>> {
    let mut replicas: Vec<NodeId> = candidates.by_ref().take(len).collect();
    while !satisfies_zones(&replicas, cluster) {
        *replicas.last_mut()? = candidates.next()?;
    }
    (replicas.len() == len).then_some(replicas)
}

pub(super) fn satisfies_zones(replicas: &[NodeId], cluster: &ClusterState) -> bool {
    cluster.satisfies_zones(replicas.iter().map(|replica| replica.incarnation))
        || is_disabled(Rule::ReplicaSetInTwoZones)
}
