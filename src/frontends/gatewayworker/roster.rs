//! The roster of the nodes that serve GatewayWorker applications, with the addresses at which workers reach them. A
//! missing node's clients may still be connected, and a PHP gateway would keep them. This module does no I/O and reads
//! no clock.
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddrV4;
use std::time::Duration;

use tokio::time::Instant;

use crate::backup::Cluster;
use crate::mutant::{Rule, is_disabled};
pub use orbweb_members::roster::Standing;
use orbweb_members::roster::{self, Observation, Timeouts};
use orbweb_protocol::ids::Incarnation;

/// A node that is missing for this long has failed. If its process is known to have exited, it has failed at once.
pub(crate) const FAILURE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long messages are queued for a missing node. Linux gives up a TCP connection after about the same time.
pub(crate) const QUEUE_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// The live nodes, and those that were live earlier.
#[derive(Debug)]
pub struct Roster {
    /// Its `dead` also has the nodes that were restarted.
    cluster: Cluster,
    runs: roster::Roster<Instant>,
    /// The last address of each missing node.
    missing: BTreeMap<Incarnation, SocketAddrV4>,
}

impl Default for Roster {
    fn default() -> Self {
        let gone =
            if is_disabled(Rule::KeepMissingGateway) { Duration::ZERO } else { QUEUE_TIMEOUT };
        let runs = roster::Roster::new(Timeouts { failed: FAILURE_TIMEOUT.min(gone), gone });
        Self { cluster: Cluster::default(), runs, missing: BTreeMap::new() }
    }
}

impl Roster {
    /// Applies a change of membership.
    pub fn set_cluster(&mut self, cluster: Cluster, now: Instant) {
        let draining = cluster.nodes.iter().filter(|(_, it)| it.is_draining);
        let observation = Observation {
            live: &cluster.nodes.keys().copied().collect(),
            names: &cluster.names,
            draining: &draining.map(|(node, _)| *node).collect(),
            exited: &cluster.dead,
        };
        self.runs.observe(observation, now);

        let previous = std::mem::replace(&mut self.cluster, cluster);
        self.missing.extend(previous.nodes.iter().map(|(node, it)| (*node, it.address)));
        self.missing.retain(|node, _| self.runs.missing_since(*node).is_some());

        let has_restarted = |node: &Incarnation| {
            self.runs.is_replaced(*node) && self.runs.standing(*node) == Standing::Gone
        };
        self.cluster.dead.extend(self.missing.keys().copied().filter(has_restarted));
    }

    /// Advances the timers, and returns whether a standing has changed. Call it several times a second.
    pub fn poll(&mut self, now: Instant) -> bool {
        self.runs.poll(now)
    }

    /// The current membership.
    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// An unknown node is gone.
    pub fn standing(&self, node: Incarnation) -> Standing {
        self.runs.standing(node)
    }

    /// The nodes with this standing or a better one, each with the address at which workers reach it.
    pub fn nodes(&self, worst: Standing) -> impl Iterator<Item = (Incarnation, SocketAddrV4)> {
        let live = self.cluster.nodes.iter().map(|(node, it)| (*node, it.address));
        let missing = self.missing.iter().map(|(node, address)| (*node, *address));
        live.chain(missing.filter(move |(node, _)| self.standing(*node) <= worst))
    }

    /// The addresses that the node at `local_address` advertises to workers. Workers on other machines can't reach a
    /// node at a loopback address.
    pub(crate) fn addresses(&self, local_address: SocketAddrV4) -> BTreeSet<SocketAddrV4> {
        let addresses = self.nodes(Standing::Suspected).map(|(_, address)| address);
        addresses.filter(|it| !it.ip().is_loopback() || local_address.ip().is_loopback()).collect()
    }

    /// `None` if the node is live or unknown.
    pub(crate) fn missing_since(&self, node: Incarnation) -> Option<Instant> {
        self.runs.missing_since(node)
    }

    /// Whether a node's process has exited while its machine kept running.
    pub(crate) fn has_exited(&self, node: Incarnation) -> bool {
        self.runs.run(node).is_some_and(|run| run.has_exited)
    }

    /// The live node that has the name of a missing one.
    pub(crate) fn successor(&self, node: Incarnation) -> Option<Incarnation> {
        let run = self.runs.run(node).filter(|run| run.standing != Standing::Live)?;
        let name = run.name.as_ref()?;
        self.cluster.names.iter().find(|(_, it)| *it == name).map(|(node, _)| *node)
    }

    /// Whether a node that has been missing for very long, or was never known, is unlikely to matter any more.
    pub(crate) fn is_forgotten(&self, node: Incarnation, now: Instant) -> bool {
        self.standing(node) != Standing::Live
            && self.missing_since(node).is_none_or(|since| now - since >= QUEUE_TIMEOUT)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::backup::ServingNode;

    /// Nodes with one address. Those whose numbers end in the same digit have the same name.
    pub(crate) fn cluster(nodes: &[u128]) -> Cluster {
        let address = "127.0.0.1:1236".parse().expect("an address");
        let node = |it: &u128| (Incarnation(*it), ServingNode { address, is_draining: false });
        let name = |it: &u128| (Incarnation(*it), format!("n{}", it % 10).parse().expect("a name"));
        Cluster {
            nodes: nodes.iter().map(node).collect(),
            names: nodes.iter().map(name).collect(),
            joined: true,
            ..Cluster::default()
        }
    }

    const OTHER: Incarnation = Incarnation(2);

    fn after(before: Cluster, after: Cluster, now: Instant) -> Roster {
        let mut roster = Roster::default();
        roster.set_cluster(before, now);
        roster.set_cluster(after, now);
        roster
    }

    #[test]
    fn a_restarted_node_is_dead_and_has_a_successor() {
        let roster = after(cluster(&[1, 2]), cluster(&[1, 12]), Instant::now());
        assert_eq!(roster.cluster().dead, [OTHER].into());
        assert_eq!(roster.successor(OTHER), Some(Incarnation(12)));
        assert_eq!(roster.successor(Incarnation(12)), None);
    }

    #[test]
    fn workers_get_the_reachable_addresses_of_nodes_that_have_not_failed() {
        let [loopback, remote] =
            ["127.0.0.1:1236", "10.0.0.2:1236"].map(|it| it.parse().expect("an address"));
        let (mut both, now) = (cluster(&[1, 2]), Instant::now());
        both.nodes.entry(OTHER).and_modify(|node| node.address = remote);
        let mut roster = after(both, cluster(&[1]), now);
        assert_eq!(roster.addresses(loopback), [loopback, remote].into());
        assert_eq!(roster.addresses(remote), [remote].into());
        roster.poll(now + FAILURE_TIMEOUT);
        assert_eq!(roster.addresses(loopback), [loopback].into());
    }
}
