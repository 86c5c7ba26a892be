//! Applies changes of membership, and the timeouts of missing nodes and of the PHP gateways that were registered there.
use std::io::ErrorKind;
use std::net::SocketAddrV4;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use super::{EventLoop, EventLoopRef, run_turn};
use crate::backup::Cluster;
use crate::remote_gateways::ProbeResult;
use orbweb_runtime::tasks;

/// Interval between checks of the timeouts.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a PHP gateway may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs the timeouts and the probes.
pub(crate) async fn watch_missing_nodes(event_loop: EventLoopRef) {
    loop {
        for gateway in run_turn(&event_loop, EventLoop::poll_missing_nodes) {
            tasks::local::spawn_background(
                "GatewayWorker gateway probe",
                probe(event_loop.clone(), gateway),
            );
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Connects to a PHP gateway, and sends nothing.
async fn probe(event_loop: EventLoopRef, gateway: SocketAddrV4) {
    let result = match timeout(CONNECT_TIMEOUT, TcpStream::connect(gateway)).await {
        Ok(Ok(_)) => ProbeResult::Accepted,
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => ProbeResult::Refused,
        Ok(Err(_)) | Err(_) => ProbeResult::Unclear,
    };
    let EventLoop { remote_gateways, roster, .. } = &mut *event_loop.borrow_mut();
    remote_gateways.handle_probe(gateway, result, roster, Instant::now());
}

impl EventLoop {
    /// Applies a change of cluster membership.
    pub(crate) fn set_cluster(&mut self, cluster: Cluster) {
        let now = Instant::now();
        self.joined |= cluster.joined;
        self.is_draining = cluster.nodes.get(&self.local_node).is_some_and(|node| node.is_draining);
        if let Some(bridge) = &mut self.bridge {
            bridge.set_cluster(cluster.clone());
        }
        self.collect_lost_clients(&cluster);
        self.roster.set_cluster(cluster, now);
        self.backups.cluster_changed.notify_one();
        self.remote_gateways.update(&self.roster, now);
        self.apply_roster(now);
    }

    /// Returns the PHP gateways to probe.
    fn poll_missing_nodes(&mut self) -> Vec<SocketAddrV4> {
        let now = Instant::now();
        let changes = [self.roster.poll(now), self.remote_gateways.expire(now)];
        if changes.contains(&true) {
            self.apply_roster(now);
        }
        self.remote_gateways.due_probes(now)
    }

    fn apply_roster(&mut self, now: Instant) {
        let address = self.settings.node_address;
        let mut addresses = self.roster.addresses(address);
        addresses.extend(self.remote_gateways.addresses().chain([address]));
        if self.php_connections.addresses.set_nodes(addresses) {
            self.php_connections.broadcast_addresses(&mut self.writes);
        }
        for lost in self.peers.set_roster(&self.roster, address, &mut self.directory, now) {
            self.direct_links.close(lost, &mut self.writes);
            self.finish_queries_without(lost);
        }
        // Until then, a close report may need the worker of such a client.
        self.php_connections.router.remove_peer_clients(|peer| self.roster.is_forgotten(peer, now));
        self.state_changed.notify_waiters();
    }
}
