//! A node's sockets to the others stand still for a while. Then it reads at once what has waited for it, and
//! what it has sent meanwhile goes out: late, but not lost. No client misses anything.
use anyhow::ensure;
use rand::Rng;
use tokio::time::sleep;

use crate::cluster::conditions::Conditions;
use crate::cluster::{Cluster, STABLE_AFTER};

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
