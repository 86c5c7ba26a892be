//! The cluster is temporarily partitioned into three sides of two, two and one node. The guarantees are the same as for
//! a partition into halves.
use rand::seq::SliceRandom as _;
use tokio::time::sleep;

use crate::harness::conditions::Direction;
use crate::whole_nodes::{Cluster, STABLE_AFTER};

/// The number of nodes on each side, except the last.
const SIDE_SIZE: usize = 2;

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    sleep(STABLE_AFTER).await;
    let mut nodes = cluster.running();
    nodes.shuffle(&mut cluster.rng);
    for side in nodes.chunks(SIDE_SIZE).take(2) {
        cluster.partition(side, Direction::Both);
    }
    cluster.sleep_random_ms(1_500..=6_000).await;
    cluster.heal();
    cluster.quiesce().await
}
