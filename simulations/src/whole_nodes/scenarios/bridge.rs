//! Two halves of the cluster can't reach each other, but one node reaches both. Each node keeps links to half of the
//! others, so all stay in the view. The halves communicate through the bridge node. Clients are unaffected.
use rand::seq::SliceRandom as _;
use tokio::time::sleep;

use super::smoke::check_clients_unaffected;
use crate::whole_nodes::{Cluster, STABLE_AFTER};

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    sleep(STABLE_AFTER).await;
    let mut nodes = cluster.running();
    nodes.shuffle(&mut cluster.rng);
    let half = nodes.len() / 2;
    // The last node is the bridge.
    for one in &nodes[..half] {
        for other in &nodes[half..2 * half] {
            cluster.block_link(*one, *other);
        }
    }
    cluster.sleep_random_ms(1_500..=6_000).await;
    cluster.heal();
    cluster.quiesce().await?;
    check_clients_unaffected(cluster)
}
