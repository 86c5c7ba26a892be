//! In each round, the node that owns the fewest channels is killed. It restarts immediately, without its replicas. Its
//! clients reconnect to other nodes.
use std::time::Duration;

use rand::Rng;
use tokio::time::sleep;

use super::kill_owner::check_positions_recovered;
use crate::whole_nodes::Cluster;

const ROUNDS: usize = 3;
/// The maximum restart delay, in milliseconds.
const DOWNTIME_MS_MAX: u64 = 700;

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    for _ in 0..ROUNDS {
        let traffic_ms = cluster.rng.random_range(1_000..=2_000);
        sleep(Duration::from_millis(traffic_ms)).await;
        let gateway = node_with_fewest_channels(cluster).await?;
        cluster.kill(gateway)?;
        let downtime_ms = cluster.rng.random_range(0..=DOWNTIME_MS_MAX);
        sleep(Duration::from_millis(downtime_ms)).await;
        cluster.start_node(gateway, true).await?;
        cluster.wait_until_ready().await?;
    }
    cluster.quiesce().await?;
    check_positions_recovered(cluster)
}

async fn node_with_fewest_channels(cluster: &Cluster) -> anyhow::Result<usize> {
    let mut owners = Vec::new();
    for channel in 0..cluster.setup.channels {
        owners.push(cluster.owner_of(cluster.setup.channel(channel).as_str()).await?);
    }
    let owned = |node: &usize| owners.iter().filter(|owner| *owner == node).count();
    Ok(cluster.running().into_iter().min_by_key(owned).unwrap_or_default())
}
