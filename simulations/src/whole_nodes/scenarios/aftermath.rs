//! The nodes are isolated in turn. After each partition, an owner is killed at about the time when the publications
//! from the partition expire. No client misses a publication or sees a gap.
use std::time::Duration;

use anyhow::ensure;
use rand::Rng;
use tokio::time::sleep;

use crate::harness::conditions::Direction;
use crate::whole_nodes::{Cluster, STABLE_AFTER};

const ROUNDS: usize = 3;

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    sleep(STABLE_AFTER).await;
    let first = cluster.rng.random_range(0..cluster.setup.nodes);
    for round in 0..ROUNDS {
        let isolated = (first + round) % cluster.setup.nodes;
        cluster.partition(&[isolated], Direction::Both);
        cluster.sleep_random_ms(500..=6_000).await;
        cluster.heal();
        cluster.wait_for_agreement().await?;
        let ttl_ms = cluster.setup.history_ttl.as_millis() as u64;
        let delay_ms = cluster.rng.random_range(ttl_ms / 2..=ttl_ms * 5 / 4);
        sleep(Duration::from_millis(delay_ms)).await;
        let owner = cluster.random_owner().await?;
        cluster.kill(owner)?;
        cluster.wait_for_agreement().await?;
        cluster.start_node(owner, true).await?;
        cluster.wait_until_ready().await?;
    }
    cluster.quiesce().await?;
    let gaps = cluster.history.borrow().gaps();
    ensure!(gaps == 0, "I1: {gaps} gaps were announced");
    Ok(())
}
