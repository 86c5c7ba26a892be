//! Fifty nodes start at once. Then channel owners are killed and restarted, one at a time.
use std::time::Duration;

use tokio::time::sleep;

use super::kill_owner::{check_positions_recovered, kill_and_restart_owner};
use crate::whole_nodes::Cluster;

const KILLS: usize = 2;
/// How long clients publish before each kill.
const TRAFFIC_DURATION: Duration = Duration::from_secs(1);

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    for _ in 0..KILLS {
        sleep(TRAFFIC_DURATION).await;
        kill_and_restart_owner(cluster).await?;
    }
    cluster.quiesce().await?;
    check_positions_recovered(cluster)
}
