//! Fifty nodes start at once. Then owners of channels lose their power, one after the other, and come back.
use std::time::Duration;

use tokio::time::sleep;

use super::kill_owner::{kill_an_owner, nobody_lost_track};
use crate::cluster::Cluster;

const KILLS: usize = 2;
/// How long clients publish before each.
const TRAFFIC: Duration = Duration::from_secs(1);

pub(super) async fn play(cluster: &mut Cluster) -> anyhow::Result<()> {
    for _ in 0..KILLS {
        sleep(TRAFFIC).await;
        kill_an_owner(cluster).await?;
    }
    cluster.rest().await?;
    nobody_lost_track(cluster)
}
