//! Each user of a GatewayWorker application has a laptop, a phone and two tabs, and gets numbered messages. The node of
//! the phone and the tabs loses power or drains. They log in again at once, or after other nodes have restarted, too.
//!
//! The phone must get its own gap, and its groups except for a dissolved one. The tabs, and a second page on the phone,
//! must inherit nothing.
use std::cell::Cell;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use orbweb_config::Resume;
use rand::Rng;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::whole_nodes::Cluster;
use crate::whole_nodes::php_site::{Command, Page, PhpSite, WELCOME};

const USERS: usize = 3;
/// The node of the laptops and of the sender. It has no fault.
const STEADY: usize = 0;
const GROUPS: [&str; 4] = ["family", "dissolved", "sales", "support"];
const MESSAGE_INTERVAL: Duration = Duration::from_millis(100);
/// Longer than any step takes without a fault.
const SETTLE: Duration = Duration::from_secs(1);
/// A message that arrives this shortly before a power loss may come again: its commit and its checkpoint take two round
/// trips each.
const RECEIPT_TIME: Duration = Duration::from_millis(60);
const LOGIN_TIME_MAX: Duration = Duration::from_millis(2_500);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    PowerLoss,
    Drain,
    /// The pages stay away while all nodes but the steady one restart.
    RollingRestart,
}

/// The pages of a user on the node with the fault, or their successors.
struct Devices {
    phone: Page,
    tabs: [Page; 2],
}

impl Devices {
    async fn log_in(
        site: &PhpSite,
        node: usize,
        uid: &str,
        groups: [&str; 3],
    ) -> anyhow::Result<Self> {
        let [phone, first, second] = groups.map(|groups| format!("{uid} {groups}"));
        Ok(Self {
            phone: site.log_in(node, "phone", phone).await?,
            tabs: [site.log_in(node, "tab", first).await?, site.log_in(node, "tab", second).await?],
        })
    }
}

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    for fault in [Fault::Drain, Fault::PowerLoss, Fault::RollingRestart] {
        round(cluster, fault).await.with_context(|| format!("{fault:?}"))?;
    }
    cluster.quiesce().await
}

async fn round(cluster: &mut Cluster, fault: Fault) -> anyhow::Result<()> {
    let site = cluster.php_site.clone();
    let victim = cluster.rng.random_range(1..cluster.setup.nodes);
    let uids: Vec<String> = (0..USERS).map(|number| format!("{fault:?}{number}")).collect();
    let mut laptops = Vec::new();
    let mut lost = Vec::new();
    for uid in &uids {
        laptops.push(site.log_in(STEADY, "laptop", uid.clone()).await?);
        lost.push(
            Devices::log_in(&site, victim, uid, ["family dissolved", "sales", "support"]).await?,
        );
    }
    sleep(SETTLE).await;

    let sent = Cell::new(0);
    let (failed_at, returned) = tokio::select! {
        error = talk(&site, &uids, &sent) => return error,
        outcome = fail_and_return(cluster, fault, victim, &uids, &lost) => outcome?,
    };
    sleep(SETTLE).await;
    let second_page = site.log_in(STEADY, "phone", uids[0].clone()).await?;
    sleep(SETTLE).await;
    let mut php = site.connect_php(STEADY).await?;
    for group in GROUPS {
        php.send(Command::SendToGroup, 0, &json!({ "group": [group] }).to_string(), group).await?;
    }
    sleep(SETTLE).await;

    let all: Vec<u64> = (0..sent.get()).collect();
    let restored: &[&str] =
        if cluster.setup.gatewayworker == Some(Resume::Sessions) { &["family"] } else { &[] };
    for ((laptop, old), new) in laptops.iter().zip(&lost).zip(&returned) {
        ensure!(numbers(laptop) == all, "a laptop got {:?}", numbers(laptop));
        check_gap(&old.phone, &new.phone, &all, (fault == Fault::PowerLoss).then_some(failed_at))?;
        ensure!(
            groups(&new.phone) == restored,
            "a phone is in the groups {:?}",
            groups(&new.phone)
        );
        ensure!(new.tabs.iter().all(|tab| groups(tab).is_empty()), "a tab has inherited a group");
        for page in new.tabs.iter().chain([&new.phone]) {
            let wait = arrival(page, WELCOME).map(|at| at - page.opened_at);
            ensure!(wait.is_some_and(|it| it <= LOGIN_TIME_MAX), "a login took {wait:?}");
        }
    }
    ensure!(second_page.received.borrow().len() == 1, "a second page has continued the phone");
    Ok(())
}

/// Sends numbered messages until it is dropped.
async fn talk(site: &PhpSite, uids: &[String], sent: &Cell<u64>) -> anyhow::Result<()> {
    let mut php = site.connect_php(STEADY).await?;
    loop {
        php.send(Command::SendToUid, 0, &json!(uids).to_string(), &sent.get().to_string()).await?;
        sent.set(sent.get() + 1);
        sleep(MESSAGE_INTERVAL).await;
    }
}

/// Returns the time of the fault, and the new pages.
async fn fail_and_return(
    cluster: &mut Cluster,
    fault: Fault,
    victim: usize,
    uids: &[String],
    lost: &[Devices],
) -> anyhow::Result<(Instant, Vec<Devices>)> {
    let site = cluster.php_site.clone();
    let others: Vec<usize> = (0..cluster.setup.nodes).filter(|node| *node != victim).collect();
    sleep(cluster.rng.random_range(SETTLE..3 * SETTLE)).await;

    let failed_at = Instant::now();
    let mut draining = None;
    match fault {
        Fault::PowerLoss => cluster.kill(victim)?,
        Fault::Drain => draining = Some(cluster.begin_drain(victim)?),
        Fault::RollingRestart => cluster.drain(victim).await?,
    }
    while !lost.iter().all(|devices| devices.phone.is_closed()) {
        sleep(Duration::from_millis(1)).await;
    }
    site.connect_php(STEADY).await?.send(Command::Ungroup, 0, "dissolved", "").await?;

    if fault == Fault::RollingRestart {
        restart(cluster, victim).await?;
        for &node in &others[1..] {
            cluster.drain(node).await?;
            restart(cluster, node).await?;
        }
    }
    let mut returned = Vec::new();
    for uid in uids {
        let node = others[cluster.rng.random_range(0..others.len())];
        returned.push(Devices::log_in(&site, node, uid, [""; 3]).await?);
        sleep(cluster.rng.random_range(Duration::ZERO..SETTLE)).await;
    }

    if let Some(draining) = draining {
        cluster.finish_drain(draining).await?;
    }
    if fault != Fault::RollingRestart {
        restart(cluster, victim).await?;
    }
    sleep(SETTLE).await;
    Ok((failed_at, returned))
}

async fn restart(cluster: &mut Cluster, node: usize) -> anyhow::Result<()> {
    cluster.start_node(node, true).await?;
    cluster.wait_until_ready().await
}

/// The two pages must get all messages once and in order, but for those whose receipts a power loss has cut off.
fn check_gap(
    old: &Page,
    new: &Page,
    all: &[u64],
    power_loss: Option<Instant>,
) -> anyhow::Result<()> {
    let mut before = numbers(old);
    let after = numbers(new);
    before.retain(|number| {
        let is_last = power_loss
            .is_some_and(|at| arrival(old, &number.to_string()) >= Some(at - RECEIPT_TIME));
        !(is_last && after.contains(number))
    });
    ensure!([&*before, &after].concat() == all, "a phone got {before:?}, and then {after:?}");
    Ok(())
}

fn numbers(page: &Page) -> Vec<u64> {
    page.received.borrow().iter().filter_map(|(text, _)| text.parse().ok()).collect()
}

fn groups(page: &Page) -> Vec<&'static str> {
    GROUPS.into_iter().filter(|group| arrival(page, group).is_some()).collect()
}

fn arrival(page: &Page, message: &str) -> Option<Instant> {
    page.received.borrow().iter().find(|(text, _)| text == message).map(|(_, at)| *at)
}
