//! No faults: every publication is acknowledged, and no client sees a gap.
use std::time::Duration;

use anyhow::ensure;
use tokio::time::sleep;

use crate::whole_nodes::Cluster;

/// How long clients publish.
const TRAFFIC_DURATION: Duration = Duration::from_secs(10);

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    sleep(TRAFFIC_DURATION).await;
    cluster.quiesce().await?;
    check_clients_unaffected(cluster)
}

/// Checks that every publication was acknowledged, and that no client lost its connection or saw a gap.
pub(super) fn check_clients_unaffected(cluster: &Cluster) -> anyhow::Result<()> {
    let history = cluster.history.borrow();
    let (sent, acknowledged) = (history.sent.len(), history.acknowledged());
    ensure!(sent == acknowledged, "I1: {acknowledged} of {sent} publications are acknowledged");
    let clients = cluster.setup.clients as u64;
    let connections = history.connections;
    ensure!(connections == clients, "I1: {clients} clients connected {connections} times");
    ensure!(history.gaps() == 0, "I1: {} gaps were announced", history.gaps());
    Ok(())
}
