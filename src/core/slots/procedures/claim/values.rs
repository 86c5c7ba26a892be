//! Decides for each slot of a claim whether the winner has its latest values. That is the case once a replica of the
//! latest registered set has promised the slot, and the winner has pulled its data: that replica has every commit, and
//! prevents further ones. A restarted node counts as that replica if its disk is complete. Until then the
//! owner refuses requests for the slot's values, and the claim stays open.
//!
//! This lasts until a replica returns, all replicas have restarted, or an operator accepts the loss of the missing
//! values. With `partition = "serve"`, a side with half of the members also ends it after `values.replica_wait`, by an
//! *unclean failover*: it serves the values that it has.
mod revocations;

use std::collections::{BTreeMap, BTreeSet};

use smallvec::SmallVec;

use super::{Claim, Claims};
use crate::mutant::{Rule, is_disabled};
use crate::owner::Ownership;
use crate::slot::node_state::NodeState;
use crate::slot::registry::{ReplicaSetRegistry, are_still_missing};
use crate::slot::state::SlotState;
use crate::slot::values::{OwnedValues, ValueSource};
use orbweb_members::departures::REJOIN_WINDOW_MS;
use orbweb_members::names::{is_majority, sorted};
use orbweb_members::quorum::Names;
use orbweb_members::state::ClusterState;
use orbweb_members::view::NameHash;
use orbweb_protocol::ids::{Incarnation, NodeId, Slot};
use orbweb_protocol::membership::Predecessor;
use orbweb_protocol::peer::{KnownReplicaSet, ReplicaSet};
use orbweb_protocol::status::MissingValues;
use orbweb_protocol::time::Millis;

/// The maximum number of missing replicas that a slot remembers: those of its last few failures.
const MISSING_MAX: usize = 16;

/// The evidence in the responses to a claim about the values of its slots.
#[derive(Clone, Debug, Default)]
pub(super) struct ValueRecovery {
    /// The slots for which it is still unknown whether the claimant has their latest values.
    pub(super) undecided: BTreeSet<Slot>,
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
    /// Whether the claim was won so recently that its slots may only wait for late responses, or for returning nodes.
    is_recent: bool,
}

impl ValueRecovery {
    /// Records the replica sets in a response.
    pub(super) fn record_sets(
        &mut self,
        from: Incarnation,
        sets: &[KnownReplicaSet],
        registry: &mut ReplicaSetRegistry,
        now: Millis,
    ) {
        for known in sets {
            let KnownReplicaSet {
                set, slots, is_from_owner, lease_remaining_ms: leased_ms, ..
            } = known;
            let loss = match known.tracks_losses {
                true => registry.learn_revocations(set, known.loss_tracking.as_ref(), now),
                false => None,
            };

            let leased = self.lease_deadlines.entry(set.epoch.owner).or_default();
            *leased = (now + u64::from(*leased_ms)).max(*leased);
            for slot in slots.iter().flat_map(|range| range.iter()) {
                registry.learn(slot, set, loss.clone(), false);
                registry.learn_wait(slot, set, known.waited_ms, now);
                let informed = self.informed.entry(slot).or_default();
                if *is_from_owner && !informed.contains(&from) {
                    informed.push(from);
                }
            }
        }
    }

    /// Records the earlier runs whose disk a node has restored.
    pub(super) fn record_predecessors(&mut self, from: Incarnation, runs: &[Predecessor]) {
        self.successors.extend(runs.iter().map(|run| (run.incarnation, (from, run.is_complete))));
    }

    /// Records the member sets that count now, and drops those of which a majority has responded.
    fn record_members(&mut self, cluster: &ClusterState) {
        let Some(sets) = &cluster.memberships else { return };
        if cluster.serving.is_allowed() {
            self.unheard_sets.extend(sets.iter().cloned());
        }

        let responders = sorted(
            self.responded.iter().filter_map(|node| cluster.names.get(node)).map(NameHash::of),
        );
        self.unheard_sets.retain(|set| !is_majority(&responders, set));
    }

    /// Whether the node that has restored a replica's disk has responded, and if so, whether that disk was complete.
    fn successor_is_complete(&self, replica: &NodeId) -> Option<bool> {
        let (node, is_complete) = self.successors.get(&replica.incarnation)?;
        self.responded.contains(node).then_some(*is_complete || is_disabled(Rule::CompleteDisk))
    }

    /// Whether a replica has responded, or a later incarnation of its node.
    fn has_responded(&self, replica: &NodeId, cluster: &ClusterState) -> bool {
        let has_same_name = |node: &Incarnation| cluster.names.get(node) == Some(&replica.name);
        self.responded.contains(&replica.incarnation)
            || self.successor_is_complete(replica).is_some()
            || self.responded.iter().any(has_same_name)
    }

    /// Whether a node is a replica, or a later incarnation with its disk.
    fn is_run_of(&self, node: Incarnation, replica: &NodeId) -> bool {
        let successor = self.successors.get(&replica.incarnation);
        node == replica.incarnation || successor.is_some_and(|(it, _)| *it == node)
    }

    /// Whether a replica has responded that has lost none of a set's commits. An empty set has made none.
    fn has_all_commits(&self, set: &ReplicaSet) -> bool {
        let is_intact = |replica: &NodeId| {
            self.responded.contains(&replica.incarnation)
                || self.successor_is_complete(replica) == Some(true)
        };
        set.replicas.is_empty() || set.replicas.iter().any(is_intact)
    }

    /// Whether no node can have later values for a slot than the claimant.
    fn is_complete(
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
                None => !cluster.may_miss_all_replicas(),
            };
            return is_new || is_disabled(Rule::UnknownSetWaits);
        };

        // A replica that has restarted without a complete disk may lack a lock that another one still has.
        let all_responded =
            || set.replicas.iter().all(|replica| self.has_responded(replica, cluster));
        let has_replica = self.has_all_commits(set) || all_responded();

        // The set may be outdated: a restarted node has forgotten later ones, whose replicas have later commits.
        let is_informed = |node: Incarnation| {
            self.informed.get(&slot).is_some_and(|informed| informed.contains(&node))
                || is_disabled(Rule::MajorityKnowsSet)
        };
        let is_latest = || {
            cluster.memberships.is_none()
                || cluster.is_majority(|node| is_responder(node) && is_informed(node))
                || all_responded() && cluster.is_unanimous(is_responder)
        };

        // When several members return, they and a former minority are a majority of the new members. None of them need
        // know the set that the former majority has registered.
        let spans_changes = || self.unheard_sets.is_empty() || cluster.is_unanimous(is_responder);

        has_replica && is_latest() && spans_changes()
    }

    /// Until when the owner that chose a set may still serve reads of values.
    fn leased_until(&self, set: &ReplicaSet) -> Millis {
        // Only the owner's own promise ends its lease. An owner that seems dead may be behind a firewall that sends resets,
        // and its reads would miss the next write.
        let owner = set.epoch.owner;
        if self.responded.contains(&owner) || is_disabled(Rule::WaitOutLease) {
            return Millis(0);
        }
        self.lease_deadlines.get(&owner).copied().unwrap_or_default()
    }

    /// The nodes that may have values which a slot is missing after an unclean failover.
    fn replicas_with_missing_values(
        &self,
        set: Option<&ReplicaSet>,
        is_complete: bool,
        cluster: &ClusterState,
    ) -> Vec<NodeId> {
        let Some(set) = set else {
            // All nodes have restarted, so any of the unreachable ones may be the replicas.
            let names = cluster.absent.iter().filter(|_| cluster.may_miss_all_replicas());
            let names = names.filter_map(|name| name.parse().ok()).take(MISSING_MAX);
            return names.map(|name| NodeId { name, incarnation: Incarnation(0) }).collect();
        };
        let newly_missing = self.missing(set, cluster).filter(|_| !is_complete);
        newly_missing.chain(&set.missing).take(MISSING_MAX).cloned().collect()
    }

    /// The replicas of a set that have not responded.
    fn missing<'a>(
        &'a self,
        set: &'a ReplicaSet,
        cluster: &'a ClusterState,
    ) -> impl Iterator<Item = &'a NodeId> {
        set.replicas.iter().filter(|replica| !self.has_responded(replica, cluster))
    }
}

impl Claims {
    /// The number of undecided slots that may be decided within seconds. The others wait for lost replicas, which must not
    /// keep new nodes from getting clients.
    pub(crate) fn recently_undecided(&self) -> usize {
        let recent = self.open.values().filter(|claim| claim.values.is_recent);
        recent.map(|claim| claim.values.undecided.len()).sum()
    }
}

impl NodeState {
    /// Whether a slot that has waited this long may give up its missing replicas.
    fn has_waited_for_replicas(&self, waited_ms: u64) -> bool {
        let wait_ms = match is_disabled(Rule::WaitForReplicas) {
            true => REJOIN_WINDOW_MS,
            false => self.memory.value_settings.replica_wait_ms,
        };

        // With `majority`, they may hold locks. With less than half of the members, they most likely still serve.
        self.cluster.memberships.is_none() && self.has_half_since.is_some() && waited_ms >= wait_ms
    }
}

impl Ownership {
    /// Lets the slots of a won claim serve their values, as far as the responses allow. `force`: all of them serve,
    /// even if that is an unclean failover.
    pub(super) fn decide_values(&mut self, number: u64, force: bool, now: Millis) {
        let Some(Claim { values, acceptors, won_at, .. }) = self.claims.open.get_mut(&number)
        else {
            return;
        };
        if won_at.is_some() {
            values
                .responded
                .extend(acceptors.iter().filter(|(_, it)| it.is_done()).map(|(node, _)| *node));
        }
        values.record_members(&self.node.cluster);

        let Some(won_at) = won_at else { return };
        values.is_recent = now.since(*won_at) <= REJOIN_WINDOW_MS;
        // Time in a minority doesn't count: while a partition heals, other nodes may return before the replicas.
        let waits_since = self.node.has_half_since.map(|since| since.max(*won_at));
        let own_wait_ms = waits_since.map_or(0, |since| now.since(since));
        let NodeState { cluster, departures, .. } = &self.node;
        let has_majority_rule = cluster.memberships.is_some();
        let misses_node = !cluster.absent.is_empty() || departures.has_lost_any(cluster);

        // A replica that still responds isn't missing, however long its data takes to arrive.
        let senders: Vec<Incarnation> = acceptors
            .iter()
            .filter(|(_, it)| !it.is_done() && now.since(it.heard_at) < REJOIN_WINDOW_MS)
            .map(|(node, _)| *node)
            .collect();
        let must_serve = force || is_disabled(Rule::NoValuesWhileIncomplete);

        // A successor that has heard from none of the last members would take their cluster for a new, empty one.
        let last_members = &mut self.learner.last_members;
        if last_members.iter().any(|member| values.has_responded(member, cluster)) {
            last_members.clear();
        }
        let may_be_new = last_members.is_empty();
        if must_serve || self.node.has_waited_for_replicas(own_wait_ms) {
            last_members.clear();
        }

        for slot in std::mem::take(&mut values.undecided) {
            // The slot may have been lost, or won again by a later claim.
            let Some(mut owned) = self.slots.owned(slot).filter(|it| it.state.won_at == *won_at)
            else {
                continue;
            };

            let waited_ms = self.node.registry.waited_ms(slot, now).max(own_wait_ms);
            let has_waited = self.node.has_waited_for_replicas(waited_ms);
            let NodeState { cluster, registry, pending, abandoned, parked, .. } = &mut self.node;
            let set = registry.get(slot).map(|known| &*known.set);
            let is_complete =
                (set.is_some() || may_be_new) && values.is_complete(slot, registry, cluster);
            let mut replicas = set.iter().flat_map(|set| &set.replicas);
            let is_overdue = has_waited
                && !replicas.any(|it| senders.iter().any(|node| values.is_run_of(*node, it)));
            // Without `partition = "majority"`, nodes that became unreachable recently may have kept serving with
            // another replica set.
            let is_early = !has_majority_rule && set.is_some() && owned.state.may_miss_data(now);
            if (is_early || !is_complete && !is_overdue) && !must_serve {
                values.undecided.insert(slot);
                let has_started = waits_since.is_some_and(|since| registry.start_wait(slot, since));
                if has_started || parked.has_requests(slot) {
                    pending.to_reconcile.insert(slot);
                }
                continue;
            }

            // Without this mark, a merge would discard the writes of a returning replica as uncommitted. If no set
            // is known, or all its replicas have lost writes, any missing node may have later ones.
            let has_all_commits = set.is_some_and(|set| values.has_all_commits(set));
            owned.state.values.is_unclean = !is_complete || !has_all_commits && misses_node;
            abandoned.remove(&slot);
            let mut missing = values.replicas_with_missing_values(set, is_complete, cluster);
            if !must_serve && are_still_missing(&mut missing, cluster) {
                abandoned.insert(slot, missing);
            }
            owned.state.values.loss = values.revocation_loss(slot, is_complete, registry, now);

            // A set that has served only caches isn't registered.
            owned.state.values.set = None;
            owned.state.values.source = match set {
                Some(set) => ValueSource::Replica { leased_until: values.leased_until(set) },
                None => ValueSource::Unregistered,
            };
            registry.end_wait(slot);
            if has_majority_rule || registry.is_active() || OwnedValues(&mut owned).has_values() {
                pending.to_reconcile.insert(slot);
            }
        }
    }

    /// Forces an unclean failover of all slots that wait for missing replicas, and stops reporting earlier ones.
    pub fn abandon_missing_values(&mut self, now: Millis) {
        for number in self.claims.open.keys().copied().collect::<Vec<_>>() {
            self.decide_values(number, true, now);
        }
        let NodeState { abandoned, pending, .. } = &mut self.node;
        pending.to_reconcile.extend(std::mem::take(abandoned).into_keys());
    }

    /// Accepts the tokens again that the owned slots refuse because they have lost revocations.
    pub fn abandon_lost_revocations(&mut self) {
        for mut owned in self.slots.all_owned() {
            owned.give_up_revocations(&mut self.node);
        }
    }

    /// The slots whose latest values are on missing nodes.
    pub fn missing_values(&self) -> MissingValues {
        let NodeState { cluster, registry, abandoned, .. } = &self.node;
        let is_reported = |slot: &Slot| registry.is_active() && self.slots.owns(*slot);
        let abandoned = abandoned.iter().filter(|(slot, _)| is_reported(slot));
        let replicas = abandoned.clone().flat_map(|(_, replicas)| replicas);
        let mut nodes: BTreeSet<&str> = replicas.map(|it| it.name.as_str()).collect();

        let mut waiting = 0;
        let mut has_unknown_replicas = false;
        for Claim { values, won_at, .. } in self.claims.open.values() {
            let is_waiting = |slot: &&Slot| {
                self.slots
                    .get(**slot)
                    .and_then(SlotState::owner)
                    .is_some_and(|it| Some(it.won_at) == *won_at)
            };
            for slot in values.undecided.iter().filter(is_waiting) {
                let set = registry.get(*slot).map(|known| &*known.set);
                // By default, a cluster that uses no values has no sets, and nothing to report.
                waiting += u32::from(registry.is_active() || cluster.memberships.is_some());
                let mut missing =
                    set.into_iter().flat_map(|it| values.missing(it, cluster)).peekable();
                has_unknown_replicas |= missing.peek().is_none();
                nodes.extend(missing.map(|it| it.name.as_str()));
            }
        }
        if has_unknown_replicas {
            nodes.extend(cluster.absent.iter().map(String::as_str));
            nodes.extend(self.learner.last_members.iter().map(|member| member.name.as_str()));
        }

        let nodes = nodes.into_iter().map(str::to_owned).collect();
        MissingValues { waiting, abandoned: abandoned.count() as u32, nodes }
    }
}
