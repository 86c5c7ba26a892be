//! Again and again, a node leaves, and loses its power at any moment before it has left. It is back when the
//! others have repaired what it held.
use std::time::Duration;

use anyhow::ensure;
use rand::Rng;
use tokio::time::sleep;

use super::kill_owner::check_positions_recovered;
use crate::cluster::Cluster;

const ROUNDS: usize = 3;
/// How long leaving takes at least: connections are closed at the end of it.
const KILL_DELAY_MS_MAX: u64 = 300;

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    let mut interrupted = 0;
    for _ in 0..ROUNDS {
        let traffic_ms = cluster.rng.random_range(1_000..=2_000);
        sleep(Duration::from_millis(traffic_ms)).await;
        let node = cluster.rng.random_range(0..cluster.setup.nodes);
        let draining = cluster.begin_drain(node)?;
        let delay_ms = cluster.rng.random_range(0..=KILL_DELAY_MS_MAX);
        sleep(Duration::from_millis(delay_ms)).await;
        interrupted += usize::from(cluster.kill_draining(&draining));
        cluster.wait_for_agreement().await?;
        cluster.start_node(node, true).await?;
        cluster.wait_until_ready().await?;
    }
    cluster.quiesce().await?;
    ensure!(interrupted > 0, "nobody was killed while it left: nothing was shown of it");
    check_positions_recovered(cluster)
}
