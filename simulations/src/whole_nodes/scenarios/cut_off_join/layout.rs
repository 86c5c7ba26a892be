//! Two nodes with disks are cut off while they join, and an operator recovers them. They accept writes, although
//! no slot on their side stores the layout. Then both lose power.
//!
//! I25: they find those keys again, and the merge hides no key of either side.
use tokio::time::sleep;

use super::{Counters, DISCOVERY_TIMEOUT, WATCH_DURATION, start, start_until_discovery};
use crate::harness::conditions::Direction;
use crate::whole_nodes::Cluster;

pub(crate) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    let newcomers = [cluster.setup.nodes, cluster.setup.nodes + 1];
    let old = Counters::write(cluster, 0, "counter", 1).await?;
    sleep(DISCOVERY_TIMEOUT).await;

    start_until_discovery(cluster, &newcomers).await?;
    cluster.partition(&newcomers, Direction::Both);
    sleep(WATCH_DURATION).await;
    cluster.recover(newcomers[0]).await?;
    let new = Counters::write(cluster, newcomers[0], "visits", 2).await?;

    for node in newcomers {
        cluster.kill(node)?;
    }
    for node in newcomers {
        start(cluster, node).await?;
    }
    new.watch(cluster, &newcomers, WATCH_DURATION).await?;
    new.expect_on(cluster, &newcomers).await?;

    cluster.heal();
    cluster.wait_until_ready().await?;
    old.expect_everywhere(cluster).await?;
    new.expect_everywhere(cluster).await
}
