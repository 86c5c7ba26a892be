//! Observes which promises apply to the values of each slot in a run with splits: which parts serve, and whether a node
//! with all acknowledged values is among them. In doubt it takes a node for no holder, so it never demands too much.
use std::collections::{BTreeMap, BTreeSet};

use orbweb::ownership::serving::Serving;
use orbweb::protocol::ids::{Incarnation, Slot};

use super::nodes::Node;
use super::{SimEvent, World};
use crate::checkers::linearizable::ValueHistory;
use crate::membership::State;

/// How often the observer looks for copies that were made.
const OBSERVE_INTERVAL_MS: u64 = 100;
/// So long after a split, a part that is too small has stopped serving.
const STOPS_SERVING_MS: u64 = 3_000;

/// The observations of one slot. Nodes are named by their numbers.
#[derive(Clone, Default, Debug)]
pub(crate) struct SlotObservation {
    /// Nodes that have all acknowledged values, in memory or on disk.
    up_to_date: BTreeSet<usize>,
    /// Nodes that may have some values.
    replicas: BTreeSet<usize>,
    /// The times when the last holder lost its data.
    losses: Vec<u64>,
    /// From this time on, values needn't be linearizable: two parts have served, or one without a holder, or
    /// only outdated copies are left.
    weak_since: Option<u64>,
}

impl SlotObservation {
    /// Whether all holders lost their data at some time.
    pub(crate) fn was_lost(&self) -> bool {
        !self.losses.is_empty()
    }

    /// Whether values must behave as one copy that has lost nothing.
    pub(crate) fn is_strict(&self) -> bool {
        self.weak_since.is_none() && !self.was_lost()
    }

    /// Checks that a history is linearizable for as long as that is promised.
    pub(crate) fn check(&self, history: &ValueHistory) -> anyhow::Result<()> {
        let mut history = history.before(self.weak_since.unwrap_or(u64::MAX));
        self.losses.iter().for_each(|at| history.lose_all(*at));
        history.check()
    }
}

/// See the module.
#[derive(Default)]
pub(super) struct Observer {
    pub(super) slots: BTreeMap<Slot, SlotObservation>,
    /// When the parts of the network last changed.
    partitioned_at: u64,
    /// The first part that answered after all nodes had time to notice that.
    serving_side: Option<usize>,
    /// Nodes that are cut off alone, and saw at least two others until then.
    outnumbered: BTreeSet<Incarnation>,
    /// I15: the first answer of a part that is too small to serve.
    pub(super) minority_served: Option<String>,
}

impl World {
    /// Notes the copies that owners have made.
    pub(super) fn observe_replicas(&mut self) {
        self.schedule(SimEvent::ObserveReplicas, OBSERVE_INTERVAL_MS.max(self.tick_ms));
        for slot in (0..self.config.slots).map(Slot) {
            let mut observation = self.observer.slots.remove(&slot).unwrap_or_default();
            observation.replicas.extend(self.replicas_of(slot));
            let owners = self.nodes.values().filter(|node| node.machine.ownership().owns(slot));
            let owners: Vec<&Node> =
                owners.filter(|owner| self.is_latest_owner(owner, slot)).collect();
            let serving = owners.iter().filter(|owner| self.serves(owner)).count();
            let may_be_stale =
                owners.iter().any(|owner| self.serves_stale_values(owner, &observation));
            if may_be_stale || serving > 1 && !self.config.majority {
                observation.weak_since.get_or_insert(self.now);
            }
            for owner in owners {
                let inherits = observation.up_to_date.is_empty()
                    || self.sees_any_of(owner, &observation.up_to_date);
                let Some(replicas) = self.up_to_date_replicas(owner, slot).filter(|_| inherits)
                else {
                    continue;
                };
                let side = self.sides.side_of(owner.number);
                // Only with the default can another part have a history of its own.
                observation
                    .up_to_date
                    .retain(|it| !self.config.majority && self.sides.side_of(*it) != side);
                observation.up_to_date.extend(replicas);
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

    /// Whether an owner runs, and no node of its part has promised the slot to a later one.
    fn is_latest_owner(&self, owner: &Node, slot: Slot) -> bool {
        let promised = |node: &Node| node.machine.ownership().promised(slot);
        let mut side = self.nodes_on_side_of(owner);
        owner.paused.is_none() && side.all(|node| promised(node) <= promised(owner))
    }

    fn nodes_on_side_of(&self, node: &Node) -> impl Iterator<Item = &Node> {
        let side = self.sides.side_of(node.number);
        self.nodes.values().filter(move |other| self.sides.side_of(other.number) == side)
    }

    fn serves(&self, node: &Node) -> bool {
        match node.serving {
            // A part that can't commit doesn't serve, though it answers reads until its lease ends.
            Some(Serving::Full) => self.nodes_on_side_of(node).count() >= self.config.copies.into(),
            told => told.is_some_and(Serving::is_allowed),
        }
    }

    fn serves_stale_values(&self, node: &Node, observation: &SlotObservation) -> bool {
        self.serves(node) && self.may_miss_values(node, observation)
    }

    /// Whether a node sees no holder, and may go on all the same. Only the default allows that.
    fn may_miss_values(&self, node: &Node, observation: &SlotObservation) -> bool {
        let starts_empty = observation.up_to_date.is_empty() && !self.sides.is_partitioned();
        !self.config.majority && !starts_empty && !self.sees_any_of(node, &observation.up_to_date)
    }

    /// The owner and its followers, if they have all that it has.
    fn up_to_date_replicas(&self, owner: &Node, slot: Slot) -> Option<Vec<usize>> {
        let (me, ownership) = (owner.id.incarnation, owner.machine.ownership());
        let cluster = ownership.cluster_state();
        let is_preferred_owner =
            cluster.placement.preferred_owner(slot) == Some(me) && cluster.serving.is_allowed();
        if !is_preferred_owner || ownership.replication_report().repairable > 0 {
            return None;
        }
        let replicas = cluster.placement.preference_list(slot).take(cluster.copies.into());
        replicas.map(|node| self.can_reach(me, node).then(|| self.nodes[&node].number)).collect()
    }

    /// Whether a node hears one of these nodes, and knows that.
    fn sees_any_of(&self, viewer: &Node, numbers: &BTreeSet<usize>) -> bool {
        let mut reachable =
            viewer.members.keys().filter(|node| self.can_reach(viewer.id.incarnation, **node));
        reachable.any(|node| numbers.contains(&self.nodes[node].number))
    }

    /// Whether the values of a slot must behave as one copy that has lost nothing.
    pub(super) fn is_strict(&self, slot: Slot) -> bool {
        self.config.scenario.is_strict()
            && self.observer.slots.get(&slot).is_none_or(SlotObservation::is_strict)
    }

    /// Whether all holders of a slot were seen to lose their data.
    pub(super) fn was_lost(&self, slot: Slot) -> bool {
        self.observer.slots.get(&slot).is_some_and(SlotObservation::was_lost)
    }

    /// Notes that a node has won slots. Nodes that find each other before they find a holder are a part for a moment.
    pub(super) fn observe_claim_won(&mut self, reporter: Incarnation) {
        let Some(node) = self.nodes.get(&reporter) else { return };
        let owned =
            self.observer.slots.iter().filter(|(slot, _)| node.machine.ownership().owns(**slot));
        let stale = owned.filter(|(_, observation)| self.may_miss_values(node, observation));
        for slot in stale.map(|(slot, _)| *slot).collect::<Vec<_>>() {
            self.observer.slots.entry(slot).or_default().weak_since.get_or_insert(self.now);
        }
    }

    /// Notes that the parts of the network have changed.
    pub(super) fn observe_partition(&mut self) {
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

    /// Notes that a node has answered a request about values. `committed`: the request was no mere read.
    pub(super) fn observe_response(&mut self, reporter: Incarnation, slot: Slot, committed: bool) {
        if self.config.partitions {
            self.observe_serving(reporter);
        }
        let (Some(node), Some(observation)) =
            (self.nodes.get(&reporter), self.observer.slots.get(&slot))
        else {
            return;
        };
        let side = self.sides.side_of(node.number);
        let sees_up_to_date = self.sees_any_of(node, &observation.up_to_date);
        // The owner may begin to serve a moment before the gateway does.
        let side_serves = self.nodes_on_side_of(node).any(|it| self.serves(it));
        let is_weak = side_serves && self.may_miss_values(node, observation);
        let observation = self.observer.slots.entry(slot).or_default();
        if is_weak {
            observation.weak_since.get_or_insert(self.now);
        }
        if committed && sees_up_to_date {
            let reachable = self.nodes.values().filter(|it| it.paused.is_none());
            let reachable: Vec<usize> = reachable.map(|it| it.number).collect();
            observation
                .up_to_date
                .retain(|it| self.sides.side_of(*it) == side && reachable.contains(it));
        }
    }

    fn observe_serving(&mut self, reporter: Incarnation) {
        let Some(node) = self.nodes.get(&reporter) else { return };
        let (side, observer) = (self.sides.side_of(node.number), &mut self.observer);
        if self.now < observer.partitioned_at + STOPS_SERVING_MS {
            return;
        }
        let is_second = *observer.serving_side.get_or_insert(side) != side && self.config.majority;
        let is_lone =
            observer.outnumbered.contains(&reporter) && node.serving == Some(Serving::Degraded);
        if is_second || is_lone {
            let how = if is_lone { "alone, with less than half" } else { "in a second part" };
            let served = || format!("I15: at {} ms, {} serves {how}", self.now, node.id);
            observer.minority_served.get_or_insert_with(served);
        }
    }

    /// Notes that a node has lost its memory, and has no disk or has lost it, too.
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
