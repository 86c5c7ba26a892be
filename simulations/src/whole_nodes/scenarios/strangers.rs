//! A second cluster starts, with a different secret and the same node names. The seeds of each cluster include the
//! nodes of the other. Nodes of both are killed and restarted. The clusters never merge, and no client misses a
//! publication.
use std::time::Duration;

use anyhow::ensure;
use rand::Rng;
use tokio::time::sleep;

use super::kill_owner::check_positions_recovered;
use crate::whole_nodes::Cluster;

const ROUNDS: usize = 2;

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    for machine in cluster.setup.foreign_machines() {
        cluster.start_foreign_node(machine).await?;
    }
    cluster.wait_for_separate_clusters().await?;
    for _ in 0..ROUNDS {
        let traffic_ms = cluster.rng.random_range(1_000..=2_000);
        sleep(Duration::from_millis(traffic_ms)).await;
        let owner = cluster.random_owner().await?;
        let foreign_node = cluster.rng.random_range(cluster.setup.foreign_machines());
        cluster.kill(owner)?;
        cluster.kill_foreign_node(foreign_node)?;
        cluster.wait_for_agreement().await?;
        cluster.start_foreign_node(foreign_node).await?;
        cluster.start_node(owner, true).await?;
        cluster.wait_until_ready().await?;
        cluster.wait_for_separate_clusters().await?;
    }
    cluster.quiesce().await?;
    cluster.wait_for_separate_clusters().await?;
    ensure!(
        cluster.clusters_exchanged_datagrams(),
        "vacuous run: the clusters exchanged no datagrams"
    );
    check_positions_recovered(cluster)
}
