//! `partition = "majority"`: each node runs the production quorum logic, and gossips its stable memberships.
use std::collections::{BTreeMap, BTreeSet};

use orbweb_ownership::quorum::{Names, Quorum, QuorumObservation};
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::time::Millis;

use super::membership::{MemberInfo, State, leaving, node_id, view};
use super::{Node, SimEvent, World};

/// The quorum of one node.
#[derive(Default)]
pub(super) struct MajorityState {
    quorum: Quorum,
    /// The stable memberships of other nodes, as this node last received them.
    gossiped: BTreeMap<Incarnation, BTreeSet<Names>>,
    /// The seeds that aren't in the node's view.
    pub(super) absent: Vec<String>,
}

impl MajorityState {
    /// The stable memberships that the node's quorum uses.
    pub(super) fn memberships(&self) -> &BTreeSet<Names> {
        self.quorum.stable()
    }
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

    /// Whether `partition` lets a node serve that sees these members.
    pub(super) fn has_majority(
        &mut self,
        me: Incarnation,
        members: &[MemberInfo],
        stalled: bool,
    ) -> bool {
        if !self.config.majority {
            return true;
        }
        let reachable =
            members.iter().map(|it| it.id.incarnation).filter(|node| self.can_reach(me, *node));
        let updates: Vec<_> = reachable
            .map(|node| (node, self.nodes[&node].majority.quorum.stable().clone()))
            .collect();
        let Some(node) = self.nodes.get_mut(&me) else { return false };
        let MajorityState { quorum, gossiped, absent } = &mut node.majority;
        gossiped.extend(updates);
        let gossiped: Vec<_> = gossiped.iter().map(|(node, stable)| (*node, stable)).collect();
        let (view, leaving) = (&view(members), &leaving(members)[..]);
        let seeds = (0..self.config.nodes).filter(|seed| *seed != node.number);
        let seeds = seeds.map(|seed| node_id(seed, 0).name);
        let seeds = seeds.filter(|seed| view.members().iter().all(|it| it.id.name != *seed));
        *absent = seeds.map(|seed| seed.to_string()).collect();
        let missing_seeds = absent.len();
        let observation =
            QuorumObservation { me, stalled, view, leaving, missing_seeds, gossiped: &gossiped };
        quorum.observe(Millis(self.now), observation)
    }
}
