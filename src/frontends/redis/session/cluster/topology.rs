//! The master and the replicas that a cluster client is told about. All nodes name the same master to one client:
//! commands in flight could overtake each other if the master changed whenever the client asks another node.
use std::net::SocketAddr;

use sha1::{Digest as _, Sha1};

use orbweb_config::HostPort;

/// The number of hash slots in Redis Cluster.
pub(super) const SLOTS: usize = 16_384;

/// The one shard of the emulated cluster.
pub(super) struct Topology {
    /// The master, and then the replicas. Never empty.
    pub(super) nodes: Vec<HostPort>,
    pub(super) local: HostPort,
}

impl Topology {
    /// The master is a node on the client's machine, if there is one. Otherwise rendezvous hashing spreads the client
    /// machines over the nodes.
    pub(super) fn new(
        local: HostPort,
        mut nodes: Vec<HostPort>,
        is_leaving: bool,
        client: Option<SocketAddr>,
    ) -> Self {
        let remote_ip = client.map(|it| it.ip().to_canonical()).filter(|ip| !ip.is_loopback());
        let client_host = remote_ip.map_or_else(|| local.host.clone(), |ip| ip.to_string());
        if !is_leaving || nodes.is_empty() {
            nodes.push(local.clone());
        }
        nodes.sort_by_cached_key(|node| {
            (node.host != client_host, sha1_hex(&format!("{client_host} {node}")))
        });
        // Nodes behind one load balancer advertise the same address.
        nodes.dedup();
        Self { nodes, local }
    }

    pub(super) fn master(&self) -> &HostPort {
        &self.nodes[0]
    }

    /// A line of `CLUSTER NODES`. There is no cluster bus, so its port is 0.
    pub(super) fn describe(&self, node: &HostPort) -> String {
        let myself = if *node == self.local { "myself," } else { "" };
        let start = format!("{} {}:{}@0 {myself}", node_id(node), node.host, node.port);
        match node == self.master() {
            true => format!("{start}master - 0 0 1 connected 0-{}", SLOTS - 1),
            false => format!("{start}slave {} 0 0 1 connected", node_id(self.master())),
        }
    }
}

/// 40 hexadecimal digits. Like the id of a Redis node, they stay the same after a restart.
pub(super) fn node_id(node: &HostPort) -> String {
    sha1_hex(&node.to_string())
}

fn sha1_hex(text: &str) -> String {
    Sha1::digest(text).iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn node(number: usize) -> HostPort {
        HostPort { host: format!("10.0.0.{number}"), port: 6380 }
    }

    /// The master that one of the nodes 1 to 3 names to a client.
    fn master(asked: usize, is_leaving: bool, client: &str) -> HostPort {
        let peers = (1..=3).filter(|number| *number != asked).map(node).collect();
        Topology::new(node(asked), peers, is_leaving, client.parse().ok()).master().clone()
    }

    #[test]
    fn all_nodes_name_the_same_master_to_a_client_and_spread_the_clients() {
        let mut hosts = BTreeSet::new();
        for client in 1..=30 {
            let named = [1, 2, 3].map(|it| master(it, false, &format!("10.0.1.{client}:{it}")));
            assert!(named.iter().all(|it| *it == named[0]), "{named:?}");
            hosts.insert(named[0].host.clone());
        }
        assert_eq!(hosts.len(), 3);
    }

    #[test]
    fn the_master_is_the_node_on_the_machine_of_the_client_unless_it_leaves() {
        for client in ["10.0.0.2:9", "[::ffff:10.0.0.2]:9", "127.0.0.1:9", "unix"] {
            assert_eq!(master(2, false, client), node(2), "{client}");
            assert_ne!(master(2, true, client), node(2), "{client}");
        }
        assert_eq!(master(1, false, "10.0.0.2:9"), node(2));
    }

    #[test]
    fn an_address_is_listed_once_even_if_its_node_is_the_last_to_leave() {
        assert_eq!(Topology::new(node(1), vec![node(1); 2], false, None).nodes, [node(1)]);
        assert_eq!(Topology::new(node(1), Vec::new(), true, None).nodes, [node(1)]);
    }
}
