//! Again and again, the owner of a channel is gone, and its heir loses its power while it claims the slots.
//! So a third node has to claim them. The owner leaves; or it loses its power, too, if a third node has a
//! copy.
use std::time::Duration;

use anyhow::ensure;
use rand::Rng;
use tokio::time::sleep;

use super::kill_owner::check_positions_recovered;
use crate::cluster::Cluster;

/// Rounds go on until so many nodes were killed while they claimed, but not for ever.
const INTERRUPTED_CLAIMS_TARGET: u32 = 2;
const ROUNDS_MAX: u32 = 8;
/// A claim begins up to 20 ms after the change of view that calls for it, and takes a round trip.
const KILL_DELAY_MS_MAX: u64 = 15;

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    let mut interrupted = 0;
    for _ in 0..ROUNDS_MAX {
        let traffic_ms = cluster.rng.random_range(1_000..=2_000);
        sleep(Duration::from_millis(traffic_ms)).await;
        let channel = cluster.rng.random_range(0..cluster.setup.channels);
        let channel = cluster.setup.channel(channel);
        let (owner, successor) = cluster.owner_and_successor_of(channel.as_str()).await?;
        let crash = cluster.setup.copies > 2 && cluster.rng.random_bool(0.7);
        let draining = match crash {
            true => cluster.kill(owner).map(|()| None),
            false => cluster.begin_drain(owner).map(Some),
        }?;
        cluster.wait_for_view_change(successor).await?;
        let delay_ms = cluster.rng.random_range(0..=KILL_DELAY_MS_MAX);
        sleep(Duration::from_millis(delay_ms)).await;
        interrupted += u32::from(cluster.kill_claimant(successor).await? > 0);
        if let Some(draining) = draining {
            cluster.finish_drain(draining).await?;
        }
        cluster.wait_for_agreement().await?;
        cluster.start_node(owner, true).await?;
        cluster.start_node(successor, true).await?;
        cluster.wait_until_ready().await?;
        if interrupted == INTERRUPTED_CLAIMS_TARGET {
            break;
        }
    }
    cluster.quiesce().await?;
    ensure!(interrupted > 0, "nobody was killed while it claimed");
    check_positions_recovered(cluster)
}
