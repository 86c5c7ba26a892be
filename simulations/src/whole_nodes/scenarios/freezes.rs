//! The host of one node, or of all nodes, freezes again and again. However long a freeze is, the nodes serve between
//! two of them. In the end, a node also loses power, and the others must take over its slots between their freezes.
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures_util::future::try_join_all;
use rand::seq::SliceRandom as _;
use tokio::time::{Instant, sleep, sleep_until};

use crate::whole_nodes::{Cluster, STABLE_AFTER};

/// The lengths of the freezes in milliseconds. Each exceeds more timers: the read lease, the failure detector, the
/// grace period of a stall, the timeouts of requests and links, and the delay before missing members are removed.
const FREEZES_MS: [u64; 5] = [400, 1_500, 2_500, 6_000, 12_000];
const REPETITIONS: usize = 3;
/// How long the processes run between two freezes. It is less than the grace period of a long stall.
const RUNNING: Duration = Duration::from_secs(2);
/// The freezes after the power loss, and how many of them the failover may take.
const FAILOVER_FREEZE: Duration = Duration::from_millis(2_500);
const FAILOVER_FREEZES_MAX: usize = 5;

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    sleep(STABLE_AFTER).await;
    let (one, killed) = cluster.random_pair();
    let mut freezes = FREEZES_MS.map(Duration::from_millis);
    for frozen in [cluster.running(), vec![one]] {
        freezes.shuffle(&mut cluster.rng);
        for length in freezes {
            for _ in 0..REPETITIONS {
                freeze(cluster, &frozen, length).await?;
            }
        }
    }
    cluster.wait_for_agreement().await?;

    cluster.kill(killed)?;
    check_failover(cluster).await?;

    cluster.quiesce().await?;
    let gaps = cluster.history.borrow().gaps();
    ensure!(gaps == 0, "I1: {gaps} gaps were announced");
    Ok(())
}

async fn check_failover(cluster: &Cluster) -> anyhow::Result<()> {
    let survivors = cluster.running();
    for _ in 1..FAILOVER_FREEZES_MAX {
        if freeze(cluster, &survivors, FAILOVER_FREEZE).await.is_ok() {
            break;
        }
    }
    freeze(cluster, &survivors, FAILOVER_FREEZE).await.context("I28: after a power loss")
}

/// Freezes these nodes, and then lets them run. Fails unless all nodes serve in that time.
async fn freeze(cluster: &Cluster, nodes: &[usize], length: Duration) -> anyhow::Result<()> {
    cluster.update_conditions(|conditions| conditions.paused.extend(nodes));
    sleep(length).await;
    cluster.heal();
    let resumed_at = Instant::now();

    let probes = cluster.running().into_iter().map(|it| cluster.wait_until_serving(it, RUNNING));
    let serving = try_join_all(probes).await;
    let after = serving.with_context(|| format!("I28: after {nodes:?} froze for {length:?}"))?;
    cluster.note(format_args!("{nodes:?} froze for {length:?}; the nodes serve after {after:?}"));

    sleep_until(resumed_at + RUNNING).await;
    Ok(())
}
