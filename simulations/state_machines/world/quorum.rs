//! Each node runs the production [`Quorum`], and gossips its state.
use std::collections::BTreeMap;

use orbweb_delivery::event::Event;
use orbweb_members::quorum::{Membership, Observation, Peer, Phase, Quorum, QuorumState, Verdict};
use orbweb_members::serving::Policy;
use orbweb_members::view::View;
use orbweb_protocol::ids::{Incarnation, NodeId, NodeName};
use orbweb_protocol::time::Millis;
use orbweb_slots::replay::RecoveredState;

use super::membership::{MemberInfo, State, node_id, replication_factor, view};
use super::{Node, SimEvent, World};

/// The quorum of one node.
#[derive(Default)]
pub(super) struct NodeQuorum {
    pub(super) quorum: Quorum,
    pub(super) verdict: Verdict,
    /// The states of other nodes, as this node last received them.
    gossiped: BTreeMap<Incarnation, QuorumState>,
    /// The seeds that aren't in the node's view.
    missing_seeds: Vec<NodeName>,
    /// The membership of the last write, whose sync may not have ended.
    pub(super) written: Option<Membership>,
}

impl NodeQuorum {
    pub(super) fn new(quorum: Quorum) -> Self {
        Self { quorum, ..Self::default() }
    }

    /// The nodes that may have values which the live ones lack.
    pub(super) fn absent(&self) -> Vec<String> {
        self.missing_seeds.iter().chain(&self.verdict.unseen).map(NodeName::to_string).collect()
    }
}

fn peers(nodes: &[(NodeId, QuorumState)]) -> Vec<Peer<'_>> {
    nodes.iter().map(|(id, state)| Peer { id, phase: Phase::Recovering, state }).collect()
}

impl World {
    /// Slots wait forever for a replica whose node has left the cluster. Like an operator, this starts the nodes that
    /// the status names, and the absent seeds. A seed that is leaving counts as absent, and may itself wait for these
    /// slots. It exits first, as a real node does at `drain_timeout`.
    pub(super) fn restart_awaited_nodes(&mut self) {
        let reports = self.nodes.values().map(|node| node.machine.ownership().missing_values());
        let reports: Vec<_> = reports.filter(|report| report.waiting > 0).collect();
        if reports.is_empty() {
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
        let bootstrap_expect = self.config.one_seed.then_some(self.config.nodes);
        let quorum = Quorum::new(Policy {
            needs_majority: self.config.majority,
            bootstrap_expect,
            ..Policy::default()
        });
        let former_name =
            self.disks.originals.get(&number).map(|original| node_id(*original, 0).name);
        match disk {
            Some(disk) => {
                quorum.with_disk(&disk.members.membership, disk.members.all(), former_name.as_ref())
            }
            None => quorum,
        }
    }

    /// The nodes that satisfy the predicate, including those that still wait with their disks.
    fn quorum_states(&self, is_included: impl Fn(usize) -> bool) -> Vec<(NodeId, QuorumState)> {
        let running =
            self.nodes.values().filter(|node| is_included(node.number) && node.paused.is_none());
        let running = running.map(|node| (node.id.clone(), node.membership.quorum.state()));
        let waiting = self.power.waiting.iter().filter(|(number, _)| is_included(**number));
        running
            .chain(
                waiting
                    .map(|(&number, node)| (node_id(number, number as u128), node.quorum.state())),
            )
            .collect()
    }

    /// The verdict of a node that waits with its disk.
    pub(super) fn verdict_at_start(&self, number: usize) -> Verdict {
        let states =
            self.quorum_states(|other| self.sides.side_of(other) == self.sides.side_of(number));
        let observation = Observation {
            me: Incarnation(number as u128),
            stalled: false,
            copies: self.config.copies,
            view: &View::default(),
            live: &peers(&states),
            has_seeds: true,
            missing_seeds: 0,
        };
        self.power.waiting[&number].quorum.clone().observe(Millis(self.now), observation)
    }

    /// Takes the next step of `orbweb recover`: changes the membership, or once the nodes have a quorum, gives up missing values.
    pub(super) fn recover_cluster(&mut self) -> anyhow::Result<()> {
        self.log("an operator recovers the cluster");
        if self.nodes.values().any(|node| node.machine.ownership().cluster_state().has_quorum) {
            let nodes: Vec<_> = self.nodes.keys().copied().collect();
            return nodes
                .into_iter()
                .try_for_each(|node| self.dispatch(node, Event::AbandonValues));
        }
        let states = self.quorum_states(|_| true);
        let running = self.nodes.values_mut().map(|node| &mut node.membership.quorum);
        for quorum in running.chain(self.power.waiting.values_mut().map(|node| &mut node.quorum)) {
            quorum.recover(&peers(&states));
        }
        Ok(())
    }

    /// Updates the verdict of a node that sees these members.
    pub(super) fn count_members(&mut self, me: Incarnation, members: &[MemberInfo], stalled: bool) {
        let reachable =
            members.iter().map(|it| it.id.incarnation).filter(|node| self.can_reach(me, *node));
        let updates: Vec<_> =
            reachable.map(|node| (node, self.nodes[&node].membership.quorum.state())).collect();
        let Some(node) = self.nodes.get_mut(&me) else { return };
        let NodeQuorum { quorum, verdict, gossiped, missing_seeds, .. } = &mut node.membership;
        gossiped.extend(updates);

        let view = &view(members);
        if !self.config.one_seed {
            let seeds = (0..self.config.nodes)
                .filter(|seed| *seed != node.number)
                .map(|seed| node_id(seed, 0).name);
            *missing_seeds =
                seeds.filter(|seed| view.members().iter().all(|it| it.id.name != *seed)).collect();
        }

        let unknown = QuorumState::default();
        let live = members.iter().filter_map(|member| {
            let phase = match member.state {
                State::Joining => Phase::Joining,
                State::Resuming | State::Up => Phase::Up,
                State::Leaving => Phase::Leaving,
                State::Dead => return None,
            };
            Some(Peer {
                id: &member.id,
                phase,
                state: gossiped.get(&member.id.incarnation).unwrap_or(&unknown),
            })
        });
        let observation = Observation {
            me,
            stalled,
            copies: replication_factor(members),
            view,
            live: &live.collect::<Vec<_>>(),
            has_seeds: node.seeded,
            missing_seeds: missing_seeds.len(),
        };
        let previous = std::mem::replace(verdict, quorum.observe(Millis(self.now), observation));

        if (previous.decision, previous.has_quorum, &previous.members)
            != (verdict.decision, verdict.has_quorum, &verdict.members)
        {
            let sizes = Vec::from_iter(verdict.members.sets.iter().map(Vec::len));
            let decision = (verdict.decision, verdict.has_quorum);
            self.log(format_args!("{me:?} decides {decision:?} with sets of {sizes:?} members"));
        }
    }
}
