//! Cluster-wide outages. Each node has its own disk, and nothing that was acknowledged may be lost.
//!
//! 1. All nodes are stopped at about the same time and restarted later, as with `docker compose down` and `up`.
//! 2. All nodes lose power at once, and restart.
//! 3. Most nodes are stopped one at a time, and the rest lose power.
//! 4. All nodes lose power again, and one is partitioned from the others when it restarts.
use std::time::Duration;

use anyhow::ensure;
use orbweb_api::ServingState;
use orbweb_config::Config;
use rand::Rng;
use rand::seq::SliceRandom as _;
use tokio::time::sleep;

use crate::harness::conditions::Direction;
use crate::harness::setup::node_name;
use crate::whole_nodes::Cluster;

/// How all nodes go down.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Shutdown {
    Graceful,
    PowerLoss,
}

/// The maximum time between stopping or starting the first and the last node, in milliseconds.
const STAGGER_MS_MAX: u64 = 1_000;
/// How long one node stays partitioned beyond `data_wait`. The others serve for most of this time, and the clients of
/// the isolated node must not miss more publications than one recovery reply holds.
const EXTRA_PARTITION_TIME: Duration = Duration::from_millis(3_500);

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    for shutdown in [Shutdown::Graceful, Shutdown::PowerLoss] {
        let traffic_ms = cluster.rng.random_range(1_000..=3_000);
        sleep(Duration::from_millis(traffic_ms)).await;
        let mut nodes = cluster.running();
        let delay_ms = STAGGER_MS_MAX / nodes.len() as u64;
        nodes.shuffle(&mut cluster.rng);
        let mut draining = Vec::new();
        for node in &nodes {
            if shutdown == Shutdown::PowerLoss {
                cluster.kill(*node)?;
                continue;
            }
            draining.push(cluster.begin_drain(*node)?);
            random_delay(cluster, delay_ms).await;
        }
        for draining in draining {
            cluster.finish_drain(draining).await?;
        }
        let downtime_ms = cluster.rng.random_range(300..=60_000);
        sleep(Duration::from_millis(downtime_ms)).await;
        nodes.shuffle(&mut cluster.rng);
        for node in nodes {
            cluster.start_node(node, true).await?;
            random_delay(cluster, delay_ms).await;
        }
        cluster.wait_until_ready().await?;
    }
    stop_in_turn(cluster).await?;
    restart_with_one_isolated(cluster).await?;
    cluster.quiesce().await?;
    cluster.check_durability().await
}

/// Drains nodes one at a time until `copies` nodes remain, then kills those. When all restart, the disk of each drained
/// node has the state from the time of its drain.
async fn stop_in_turn(cluster: &mut Cluster) -> anyhow::Result<()> {
    let mut nodes = cluster.running();
    nodes.shuffle(&mut cluster.rng);
    let last = nodes.split_off(nodes.len() - usize::from(cluster.setup.copies));
    for node in &nodes {
        cluster.drain(*node).await?;
        random_delay(cluster, STAGGER_MS_MAX).await;
    }
    last.iter().try_for_each(|node| cluster.kill(*node))?;
    for node in nodes.into_iter().chain(last) {
        cluster.start_node(node, true).await?;
        random_delay(cluster, STAGGER_MS_MAX).await;
    }
    cluster.wait_until_ready().await
}

/// Kills all nodes, and restarts them with one node partitioned. The others start serving without it after a while. The
/// isolated node must not serve from its disk, even though it has no seeds.
async fn restart_with_one_isolated(cluster: &mut Cluster) -> anyhow::Result<()> {
    let nodes = cluster.running();
    let isolated = nodes[cluster.rng.random_range(0..nodes.len())];
    nodes.iter().try_for_each(|node| cluster.kill(*node))?;
    cluster.partition(&[isolated], Direction::Both);
    for node in &nodes {
        cluster.start_node(*node, *node != isolated).await?;
    }
    sleep(Config::default().data_wait + EXTRA_PARTITION_TIME).await;
    for node in nodes {
        let serves = cluster.node_context(node)?.report().serving != ServingState::No;
        ensure!(
            serves == (node != isolated),
            "I14: {} serves: {serves}; {isolated} is isolated",
            node_name(node)
        );
    }
    cluster.heal();
    cluster.wait_until_ready().await
}

async fn random_delay(cluster: &mut Cluster, max_ms: u64) {
    let delay_ms = cluster.rng.random_range(0..=max_ms);
    sleep(Duration::from_millis(delay_ms)).await;
}
