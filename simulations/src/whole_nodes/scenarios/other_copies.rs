//! A rolling restart that changes the replication factor, `copies`. The larger value applies only while no node has the
//! smaller one. No client sees an error during the restart. Then as many nodes are killed at once as the new value
//! tolerates, and no publication is lost.
use std::time::Duration;

use anyhow::ensure;
use tokio::time::sleep;

use super::kill_owner::check_positions_recovered;
use crate::whole_nodes::Cluster;

/// The delay between the exit of a node and its restart.
const RESTART_DELAY: Duration = Duration::from_millis(300);

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    let (nodes, before) = (cluster.running(), cluster.setup.copies);
    // From 2 to 3, or from 3 to 2.
    let after = 5 - before;
    cluster.setup.copies = after;
    for node in nodes.iter().copied() {
        cluster.drain(node).await?;
        sleep(RESTART_DELAY).await;
        cluster.start_node(node, true).await?;
        cluster.wait_until_ready().await?;
        let expected = if Some(&node) == nodes.last() { after } else { before.min(after) };
        for node in cluster.running() {
            let copies = cluster.node_context(node)?.report().copies;
            ensure!(
                copies == Some(expected.into()),
                "replication factor {copies:?}, expected {expected}"
            );
        }
    }
    let refused = cluster.history.borrow().refused;
    ensure!(refused == 0, "{refused} publications were refused");
    cluster.wait_for_agreement().await?;
    for victim in nodes.into_iter().take(usize::from(after) - 1) {
        cluster.kill(victim)?;
    }
    cluster.wait_for_agreement().await?;
    cluster.quiesce().await?;
    check_positions_recovered(cluster)
}
