//! One node is temporarily partitioned from all others, in one or both directions. Its clients stay connected to it. No
//! client on either side misses a publication.
use anyhow::ensure;
use rand::Rng;
use tokio::time::sleep;

use crate::harness::conditions::Direction;
use crate::whole_nodes::{Cluster, STABLE_AFTER};

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    sleep(STABLE_AFTER).await;
    let isolated = cluster.rng.random_range(0..cluster.setup.nodes);
    let direction =
        [Direction::Both, Direction::Inbound, Direction::Outbound][cluster.rng.random_range(0..3)];
    cluster.partition(&[isolated], direction);
    cluster.sleep_random_ms(500..=6_000).await;
    cluster.heal();
    cluster.quiesce().await?;
    let gaps = cluster.history.borrow().gaps();
    ensure!(gaps == 0, "I1: {gaps} gaps were announced");
    Ok(())
}
