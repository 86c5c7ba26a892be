//! Many clients subscribe and publish to one channel. Meanwhile the number of nodes doubles at once, so the owner
//! changes in half of the runs. Clients are unaffected.
use std::time::Duration;

use tokio::time::sleep;

use super::smoke::check_clients_unaffected;
use crate::whole_nodes::Cluster;

/// How long clients publish before and after the join.
const TRAFFIC_DURATION: Duration = Duration::from_secs(2);

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    sleep(TRAFFIC_DURATION).await;
    let first = cluster.setup.nodes;
    for node in first..first + 5 {
        cluster.start_node(node, true).await?;
    }
    cluster.wait_until_ready().await?;
    sleep(TRAFFIC_DURATION).await;
    cluster.quiesce().await?;
    check_clients_unaffected(cluster)
}
