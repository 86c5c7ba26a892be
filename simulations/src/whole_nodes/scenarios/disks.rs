//! Repeated cluster-wide power losses, with problems on `copies` - 1 disks. These disks fail while the other nodes
//! serve, are damaged while their machines are off, or return late. Nothing that was acknowledged may
//! be lost.
use std::time::Duration;

use anyhow::ensure;
use orbweb_config::Config;
use rand::Rng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use tokio::time::{Instant, sleep};

use crate::harness::setup::node_name;
use crate::whole_nodes::Cluster;
use crate::whole_nodes::disks::DiskDamage;
use simulator::disk::Fault;

/// The additional sync time of a slow disk, in milliseconds. The largest value exceeds the node's sync timeout.
const EXTRA_SYNC_MS: [u64; 3] = [100, 1_000, 12_000];
/// The maximum time for which all nodes are off, in milliseconds.
const DOWNTIME_MS_MAX: u64 = 5_000;
/// Nodes with healthy disks must be ready within this time after a power loss.
const READY_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long these nodes must then serve without refusing a publication.
const SERVING_DURATION: Duration = Duration::from_secs(3);
/// Within this time, all healthy replicas have a publication on their disks.
const BACKGROUND_SYNC: Duration = Duration::from_millis(130);
/// How long a late node stays off beyond `data_wait`.
const EXTRA_DOWNTIME: Duration = Duration::from_secs(10);

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    fail_temporarily(cluster).await?;
    fail_after_a_power_loss(cluster).await?;
    damage_disks(cluster).await?;
    restart_late(cluster).await?;
    cluster.quiesce().await?;
    cluster.check_durability().await
}

/// Picks `copies` - 1 random nodes.
fn pick_victims(cluster: &mut Cluster) -> Vec<usize> {
    let mut nodes = cluster.running();
    nodes.shuffle(&mut cluster.rng);
    nodes.truncate(usize::from(cluster.setup.copies) - 1);
    nodes
}

async fn run_traffic(cluster: &mut Cluster) {
    let traffic_ms = cluster.rng.random_range(1_000..=3_000);
    sleep(Duration::from_millis(traffic_ms)).await;
}

/// Kills all nodes and waits for a random downtime. Returns the nodes.
async fn lose_power(cluster: &mut Cluster) -> anyhow::Result<Vec<usize>> {
    let nodes = cluster.running();
    nodes.iter().try_for_each(|node| cluster.kill(*node))?;
    let downtime_ms = cluster.rng.random_range(300..=DOWNTIME_MS_MAX);
    sleep(Duration::from_millis(downtime_ms)).await;
    Ok(nodes)
}

/// Some disks fail while all nodes are running, and then recover.
async fn fail_temporarily(cluster: &mut Cluster) -> anyhow::Result<()> {
    let faulty = pick_victims(cluster);
    for node in &faulty {
        let slow = *EXTRA_SYNC_MS.choose(&mut cluster.rng).expect("the list is not empty");
        let faults = [Fault::Full, Fault::Broken, Fault::ReadOnly, Fault::Slow(slow)];
        let fault = faults.choose(&mut cluster.rng).copied();
        cluster.set_disk_fault(*node, fault);
    }
    run_traffic(cluster).await;
    for node in faulty.iter() {
        cluster.set_disk_fault(*node, None);
    }
    cluster.wait_until_ready().await
}

/// Some disks fail just before a power loss, and stay faulty. The other nodes must serve, and the affected nodes must
/// report why they aren't ready.
async fn fail_after_a_power_loss(cluster: &mut Cluster) -> anyhow::Result<()> {
    let faulty = pick_victims(cluster);
    for node in &faulty {
        let faults = [Fault::Full, Fault::Broken, Fault::ReadOnly];
        let fault = faults.choose(&mut cluster.rng).copied();
        cluster.set_disk_fault(*node, fault);
    }
    run_traffic(cluster).await;
    for node in lose_power(cluster).await? {
        cluster.start_node(node, true).await?;
    }
    let healthy: Vec<usize> =
        cluster.running().into_iter().filter(|it| !faulty.contains(it)).collect();
    let deadline = Instant::now() + READY_TIMEOUT;
    while let Some(not_ready) = first_not_ready(cluster, &healthy).await? {
        ensure!(Instant::now() < deadline, "I14: despite a healthy disk, {not_ready}");
        sleep(POLL_INTERVAL).await;
    }
    for node in &faulty {
        let reasons = cluster.node_context(*node)?.ready().await.err().unwrap_or_default();
        let names_data_dir = reasons.iter().any(|reason| reason.contains("`data_dir`"));
        ensure!(
            names_data_dir,
            "I14: the disk of {} is faulty, but the node reports {reasons:?}",
            node_name(*node)
        );
    }
    let count = |cluster: &Cluster| {
        let history = cluster.history.borrow();
        (history.acknowledged(), history.refused)
    };
    let (acknowledged, refused) = count(cluster);
    sleep(SERVING_DURATION).await;
    let now = count(cluster);
    ensure!(
        now.0 > acknowledged && now.1 == refused,
        "I14: (acknowledged, refused) is {now:?}, and was ({acknowledged}, {refused})"
    );
    for node in faulty.iter() {
        cluster.set_disk_fault(*node, None);
    }
    cluster.wait_until_ready().await
}

/// Describes the first of these nodes that isn't ready, if any.
async fn first_not_ready(cluster: &Cluster, nodes: &[usize]) -> anyhow::Result<Option<String>> {
    for node in nodes {
        if let Err(reasons) = cluster.node_context(*node)?.ready().await {
            return Ok(Some(format!("{} isn't ready: {reasons:?}", node_name(*node))));
        }
    }
    Ok(None)
}

/// While all nodes are off, disks are lost, damaged or restored from a backup.
async fn damage_disks(cluster: &mut Cluster) -> anyhow::Result<()> {
    cluster.back_up_disks();
    run_traffic(cluster).await;
    let damaged = pick_victims(cluster);
    let nodes = cluster.running();
    if cluster.setup.data_sync.is_none() {
        // By default, only one disk has what was acknowledged in the last moment. So these machines fail first.
        damaged.iter().try_for_each(|node| cluster.kill(*node))?;
        sleep(BACKGROUND_SYNC).await;
    }
    lose_power(cluster).await?;
    for node in damaged {
        let damage = *DiskDamage::ALL.choose(&mut cluster.rng).expect("the list is not empty");
        cluster.damage_disk(node, damage);
    }
    for node in nodes {
        cluster.start_node(node, true).await?;
    }
    cluster.wait_until_ready().await
}

/// Some nodes restart only after the others have stopped waiting for them.
async fn restart_late(cluster: &mut Cluster) -> anyhow::Result<()> {
    run_traffic(cluster).await;
    let late = pick_victims(cluster);
    let (late, on_time): (Vec<usize>, Vec<usize>) =
        lose_power(cluster).await?.into_iter().partition(|node| late.contains(node));
    for node in on_time {
        cluster.start_node(node, true).await?;
    }
    sleep(Config::default().data_wait + EXTRA_DOWNTIME).await;
    for node in late {
        cluster.start_node(node, true).await?;
    }
    cluster.wait_until_ready().await
}
