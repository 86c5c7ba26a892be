//! Decides for each slot of a claim whether the winner has its latest registered data. That is the case once a replica
//! of the latest registered set has promised the slot, and the winner has pulled its data: that replica has every
//! commit, and prevents further ones. A restarted node counts as that replica if its disk is complete.
//!
//! Until then the slot waits, however long that takes: for a quorum, for a replica to return, or for an operator to accept
//! the loss. The last is an *unclean failover*: the slot serves the data that it has. Only if the nodes have no disks
//! does the wait also end when all replicas have restarted.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use smallvec::SmallVec;

use crate::mutant::{Rule, is_disabled};
use crate::node::Node;
use crate::registry::{Loss, ReplicaSetRegistry, are_still_missing};
use crate::replicated::Replicated;
use crate::slot::{Recovery, Resumption};
use orbweb_members::names::{is_majority, sorted};
use orbweb_members::state::ClusterState;
use orbweb_primitives::frames::{KnownReplicaSet, Predecessor, ReplicaSet};
use orbweb_primitives::ids::{Incarnation, NodeId, Slot};
use orbweb_primitives::membership::{NameHash, Names};
use orbweb_primitives::time::Millis;

/// What the responses to a claim say about the replica sets of its slots.
#[derive(Clone, Debug, Default)]
pub(crate) struct Evidence {
    /// The nodes that have promised, and whose data has been pulled.
    responded: BTreeSet<Incarnation>,
    /// For each slot, the nodes that got a replica set directly from its owner. Others may have lost one in a restart.
    informed: BTreeMap<Slot, SmallVec<[Incarnation; 4]>>,
    /// Until when previous owners may have read leases.
    lease_deadlines: BTreeMap<Incarnation, Millis>,
    /// For earlier runs of nodes: the node that has restored the disk, and whether that was complete.
    successors: BTreeMap<Incarnation, (Incarnation, bool)>,
    /// The member sets that have counted during the claim, and of which no majority has responded yet.
    unheard_sets: BTreeSet<Names>,
}

/// The facts that all slots of a claim share at one moment.
pub(crate) struct Situation {
    /// Whether an operator has accepted any loss.
    pub(crate) is_forced: bool,
    /// Whether former members may know later replica sets than the current ones.
    pub(crate) is_recalling: bool,
    /// Whether any member is absent, or was lost without a successor.
    pub(crate) misses_node: bool,
}

/// The decision for one slot.
#[derive(Debug)]
pub(crate) enum Verdict {
    Wait,
    /// It waits for a quorum, but has the data of the latest set that is known on this side, apart from this loss.
    WaitForQuorum(Option<Arc<Loss>>),
    /// It resumes. `missing` are the replicas whose data it goes on without, if it should report them.
    Resume {
        resumption: Resumption,
        missing: Vec<NodeId>,
    },
}

// Collecting.
impl Evidence {
    /// Records the replica sets in a response.
    pub(super) fn record_sets(
        &mut self,
        from: Incarnation,
        sets: &[KnownReplicaSet],
        registry: &mut ReplicaSetRegistry,
        now: Millis,
    ) {
        for known in sets {
            let leased_until = self.lease_deadlines.entry(known.set.epoch.owner).or_default();
            *leased_until = (now + u64::from(known.lease_remaining_ms)).max(*leased_until);

            registry.learn_from_peer(known, now);
            for slot in known.slots.iter().flat_map(|range| range.iter()) {
                let informed = self.informed.entry(slot).or_default();
                if known.is_from_owner && !informed.contains(&from) {
                    informed.push(from);
                }
            }
        }
    }

    /// Records the earlier runs whose disk a node has restored.
    pub(super) fn record_predecessors(&mut self, from: Incarnation, runs: &[Predecessor]) {
        self.successors.extend(runs.iter().map(|run| (run.incarnation, (from, run.is_complete))));
    }

    pub(super) fn record_responders(&mut self, nodes: impl Iterator<Item = Incarnation>) {
        self.responded.extend(nodes);
    }

    /// Records the member sets that count now, and drops those of which a majority has responded.
    pub(super) fn record_members(&mut self, cluster: &ClusterState) {
        if cluster.has_quorum && cluster.serving.is_allowed() {
            self.unheard_sets.extend(cluster.memberships.iter().cloned());
        }

        let responders = sorted(
            self.responded.iter().filter_map(|node| cluster.names.get(node)).map(NameHash::of),
        );
        self.unheard_sets.retain(|set| !is_majority(&responders, set));
    }
}

// Deciding. These functions only read.
impl Evidence {
    /// Decides whether a slot that this node owns may serve its registered data.
    pub(crate) fn decide<A: Replicated>(
        &self,
        slot: Slot,
        situation: &Situation,
        now: Millis,
        node: &Node<A>,
    ) -> Verdict {
        let Node { cluster, registry, .. } = node;
        let set = registry.get(slot).map(|known| &*known.set);

        let has_all_commits = set.is_some_and(|set| self.has_all_commits(set));
        let has_latest = !situation.is_recalling && self.has_latest(slot, registry, cluster);
        if !has_latest && !situation.is_forced {
            return match has_all_commits && !cluster.has_quorum {
                true => Verdict::WaitForQuorum(self.loss(slot, true, registry, now)),
                false => Verdict::Wait,
            };
        }

        // Without this mark, a merge would discard the writes of a returning replica as uncommitted. If no set is known,
        // or all its replicas have lost writes, any missing node may have later ones.
        let is_unclean = !has_latest || !has_all_commits && situation.misses_node;

        let recovery = match set {
            Some(set) => Recovery::Replica { leased_until: self.leased_until(set) },
            None => Recovery::Unregistered,
        };
        let loss = self.loss(slot, has_latest, registry, now);

        // An owner of release 0.7 may have resumed without some replicas, and have listed them in its set.
        let mut missing = set.map(|set| set.missing.clone()).unwrap_or_default();
        if situation.is_forced || !are_still_missing(&mut missing, cluster) {
            missing.clear();
        }
        Verdict::Resume { resumption: Resumption { recovery, is_unclean, loss }, missing }
    }

    /// Whether no node can have later registered data for a slot than the claimant.
    fn has_latest(
        &self,
        slot: Slot,
        registry: &ReplicaSetRegistry,
        cluster: &ClusterState,
    ) -> bool {
        let is_responder = |node: Incarnation| self.responded.contains(&node);
        let Some(set) = registry.get(slot).map(|known| &*known.set) else {
            // The slot is new, or all nodes that have responded have lost its set. Only the missing ones may have it.
            let is_new = cluster.absent.is_empty() && cluster.is_unanimous(is_responder);
            return is_new || is_disabled(Rule::UnknownSetWaits);
        };

        // A replica that has restarted without a complete disk may lack a commit that another one still has.
        let has_replica = self.has_all_commits(set) || self.missing(set, cluster).next().is_none();

        // The set may be outdated: a restarted node has forgotten later ones, whose replicas have later commits.
        let is_informed = |node: Incarnation| {
            self.informed.get(&slot).is_some_and(|informed| informed.contains(&node))
                || is_disabled(Rule::MajorityKnowsSet)
        };
        let all_responded = || set.replicas.iter().all(|it| self.has_responded(it, cluster));
        let is_latest_set = || {
            cluster.is_majority(|node| is_responder(node) && is_informed(node))
                || all_responded() && cluster.is_unanimous(is_responder)
        };

        // When several members return, they and a former minority are a majority of the new members. None of them need
        // know the set that the former majority has registered.
        let spans_membership_changes =
            || self.unheard_sets.is_empty() || cluster.is_unanimous(is_responder);

        has_replica && is_latest_set() && spans_membership_changes()
    }

    /// Whether a replica has responded that has lost none of a set's commits. An empty set has made none.
    fn has_all_commits(&self, set: &ReplicaSet) -> bool {
        let is_intact = |replica: &NodeId| {
            self.responded.contains(&replica.incarnation)
                || self.successor_is_complete(replica) == Some(true)
        };
        set.replicas.is_empty() || set.replicas.iter().any(is_intact)
    }

    /// Until when the owner that chose a set may still serve reads.
    fn leased_until(&self, set: &ReplicaSet) -> Millis {
        // Only the owner's own promise ends its lease. An owner that seems dead may be behind a firewall that sends resets,
        // and its reads would miss the next write.
        let owner = set.epoch.owner;
        if self.responded.contains(&owner) || is_disabled(Rule::WaitOutLease) {
            return Millis(0);
        }
        self.lease_deadlines.get(&owner).copied().unwrap_or_default()
    }

    /// The loss with which a slot resumes now, if any. `has_latest`: no node can have later data.
    fn loss(
        &self,
        slot: Slot,
        has_latest: bool,
        registry: &ReplicaSetRegistry,
        now: Millis,
    ) -> Option<Arc<Loss>> {
        let expires_at = registry.tracks_losses_until();
        if expires_at <= now {
            return None;
        }

        let known = registry.get(slot);
        let has_ended = |loss: &Loss| {
            let has_returned = loss.replicas.iter().any(|replica| self.has_data_of(*replica));
            loss.expires_at <= now || has_returned && !is_disabled(Rule::ReturnEndsLoss)
        };
        let inherited = known.and_then(|known| known.loss.clone());
        let inherited = inherited.filter(|it| !has_ended(it) && !is_disabled(Rule::InheritLoss));

        // Replicas that have restarted without their disks end the wait, but bring nothing back.
        let replicas = known.iter().flat_map(|known| &known.set.replicas);
        let (present, gone): (Vec<_>, Vec<_>) =
            replicas.map(|it| it.incarnation).partition(|replica| self.has_data_of(*replica));
        if has_latest && (gone.is_empty() || !present.is_empty()) {
            return inherited;
        }

        // After two losses, no single replica has all that is missing.
        let replicas = if inherited.is_some() { Vec::new() } else { gone };
        Some(Loss::new(replicas, expires_at, now).into())
    }
}

// Who has responded.
impl Evidence {
    /// The replicas of a set whose data may still return. A node that has the name of one, and another disk, doesn't
    /// prove that the first disk is gone.
    pub(crate) fn missing<'a>(
        &'a self,
        set: &'a ReplicaSet,
        cluster: &'a ClusterState,
    ) -> impl Iterator<Item = &'a NodeId> {
        let has_no_disk =
            |node| !cluster.with_disk.contains(node) || is_disabled(Rule::BlankDiskIsMissing);
        set.replicas.iter().filter(move |replica| {
            !self.has_data_of(replica.incarnation)
                && !self.namesakes(replica, cluster).any(has_no_disk)
        })
    }

    /// Whether a replica has responded, or a later incarnation of its node.
    fn has_responded(&self, replica: &NodeId, cluster: &ClusterState) -> bool {
        self.has_data_of(replica.incarnation) || self.namesakes(replica, cluster).next().is_some()
    }

    /// The nodes with the name of a replica that have responded.
    fn namesakes<'a>(
        &'a self,
        replica: &'a NodeId,
        cluster: &'a ClusterState,
    ) -> impl Iterator<Item = &'a Incarnation> {
        self.responded.iter().filter(|node| cluster.names.get(node) == Some(&replica.name))
    }

    /// Whether the node that has restored a replica's disk has responded, and if so, whether that disk was complete.
    fn successor_is_complete(&self, replica: &NodeId) -> Option<bool> {
        let (node, is_complete) = self.successors.get(&replica.incarnation)?;
        self.responded.contains(node).then_some(*is_complete || is_disabled(Rule::CompleteDisk))
    }

    /// Whether the data of a replica was pulled: from itself, or from a node that has restored its disk.
    fn has_data_of(&self, replica: Incarnation) -> bool {
        let successor = self.successors.get(&replica);
        self.responded.contains(&replica)
            || successor.is_some_and(|(node, _)| self.responded.contains(node))
    }
}
