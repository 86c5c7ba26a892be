//! In each round, the owner of a channel goes away, and its successor is killed while claiming the slots. A third node
//! must then claim them. The owner drains, or may be killed too if a third node has a replica.
use std::time::Duration;

use anyhow::ensure;
use rand::Rng;
use tokio::time::sleep;

use super::kill_owner::check_positions_recovered;
use crate::whole_nodes::Cluster;

/// Rounds continue until this many nodes were killed during a claim, up to `ROUNDS_MAX`.
const INTERRUPTED_CLAIMS_TARGET: u32 = 2;
const ROUNDS_MAX: u32 = 8;
/// A claim starts up to 20 ms after the view change that triggers it, and takes one round trip.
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
    ensure!(interrupted > 0, "vacuous run: no node was killed during a claim");
    check_positions_recovered(cluster)
}
