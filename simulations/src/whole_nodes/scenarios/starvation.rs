//! CPU starvation: a process is paused for most of each half second, so all its input arrives late and in bursts. This
//! is no evidence that its peers have failed, so it must not claim their slots.
use std::time::Duration;

use anyhow::ensure;
use rand::Rng;
use tokio::time::{Instant, sleep};

use crate::whole_nodes::{Cluster, STABLE_AFTER};

const ROUNDS: usize = 3;
/// How long the process is paused, and how long it then runs, in milliseconds.
const PAUSED_MS: std::ops::RangeInclusive<u64> = 250..=700;
const RUNNING_MS: std::ops::RangeInclusive<u64> = 20..=120;

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    let first = cluster.rng.random_range(0..cluster.setup.nodes);
    for round in 0..ROUNDS {
        sleep(STABLE_AFTER).await;
        let node = (first + round) % cluster.setup.nodes;
        let before = cluster.slot_count(node)?;
        let until = Instant::now() + Duration::from_millis(cluster.rng.random_range(2_000..=6_000));
        while Instant::now() < until {
            cluster.pause(node);
            cluster.sleep_random_ms(PAUSED_MS).await;
            cluster.heal();
            cluster.sleep_random_ms(RUNNING_MS).await;
            let slots = cluster.slot_count(node)?;
            ensure!(
                slots <= before,
                "I8: n{node} had {before} slots, and now owns or claims {slots}, although nobody died"
            );
        }
        cluster.wait_for_agreement().await?;
    }
    cluster.quiesce().await?;
    let gaps = cluster.history.borrow().gaps();
    ensure!(gaps == 0, "I1: {gaps} gaps were announced");
    Ok(())
}
