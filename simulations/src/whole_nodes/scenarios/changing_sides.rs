//! The sides of a network partition change several times before it heals. Clients lose their positions on one branch
//! after the other, and the branches merge in any order. No client that stays connected gets a publication twice.
use rand::Rng as _;
use rand::seq::SliceRandom as _;
use tokio::time::sleep;

use crate::harness::conditions::Direction;
use crate::whole_nodes::{Cluster, STABLE_AFTER};

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    sleep(STABLE_AFTER).await;
    let mut nodes = cluster.running();
    for _ in 0..cluster.rng.random_range(3..=4) {
        nodes.shuffle(&mut cluster.rng);
        cluster.heal();
        cluster.partition(&nodes[..nodes.len() / 2], Direction::Both);
        // The wait for missing replicas ends after 5 s, and a catch-up times out after 9 s.
        cluster.sleep_random_ms(3_000..=13_000).await;
    }

    cluster.heal();
    cluster.quiesce().await
}
