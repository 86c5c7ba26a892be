//! In each round, all clients lose their connections at once, reconnect, and recover from their positions. The nodes
//! either see the connections close, or are left with half-open ones.
use std::time::Duration;

use anyhow::ensure;
use rand::Rng;
use tokio::time::sleep;

use super::kill_owner::check_positions_recovered;
use crate::whole_nodes::Cluster;

const ROUNDS: u64 = 3;

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    for _ in 0..ROUNDS {
        let traffic_ms = cluster.rng.random_range(1_000..=3_000);
        sleep(Duration::from_millis(traffic_ms)).await;
        let half_open = cluster.rng.random_bool(0.5);
        cluster.sever_clients(half_open);
    }
    cluster.quiesce().await?;
    let (connections, refused) = {
        let history = cluster.history.borrow();
        (history.connections, history.refused)
    };
    let expected = cluster.setup.clients as u64 * (1 + ROUNDS);
    ensure!(connections >= expected / 2, "vacuous run: only {connections} connections");
    ensure!(refused == 0, "{refused} publications were refused");
    check_positions_recovered(cluster)
}
