//! Clients set attributes of their users. In each round, the owner of a user is killed or drained, and restarts
//! immediately or after re-replication. Each attribute must end up with its last written value.
use std::time::Duration;

use anyhow::ensure;
use rand::Rng;
use tokio::time::sleep;

use super::kill_owner::check_positions_recovered;
use crate::harness::setup::inbox;
use crate::whole_nodes::Cluster;

const ROUNDS: usize = 4;
/// The maximum delay of an immediate restart, in milliseconds.
const DOWNTIME_MS_MAX: u64 = 700;

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    let users: Vec<String> =
        (0..cluster.setup.clients).filter_map(|c| cluster.setup.user(c)).collect();
    for _ in 0..ROUNDS {
        let traffic_ms = cluster.rng.random_range(1_000..=2_000);
        sleep(Duration::from_millis(traffic_ms)).await;
        let user = &users[cluster.rng.random_range(0..users.len())];
        let owner = cluster.owner_of(inbox(user).as_str()).await?;
        restart_node(owner, cluster, |_| {}).await?;
    }
    cluster.quiesce().await?;
    let attributes_set = cluster
        .history
        .borrow()
        .attributes
        .values()
        .filter(|attribute| attribute.last_acknowledged().is_some())
        .count();
    ensure!(attributes_set > 0, "vacuous run: no attribute was set");
    check_positions_recovered(cluster)
}

/// Kills or drains a node, calls `while_down`, and restarts the node immediately or after re-replication.
pub(super) async fn restart_node(
    node: usize,
    cluster: &mut Cluster,
    while_down: impl FnOnce(&mut Cluster),
) -> anyhow::Result<()> {
    if cluster.rng.random_bool(0.3) {
        cluster.drain(node).await?;
    } else {
        cluster.kill(node)?;
    }
    while_down(cluster);
    if cluster.rng.random_bool(0.5) {
        cluster.wait_for_agreement().await?;
    } else {
        let downtime_ms = cluster.rng.random_range(0..=DOWNTIME_MS_MAX);
        sleep(Duration::from_millis(downtime_ms)).await;
    }
    cluster.start_node(node, true).await?;
    cluster.wait_until_ready().await
}
