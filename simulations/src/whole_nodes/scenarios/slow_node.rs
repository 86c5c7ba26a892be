//! One node stalls again and again, and later the disk of another one hangs. Each gives up its slots within 5 s, and
//! from then on no publication fails. It gets its slots back once it has been well for a while, and not earlier.
use std::time::Duration;

use anyhow::ensure;
use tokio::time::{Instant, sleep};

use crate::whole_nodes::{Cluster, STABLE_AFTER};
use simulator::disk::Fault;

/// How long the process is paused, and how long it then runs.
const PAUSED: Duration = Duration::from_millis(250);
const RUNNING: Duration = Duration::from_millis(450);
/// The duration of a write to the hanging disk, in milliseconds.
const HANG_MS: u64 = 16_000;
/// How long the node may keep its slots, and how long the trouble lasts after that.
const STANDBY_TIMEOUT: Duration = Duration::from_secs(5);
const TROUBLE: Duration = Duration::from_secs(10);
/// The node must get its slots back between these times after the trouble has ended.
const RETURN: [Duration; 2] = [Duration::from_secs(10), Duration::from_secs(25)];
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    let (stalling, hanging) = cluster.random_pair();
    sleep(STABLE_AFTER).await;
    check_standby(cluster, stalling, "stalls", async |cluster: &Cluster| {
        cluster.pause(stalling);
        sleep(PAUSED).await;
        cluster.heal();
        sleep(RUNNING).await;
    })
    .await?;
    check_return(cluster, stalling).await?;

    cluster.set_disk_fault(hanging, Some(Fault::Slow(HANG_MS)));
    check_standby(cluster, hanging, "disk", async |_: &Cluster| sleep(POLL_INTERVAL).await).await?;
    cluster.set_disk_fault(hanging, None);
    check_return(cluster, hanging).await?;

    cluster.quiesce().await?;
    let gaps = cluster.history.borrow().gaps();
    ensure!(gaps == 0, "I1: {gaps} gaps were announced");
    Ok(())
}

/// Repeats the trouble, and checks that the node goes on standby and stays there.
async fn check_standby(
    cluster: &Cluster,
    node: usize,
    cause: &str,
    trouble: impl AsyncFn(&Cluster),
) -> anyhow::Result<()> {
    let began_at = Instant::now();
    while began_at.elapsed() < STANDBY_TIMEOUT {
        trouble(cluster).await;
    }
    let refused_before = cluster.history.borrow().refused;
    while began_at.elapsed() < STANDBY_TIMEOUT + TROUBLE {
        let slots = cluster.slot_count(node)?;
        ensure!(slots == 0, "I21: n{node} keeps {slots} slots despite its trouble ({cause})");
        let reported = cluster.node_context(node)?.report().impairment;
        ensure!(reported.as_deref() == Some(cause), "I21: n{node} reports {reported:?}");
        trouble(cluster).await;
    }
    let refused = cluster.history.borrow().refused - refused_before;
    ensure!(refused == 0, "I21: {refused} publications were refused while n{node} was on standby");
    Ok(())
}

async fn check_return(cluster: &Cluster, node: usize) -> anyhow::Result<()> {
    let (ended_at, refused_before) = (Instant::now(), cluster.history.borrow().refused);
    while cluster.slot_count(node)? == 0 {
        ensure!(ended_at.elapsed() < RETURN[1], "I21: n{node} doesn't get its slots back");
        sleep(POLL_INTERVAL).await;
    }
    let after = ended_at.elapsed();
    ensure!(after >= RETURN[0], "I21: n{node} got its slots back after only {after:?}");
    cluster.wait_for_agreement().await?;
    let refused = cluster.history.borrow().refused - refused_before;
    ensure!(refused == 0, "I21: {refused} publications were refused while n{node} returned");
    Ok(())
}
