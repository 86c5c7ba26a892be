//! I26: nodes with the cluster's secret don't become members by accident. One starts from a copy of a running node's
//! disk. Another starts its own cluster at the address of a dead member, and then at that of a dead seed.
use std::time::Duration;

use anyhow::{Context as _, ensure};
use orbweb_config::Config;
use tokio::time::sleep;

use super::kill_owner::check_positions_recovered;
use crate::whole_nodes::Cluster;
use crate::whole_nodes::disks::DiskDamage;

/// Each node has dialed a lost member's address again within this time.
const REDIAL_TIME: Duration = Duration::from_secs(12);

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    // No node has this machine as a seed.
    let machine = cluster.setup.nodes;
    cluster.sleep_random_ms(1_500..=3_000).await;
    start_copy(cluster, machine).await?;
    reuse_address(cluster, machine).await?;
    reuse_seed(cluster).await?;

    cluster.quiesce().await?;
    check_positions_recovered(cluster)
}

async fn start_copy(cluster: &mut Cluster, machine: usize) -> anyhow::Result<()> {
    let original = cluster.random_owner().await?;
    cluster.disks.borrow_mut().copy(original, machine);

    let config = cluster.setup.config(machine, true);
    let reason =
        cluster.expect_rejection(machine, config).await.context("I26: a copied disk has joined")?;
    ensure!(reason.contains("is a copy"), "I26: a copied disk exits with {reason:?}");
    cluster.damage_disk(machine, DiskDamage::Lost);
    Ok(())
}

async fn reuse_address(cluster: &mut Cluster, machine: usize) -> anyhow::Result<()> {
    cluster.start_node(machine, true).await?;
    cluster.wait_until_ready().await?;
    replace_by_foreign_node(cluster, machine).await?;
    cluster.kill_foreign_node(machine)
}

/// All nodes have the dead member in `join`. They keep out of the other cluster, also after a restart.
async fn reuse_seed(cluster: &mut Cluster) -> anyhow::Result<()> {
    let (seed, node) = cluster.random_pair();
    replace_by_foreign_node(cluster, seed).await?;

    for loses_disk in [false, true] {
        cluster.drain(node).await?;
        if loses_disk {
            cluster.damage_disk(node, DiskDamage::Lost);
        }
        cluster.start_node(node, true).await?;
        check_separate(cluster).await?;
    }

    cluster.kill_foreign_node(seed)?;
    cluster.damage_disk(seed, DiskDamage::Lost);
    cluster.start_node(seed, true).await
}

async fn replace_by_foreign_node(cluster: &mut Cluster, machine: usize) -> anyhow::Result<()> {
    cluster.kill(machine)?;
    cluster.damage_disk(machine, DiskDamage::Lost);

    let config = Config {
        name: "other".parse()?,
        bootstrap_expect: None,
        ..cluster.setup.config(machine, false)
    };
    cluster.start_foreign_node_with(machine, config).await?;
    check_separate(cluster).await
}

async fn check_separate(cluster: &Cluster) -> anyhow::Result<()> {
    sleep(REDIAL_TIME).await;
    cluster.wait_for_separate_clusters().await.context("I26: two clusters have merged")
}
