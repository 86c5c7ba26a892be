//! In each round, the owner of a channel is killed. It restarts after the others have re-replicated its data.
use std::time::Duration;

use anyhow::ensure;
use rand::Rng;
use tokio::time::sleep;

use crate::whole_nodes::Cluster;

const ROUNDS: usize = 3;

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    for _ in 0..ROUNDS {
        let traffic_ms = cluster.rng.random_range(1_000..=2_000);
        sleep(Duration::from_millis(traffic_ms)).await;
        kill_and_restart_owner(cluster).await?;
    }
    cluster.quiesce().await?;
    check_positions_recovered(cluster)
}

/// Kills the owner of a random channel, and restarts it once the others agree that it is dead.
pub(super) async fn kill_and_restart_owner(cluster: &mut Cluster) -> anyhow::Result<()> {
    let owner = cluster.random_owner().await?;
    cluster.kill(owner)?;
    cluster.wait_for_agreement().await?;
    cluster.start_node(owner, true).await?;
    cluster.wait_until_ready().await?;
    Ok(())
}

/// Checks that clients recovered from their positions, and that no recovery reported a gap.
pub(super) fn check_positions_recovered(cluster: &Cluster) -> anyhow::Result<()> {
    let history = cluster.history.borrow();
    ensure!(history.gaps() == 0, "I1: {} gaps were announced", history.gaps());
    ensure!(history.resumed > 0, "vacuous run: no position was resumed");
    Ok(())
}
