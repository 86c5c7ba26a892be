//! The number of nodes doubles at once while clients publish. Half of the slots move. Clients are unaffected.
use std::time::Duration;

use anyhow::ensure;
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
    for node in first..first + 5 {
        ensure!(!cluster.owned_slots(node)?.is_empty(), "vacuous run: no slot moved to a new node");
    }
    sleep(TRAFFIC_DURATION).await;
    cluster.quiesce().await?;
    check_clients_unaffected(cluster)
}
