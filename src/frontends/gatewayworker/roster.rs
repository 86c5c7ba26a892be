//! Tracks the standing of each node that serves GatewayWorker applications. Membership drops a silent node within a
//! second, but its clients may still be connected, and a PHP gateway would keep them. So a missing node is only
//! *suspected* at first. This module does no I/O and reads no clock.
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddrV4;
use std::time::Duration;

use tokio::time::Instant;

use crate::backup::{Cluster, ServingNode};
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::ids::{Incarnation, NodeName};

/// A node that is missing for this long has failed. If its process is known to have exited, it has failed at once.
pub(crate) const FAILURE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long messages are queued for a missing node. Linux gives up a TCP connection after about the same time.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// Maximum number of missing nodes to remember.
const MISSING_MAX: usize = 1_024;

/// How far other nodes still rely on a node. Until a node is live again, its standing only moves down this list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Standing {
    /// Membership lists it.
    Live,
    /// It is missing. Its clients count as online, and messages for them are queued.
    Suspected,
    /// Its clients count as offline. Messages are still queued, because it may return with its clients.
    Failed,
    /// It has left, was restarted, or has been missing for very long. Nothing is queued.
    Gone,
}

/// The live nodes, and those that were live earlier.
#[derive(Debug, Default)]
pub struct Roster {
    /// Its `dead` also has the nodes that were restarted.
    cluster: Cluster,
    missing: BTreeMap<Incarnation, MissingNode>,
    /// The known nodes that were restarted. Late gossip may list one as live again.
    replaced: BTreeSet<Incarnation>,
}

#[derive(Debug)]
struct MissingNode {
    address: SocketAddrV4,
    name: Option<NodeName>,
    since: Instant,
    standing: Standing,
    is_draining: bool,
    /// Whether its process was known to have exited within [`FAILURE_TIMEOUT`], so that its machine kept running.
    has_exited: bool,
}

impl Roster {
    /// Applies a change of membership.
    pub fn set_cluster(&mut self, cluster: Cluster, now: Instant) {
        let previous = std::mem::replace(&mut self.cluster, cluster);
        for (node, ServingNode { address, is_draining }) in previous.nodes {
            let name = previous.names.get(&node).cloned();
            // Nobody waits for a draining node. But it may only be cut off, with messages still to send.
            let standing = match is_draining {
                _ if is_disabled(Rule::KeepMissingGateway) => Standing::Gone,
                true => Standing::Failed,
                false => Standing::Suspected,
            };
            self.missing.insert(
                node,
                MissingNode { address, name, since: now, standing, is_draining, has_exited: false },
            );
        }
        self.missing.retain(|node, _| !self.cluster.nodes.contains_key(node));

        // An earlier run must not make its successor count as gone.
        self.replaced.retain(|node| {
            self.missing.contains_key(node) || self.cluster.names.contains_key(node)
        });
        let current = self.cluster.names.iter().filter(|(node, _)| !self.replaced.contains(node));
        let live_names: BTreeSet<&NodeName> = current.map(|(_, name)| name).collect();
        for (node, missing) in &mut self.missing {
            if missing.name.as_ref().is_some_and(|name| live_names.contains(name)) {
                self.cluster.dead.insert(*node);
                self.replaced.insert(*node);
                missing.standing = Standing::Gone;
            }
            if self.cluster.dead.contains(node) {
                missing.has_exited |= now - missing.since < FAILURE_TIMEOUT;
                // A firewall that rejects connections also looks like an exit.
                let standing = if missing.is_draining { Standing::Gone } else { Standing::Failed };
                missing.standing = missing.standing.max(standing);
            }
        }
        while self.missing.len() > MISSING_MAX
            && let Some((&oldest, _)) = self.missing.iter().min_by_key(|(_, it)| it.since)
        {
            self.missing.remove(&oldest);
        }
    }

    /// Advances the timers, and returns whether a standing has changed. Call it several times a second.
    pub fn poll(&mut self, now: Instant) -> bool {
        let mut changed = false;
        for missing in self.missing.values_mut() {
            let standing = match now - missing.since {
                time if time >= QUEUE_TIMEOUT => Standing::Gone,
                time if time >= FAILURE_TIMEOUT => Standing::Failed,
                _ => Standing::Suspected,
            };
            changed |= standing > missing.standing;
            missing.standing = missing.standing.max(standing);
        }
        changed
    }

    /// The current membership.
    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// An unknown node is gone.
    pub fn standing(&self, node: Incarnation) -> Standing {
        match self.cluster.nodes.contains_key(&node) {
            true => Standing::Live,
            false => self.missing.get(&node).map_or(Standing::Gone, |it| it.standing),
        }
    }

    /// The nodes with this standing or a better one, each with the address at which workers reach it.
    pub fn nodes(&self, worst: Standing) -> impl Iterator<Item = (Incarnation, SocketAddrV4)> {
        let live = self.cluster.nodes.iter().map(|(node, it)| (*node, it.address));
        let missing = self.missing.iter().filter(move |(_, it)| it.standing <= worst);
        live.chain(missing.map(|(node, it)| (*node, it.address)))
    }

    /// The addresses that the node at `local_address` advertises to workers. Workers on other machines can't reach a
    /// node at a loopback address.
    pub(crate) fn addresses(&self, local_address: SocketAddrV4) -> BTreeSet<SocketAddrV4> {
        let addresses = self.nodes(Standing::Suspected).map(|(_, address)| address);
        addresses.filter(|it| !it.ip().is_loopback() || local_address.ip().is_loopback()).collect()
    }

    /// `None` if the node is live or unknown.
    pub(crate) fn missing_since(&self, node: Incarnation) -> Option<Instant> {
        Some(self.missing.get(&node)?.since)
    }

    /// Whether a node's process has exited while its machine kept running.
    pub(crate) fn has_exited(&self, node: Incarnation) -> bool {
        self.missing.get(&node).is_some_and(|it| it.has_exited)
    }

    /// The live node that has the name of a missing one.
    pub(crate) fn successor(&self, node: Incarnation) -> Option<Incarnation> {
        let name = self.missing.get(&node)?.name.as_ref()?;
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
    fn a_silent_node_is_suspected_then_fails_and_may_return() {
        let now = Instant::now();
        let mut roster = after(cluster(&[1, 2]), cluster(&[1]), now);
        for (time, changes, standing) in [
            (FAILURE_TIMEOUT / 2, false, Standing::Suspected),
            (FAILURE_TIMEOUT, true, Standing::Failed),
            (QUEUE_TIMEOUT, true, Standing::Gone),
        ] {
            assert_eq!((roster.poll(now + time), roster.standing(OTHER)), (changes, standing));
        }
        roster.set_cluster(cluster(&[1, 2]), now + QUEUE_TIMEOUT);
        assert_eq!(roster.standing(OTHER), Standing::Live);
    }

    #[test]
    fn nothing_waits_for_a_node_that_has_exited_restarted_or_left() {
        let now = Instant::now();
        let killed =
            after(cluster(&[1, 2]), Cluster { dead: [OTHER].into(), ..cluster(&[1]) }, now);
        assert!(killed.standing(OTHER) == Standing::Failed && killed.has_exited(OTHER));
        let restarted = after(cluster(&[1, 2]), cluster(&[1, 12]), now);
        assert!(restarted.standing(OTHER) == Standing::Gone && restarted.has_exited(OTHER));
        assert_eq!(restarted.successor(OTHER), Some(Incarnation(12)));
        let mut draining = cluster(&[1, 2]);
        draining.nodes.entry(OTHER).and_modify(|node| node.is_draining = true);
        let mut left = after(draining, cluster(&[1]), now);
        assert_eq!(left.standing(OTHER), Standing::Failed, "it may only be cut off");
        left.set_cluster(Cluster { dead: [OTHER].into(), ..cluster(&[1]) }, now);
        assert_eq!(left.standing(OTHER), Standing::Gone);
        let mut rebooted = after(cluster(&[1, 2]), cluster(&[1]), now);
        rebooted.set_cluster(cluster(&[1, 12]), now + FAILURE_TIMEOUT);
        assert!(!rebooted.has_exited(OTHER));
    }

    #[test]
    fn an_earlier_run_that_is_listed_again_does_not_replace_its_successor() {
        let now = Instant::now();
        let mut roster = after(cluster(&[1, 2]), cluster(&[1, 12]), now);
        roster.set_cluster(cluster(&[1, 2]), now);
        assert_eq!(roster.standing(Incarnation(12)), Standing::Suspected);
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
