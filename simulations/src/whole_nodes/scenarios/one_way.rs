//! Asymmetric partitions: one node's inbound traffic is dropped, and one node's outbound traffic, in random order. Each
//! of them may accept writes that the others never receive, and claims slots that no peer grants. So this counts as a
//! partition.
use rand::Rng;
use tokio::time::sleep;

use crate::harness::conditions::Direction;
use crate::whole_nodes::{Cluster, STABLE_AFTER};

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    sleep(STABLE_AFTER).await;
    let mut directions = [Direction::Inbound, Direction::Outbound];
    if cluster.rng.random_bool(0.5) {
        directions.reverse();
    }
    for direction in directions {
        let isolated = cluster.rng.random_range(0..cluster.setup.nodes);
        cluster.partition(&[isolated], direction);
        cluster.sleep_random_ms(1_000..=6_000).await;
        cluster.heal();
        cluster.wait_for_agreement().await?;
    }
    cluster.quiesce().await
}
