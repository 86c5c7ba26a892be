//! Tests of the policy in simulated clusters behind several kinds of load balancers.
use super::*;
use orbweb_protocol::ids::{Incarnation, NodeId};

/// How the load balancer routes a reconnecting client.
#[derive(Clone, Copy, Debug)]
enum Balancer {
    /// To each node in turn.
    RoundRobin,
    /// To the node with the fewest clients.
    LeastConnections,
    /// To its previous node.
    Sticky,
}

/// A simulated cluster behind a load balancer. The vectors have one entry per node.
struct Cluster {
    clients: Vec<u64>,
    moved: Vec<u64>,
    policies: Vec<RebalancePolicy>,
    view: u64,
    balancer: Balancer,
    next_node: usize,
}

impl Cluster {
    fn new(clients: &[u64], balancer: Balancer) -> Self {
        let nodes = clients.len();
        let policies = clients.iter().map(|_| RebalancePolicy::default()).collect();
        Self {
            clients: clients.into(),
            moved: vec![0; nodes],
            policies,
            view: 1,
            balancer,
            next_node: 0,
        }
    }

    fn distribution(&self, node: usize) -> Distribution {
        Distribution {
            view: self.view,
            nodes: self.clients.len() as u64,
            local: self.clients[node],
            total: self.clients.iter().sum(),
            is_most_loaded: self.clients.iter().all(|&clients| clients <= self.clients[node]),
            moved: self.moved[node],
        }
    }

    /// Runs all nodes for this many ticks and applies their decisions. Returns the number of moved clients.
    fn run(&mut self, ticks: u32) -> u64 {
        let before: u64 = self.moved.iter().sum();
        for _ in 0..ticks {
            let distributions: Vec<_> =
                (0..self.clients.len()).map(|node| self.distribution(node)).collect();
            for (node, distribution) in distributions.into_iter().enumerate() {
                if let RebalanceAction::Move { clients, .. } =
                    self.policies[node].observe(Some(distribution))
                {
                    for _ in 0..clients {
                        self.reconnect(node);
                    }
                }
            }
        }
        self.moved.iter().sum::<u64>() - before
    }

    fn reconnect(&mut self, from: usize) {
        self.clients[from] -= 1;
        self.moved[from] += 1;
        self.next_node = (self.next_node + 1) % self.clients.len();
        let fewest = (0..self.clients.len()).min_by_key(|&node| self.clients[node]);
        let to = match self.balancer {
            Balancer::RoundRobin => self.next_node,
            Balancer::LeastConnections => fewest.expect("a node"),
            Balancer::Sticky => from,
        };
        self.clients[to] += 1;
    }
}

#[test]
fn clients_spread_after_a_rolling_restart_and_then_stay() {
    for balancer in [Balancer::RoundRobin, Balancer::LeastConnections] {
        for clients in [vec![0, 0, 300], vec![150, 150, 0], vec![0, 5_000, 4_000, 3_000]] {
            let mut cluster = Cluster::new(&clients, balancer);
            let average = clients.iter().sum::<u64>() / clients.len() as u64;
            let moved = cluster.run(200);
            let max = *cluster.clients.iter().max().expect("a node");
            assert!(max <= average + (average / 4).max(25), "{balancer:?}: {:?}", cluster.clients);
            assert!(moved <= 2 * clients.iter().sum::<u64>(), "{moved} moved of {clients:?}");
            assert_eq!(cluster.run(1_000), 0, "{balancer:?}: {:?}", cluster.clients);
        }
    }
}

#[test]
fn a_distribution_requires_that_all_nodes_serve() {
    let report = |connections: u64| {
        let incarnation = Incarnation(connections.into());
        let id = NodeId { name: "n".parse().expect("a name"), incarnation };
        NodeReport {
            state: NodeState::Up,
            serving: ServingState::Full,
            links: 1,
            connections,
            view_hash: "00000000000000ff".to_owned(),
            ..NodeReport::unresponsive(id, String::new(), None)
        }
    };
    let distribution =
        Distribution { view: 255, nodes: 2, local: 9, total: 10, is_most_loaded: true, moved: 3 };
    assert_eq!(Distribution::from_reports(&[report(9), report(1)], 3), Some(distribution));
    assert_eq!(Distribution::from_reports(&[report(9)], 0), None, "there is no other node");
    for other in [
        NodeReport { state: NodeState::Joining, ..report(1) },
        NodeReport { state: NodeState::Silent, ..report(1) },
        NodeReport { serving: ServingState::No, ..report(1) },
        NodeReport { view_hash: "0".to_owned(), ..report(1) },
    ] {
        assert_eq!(Distribution::from_reports(&[report(9), other], 0), None);
    }
}

#[test]
fn a_small_difference_is_left_alone() {
    for clients in [[120, 100, 80], [0, 0, 30], [12_000, 10_000, 9_000]] {
        assert_eq!(Cluster::new(&clients, Balancer::LeastConnections).run(1_000), 0, "{clients:?}");
    }
}

#[test]
fn a_node_backs_off_when_its_clients_come_back() {
    let mut cluster = Cluster::new(&[0, 0, 1_000], Balancer::Sticky);
    assert_eq!(cluster.run(60), 20, "one probe");
    // The backoff is 10, 20, 40, … minutes. A day has 8,640 ticks.
    assert_eq!(cluster.run(8_580) / 20, 12);
    cluster.balancer = Balancer::LeastConnections;
    cluster.view = 2;
    cluster.run(100);
    assert!(cluster.clients[2] < 420, "a new view resets the backoff: {:?}", cluster.clients);
}

#[test]
fn no_client_is_moved_while_the_view_changes() {
    let mut cluster = Cluster::new(&[0, 300], Balancer::LeastConnections);
    for _ in 0..10 {
        assert_eq!(cluster.run(STABLE_TICKS - 1), 0);
        cluster.view += 1;
    }
    assert_eq!(cluster.run(STABLE_TICKS - 1), 0);
    assert_eq!(cluster.policies[1].observe(None), RebalanceAction::Idle);
    assert_eq!(cluster.run(STABLE_TICKS - 1), 0);
    assert_eq!(cluster.run(1), 20);
}
