//! Some clients stand still for a while, as on a phone without reception, and publications are large. Nodes
//! keep only so much for a client, so they end these connections. The clients come back with their positions,
//! and no other client lacks anything meanwhile.
use std::time::Duration;

use anyhow::ensure;
use rand::Rng;
use tokio::time::sleep;

use super::kill_owner::check_positions_recovered;
use crate::cluster::Cluster;

const ROUNDS: u64 = 2;
/// How long they stand still: until more waits than a node keeps for them, and longer.
const STALL_MS: (u64, u64) = (3_000, 6_000);

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    for _ in 0..ROUNDS {
        let traffic_ms = cluster.rng.random_range(500..=1_500);
        sleep(Duration::from_millis(traffic_ms)).await;
        cluster.stall_clients();
        cluster.sleep_random_ms(STALL_MS.0..=STALL_MS.1).await;
        cluster.resume_clients();
    }
    cluster.quiesce().await?;
    let (closed, refused) = {
        let history = cluster.history.borrow();
        (history.closed, history.refused)
    };
    // Nothing else ends connections here.
    ensure!(closed > 0, "nobody was too slow: nothing was shown of it");
    ensure!(refused == 0, "{refused} publications were refused");
    check_positions_recovered(cluster)
}
