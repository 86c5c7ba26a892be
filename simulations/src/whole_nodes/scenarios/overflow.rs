//! The cluster is partitioned in two. Both sides serve, and each accepts more publications than a channel's history
//! holds. After the partition heals, evicted publications can't be delivered to clients of the other side. Each of
//! these clients is notified of the gap. With several partitions in a row, replicas return with publications that were
//! merged and evicted before, and no client gets those again.
use anyhow::ensure;
use rand::Rng as _;
use rand::seq::SliceRandom as _;
use tokio::time::sleep;

use crate::harness::conditions::Direction;
use crate::whole_nodes::{Cluster, STABLE_AFTER};

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    sleep(STABLE_AFTER).await;
    let mut nodes = cluster.running();
    for _ in 0..cluster.rng.random_range(1..=3) {
        nodes.shuffle(&mut cluster.rng);
        cluster.heal();
        cluster.sleep_random_ms(0..=3_000).await;
        cluster.partition(&nodes[..nodes.len() / 2], Direction::Both);
        cluster.sleep_random_ms(4_000..=8_000).await;
    }

    let before = cluster.history.borrow().gaps();
    cluster.heal();
    cluster.quiesce().await?;
    let gaps = cluster.history.borrow().gaps() - before;
    ensure!(gaps > 0, "vacuous run: no gap was announced after the partition healed");
    Ok(())
}
