//! Clock skew: monotonic clocks drift by up to 10 %, and wall clocks are off by up to an hour. In each round, an owner
//! is killed or drained, its wall clock jumps, and it restarts immediately or after re-replication. No client misses a
//! publication.
use std::time::Duration;

use rand::Rng;
use tokio::time::sleep;

use super::kill_owner::check_positions_recovered;
use super::records::restart_node;
use crate::whole_nodes::Cluster;

const ROUNDS: usize = 4;

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    for _ in 0..ROUNDS {
        let traffic_ms = cluster.rng.random_range(1_000..=2_000);
        sleep(Duration::from_millis(traffic_ms)).await;
        let owner = cluster.random_owner().await?;
        restart_node(owner, cluster, |cluster| cluster.randomize_wall_clock(owner)).await?;
    }
    cluster.quiesce().await?;
    check_positions_recovered(cluster)
}
