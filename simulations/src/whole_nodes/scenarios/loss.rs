//! A degraded network: datagrams are lost, duplicated, reordered and delayed. Links stay up, and no node is declared
//! dead.
use std::time::Duration;

use anyhow::ensure;
use rand::Rng;
use tokio::time::sleep;

use crate::harness::conditions::NetworkQuality;
use crate::whole_nodes::Cluster;

/// How long the network is degraded.
const FAULT_DURATION: Duration = Duration::from_secs(10);

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    let rng = &mut cluster.rng;
    let degraded = NetworkQuality {
        latency_ms: (1, rng.random_range(5..=20)),
        loss: rng.random_range(50..=300),
        duplication: rng.random_range(0..=200),
        reordering: rng.random_range(0..=500),
    };
    cluster.set_network_quality(degraded);
    sleep(FAULT_DURATION).await;
    cluster.set_network_quality(cluster.setup.network_quality);
    cluster.quiesce().await?;
    let history = cluster.history.borrow();
    let (sent, acknowledged) = (history.sent.len(), history.acknowledged());
    ensure!(sent == acknowledged, "I1: {acknowledged} of {sent} publications are acknowledged");
    ensure!(history.gaps() == 0, "I1: {} gaps were announced", history.gaps());
    Ok(())
}
