//! `partition = "majority"`: each node runs the production quorum logic, and gossips its membership.
use std::collections::{BTreeMap, BTreeSet};

use orbweb_delivery::event::Event;
use orbweb_ownership::quorum::{Membership, Names, Peer, Quorum, QuorumObservation, QuorumState};
use orbweb_ownership::replay::RecoveredState;
use orbweb_ownership::view::View;
use orbweb_protocol::ids::{Incarnation, NodeId, NodeName};
use orbweb_protocol::time::Millis;

use super::membership::{MemberInfo, State, node_id, view};
use super::{Node, SimEvent, World};

/// The quorum of one node.
#[derive(Default)]
pub(super) struct MajorityState {
    pub(super) quorum: Quorum,
    /// The states of other nodes, as this node last received them.
    gossiped: BTreeMap<Incarnation, QuorumState>,
    /// The sets of which the node needs a majority.
    pub(super) sets: BTreeSet<Names>,
    /// The seeds that aren't in the node's view.
    missing_seeds: Vec<String>,
    /// The members on the node's disk that it hasn't seen since the whole cluster went down.
    pub(super) unseen: BTreeSet<NodeName>,
    /// The membership of the last write, whose sync may not have ended.
    pub(super) written: Option<Membership>,
}

impl MajorityState {
    /// The nodes that may have values which the live ones lack.
    pub(super) fn absent(&self) -> Vec<String> {
        self.missing_seeds
            .iter()
            .cloned()
            .chain(self.unseen.iter().map(NodeName::to_string))
            .collect()
    }
}

fn peers(nodes: &[(NodeId, QuorumState)]) -> Vec<Peer<'_>> {
    nodes.iter().map(|(id, state)| Peer { id, is_leaving: false, state }).collect()
}

impl World {
    /// Slots wait forever for a replica whose node has left the cluster. Like an operator, this starts the nodes that
    /// the status names, and the absent seeds. A seed that is leaving counts as absent, and may itself wait for these
    /// slots. It exits first, as a real node does at `drain_timeout`.
    pub(super) fn restart_awaited_nodes(&mut self) {
        let reports = self.nodes.values().map(|node| node.machine.ownership().missing_values());
        let reports: Vec<_> = reports.filter(|report| report.waiting > 0).collect();
        if !self.config.majority || reports.is_empty() {
            return;
        }
        let is_named = |number: usize| {
            let name = node_id(number, 0).name.to_string();
            reports.iter().any(|report| report.nodes.contains(&name))
        };
        let is_stuck = |node: &&Node| {
            node.state == State::Leaving
                && is_named(node.number)
                && node.machine.ownership().roles().owned == 0
        };
        let stuck = self.nodes.values().filter(is_stuck).map(|node| node.id.incarnation);
        for node in stuck.collect::<Vec<_>>() {
            self.log(format_args!("{node:?} reaches its drain timeout"));
            self.remove_node(node);
        }
        // Nodes that joined during the run have numbers above those of the seeds.
        for number in 0..self.config.nodes + self.nodes.len() + self.dead.len() {
            if number < self.config.nodes || is_named(number) {
                self.schedule(SimEvent::Restart(number), 0);
            }
        }
    }

    /// The quorum with which a node starts.
    pub(super) fn new_quorum(&self, number: usize, disk: Option<&RecoveredState>) -> Quorum {
        let quorum = Quorum::new(self.config.one_seed.then_some(self.config.nodes));
        match disk {
            Some(disk) => quorum.with_disk(
                disk.members.membership.clone(),
                self.disks.originals.get(&number).map(|original| {
                    orbweb_ownership::quorum::NameHash::of(&node_id(*original, 0).name)
                }),
            ),
            None => quorum,
        }
    }

    /// The nodes that satisfy the predicate, including those that still wait with their disks.
    fn quorum_states(&self, is_included: impl Fn(usize) -> bool) -> Vec<(NodeId, QuorumState)> {
        let running =
            self.nodes.values().filter(|node| is_included(node.number) && node.paused.is_none());
        let running = running.map(|node| (node.id.clone(), node.majority.quorum.state().clone()));
        let waiting = self.power.waiting_disks().filter(|(number, _)| is_included(*number));
        let state = |(number, disk)| {
            (node_id(number, number as u128), self.new_quorum(number, Some(disk)).state().clone())
        };
        running.chain(waiting.map(state)).collect()
    }

    /// Whether the nodes that a waiting node reaches will have a majority, if any of them remembers a membership.
    pub(super) fn has_live_majority(&self, number: usize, disk: &RecoveredState) -> Option<bool> {
        let states =
            self.quorum_states(|other| self.sides.side_of(other) == self.sides.side_of(number));
        let (me, view, live) = (Incarnation(number as u128), &View::default(), &peers(&states));
        let observation = QuorumObservation { me, stalled: false, view, live, missing_seeds: 0 };
        self.new_quorum(number, Some(disk)).observe(Millis(self.now), observation).is_live
    }

    /// Takes the next step of `orbweb recover`: changes the membership, or once the nodes serve, gives up missing values.
    pub(super) fn recover_cluster(&mut self) -> anyhow::Result<()> {
        self.log("an operator recovers the cluster");
        if self.nodes.values().any(|node| node.serving.is_some_and(|it| it.is_allowed())) {
            let nodes: Vec<_> = self.nodes.keys().copied().collect();
            return nodes
                .into_iter()
                .try_for_each(|node| self.dispatch(node, Event::AbandonValues));
        }
        let states = self.quorum_states(|_| true);
        let names: BTreeSet<NodeName> = states.iter().map(|(id, _)| id.name.clone()).collect();
        let mut recovered = Quorum::default();
        recovered.recover(&peers(&states));
        for node in self.nodes.values_mut() {
            node.majority.quorum.recover(&peers(&states));
            node.majority.unseen.clear();
            node.gate.restore(names.clone());
        }
        for members in self.power.waiting_members() {
            (members.last_known, members.stable) = (names.iter().cloned().collect(), Vec::new());
            members.membership.clone_from(&recovered.state().membership);
        }
        Ok(())
    }

    /// With `partition = "majority"`, whether a node that sees these members may serve.
    pub(super) fn has_majority(
        &mut self,
        me: Incarnation,
        members: &[MemberInfo],
        stalled: bool,
    ) -> Option<bool> {
        let live = || members.iter().filter(|it| it.state != State::Dead);
        self.nodes
            .get_mut(&me)?
            .majority
            .unseen
            .retain(|name| live().all(|it| it.id.name != *name));
        if !self.config.majority {
            return None;
        }
        let reachable =
            members.iter().map(|it| it.id.incarnation).filter(|node| self.can_reach(me, *node));
        let updates: Vec<_> = reachable
            .map(|node| (node, self.nodes[&node].majority.quorum.state().clone()))
            .collect();
        let node = self.nodes.get_mut(&me)?;
        let MajorityState { quorum, gossiped, sets, missing_seeds, .. } = &mut node.majority;
        gossiped.extend(updates);
        let unknown = QuorumState::default();
        let live = live().map(|it| Peer {
            id: &it.id,
            is_leaving: it.state == State::Leaving,
            state: gossiped.get(&it.id.incarnation).unwrap_or(&unknown),
        });
        let (view, live) = (&view(members), &live.collect::<Vec<_>>());
        let seeds =
            (0..self.config.nodes).filter(|seed| *seed != node.number && !self.config.one_seed);
        let seeds = seeds.map(|seed| node_id(seed, 0).name);
        let seeds = seeds.filter(|seed| view.members().iter().all(|it| it.id.name != *seed));
        *missing_seeds = seeds.map(|seed| seed.to_string()).collect();
        let missing_seeds = missing_seeds.len();
        let observation = QuorumObservation { me, stalled, view, live, missing_seeds };
        let majority = quorum.observe(Millis(self.now), observation);
        *sets = majority.sets;
        Some(majority.is_present)
    }
}
