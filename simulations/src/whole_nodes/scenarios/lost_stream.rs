//! Both replicas of a channel are cut off while its clients reconnect. So no node knows their positions, and the others
//! start a new stream. When the replicas return, the streams are merged, and no client gets its old publications
//! again.
use std::time::Duration;

use anyhow::ensure;
use rand::Rng as _;
use tokio::time::sleep;

use crate::harness::conditions::Direction;
use crate::whole_nodes::{Cluster, STABLE_AFTER};

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    sleep(STABLE_AFTER).await;
    let channel = cluster.setup.channel(0);
    let (owner, follower) = cluster.owner_and_successor_of(channel.as_str()).await?;

    cluster.partition(&[owner, follower], Direction::Both);
    cluster.sever_clients(false);
    sleep(Duration::from_millis(cluster.rng.random_range(12_000..=15_000))).await;
    ensure!(cluster.history.borrow().gaps() > 0, "vacuous run: no position was lost");

    cluster.heal();
    cluster.quiesce().await
}
