//! Some clients stall, like a phone without reception, while publications are large. Their backlogs overflow, so the
//! nodes close their connections. These clients then recover from their positions, and no other client misses a
//! publication.
use std::time::Duration;

use anyhow::ensure;
use rand::Rng;
use tokio::time::sleep;

use super::kill_owner::check_positions_recovered;
use crate::whole_nodes::Cluster;

const ROUNDS: u64 = 2;
/// A short stall with light traffic overflows no backlog. So more rounds follow until a client has seen a close.
const ROUNDS_MAX: u64 = 5;
/// How long the clients stall: longer than most backlogs take to overflow.
const STALL_MS: (u64, u64) = (3_000, 6_000);

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    for round in 0..ROUNDS_MAX {
        if round >= ROUNDS && cluster.history.borrow().closed > 0 {
            break;
        }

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
    // Nothing else closes connections in this scenario.
    ensure!(closed > 0, "vacuous run: no slow consumer was disconnected");
    ensure!(refused == 0, "{refused} publications were refused");
    check_positions_recovered(cluster)
}
