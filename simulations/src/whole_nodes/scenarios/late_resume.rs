//! Clients stay connected through a partition, whose merge gives their streams new epochs. Later, they all reconnect
//! while two nodes can't reach each other. Each recovers its position then.
use anyhow::ensure;
use rand::Rng as _;
use rand::seq::SliceRandom as _;
use tokio::time::sleep;

use crate::harness::conditions::Direction;
use crate::whole_nodes::{Cluster, STABLE_AFTER};

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    sleep(STABLE_AFTER).await;
    let mut side = cluster.running();
    side.shuffle(&mut cluster.rng);
    side.truncate(cluster.rng.random_range(1..=2));
    cluster.partition(&side, Direction::Both);
    cluster.sleep_random_ms(1_500..=6_000).await;
    cluster.heal();
    cluster.wait_for_agreement().await?;
    cluster.sleep_random_ms(6_000..=9_000).await;

    // The partition itself may have cost positions.
    let gaps_before = cluster.history.borrow().gaps();
    let resumed_before = cluster.history.borrow().resumed;
    let (one, other) = cluster.random_pair();
    cluster.block_link(one, other);
    cluster.sleep_random_ms(0..=3_000).await;
    cluster.sever_clients(false);
    cluster.sleep_random_ms(0..=3_000).await;
    cluster.heal();
    cluster.quiesce().await?;

    let history = cluster.history.borrow();
    let gaps = history.gaps() - gaps_before;
    ensure!(gaps == 0, "I1: {gaps} gaps were announced after the reconnects");
    ensure!(history.resumed > resumed_before, "vacuous run: no position was resumed");
    Ok(())
}
