//! A node's mesh sockets stall for a while. Afterwards the queued datagrams in both directions arrive in a burst: late,
//! but not lost. No client misses a publication.
use anyhow::ensure;
use rand::Rng;
use tokio::time::sleep;

use crate::harness::conditions::Conditions;
use crate::whole_nodes::{Cluster, STABLE_AFTER};

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    sleep(STABLE_AFTER).await;
    let stalled_node = cluster.rng.random_range(0..cluster.setup.nodes);
    let mut conditions = Conditions::without_faults(cluster.setup.network_quality);
    conditions.stalled.insert(stalled_node);
    cluster.set_conditions(conditions);
    cluster.sleep_random_ms(200..=6_000).await;
    cluster.heal();
    cluster.quiesce().await?;
    let gaps = cluster.history.borrow().gaps();
    ensure!(gaps == 0, "I1: {gaps} gaps were announced");
    Ok(())
}
