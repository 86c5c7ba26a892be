//! One node after the other leaves and comes back, as when an operator installs a new version. No client is
//! told of an error.
use std::time::Duration;

use anyhow::ensure;
use tokio::time::sleep;

use super::kill_owner::check_positions_recovered;
use crate::cluster::Cluster;

/// The time between the end of a process and the start of the next of its name.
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
