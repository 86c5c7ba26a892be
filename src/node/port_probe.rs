//! Tries whether the other nodes of the cluster can be reached from a new UDP port, when a person looks for faults.
use std::sync::Arc;

use tokio::sync::watch;

use crate::api::cluster_query::UnreachablePort;
use crate::membership::Snapshot;
use crate::peers::Peers;

/// The other nodes; none for a node alone.
pub(super) struct PortProbe(pub(super) Option<(Peers, watch::Receiver<Arc<Snapshot>>)>);

impl PortProbe {
    /// The nodes that don't answer.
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
