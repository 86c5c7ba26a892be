//! Six nodes get three zones in a rolling restart. Then each zone in turn loses power, and starts again empty. The
//! replication factor is 2, so without zones some slots would lose both replicas.
use std::time::Duration;

use anyhow::ensure;
use tokio::time::sleep;

use super::kill_owner::check_positions_recovered;
use crate::whole_nodes::{Cluster, STABLE_AFTER};

const ZONES: usize = 3;
/// The delay between the exit of a node and its restart.
const RESTART_DELAY: Duration = Duration::from_millis(300);

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    cluster.setup.zones = Some(ZONES);
    for node in cluster.running() {
        cluster.drain(node).await?;
        sleep(RESTART_DELAY).await;
        cluster.start_node(node, true).await?;
        cluster.wait_until_ready().await?;
    }
    let refused = cluster.history.borrow().refused;
    ensure!(refused == 0, "{refused} publications were refused");
    for zone in 0..ZONES {
        sleep(STABLE_AFTER).await;
        let mut nodes = cluster.running();
        nodes.retain(|node| node % ZONES == zone);
        nodes.iter().try_for_each(|node| cluster.kill(*node))?;
        cluster.wait_for_agreement().await?;
        for node in nodes {
            cluster.start_node(node, true).await?;
        }
        cluster.wait_until_ready().await?;
    }
    cluster.quiesce().await?;
    check_positions_recovered(cluster)
}
