//! The cluster is split in two for a while, with clients on both sides. If each side has as many nodes as
//! there are copies, both serve. Then positions in what both accepted may be called lost. But no client
//! misses anything without being told.
use rand::seq::SliceRandom as _;
use tokio::time::sleep;

use crate::cluster::conditions::Direction;
use crate::cluster::{Cluster, STABLE_AFTER};

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    sleep(STABLE_AFTER).await;
    let mut nodes = cluster.running();
    nodes.shuffle(&mut cluster.rng);
    cluster.partition(&nodes[..nodes.len() / 2], Direction::Both);
    cluster.sleep_random_ms(1_500..=6_000).await;
    cluster.heal();
    cluster.quiesce().await
}
