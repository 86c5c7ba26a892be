//! All nodes are stopped at about the same time, and started again later, as by `docker compose down` and `up`. Then all
//! lose their power at once, and come back. Then most are stopped one after the other, and the rest loses its power. Then
//! all lose it once more, and one is cut off from the others when it comes back. Each has a disk of its own, and
//! acknowledges only what is on disks.
use std::time::Duration;

use anyhow::ensure;
use orbweb::api::ServingState;
use orbweb::config::Config;
use rand::Rng;
use rand::seq::SliceRandom as _;
use tokio::time::sleep;

use super::kill_owner::check_positions_recovered;
use crate::cluster::Cluster;
use crate::cluster::conditions::Direction;
use crate::cluster::setup::node_name;

/// How all nodes go down.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Shutdown {
    Graceful,
    PowerLoss,
}

/// The most milliseconds between the first and the last node that is told to stop or started.
const STAGGER_MS_MAX: u64 = 1_000;
/// How much longer than nodes wait for each other one of them is cut off. The others serve for most of this time, and the
/// clients of the one mustn't miss more than one answer carries.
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
    check_positions_recovered(cluster)
}

/// Nodes are stopped one after the other until there are as many as copies. These lose their power. When all are back, the
/// disks of the others have what was there when each of them left.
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

/// All lose their power. When they come back, one can't reach the others. These go on without it after a while, and it
/// doesn't serve with what its disk has, though nobody told it to join a cluster.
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
            "I14: {} serves: {serves}; {isolated} is cut off",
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
