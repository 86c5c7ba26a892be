//! All machines are short of CPU, more and more. The cluster gets slower, but goes on, and loses nothing.
use anyhow::ensure;
use rand::Rng;
use tokio::time::sleep;

use crate::harness::starvation::Overload;
use crate::whole_nodes::{Cluster, STABLE_AFTER};

/// The longest waits of the rounds: below the threshold of a stall, below the failure detector's timeout, and above it.
const WAITS_MS: [u64; 3] = [200, 600, 1_200];
const DURATION_MS: u64 = 15_000;

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    for wait_ms_max in WAITS_MS {
        // Each round begins suddenly. Otherwise, QUIC's timeouts would have grown with the round trips of the last one.
        sleep(STABLE_AFTER).await;

        let overload =
            Overload { wait_ms_max, duration_ms: DURATION_MS, seed: cluster.rng.random() };
        let counts = || {
            let history = cluster.history.borrow();
            (history.sent.len(), history.acknowledged())
        };
        let set_paused = |node, is_paused| {
            if is_paused {
                cluster.pause(node)
            } else {
                cluster.resume(node)
            }
            Ok(())
        };

        let before = counts();
        overload.run(cluster.running(), set_paused).await?;
        let after = counts();

        let sent = after.0 - before.0;
        let acknowledged = after.1 - before.1;
        let result = format!(
            "with waits of up to {wait_ms_max} ms, {acknowledged} of {sent} publications were acknowledged"
        );
        cluster.note(&result);
        ensure!(2 * acknowledged > sent, "I28: {result}");
    }
    cluster.quiesce().await
}
