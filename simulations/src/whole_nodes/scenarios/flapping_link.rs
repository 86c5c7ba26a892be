//! The link between two nodes goes down and up repeatedly. The other nodes reach both, so both stay in the view and
//! communicate through them. Clients are unaffected.
use std::time::Duration;

use rand::Rng;
use tokio::time::{Instant, sleep};

use super::smoke::check_clients_unaffected;
use crate::whole_nodes::Cluster;

/// How long the link flaps.
const FAULT_DURATION: Duration = Duration::from_secs(15);
/// How long the link stays down or up, in milliseconds.
const FLAP_INTERVAL_MS: (u64, u64) = (100, 3_000);

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    let (one, other) = cluster.random_pair();
    let (min, max) = FLAP_INTERVAL_MS;
    let until = Instant::now() + FAULT_DURATION;
    while Instant::now() < until {
        cluster.block_link(one, other);
        let down_ms = cluster.rng.random_range(min..=max);
        sleep(Duration::from_millis(down_ms)).await;
        cluster.heal();
        let up_ms = cluster.rng.random_range(min..=max);
        sleep(Duration::from_millis(up_ms)).await;
    }
    cluster.quiesce().await?;
    check_clients_unaffected(cluster)
}
