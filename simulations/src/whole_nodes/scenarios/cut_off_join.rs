//! Nodes join, and a partition cuts them off from the members just after one of them has seen one. They then restart,
//! or get company. With `partition = "serve"` they begin to serve channels, whichever part of the cluster's state they have got by
//! then. With `"majority"`, they are as many as `bootstrap_expect`.
//!
//! I25: they report no key of the cluster as absent, and none with the value from an old disk.
mod counters;
pub(super) mod layout;
pub(super) mod lone_joiner;

use std::time::Duration;

use anyhow::ensure;
use futures_util::future::join_all;
use orbweb_config::Partition;
use rand::Rng as _;
use tokio::time::{Instant, sleep};

use crate::harness::client::Activity;
use crate::harness::conditions::Direction;
use crate::harness::setup::{mesh_address, node_name, seed};
use crate::whole_nodes::{Cluster, STABLE_AFTER};
use counters::Counters;

/// Longer than the timers of a join and a claim together, and than the membership keeps a missing node.
const WATCH_DURATION: Duration = Duration::from_secs(15);
/// Shorter than the wait for a silent seed, by the time that the next dial may take.
const SILENCE_MS_MAX: u64 = 1_000;
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(5);
/// The setting `data_wait` of the joining nodes. A restart during a partition must outlast it.
const DATA_WAIT: Duration = Duration::from_secs(2);

/// The fault on the side of the joining nodes.
#[derive(Clone, Copy, Debug)]
enum Disturbance {
    Nothing,
    /// They restart: at once if they have disks, otherwise one after the other.
    Restart,
    /// Another node joins them.
    Latecomer,
}

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    let first = cluster.setup.nodes;
    let count = match cluster.setup.partition {
        Partition::Serve => cluster.setup.copies.into(),
        Partition::Majority => cluster.setup.nodes,
    };
    let newcomers = Vec::from_iter(first..first + count);
    let latecomer = first + count;
    let mut refusals = 0;

    // In the later rounds, the disks have old values.
    let rounds = [Disturbance::Restart, Disturbance::Latecomer, Disturbance::Nothing];
    for (value, disturbance) in rounds.into_iter().cycle().take(2 * rounds.len()).enumerate() {
        // Until they detect the cut, the new nodes may acknowledge publications that only they store. Their restarts
        // would erase all replicas of those, so the clients pause.
        if erases_side(cluster, disturbance) {
            cluster.set_client_activity(Activity::Idle);
        }
        let counters = Counters::write(cluster, 0, "counter", value).await?;
        start_until_cut(cluster, &newcomers).await?;
        cluster.partition(&[&newcomers[..], &[latecomer]].concat(), Direction::Both);
        refusals += counters.watch(cluster, &newcomers, WATCH_DURATION).await?;
        if erases_side(cluster, disturbance) {
            cluster.set_client_activity(Activity::Publish);
        }

        cluster.note(format_args!("{disturbance:?}"));
        match disturbance {
            Disturbance::Nothing => {}
            Disturbance::Restart => restart(cluster, &newcomers, &counters).await?,
            Disturbance::Latecomer => start(cluster, latecomer).await?,
        }
        let side = Vec::from_iter(cluster.running().into_iter().filter(|node| *node >= first));
        refusals += counters.watch(cluster, &side, WATCH_DURATION).await?;

        cluster.heal();
        cluster.wait_until_ready().await?;
        counters.expect_everywhere(cluster).await?;
        remove(cluster, &side).await?;
    }

    ensure!(refusals > 0, "vacuous run: no read waited for the members");
    cluster.quiesce().await
}

/// Whether a disturbance erases all data of the new nodes. Without a quorum, they replicate nothing between restarts.
fn erases_side(cluster: &Cluster, disturbance: Disturbance) -> bool {
    matches!(disturbance, Disturbance::Restart)
        && cluster.setup.partition == Partition::Majority
        && cluster.setup.data_dir.is_none()
}

/// Starts a node whose seeds are the members and all nodes that may join.
async fn start(cluster: &mut Cluster, node: usize) -> anyhow::Result<()> {
    let mut config = cluster.setup.config(node, true);
    let others = (0..cluster.setup.machines()).filter(|other| *other != node);
    config.join = others.map(|other| seed(mesh_address(other))).collect();
    config.data_wait = DATA_WAIT;
    cluster.start_node_with(node, config).await
}

/// Starts nodes, and returns as soon as one of them has seen a member. The others may have to learn of it from that one.
async fn start_until_discovery(cluster: &mut Cluster, newcomers: &[usize]) -> anyhow::Result<()> {
    let mut contexts = Vec::new();
    for node in newcomers {
        start(cluster, *node).await?;
        contexts.push(cluster.node_context(*node)?);
    }

    // The new nodes may find each other long before a member answers.
    let delay_ms = cluster.rng.random_range(0..=1) * cluster.rng.random_range(0..=SILENCE_MS_MAX);
    if delay_ms > 0 {
        cluster.partition(newcomers, Direction::Both);
        sleep(Duration::from_millis(delay_ms)).await;
        cluster.heal();
    }

    let members = Vec::from_iter((0..cluster.setup.nodes).map(node_name));
    let deadline = Instant::now() + DISCOVERY_TIMEOUT;
    loop {
        let reports = join_all(contexts.iter().map(|context| context.cluster())).await;
        if reports.iter().flatten().any(|report| members.contains(&report.name.to_string())) {
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "I8: the new nodes found no member");
        sleep(Duration::from_millis(1)).await;
    }
}

/// Starts nodes, and returns at a random step of their join.
async fn start_until_cut(cluster: &mut Cluster, newcomers: &[usize]) -> anyhow::Result<()> {
    start_until_discovery(cluster, newcomers).await?;

    // Most steps of a join follow each other within a few round trips.
    let delay_ms_max = 1 << cluster.rng.random_range(0..=9);
    cluster.sleep_random_ms(0..=delay_ms_max).await;
    Ok(())
}

async fn restart(
    cluster: &mut Cluster,
    nodes: &[usize],
    counters: &Counters,
) -> anyhow::Result<()> {
    let at_once = if cluster.setup.data_dir.is_some() { nodes.len() } else { 1 };
    for group in nodes.chunks(at_once) {
        for node in group {
            cluster.kill(*node)?;
        }
        for node in group {
            start(cluster, *node).await?;
        }
        counters.watch(cluster, nodes, DISCOVERY_TIMEOUT).await?;
    }
    Ok(())
}

/// Removes nodes one at a time. With `partition = "serve"` they lose power, so that their disks keep their replicas.
async fn remove(cluster: &mut Cluster, nodes: &[usize]) -> anyhow::Result<()> {
    for node in nodes {
        if cluster.setup.partition == Partition::Serve {
            cluster.kill(*node)?;
            sleep(STABLE_AFTER).await;
        } else {
            cluster.drain(*node).await?;
        }
        cluster.wait_until_ready().await?;
    }
    Ok(())
}
