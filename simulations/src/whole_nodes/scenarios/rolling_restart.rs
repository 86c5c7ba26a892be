//! The nodes are drained and restarted one at a time, as in a rolling upgrade. No client sees an error.
use std::time::Duration;

use anyhow::ensure;
use tokio::time::sleep;

use super::kill_owner::check_positions_recovered;
use crate::whole_nodes::Cluster;

/// The delay between the exit of a node and its restart.
const RESTART_DELAY: Duration = Duration::from_millis(300);

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    for node in cluster.running() {
        cluster.drain(node).await?;
        sleep(RESTART_DELAY).await;
        cluster.start_node(node, true).await?;
        cluster.wait_until_ready().await?;
    }
    cluster.quiesce().await?;
    let refused = cluster.history.borrow().refused;
    ensure!(refused == 0, "{refused} publications were refused");
    check_positions_recovered(cluster)
}
