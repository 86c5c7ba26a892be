//! Redis clients of all nodes run scripts and transactions with `partition = "majority"`, on a bad network and
//! then under each other kind of fault. In `conversion`, the databases of their counters, locks and accounts are also sharded and made whole
//! again, and each fault begins during a conversion.
use std::time::Duration;

use anyhow::{Context as _, ensure};
use orbweb::node::Node;
use orbweb_protocol::value::Layout;
use rand::Rng as _;
use rand::seq::SliceRandom as _;
use tokio::time::{Instant, sleep};

use super::records::restart_node;
use crate::harness::conditions::{Direction, NetworkQuality};
use crate::value_clients::{ValueCounts, ValueLoad, ValueTester};
use crate::whole_nodes::{Cluster, STABLE_AFTER};

/// Many series with rare operations, so that clients meet keys in every stage of their move.
const LOAD: ValueLoad =
    ValueLoad { series_per_workload: 6, series_databases: 3..5, transaction_interval_ms: 250 };
/// How long a conversion may take to start on a healthy cluster, and to finish after a fault.
pub(super) const CONVERSION_TIMEOUT: Duration = Duration::from_secs(20);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy)]
enum Fault {
    Kill,
    Restart,
    Pause,
    Isolate,
    Halves,
    /// Requests of different nodes overtake each other.
    BadNetwork,
}

pub(super) async fn run(cluster: &mut Cluster, converts: bool) -> anyhow::Result<()> {
    use Fault::{BadNetwork, Halves, Isolate, Kill, Pause, Restart};
    let mut faults = [BadNetwork, BadNetwork, Kill, Restart, Pause, Isolate, Halves];
    faults[2..].shuffle(&mut cluster.rng);
    let databases: Vec<String> = LOAD.series_databases.map(|it| it.to_string()).collect();
    let layouts = [Layout::new(&databases, &[])?, Layout::default()];
    let seed = cluster.rng.random();
    let mut tester = ValueTester::new(&cluster.setup, seed, LOAD, cluster.redis_ports.dialer());
    let mut counts = ValueCounts::default();
    for (number, round) in faults.chunks(layouts.len()).enumerate() {
        if number > 0 {
            sleep(STABLE_AFTER).await;
        }
        tester.start_clients();
        for (index, (fault, layout)) in round.iter().zip(&layouts).enumerate() {
            cluster.sleep_random_ms(500..=1_500).await;
            if matches!(fault, BadNetwork) {
                let latency_ms = (1, cluster.rng.random_range(10..=40));
                let bad =
                    NetworkQuality { latency_ms, loss: 500, duplication: 100, reordering: 500 };
                cluster.set_network_quality(bad);
            }
            if converts {
                start_conversion(cluster, layout).await?;
                cluster.sleep_random_ms(0..=300).await;
            }
            inject(*fault, cluster).await?;
            // Otherwise the next conversion may reverse this one.
            if converts && (index + 1 == round.len() || cluster.rng.random_bool(0.7)) {
                wait_for_conversion(cluster, layout).await?;
            }
        }
        tester.stop_clients().await?;
        let checked = tester.check_round().await?;
        cluster.note(format_args!("values: {checked}"));
        counts.add(&checked);
    }
    counts.check_coverage()?;
    cluster.quiesce().await
}

/// Returns when the fault is over, and all nodes are ready.
async fn inject(fault: Fault, cluster: &mut Cluster) -> anyhow::Result<()> {
    let (one, other) = cluster.random_pair();
    match fault {
        Fault::Kill => cluster.kill(one)?,
        Fault::Restart => return restart_node(one, cluster, |_| {}).await,
        Fault::Pause => cluster.pause(one),
        Fault::Isolate => {
            let directions = [Direction::Both, Direction::Inbound, Direction::Outbound];
            let direction = directions[cluster.rng.random_range(0..directions.len())];
            cluster.partition(&[one], direction);
        }
        Fault::Halves => cluster.partition(&[one, other], Direction::Both),
        Fault::BadNetwork => {}
    }
    cluster.sleep_random_ms(300..=5_000).await;
    cluster.heal();
    cluster.set_network_quality(cluster.setup.network_quality);
    if matches!(fault, Fault::Kill) {
        cluster.start_node(one, true).await?;
    }
    cluster.wait_until_ready().await
}

async fn start_conversion(cluster: &mut Cluster, layout: &Layout) -> anyhow::Result<()> {
    let (node, deadline) = (cluster.random_pair().0, Instant::now() + CONVERSION_TIMEOUT);
    cluster.note(format_args!("conversion to the sharded databases {:?}", layout.sharded()));
    let store = cluster.with_node(node, Node::store)?;
    loop {
        match store.change_layout(layout.clone()).await {
            Err(_) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
            result => return result.context("I8: the conversion didn't start"),
        }
    }
}

/// Waits until each node has learned by itself that the conversion is finished.
pub(super) async fn wait_for_conversion(cluster: &Cluster, layout: &Layout) -> anyhow::Result<()> {
    let deadline = Instant::now() + CONVERSION_TIMEOUT;
    for node in cluster.running() {
        let store = cluster.with_node(node, Node::store)?;
        while store.known_layout().is_none_or(|it| it.current != *layout || it.previous.is_some()) {
            let known = store.known_layout();
            ensure!(Instant::now() < deadline, "I8: the conversion didn't finish: {known:?}");
            sleep(POLL_INTERVAL).await;
        }
    }
    cluster.note("the conversion is finished");
    Ok(())
}
