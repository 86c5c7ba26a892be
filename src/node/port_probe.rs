//! Probes whether the other nodes are reachable from a new UDP port. `orbweb doctor` uses the result.
use std::sync::Arc;

use tokio::sync::watch;

use orbweb_api::cluster_query::UnreachablePort;
use orbweb_membership::Snapshot;
use orbweb_transport::Peers;

/// Probes the other nodes. Contains `None` for a standalone node.
pub(super) struct PortProbe(pub(super) Option<(Peers, watch::Receiver<Arc<Snapshot>>)>);

impl PortProbe {
    /// Returns the nodes that don't respond to the probe.
    pub(super) async fn unreachable_peers(&self) -> Vec<UnreachablePort> {
        let Some((peers, snapshots)) = &self.0 else { return Vec::new() };
        let snapshot = snapshots.borrow().clone();
        let others: Vec<_> = snapshot.members.iter().filter(|it| it.id != snapshot.me).collect();
        let unresponsive = peers.probe_unreachable(others.iter().map(|other| other.address)).await;
        let unreachable = others.iter().filter(|other| unresponsive.contains(&other.address));
        let unreachable = unreachable.map(|other| UnreachablePort {
            to: other.id.name.clone(),
            address: other.address.to_string(),
        });
        unreachable.collect()
    }
}
