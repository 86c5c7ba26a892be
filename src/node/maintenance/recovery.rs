//! Startup of a node that has data from a previous run. After an outage of all nodes, each waits until it sees the
//! others, because they may have data that it lacks. The state machines then get the data as if it came from another
//! node.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::node::maintenance::stable_membership::{StableMembership, StartupWait};
use orbweb_api::{NodeContext, NodeReport, NodeState};
use orbweb_membership::MemberState;
use orbweb_ownership::replay::RecoveredState;
use orbweb_ownership::restart::{RecoveryStep, RespondingPeer, RestartQuorum, next_step};
use orbweb_protocol::disk::Members;
use orbweb_protocol::ids::NodeName;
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

/// A node that was unreachable for this long before an outage of all nodes isn't waited for afterwards.
const FORGET_AFTER: Duration = Duration::from_secs(10);

/// The nodes that this node waits for after an outage of all nodes. The last nodes to lose power see the others become
/// unreachable first, so a node stays in the set for a while after it was last seen.
#[derive(Debug, Default)]
pub struct AwaitedNodes(BTreeMap<NodeName, Instant>);

impl AwaitedNodes {
    /// Records the current members.
    pub fn observe(&mut self, names: BTreeSet<NodeName>) {
        let now = Instant::now();
        self.0.extend(names.into_iter().map(|name| (name, now)));
        self.0.retain(|_, seen| now.duration_since(*seen) < FORGET_AFTER);
    }

    /// Returns the names, sorted.
    pub fn names(&self) -> Vec<NodeName> {
        self.0.keys().cloned().collect()
    }
}

/// Returns the highest cluster time that any node reports, in milliseconds. Returns `None` if all nodes are still
/// waiting for others.
pub async fn max_cluster_time(context: &dyn NodeContext) -> Option<u64> {
    let reports = context.cluster().await;
    let is_running =
        |report: &NodeReport| matches!(report.state, NodeState::Up | NodeState::Leaving);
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
    /// The cluster's previous members, if all nodes were down. A running cluster has more recent information.
    pub members: Option<Members>,
}

/// Waits up to `wait_timeout` for the nodes whose data may be newer, and then until the current `quorum` is met, or an
/// operator recovers the cluster.
pub async fn recover(
    mut on_disk: RecoveredState,
    context: Arc<dyn NodeContext>,
    health: &DiskHealth,
    stable: &StableMembership,
    wait_timeout: Duration,
    quorum: impl Fn() -> RestartQuorum,
) -> Recovered {
    let clock = &health.clock;
    let (started_at, mut logged_at) = (Instant::now(), None::<Instant>);
    // Other nodes query this node for the cluster time of its last write.
    clock.pause_at(on_disk.cluster_time_ms);
    health.record_sync(on_disk.cluster_time_ms, 0);
    let me = context.report().name;
    let (elapsed_ms, state, members, knows_cluster) = loop {
        let reports = context.cluster().await;
        apply_renames(&mut on_disk.members, &reports);
        if let Some(names) = stable.recovered() {
            on_disk.members.last_known = names.into_iter().collect();
            on_disk.members.stable.clear();
        }
        let may_wait = started_at.elapsed() < wait_timeout;
        let (members, quorum) = (&on_disk.members, quorum());
        let peers = responding_peers(&me, &reports);
        match next_step(&me, on_disk.cluster_time_ms, members, &peers, may_wait, quorum) {
            RecoveryStep::Wait(missing) => {
                health.set_restore_blocker(Some(waiting_reason(&missing, may_wait)));
                let live = reports.iter().map(|report| &report.name).collect();
                let is_blocked = !quorum.is_met(&live, &members.all());
                let members = members.all().into_iter().cloned().collect();
                stable.set_startup_wait(Some(StartupWait { members, is_blocked }));
                if logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
                    let remaining = wait_timeout.saturating_sub(started_at.elapsed());
                    log_waiting(&missing, may_wait.then_some(remaining));
                    logged_at = Some(Instant::now());
                }
            }
            RecoveryStep::Join(elapsed_ms) => break (elapsed_ms, MemberState::Joining, None, true),
            RecoveryStep::Bootstrap(elapsed_ms) => {
                let members = Some(&on_disk.members).filter(|members| !members.all().is_empty());
                // Several nodes first agree to restart together. A single node that knows its cluster has no peer to
                // catch up from. A node with a new disk may still find a running cluster.
                let alone = reports.len() == 1 && members.is_some();
                let state = if alone { MemberState::Up } else { MemberState::Joining };
                break (elapsed_ms, state, members.cloned(), members.is_some());
            }
        }
        sleep(POLL_INTERVAL).await;
    };
    health.set_restore_blocker(None);
    stable.set_startup_wait(None);
    on_disk.add_downtime(elapsed_ms, quorum().replication_factor());
    clock.pause_at(on_disk.cluster_time_ms);
    // A node with a new disk doesn't know yet whether its cluster is running or still waiting.
    if knows_cluster {
        clock.resume();
    }
    let older = Duration::from_millis(elapsed_ms);
    tracing::info!(slots = on_disk.slot_data().count(), ?older, "data.recovered");
    Recovered { on_disk, state, members }
}

fn responding_peers(me: &NodeName, reports: &[NodeReport]) -> Vec<RespondingPeer> {
    let responding =
        reports.iter().filter(|report| report.name != *me && report.state != NodeState::Silent);
    responding
        .map(|report| RespondingPeer {
            name: report.name.clone(),
            is_running: report.state != NodeState::Joining,
            cluster_time_ms: report.lived_ms,
        })
        .collect()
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

/// Applies the new names of nodes that were renamed since the last run, such as containers without a fixed name.
fn apply_renames(members: &mut Members, reports: &[NodeReport]) {
    for report in reports {
        if let Some(former) = &report.former_name {
            members.rename(former, &report.name);
        }
    }
}

fn log_waiting(missing: &[NodeName], at_most: Option<Duration>) {
    match at_most {
        Some(at_most) => tracing::info!(?missing, ?at_most, "data.waits"),
        None => tracing::warn!(?missing, "data.too_few_nodes"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweb_config::Config;
    use orbweb_protocol::ids::{Incarnation, NodeId};

    fn report(name: &str, state: NodeState, cluster_time_ms: u64) -> NodeReport {
        let id = NodeId { name: name.parse().expect("a name"), incarnation: Incarnation(1) };
        let silent = NodeReport::unresponsive(id, String::new(), None);
        NodeReport { state, lived_ms: Some(cluster_time_ms), ..silent }
    }

    const MAY_WAIT: bool = true;

    fn name(text: &str) -> NodeName {
        text.parse().expect("a name")
    }

    /// The next step of node `a`, whose disk lists these members.
    fn step_of_a(
        present: &[&str],
        stable: &[&str],
        reports: &[NodeReport],
        may_wait: bool,
    ) -> RecoveryStep {
        let names = |nodes: &[&str]| nodes.iter().copied().map(name).collect();
        let members =
            Members { last_known: names(present), stable: names(stable), ..Members::default() };
        let quorum =
            crate::node::settings::restart_quorum(&Config { copies: 2, ..Config::default() });
        next_step(
            &name("a"),
            1_000,
            &members,
            &responding_peers(&name("a"), reports),
            may_wait,
            quorum,
        )
    }

    #[test]
    fn a_node_waits_for_known_peers_and_adopts_the_highest_cluster_time() {
        use NodeState::{Joining, Silent, Up};
        let step =
            |reports: &[NodeReport], may_wait| step_of_a(&["a", "b", "c"], &[], reports, may_wait);
        let (a, b) = (report("a", Joining, 1_000), report("b", Joining, 1_500));
        let reports = [a.clone(), b.clone()];
        assert_eq!(step(&reports, MAY_WAIT), RecoveryStep::Wait(vec![name("c")]));
        assert_eq!(step(&reports, !MAY_WAIT), RecoveryStep::Bootstrap(500), "b has a higher age");
        let silent = [a.clone(), b.clone(), report("c", Silent, 0)];
        assert_eq!(step(&silent, MAY_WAIT), RecoveryStep::Wait(vec![name("c")]));
        let all = [a.clone(), b.clone(), report("c", Joining, 900)];
        assert_eq!(step(&all, MAY_WAIT), RecoveryStep::Bootstrap(500));
        assert_eq!(
            step(&[a, report("b", Up, 9_000)], MAY_WAIT),
            RecoveryStep::Join(8_000),
            "b is running"
        );
    }

    #[test]
    fn nodes_that_all_have_new_names_find_each_other() {
        let names = |nodes: &[&str]| -> Vec<NodeName> { nodes.iter().copied().map(name).collect() };
        let present = names(&["a", "old-b", "old-c"]);
        let mut members =
            Members { stable: present.clone(), last_known: present, ..Members::default() };
        let renamed = |now: &str, before: &str| {
            let former_name = Some(name(before));
            NodeReport { former_name, ..report(now, NodeState::Joining, 1_000) }
        };
        let reports = [report("a", NodeState::Joining, 1_000), renamed("b", "old-b")];
        apply_renames(&mut members, &reports);
        assert_eq!(members.last_known, names(&["a", "b", "old-c"]));
        apply_renames(&mut members, &[renamed("c", "old-c"), renamed("x", "y")]);
        assert_eq!([&members.last_known, &members.stable], [&names(&["a", "b", "c"]); 2]);
    }

    #[test]
    fn a_node_that_was_partitioned_from_the_majority_keeps_waiting() {
        let alone = [report("a", NodeState::Joining, 1_000)];
        let missing = || RecoveryStep::Wait(vec![name("b"), name("c")]);
        assert_eq!(step_of_a(&["a", "b", "c"], &[], &alone, !MAY_WAIT), missing());
        assert_eq!(step_of_a(&["a"], &["a", "b", "c"], &alone, MAY_WAIT), missing());
        assert_eq!(step_of_a(&["a"], &["a", "b"], &alone, MAY_WAIT), RecoveryStep::Bootstrap(0));
        let message = waiting_reason(&[name("b"), name("c")], !MAY_WAIT);
        assert!(message.starts_with("waits for b, c: without them, it sees too few"), "{message}");
    }
}
