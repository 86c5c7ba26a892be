//! One node after the other leaves and comes back with another number of copies, as when an operator changes
//! `copies`. The greater number holds while no node has the lesser. Then as many nodes lose their power at once
//! as the number allows. No client is told of an error before that, and none loses anything.
use std::time::Duration;

use anyhow::ensure;
use tokio::time::sleep;

use super::kill_owner::check_positions_recovered;
use crate::cluster::Cluster;

/// The time between the end of a process and the start of the next of its name.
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
            ensure!(copies == Some(expected.into()), "{copies:?} copies, not {expected}");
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
