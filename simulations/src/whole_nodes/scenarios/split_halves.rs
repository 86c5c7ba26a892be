//! The cluster is temporarily partitioned in two, with clients on both sides. If each side has at least `copies` nodes,
//! both serve. Positions in streams that both sides appended to may then be unrecoverable. But no client misses a
//! publication without being notified of the gap.
use rand::seq::SliceRandom as _;
use tokio::time::sleep;

use crate::harness::conditions::Direction;
use crate::whole_nodes::{Cluster, STABLE_AFTER};

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    sleep(STABLE_AFTER).await;
    let mut nodes = cluster.running();
    nodes.shuffle(&mut cluster.rng);
    cluster.partition(&nodes[..nodes.len() / 2], Direction::Both);
    cluster.sleep_random_ms(1_500..=6_000).await;
    cluster.heal();
    cluster.quiesce().await
}
