//! Nothing is lost, but many datagrams come twice, and many overtake earlier ones. No client notices.
use std::time::Duration;

use rand::Rng;
use tokio::time::sleep;

use super::smoke::check_clients_unaffected;
use crate::cluster::Cluster;
use crate::cluster::conditions::NetworkQuality;

/// How long it lasts.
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
