//! Tracks which nodes have the latest values of each slot, to find out when a fault has destroyed them all. Until then,
//! the values must be linearizable. In doubt it treats a replica as stale, so it never demands too much.
use std::collections::{BTreeMap, BTreeSet};

use orbweb_members::serving::Serving;
use orbweb_protocol::ids::{Incarnation, Slot};

use super::membership::State;
use super::nodes::Node;
use super::{SimEvent, World};
use simulator::linearizable::ValueHistory;

/// Interval at which the observer checks for new replicas.
const OBSERVE_INTERVAL_MS: u64 = 100;
/// A side that is too small must have stopped serving this long after a partition.
const STOPS_SERVING_MS: u64 = 3_000;

/// The observations of one slot. Nodes are identified by their numbers.
#[derive(Clone, Default, Debug)]
pub(crate) struct SlotObservation {
    /// Nodes that have all acknowledged values, in memory or on disk.
    up_to_date: BTreeSet<usize>,
    /// Nodes that may have some values.
    replicas: BTreeSet<usize>,
    /// The times at which the last up-to-date replica lost its data.
    losses: Vec<u64>,
    /// From this time on, values need not be linearizable: only stale replicas are left.
    weak_since: Option<u64>,
}

impl SlotObservation {
    /// Whether all up-to-date replicas lost their data at some time.
    pub(crate) fn was_lost(&self) -> bool {
        !self.losses.is_empty()
    }

    /// Whether values must behave like a single replica that has lost nothing.
    pub(crate) fn is_strict(&self) -> bool {
        self.weak_since.is_none() && !self.was_lost()
    }

    /// Checks that a history is linearizable for as long as that is guaranteed.
    pub(crate) fn check(&self, history: &ValueHistory) -> anyhow::Result<()> {
        let mut history = history.before(self.weak_since.unwrap_or(u64::MAX));
        for at in &self.losses {
            history.lose_all(*at);
        }
        history.check()
    }
}

/// The observations of a run.
#[derive(Default)]
pub(super) struct Observer {
    pub(super) slots: BTreeMap<Slot, SlotObservation>,
    /// When the partition last changed.
    pub(super) partitioned_at: u64,
    /// The first side that responded after all nodes had time to detect that change.
    serving_side: Option<usize>,
    /// Isolated nodes that saw at least two others before the partition.
    outnumbered: BTreeSet<Incarnation>,
    /// I15: the first response from a side that is too small to serve.
    pub(super) minority_served: Option<String>,
}

impl World {
    /// Records the replicas that owners have created.
    pub(super) fn observe_replicas(&mut self) {
        self.schedule(SimEvent::ObserveReplicas, OBSERVE_INTERVAL_MS.max(self.tick_ms));
        for slot in (0..self.config.slots).map(Slot) {
            let mut observation = self.observer.slots.remove(&slot).unwrap_or_default();
            observation.replicas.extend(self.replicas_of(slot));
            let owners: Vec<&Node> = self.latest_owners(slot).collect();
            for owner in owners {
                let inherits = observation.up_to_date.is_empty()
                    || self.sees_any_of(owner, &observation.up_to_date);
                let Some(replicas) = self.up_to_date_replicas(owner, slot).filter(|_| inherits)
                else {
                    continue;
                };
                observation.up_to_date = replicas.into_iter().collect();
            }
            self.observer.slots.insert(slot, observation);
        }
    }

    fn replicas_of(&self, slot: Slot) -> impl Iterator<Item = usize> {
        let nodes = self.nodes.values();
        nodes
            .filter(move |node| node.machine.ownership().slot_data(slot).is_some())
            .map(|it| it.number)
    }

    fn latest_owners(&self, slot: Slot) -> impl Iterator<Item = &Node> {
        let owners = self.nodes.values().filter(move |node| node.machine.ownership().owns(slot));
        owners.filter(move |owner| self.is_latest_owner(owner, slot))
    }

    /// Whether an owner is running, and no node on its side has promised the slot to a later owner.
    fn is_latest_owner(&self, owner: &Node, slot: Slot) -> bool {
        let promised = |node: &Node| node.machine.ownership().promised(slot);
        let mut side = self.nodes_on_side_of(owner);
        owner.paused.is_none() && side.all(|node| promised(node) <= promised(owner))
    }

    pub(super) fn nodes_on_side_of(&self, node: &Node) -> impl Iterator<Item = &Node> {
        let side = self.sides.side_of(node.number);
        self.nodes.values().filter(move |other| self.sides.side_of(other.number) == side)
    }

    /// The owner and its followers, if the followers are up to date.
    fn up_to_date_replicas(&self, owner: &Node, slot: Slot) -> Option<Vec<usize>> {
        let (me, ownership) = (owner.id.incarnation, owner.machine.ownership());
        let cluster = ownership.cluster_state();
        let is_preferred_owner = cluster.placement.preferred_owner(slot) == Some(me)
            && cluster.serving.is_allowed()
            && cluster.has_quorum;
        let report = ownership.replication_report();
        // An owner in the minority can copy a slot before it notices the partition, but can't register these replicas.
        let is_in_minority = 2 * self.nodes_on_side_of(owner).count() <= self.nodes.len();
        if !is_preferred_owner
            || report.repairable > 0
            || is_in_minority && report.under_replicated > 0
        {
            return None;
        }

        // The report also counts a former follower, which keeps its replica while its successor copies the slot.
        let has_slot = |node| node == me || ownership.current_replicas(slot).any(|it| it == node);
        if ownership.slot_data(slot).is_some() && !cluster.designated_replicas(slot).all(has_slot) {
            return None;
        }

        let replicas = cluster.designated_replicas(slot);
        replicas.map(|node| self.can_reach(me, node).then(|| self.nodes[&node].number)).collect()
    }

    /// Whether a node can reach one of these nodes, and has it as a member.
    fn sees_any_of(&self, viewer: &Node, numbers: &BTreeSet<usize>) -> bool {
        let mut reachable =
            viewer.members.keys().filter(|node| self.can_reach(viewer.id.incarnation, **node));
        reachable.any(|node| numbers.contains(&self.nodes[node].number))
    }

    /// Whether the values of a slot must behave like a single replica that has lost nothing.
    pub(super) fn is_strict(&self, slot: Slot) -> bool {
        self.observer.slots.get(&slot).is_none_or(SlotObservation::is_strict)
    }

    /// Whether all up-to-date replicas of a slot were observed to lose their data.
    pub(super) fn was_lost(&self, slot: Slot) -> bool {
        self.observer.slots.get(&slot).is_some_and(SlotObservation::was_lost)
    }

    /// Records that the partition has changed.
    pub(super) fn observe_partition(&mut self) {
        self.canaries.record_fault();
        let is_outnumbered = |node: &&Node| {
            let is_alone = self.nodes_on_side_of(node).count() == 1;
            let members =
                node.members.values().filter(|it| matches!(it.state, State::Joining | State::Up));
            is_alone && node.paused.is_none() && members.count() > 2
        };
        let outnumbered = self.nodes.values().filter(is_outnumbered);
        self.observer.outnumbered = outnumbered.map(|node| node.id.incarnation).collect();
        (self.observer.partitioned_at, self.observer.serving_side) = (self.now, None);
    }

    /// Records that a node has responded to a request about values. `committed` is false for a plain read.
    pub(super) fn observe_response(&mut self, reporter: Incarnation, slot: Slot, committed: bool) {
        if self.config.partitions {
            // A node that resumes passes on responses that it has received before it was cut off.
            let owner = self.responder.filter(|it| self.nodes.contains_key(it));
            self.observe_serving(owner.unwrap_or(reporter));
        }
        let (Some(node), Some(observation)) =
            (self.nodes.get(&reporter), self.observer.slots.get(&slot))
        else {
            return;
        };
        let side = self.sides.side_of(node.number);
        let sees_up_to_date = self.sees_any_of(node, &observation.up_to_date);
        let is_current =
            |node: &&Node| node.paused.is_none() && !self.is_former_replica(node, slot);
        let current = (committed && sees_up_to_date).then(|| {
            let nodes =
                self.nodes.values().filter(|it| observation.up_to_date.contains(&it.number));
            nodes
                .filter(|it| self.sides.side_of(it.number) == side)
                .filter(is_current)
                .map(|it| it.number)
                .collect()
        });
        let observation = self.observer.slots.entry(slot).or_default();
        if let Some(current) = current {
            observation.up_to_date = current;
        }
    }

    /// Whether a slot has moved away from a node, and its side has committed values since. A designated replica that
    /// misses a commit doesn't qualify: that would hide a fault of the replication.
    fn is_former_replica(&self, node: &Node, slot: Slot) -> bool {
        let owners =
            self.nodes_on_side_of(node).map(|it| it.machine.ownership()).filter(|it| it.owns(slot));
        // The node's own view may lag.
        let Some(owner) = owners.max_by_key(|it| it.promised(slot)) else { return false };
        if owner.cluster_state().designated_replicas(slot).any(|it| it == node.id.incarnation) {
            return false;
        }
        let replicas =
            self.nodes_on_side_of(node).filter_map(|it| it.machine.ownership().slot_data(slot));
        let committed = replicas.map(|data| data.values.committed()).max();
        let version =
            node.machine.ownership().slot_data(slot).and_then(|data| data.values.version());
        committed.is_some_and(|it| {
            it.index > version.map_or(0, |version| version.history.last(it.epoch))
        })
    }

    fn observe_serving(&mut self, server: Incarnation) {
        let Some(node) = self.nodes.get(&server) else { return };
        // A node may have restarted on its side since the partition began.
        let is_alone = self.nodes_on_side_of(node).count() == 1;
        let (side, observer) = (self.sides.side_of(node.number), &mut self.observer);
        if self.now < observer.partitioned_at + STOPS_SERVING_MS {
            return;
        }
        let is_second = *observer.serving_side.get_or_insert(side) != side;
        let is_lone = is_alone
            && observer.outnumbered.contains(&server)
            && node.serving == Some(Serving::Degraded);
        if is_second || is_lone {
            let how = if is_lone {
                "alone, with less than half of the nodes"
            } else {
                "on a second side of the partition"
            };
            let served = || format!("I15: at {} ms, {} serves {how}", self.now, node.id);
            observer.minority_served.get_or_insert_with(served);
        }
    }

    /// The nodes that have all acknowledged values of a slot.
    pub(super) fn up_to_date_nodes(&self, slot: Slot) -> BTreeSet<usize> {
        let observation = self.observer.slots.get(&slot).filter(|it| !it.was_lost());
        observation.map(|it| it.up_to_date.clone()).unwrap_or_default()
    }

    /// Records a power loss of nodes with an interval in `data_sync`. It may undo the last writes of any slot.
    pub(super) fn observe_unsynced_loss(&mut self) {
        for slot in (0..self.config.slots).map(Slot) {
            self.observer.slots.entry(slot).or_default().weak_since.get_or_insert(self.now);
        }
    }

    /// Records that a node has lost a part of its disk. The rest is a stale replica.
    pub(super) fn observe_damage(&mut self, number: usize) {
        for observation in self.observer.slots.values_mut() {
            observation.up_to_date.remove(&number);
            if observation.up_to_date.is_empty() {
                observation.losses.push(self.now);
                observation.weak_since.get_or_insert(self.now);
            }
        }
    }

    /// Records that a node has lost its memory, and has no disk or has lost that, too.
    pub(super) fn observe_wipe(&mut self, number: usize) {
        for slot in (0..self.config.slots).map(Slot) {
            let replicas: Vec<usize> = self.replicas_of(slot).collect();
            let Some(observation) = self.observer.slots.get_mut(&slot) else { continue };
            observation.up_to_date.remove(&number);
            observation.replicas.extend(replicas);
            observation.replicas.remove(&number);
            if observation.up_to_date.is_empty() {
                observation.losses.push(self.now);
                if !observation.replicas.is_empty() {
                    observation.weak_since.get_or_insert(self.now);
                }
            }
        }
    }
}
