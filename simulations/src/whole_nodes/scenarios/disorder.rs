//! Many datagrams are duplicated or reordered, but none is lost. Clients are unaffected.
use std::time::Duration;

use rand::Rng;
use tokio::time::sleep;

use super::smoke::check_clients_unaffected;
use crate::harness::conditions::NetworkQuality;
use crate::whole_nodes::Cluster;

const FAULT_DURATION: Duration = Duration::from_secs(10);

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    let rng = &mut cluster.rng;
    let degraded = NetworkQuality {
        latency_ms: (1, rng.random_range(5..=20)),
        loss: 0,
        duplication: rng.random_range(500..=3_000),
        reordering: rng.random_range(500..=3_000),
    };
    cluster.set_network_quality(degraded);
    sleep(FAULT_DURATION).await;
    cluster.set_network_quality(cluster.setup.network_quality);
    cluster.quiesce().await?;
    check_clients_unaffected(cluster)
}
