//! Decides for each slot of a claim whether the winner has its latest registered data. That is the case once a replica
//! of the latest registered set has promised the slot, and the winner has pulled its data: that replica has every
//! commit, and prevents further ones. A restarted node counts as that replica if its disk is complete.
//!
//! Until then the slot waits: for a replica to return, for all of them to restart, or for an operator to accept the
//! loss. Without an agreed membership, a side with half of the members also stops after `Node::replica_wait_ms`. That
//! is an *unclean failover*: the slot serves the data that it has.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use smallvec::SmallVec;

use crate::mutant::{Rule, is_disabled};
use crate::node::Node;
use crate::registry::{Loss, ReplicaSetRegistry, are_still_missing};
use crate::replicated::Replicated;
use crate::slot::{OwnerState, Recovery, Resumption};
use orbweb_members::names::{is_majority, sorted};
use orbweb_members::state::ClusterState;
use orbweb_primitives::frames::{KnownReplicaSet, Predecessor, ReplicaSet};
use orbweb_primitives::ids::{Incarnation, NodeId, Slot};
use orbweb_primitives::membership::{NameHash, Names};
use orbweb_primitives::time::Millis;

/// The maximum number of missing replicas that a slot remembers: those of its last few failures.
const MISSING_MAX: usize = 16;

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
    /// The members that this node found when it started, if it has heard from none of them. They may have the data
    /// of any slot that has no running replica here.
    pub(crate) unheard_members: Vec<NodeId>,
    /// How long this claim has waited. An earlier owner may have waited longer for a slot.
    pub(crate) waited_ms: u64,
    /// The acceptors whose data is still arriving.
    pub(crate) senders: Vec<Incarnation>,
    /// Whether any member is absent, or was lost without a successor.
    pub(crate) misses_node: bool,
}

/// The decision for one slot.
#[derive(Debug)]
pub(crate) enum Verdict {
    Wait,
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
        let Some(sets) = &cluster.memberships else { return };
        if cluster.serving.is_allowed() {
            self.unheard_sets.extend(sets.iter().cloned());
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
        owner: &OwnerState<A>,
        situation: &Situation,
        now: Millis,
        node: &Node<A>,
    ) -> Verdict {
        let Node { cluster, registry, .. } = node;
        let set = registry.get(slot).map(|known| &*known.set);

        // A set that only disks remember may be as old as they are: the members have gone on without these nodes.
        let is_set_current = set.is_some_and(|set| self.has_running_replica(set));
        let unheard_members = if is_set_current { &[] } else { &situation.unheard_members[..] };
        let has_latest = unheard_members.is_empty() && self.has_latest(slot, registry, cluster);

        let waited_ms = registry.waited_ms(slot, now).max(situation.waited_ms);
        let is_sending =
            |replica: &NodeId| situation.senders.iter().any(|it| self.is_run_of(*it, replica));
        let is_overdue = node.may_abandon_replicas(waited_ms)
            && !set.is_some_and(|it| it.replicas.iter().any(is_sending));

        // Without an agreed membership, nodes that became unreachable recently may have kept serving with another set.
        let is_too_early =
            cluster.memberships.is_none() && set.is_some() && owner.may_miss_data(now);

        if !situation.is_forced && (is_too_early || !has_latest && !is_overdue) {
            return Verdict::Wait;
        }

        // Without this mark, a merge would discard the writes of a returning replica as uncommitted. If no set is known,
        // or all its replicas have lost writes, any missing node may have later ones.
        let has_all_commits = set.is_some_and(|set| self.has_all_commits(set));
        let is_unclean = !has_latest || !has_all_commits && situation.misses_node;

        let recovery = match set {
            Some(set) => Recovery::Replica { leased_until: self.leased_until(set) },
            None => Recovery::Unregistered,
        };
        let loss = self.loss(slot, has_latest, registry, now);

        let mut missing = self.replicas_with_missing_data(set, has_latest, registry, cluster);
        if missing.is_empty() {
            missing.extend(unheard_members.iter().take(MISSING_MAX).cloned());
        }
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
            let is_new = match cluster.memberships {
                Some(_) => cluster.absent.is_empty() && cluster.is_unanimous(is_responder),
                None if cluster.is_minority && registry.is_active() => false,
                None => {
                    !cluster.may_miss_all_replicas()
                        && self.missing_from_unknown_set(registry, cluster).next().is_none()
                }
            };
            return is_new || is_disabled(Rule::UnknownSetWaits);
        };

        // A replica that has restarted without a complete disk may lack a commit that another one still has.
        let all_responded =
            || set.replicas.iter().all(|replica| self.has_responded(replica, cluster));
        let has_replica = self.has_all_commits(set) || all_responded();

        // The set may be outdated: a restarted node has forgotten later ones, whose replicas have later commits.
        let is_informed = |node: Incarnation| {
            self.informed.get(&slot).is_some_and(|informed| informed.contains(&node))
                || is_disabled(Rule::MajorityKnowsSet)
        };
        let is_latest_set = || {
            cluster.memberships.is_none()
                || cluster.is_majority(|node| is_responder(node) && is_informed(node))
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

    /// Whether a replica of a set has responded that hasn't restarted since.
    fn has_running_replica(&self, set: &ReplicaSet) -> bool {
        set.replicas.iter().any(|replica| self.responded.contains(&replica.incarnation))
            || is_disabled(Rule::DistrustStoredSets)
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

    /// The nodes that may have data which a slot lacks after an unclean failover.
    fn replicas_with_missing_data(
        &self,
        set: Option<&ReplicaSet>,
        has_latest: bool,
        registry: &ReplicaSetRegistry,
        cluster: &ClusterState,
    ) -> Vec<NodeId> {
        let Some(set) = set else {
            // All nodes have restarted, so any of the unreachable ones may be the replicas.
            let names = cluster.absent.iter().filter(|_| cluster.may_miss_all_replicas());
            let names = names.filter_map(|name| name.parse().ok());
            let unseen = names.map(|name| NodeId { name, incarnation: Incarnation(0) });
            let known =
                self.missing_from_unknown_set(registry, cluster).take_while(|_| !has_latest);
            return unseen.chain(known.cloned()).take(MISSING_MAX).collect();
        };

        let newly_missing = self.missing(set, cluster).take_while(|_| !has_latest);
        newly_missing.chain(&set.missing).take(MISSING_MAX).cloned().collect()
    }
}

// Who has responded.
impl Evidence {
    /// The replicas of a set that have not responded.
    pub(crate) fn missing<'a>(
        &'a self,
        set: &'a ReplicaSet,
        cluster: &'a ClusterState,
    ) -> impl Iterator<Item = &'a NodeId> {
        set.replicas.iter().filter(|replica| !self.has_responded(replica, cluster))
    }

    /// The missing nodes that may be replicas of a slot whose set no responder knows. Restarted nodes may have got only
    /// the sets of some owners before a partition. There are none unless a whole set fits among the runs that are missing
    /// or have lost their data: an intact replica would know its set.
    pub(crate) fn missing_from_unknown_set<'a>(
        &'a self,
        registry: &'a ReplicaSetRegistry,
        cluster: &'a ClusterState,
    ) -> impl Iterator<Item = &'a NodeId> {
        let gone = registry.replicas().iter().filter(|it| !self.has_data_of(it.incarnation));
        let may_be_whole_set = gone.clone().count() >= cluster.replication_factor()
            && !is_disabled(Rule::RestartedMissSets);
        gone.filter(move |replica| may_be_whole_set && !self.has_responded(replica, cluster))
    }

    /// Whether the wait for these members is over: one that has kept its data has responded, or all have. One that
    /// has restarted empty says nothing about the others.
    pub(crate) fn has_heard_from(&self, members: &[NodeId], cluster: &ClusterState) -> bool {
        members.iter().any(|member| self.has_data_of(member.incarnation))
            || members.iter().all(|member| self.has_responded(member, cluster))
    }

    /// Whether a replica has responded, or a later incarnation of its node.
    pub(crate) fn has_responded(&self, replica: &NodeId, cluster: &ClusterState) -> bool {
        let has_same_name = |node: &Incarnation| cluster.names.get(node) == Some(&replica.name);
        self.responded.contains(&replica.incarnation)
            || self.successor_is_complete(replica).is_some()
            || self.responded.iter().any(has_same_name)
    }

    /// Whether the node that has restored a replica's disk has responded, and if so, whether that disk was complete.
    fn successor_is_complete(&self, replica: &NodeId) -> Option<bool> {
        let (node, is_complete) = self.successors.get(&replica.incarnation)?;
        self.responded.contains(node).then_some(*is_complete || is_disabled(Rule::CompleteDisk))
    }

    /// Whether a node is a replica, or a later incarnation with its disk.
    fn is_run_of(&self, node: Incarnation, replica: &NodeId) -> bool {
        let successor = self.successors.get(&replica.incarnation);
        node == replica.incarnation || successor.is_some_and(|(it, _)| *it == node)
    }

    /// Whether the data of a replica was pulled: from itself, or from a node that has restored its disk.
    fn has_data_of(&self, replica: Incarnation) -> bool {
        let successor = self.successors.get(&replica);
        self.responded.contains(&replica)
            || successor.is_some_and(|(node, _)| self.responded.contains(node))
    }
}
