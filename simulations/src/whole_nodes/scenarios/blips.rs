//! The network of one node drops out again and again. Each time, the node waits twice as long for its slots. But it
//! serves its clients as soon as its network is back.
use std::time::Duration;

use anyhow::{Context as _, ensure};
use rand::Rng;
use tokio::time::{Instant, sleep};

use crate::harness::conditions::Direction;
use crate::whole_nodes::{Cluster, STABLE_AFTER};

const BLIP: Duration = Duration::from_millis(2_500);
/// The delay of flap damping after each blip, in seconds.
const DELAYS_S: [u64; 4] = [2, 4, 8, 16];
/// How long links and gossip may take to recover.
const RECOVERY: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    sleep(STABLE_AFTER).await;
    let node = cluster.rng.random_range(0..cluster.setup.nodes);
    for delay in DELAYS_S.map(Duration::from_secs) {
        cluster.partition(&[node], Direction::Both);
        sleep(BLIP).await;
        cluster.heal();
        tokio::try_join!(check_serving(cluster, node), check_damping(cluster, node, delay))?;
        cluster.wait_for_agreement().await?;
    }

    cluster.quiesce().await?;
    let gaps = cluster.history.borrow().gaps();
    ensure!(gaps == 0, "I1: {gaps} gaps were announced");
    Ok(())
}

async fn check_serving(cluster: &Cluster, node: usize) -> anyhow::Result<()> {
    let after = cluster.wait_until_serving(node, RECOVERY).await.context("I21: after a blip")?;
    cluster.note(format_args!("n{node} serves {after:?} after the blip"));
    Ok(())
}

async fn check_damping(cluster: &Cluster, node: usize, delay: Duration) -> anyhow::Result<()> {
    let healed_at = Instant::now();
    let deadline = healed_at + delay + RECOVERY;

    // Until it hears of the new owners, the node still counts its former slots.
    wait_for_slots(cluster, node, deadline, |slots| slots == 0).await?;
    wait_for_slots(cluster, node, deadline, |slots| slots > 0).await?;

    let after = healed_at.elapsed();
    ensure!(after >= delay, "I21: n{node} got its slots back after only {after:?}");
    Ok(())
}

async fn wait_for_slots(
    cluster: &Cluster,
    node: usize,
    deadline: Instant,
    is_expected: impl Fn(u32) -> bool,
) -> anyhow::Result<()> {
    loop {
        let slots = cluster.slot_count(node)?;
        if is_expected(slots) {
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "I21: n{node} still has {slots} slots after a blip");
        sleep(POLL_INTERVAL).await;
    }
}
