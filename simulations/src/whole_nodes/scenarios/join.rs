//! Two nodes join one after the other while clients publish. Slots move to them. Clients are unaffected.
use std::time::Duration;

use anyhow::ensure;
use tokio::time::sleep;

use super::smoke::check_clients_unaffected;
use crate::whole_nodes::Cluster;

/// How long clients publish before each join, and after the last.
const TRAFFIC_DURATION: Duration = Duration::from_secs(2);

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    let first = cluster.setup.nodes;
    for node in first..first + 2 {
        sleep(TRAFFIC_DURATION).await;
        cluster.start_node(node, true).await?;
        cluster.wait_until_ready().await?;
        ensure!(
            !cluster.owned_slots(node)?.is_empty(),
            "vacuous run: no slot moved to the new node"
        );
    }
    sleep(TRAFFIC_DURATION).await;
    cluster.quiesce().await?;
    check_clients_unaffected(cluster)
}
