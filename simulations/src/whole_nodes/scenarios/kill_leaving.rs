//! In each round, a node is killed at a random point of its drain. It restarts after the others have re-replicated its
//! data.
use std::time::Duration;

use anyhow::ensure;
use rand::Rng;
use tokio::time::sleep;

use super::kill_owner::check_positions_recovered;
use crate::whole_nodes::Cluster;

const ROUNDS: usize = 3;
/// The minimum duration of a drain. Connections are closed at its end.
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
    ensure!(interrupted > 0, "vacuous run: no node was killed during its drain");
    check_positions_recovered(cluster)
}
