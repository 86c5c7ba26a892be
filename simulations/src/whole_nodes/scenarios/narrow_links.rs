//! All links have so little bandwidth that copying a channel's history takes longer than a request may wait. A node
//! joins, and then the owner of a channel and its follower leave at once. No client sees an error.
use std::time::Duration;

use anyhow::ensure;
use tokio::time::sleep;

use super::kill_owner::check_positions_recovered;
use crate::whole_nodes::Cluster;

/// How long clients fill the histories before the links become narrow.
const FILL_DURATION: Duration = Duration::from_secs(120);
/// The bandwidth of each link: 4 Mbit/s.
const BYTES_PER_MS: u64 = 500;
/// How much longer than usual the new node may take to become ready.
const JOIN_DURATION: Duration = Duration::from_secs(20);

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    sleep(FILL_DURATION).await;
    cluster.narrow_links(BYTES_PER_MS);
    cluster.start_node(cluster.setup.nodes, true).await?;
    sleep(JOIN_DURATION).await;
    cluster.wait_until_ready().await?;
    let channel = cluster.setup.channel(0);
    let (owner, follower) = cluster.owner_and_successor_of(channel.as_str()).await?;
    for draining in [cluster.begin_drain(owner)?, cluster.begin_drain(follower)?] {
        cluster.finish_drain(draining).await?;
    }
    cluster.heal();
    cluster.quiesce().await?;
    let refused = cluster.history.borrow().refused;
    ensure!(refused == 0, "I1: {refused} publications were refused");
    check_positions_recovered(cluster)
}
