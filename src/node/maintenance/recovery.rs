//! Startup of a node that has data from a previous run. After an outage of all nodes, each waits until it sees the
//! others, because they may have data that it lacks. The state machines then get the data as if it came from another
//! node.
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use orbweb_api::{NodeContext, NodeReport, NodeState};
use orbweb_members::quorum::Verdict;
use orbweb_members::restart::{PeerReport, RecoveryStep, next_step};
use orbweb_membership::MemberState;
use orbweb_protocol::ids::NodeName;
use orbweb_slots::replay::RecoveredState;
use orbweb_storage::cluster_clock::ClusterClock;
use orbweb_storage::health::DiskHealth;

/// How often the other nodes are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The poll interval of a node without a disk.
const DISKLESS_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often the cluster time is synchronized with the other nodes.
pub(super) const CLOCK_SYNC_INTERVAL: Duration = Duration::from_secs(60);
/// The interval between log lines about missing nodes.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Returns the highest cluster time that any node reports, in milliseconds. Returns `None` if all nodes are still
/// waiting for others.
pub async fn max_cluster_time(context: &dyn NodeContext) -> Option<u64> {
    let reports = context.cluster().await;
    let cluster_times = reports.iter().filter_map(|report| report.lived_ms);
    reports.iter().any(is_running).then(|| cluster_times.max().unwrap_or(0))
}

/// Adopts the cluster time once the node has joined. Nodes without a disk need it too, because a node that returns with
/// old data asks them how old that data is.
pub async fn sync_cluster_time(context: Arc<dyn NodeContext>, clock: Arc<ClusterClock>) {
    // The other nodes may still be waiting for more nodes. That wait doesn't count as cluster time.
    clock.pause_at(0);
    while context.report().state == NodeState::Joining {
        sleep(DISKLESS_POLL_INTERVAL).await;
    }
    clock.resume();
    while context.ready().await.is_err() {
        sleep(DISKLESS_POLL_INTERVAL).await;
    }
    loop {
        clock.advance_to(max_cluster_time(&*context).await.unwrap_or(0));
        sleep(CLOCK_SYNC_INTERVAL).await;
    }
}

/// Recovered data that is ready for use.
#[derive(Debug)]
pub struct Recovered {
    /// The data, aged to the current cluster time.
    pub on_disk: RecoveredState,
    /// The next state of the node.
    pub state: MemberState,
    /// The earliest wall clock of the running nodes. If this node has booted with a clock that is ahead, it must not let
    /// their locks expire. `None` if no node runs.
    pub peer_unix_ms: Option<u64>,
}

/// Waits up to `wait_timeout` for the nodes whose data may be newer, and then until the live nodes may serve, or an
/// operator recovers the cluster.
pub async fn recover(
    mut on_disk: RecoveredState,
    context: Arc<dyn NodeContext>,
    health: &DiskHealth,
    wait_timeout: Duration,
    replication_factor: usize,
    verdict: impl Fn() -> Verdict,
) -> Recovered {
    let clock = &health.clock;
    let (started_at, mut logged_at) = (Instant::now(), None::<Instant>);
    // Other nodes query this node for the cluster time of its last write.
    clock.pause_at(on_disk.cluster_time_ms);
    health.record_sync(on_disk.cluster_time_ms, 0);
    let me = context.report().name;

    let mut reports;
    let (elapsed_ms, state, knows_cluster) = loop {
        let verdict = verdict();
        reports = context.cluster().await;
        let peers = peer_reports(&me, &reports);
        let may_wait = started_at.elapsed() < wait_timeout;
        let awaited = if may_wait { &on_disk.members.last_known[..] } else { &[] };
        match next_step(on_disk.cluster_time_ms, awaited, &verdict, &peers) {
            RecoveryStep::Wait(missing) => {
                health.set_restore_blocker(Some(waiting_reason(&missing, may_wait)));
                if logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
                    let remaining = wait_timeout.saturating_sub(started_at.elapsed());
                    log_waiting(&missing, may_wait.then_some(remaining));
                    logged_at = Some(Instant::now());
                }
            }
            RecoveryStep::Join(elapsed_ms) => break (elapsed_ms, MemberState::Joining, true),
            RecoveryStep::Bootstrap(elapsed_ms) => {
                let knows_cluster = !on_disk.members.all().is_empty();
                // Several nodes first agree to restart together. A single node that knows its cluster has no peer to
                // catch up from. A node with a new disk may still find a running cluster.
                let alone = peers.is_empty() && knows_cluster;
                let state = if alone { MemberState::Up } else { MemberState::Joining };
                break (elapsed_ms, state, knows_cluster);
            }
        }
        sleep(POLL_INTERVAL).await;
    };

    health.set_restore_blocker(None);
    on_disk.add_downtime(elapsed_ms, replication_factor);
    clock.pause_at(on_disk.cluster_time_ms);
    // A node with a new disk doesn't know yet whether its cluster is running or still waiting.
    if knows_cluster {
        clock.resume();
    }
    let older = Duration::from_millis(elapsed_ms);
    tracing::info!(slots = on_disk.slot_data().count(), ?older, "data.recovered");

    let running = reports.iter().filter(|report| is_running(report));
    let peer_unix_ms = running.map(|report| report.time_ms.unwrap_or(0)).min();
    Recovered { on_disk, state, peer_unix_ms }
}

fn is_running(report: &NodeReport) -> bool {
    matches!(report.state, NodeState::Up | NodeState::Leaving)
}

fn peer_reports(me: &NodeName, reports: &[NodeReport]) -> Vec<PeerReport> {
    let peer = |report: &NodeReport| PeerReport {
        name: report.name.clone(),
        is_running: is_running(report),
        cluster_time_ms: report.lived_ms,
    };
    reports.iter().filter(|report| report.name != *me).map(peer).collect()
}

/// Explains why the node isn't ready. `may_wait` means that it will eventually proceed without these nodes.
fn waiting_reason(missing: &[NodeName], may_wait: bool) -> String {
    let names = missing.iter().map(NodeName::as_str).collect::<Vec<_>>().join(", ");
    match may_wait {
        true => format!("waits for {names}, for `data_wait` at most: their data may be newer"),
        false => format!(
            "waits for {names}: without them, it sees too few of its previous peers, which may still be serving \
             elsewhere; if they are permanently lost, run `orbweb recover`"
        ),
    }
}

fn log_waiting(missing: &[NodeName], at_most: Option<Duration>) {
    match at_most {
        Some(at_most) => tracing::info!(?missing, ?at_most, "data.waits"),
        None => tracing::warn!(?missing, "data.too_few_nodes"),
    }
}
