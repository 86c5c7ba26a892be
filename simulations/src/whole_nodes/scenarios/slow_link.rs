//! The link between two nodes has high latency, but no loss. Meanwhile another node joins and leaves, so the two claim
//! slots, also from each other. No node is declared dead, and every publication is acknowledged.
use std::time::Duration;

use rand::Rng;
use tokio::time::sleep;

use super::smoke::check_clients_unaffected;
use crate::whole_nodes::Cluster;

/// How long the link is slow before and after each membership change.
const PHASE_DURATION: Duration = Duration::from_secs(3);
/// The additional latency in each direction, in milliseconds.
const EXTRA_LATENCY_MS: (u64, u64) = (30, 400);

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    let (one, other) = cluster.random_pair();
    let (min, max) = EXTRA_LATENCY_MS;
    let extra_ms = cluster.rng.random_range(min..=max);
    cluster.slow_link(one, other, extra_ms);
    sleep(PHASE_DURATION).await;
    let extra_node = cluster.setup.nodes;
    cluster.start_node(extra_node, true).await?;
    cluster.wait_until_ready().await?;
    sleep(PHASE_DURATION).await;
    cluster.drain(extra_node).await?;
    sleep(PHASE_DURATION).await;
    cluster.heal();
    cluster.quiesce().await?;
    check_clients_unaffected(cluster)
}
