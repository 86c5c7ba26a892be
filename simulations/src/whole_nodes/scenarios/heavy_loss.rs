//! Heavy packet loss: up to 30 % of the datagrams are dropped, and live nodes are declared dead. No client misses a
//! publication.
use anyhow::ensure;
use rand::Rng;
use tokio::time::sleep;

use crate::harness::conditions::NetworkQuality;
use crate::whole_nodes::{Cluster, STABLE_AFTER};

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    sleep(STABLE_AFTER).await;
    let rng = &mut cluster.rng;
    let degraded = NetworkQuality {
        latency_ms: (1, rng.random_range(5..=20)),
        loss: rng.random_range(300..=3_000),
        duplication: 0,
        reordering: 0,
    };
    cluster.set_network_quality(degraded);
    cluster.sleep_random_ms(1_000..=6_000).await;
    cluster.set_network_quality(cluster.setup.network_quality);
    cluster.wait_until_ready().await?;
    cluster.quiesce().await?;
    let gaps = cluster.history.borrow().gaps();
    ensure!(gaps == 0, "I1: {gaps} gaps were announced");
    Ok(())
}
