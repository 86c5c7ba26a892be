//! The start of a node that has data of an earlier start. If all nodes were down, each waits until it sees the others:
//! one of them may have what this one lacks. Then the cores get the data, as if it had come from another node.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::api::{NodeContext, NodeReport, NodeState};
use crate::data_dir::cluster_clock::ClusterClock;
use crate::data_dir::health::DiskHealth;
use crate::disk::Members;
use crate::maintenance::restart_quorum::RestartQuorum;
use crate::membership::MemberState;
use crate::mutant::{Rule, without};
use crate::ownership::replay::RecoveredState;
use crate::protocol::ids::NodeName;

/// Pause between two looks at the other nodes.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The same for a node without a disk.
const DISKLESS_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Pause between two looks at the age of the cluster.
pub(super) const AGE_SYNC_INTERVAL: Duration = Duration::from_secs(60);
/// Pause between two log lines about nodes that are missing.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// A node that was away for so long isn't waited for after a stop of all nodes.
const FORGET_AFTER: Duration = Duration::from_secs(10);

/// The nodes for which this one waits if all of them stop at once. The last ones to lose their power have seen others
/// vanish, so a node counts for a while after it was last seen.
#[derive(Debug, Default)]
pub struct AwaitedNodes(BTreeMap<NodeName, Instant>);

impl AwaitedNodes {
    /// Notes the nodes that are there now.
    pub fn observe(&mut self, names: BTreeSet<NodeName>) {
        let now = Instant::now();
        self.0.extend(names.into_iter().map(|name| (name, now)));
        self.0.retain(|_, seen| now.duration_since(*seen) < FORGET_AFTER);
    }

    /// Their names, in order.
    pub fn names(&self) -> Vec<NodeName> {
        self.0.keys().cloned().collect()
    }
}

/// The next step of a node with data.
#[derive(PartialEq, Eq, Debug)]
pub enum RecoveryStep {
    /// It waits for these nodes.
    Wait(Vec<NodeName>),
    /// The cluster lives. Since the data was written, that was for so many milliseconds.
    Join(u64),
    /// All nodes were down, and those that are there begin again. The data of one of them was written so many
    /// milliseconds after this node's.
    Bootstrap(u64),
}

/// Decides for a node whose disk was written last when the cluster had lived for `lived_ms` and had these `members`.
/// It is `may_wait` as long as it may wait. Later it goes on if it sees `enough` of them.
pub fn next_step(
    me: &NodeName,
    (age_ms, members): (u64, &Members),
    reports: &[NodeReport],
    (may_wait, quorum): (bool, RestartQuorum),
) -> RecoveryStep {
    let is_responsive_peer =
        |report: &&NodeReport| report.name != *me && report.state != NodeState::Silent;
    let others: Vec<&NodeReport> = reports.iter().filter(is_responsive_peer).collect();
    let age_ahead = |nodes: &[&NodeReport]| {
        let max_age = nodes.iter().filter_map(|report| report.lived_ms).max();
        max_age.unwrap_or(0).saturating_sub(age_ms)
    };
    let is_running = |report: &&&NodeReport| report.state != NodeState::Joining;
    let running: Vec<&NodeReport> = others.iter().filter(is_running).copied().collect();
    if !running.is_empty() {
        return RecoveryStep::Join(age_ahead(&running));
    }
    let seen: BTreeSet<&NodeName> = others.iter().map(|report| &report.name).chain([me]).collect();
    let missing = |nodes: BTreeSet<&NodeName>| nodes.difference(&seen).copied().cloned().collect();
    let recent: Vec<NodeName> = missing(members.recent.iter().collect());
    if !without(Rule::WaitForOthers) {
        if may_wait && !recent.is_empty() {
            return RecoveryStep::Wait(recent);
        }
        if !quorum.is_met(&seen, &members.all()) {
            return RecoveryStep::Wait(missing(members.all()));
        }
    }
    RecoveryStep::Bootstrap(age_ahead(&others))
}

/// How long the cluster has lived, in milliseconds, as far as any node knows. `None` if all nodes still wait for
/// others.
pub async fn cluster_age(context: &dyn NodeContext) -> Option<u64> {
    let reports = context.cluster().await;
    let is_running =
        |report: &NodeReport| matches!(report.state, NodeState::Up | NodeState::Leaving);
    let ages = reports.iter().filter_map(|report| report.lived_ms);
    reports.iter().any(is_running).then(|| ages.max().unwrap_or(0))
}

/// Takes over the age of the cluster once the node has joined it. Nodes without a disk need it, too: one that comes
/// back with old data asks them how old the data is.
pub async fn sync_cluster_age(context: Arc<dyn NodeContext>, age: Arc<ClusterClock>) {
    // Others may wait for more nodes. That time counts for nothing.
    age.pause_at(0);
    while context.report().state == NodeState::Joining {
        sleep(DISKLESS_POLL_INTERVAL).await;
    }
    age.resume();
    while context.ready().await.is_err() {
        sleep(DISKLESS_POLL_INTERVAL).await;
    }
    loop {
        age.advance_to(cluster_age(&*context).await.unwrap_or(0));
        sleep(AGE_SYNC_INTERVAL).await;
    }
}

/// Data that can be used.
#[derive(Debug)]
pub struct Recovered {
    /// The data, as old as it is by now.
    pub on_disk: RecoveredState,
    /// The next state of the node.
    pub state: MemberState,
    /// The members that the cluster had, if all nodes were down. A living cluster knows better.
    pub members: Option<Members>,
}

/// Waits for the nodes whose data may be newer, for `wait` at most, and then for `enough` to go on.
pub async fn recover(
    mut on_disk: RecoveredState,
    context: Arc<dyn NodeContext>,
    health: &DiskHealth,
    (wait_timeout, quorum): (Duration, RestartQuorum),
) -> Recovered {
    let age = &health.clock;
    let (started_at, mut logged_at) = (Instant::now(), None::<Instant>);
    // Others ask this node for the age of its data.
    age.pause_at(on_disk.cluster_time_ms);
    health.record_sync(on_disk.cluster_time_ms, 0);
    let me = context.report().name;
    let (elapsed_ms, state, members, knows_cluster) = loop {
        let reports = context.cluster().await;
        apply_renames(&mut on_disk.members, &reports);
        let may_wait = started_at.elapsed() < wait_timeout;
        match next_step(
            &me,
            (on_disk.cluster_time_ms, &on_disk.members),
            &reports,
            (may_wait, quorum),
        ) {
            RecoveryStep::Wait(missing) => {
                health.set_restore_blocker(Some(waiting_reason(&missing, may_wait)));
                if logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
                    let remaining = wait_timeout.saturating_sub(started_at.elapsed());
                    log_waiting(&missing, may_wait.then_some(remaining));
                    logged_at = Some(Instant::now());
                }
            }
            RecoveryStep::Join(elapsed_ms) => break (elapsed_ms, MemberState::Joining, None, true),
            RecoveryStep::Bootstrap(elapsed_ms) => {
                let members = Some(&on_disk.members).filter(|members| !members.all().is_empty());
                // Several nodes first agree that they begin together. A single one that knows its cluster has nobody to
                // learn from. One with a new disk may find a cluster that lives.
                let alone = reports.len() == 1 && members.is_some();
                let state = if alone { MemberState::Up } else { MemberState::Joining };
                break (elapsed_ms, state, members.cloned(), members.is_some());
            }
        }
        sleep(POLL_INTERVAL).await;
    };
    health.set_restore_blocker(None);
    on_disk.add_downtime(elapsed_ms, quorum.replication_factor());
    age.pause_at(on_disk.cluster_time_ms);
    // A node with a new disk doesn't know whether its cluster lives yet, or whether others still wait.
    if knows_cluster {
        age.resume();
    }
    let older = Duration::from_millis(elapsed_ms);
    tracing::info!(slots = on_disk.slot_data().count(), ?older, "data.recovered");
    Recovered { on_disk, state, members }
}

/// A sentence for people who ask why the node isn't ready. `may_wait`: it will go on without these nodes.
fn waiting_reason(missing: &[NodeName], may_wait: bool) -> String {
    let names = missing.iter().map(NodeName::as_str).collect::<Vec<_>>().join(", ");
    match may_wait {
        true => format!("waits for {names}, for `data_wait` at most: their data may be newer"),
        false => format!(
            "waits for {names}: without them, it sees too few of the nodes that ran with it, and the others may go on \
             elsewhere; if they are gone for good, start it with `degraded = \"accept\"`"
        ),
    }
}

/// Takes over the new names of nodes that had others when all were last there, such as containers without a fixed name.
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
    use crate::config::Config;
    use crate::protocol::ids::{Incarnation, NodeId};

    fn report(name: &str, state: NodeState, age_ms: u64) -> NodeReport {
        let id = NodeId { name: name.parse().expect("a name"), incarnation: Incarnation(1) };
        let silent = NodeReport::unresponsive(id, String::new(), None);
        NodeReport { state, lived_ms: Some(age_ms), ..silent }
    }

    const MAY_WAIT: bool = true;

    fn name(text: &str) -> NodeName {
        text.parse().expect("a name")
    }

    /// The next step of `a`, whose disk names these members.
    fn step_of_a(
        (present, stable): (&[&str], &[&str]),
        reports: &[NodeReport],
        may_wait: bool,
    ) -> RecoveryStep {
        let names = |nodes: &[&str]| nodes.iter().copied().map(name).collect();
        let members = Members { recent: names(present), stable: names(stable) };
        let quorum = RestartQuorum::from_config(&Config { copies: 2, ..Config::default() });
        next_step(&name("a"), (1_000, &members), reports, (may_wait, quorum))
    }

    #[test]
    fn a_node_waits_for_known_peers_and_adopts_the_highest_age() {
        use NodeState::{Joining, Silent, Up};
        let step = |reports: &[NodeReport], may_wait| {
            step_of_a((&["a", "b", "c"], &[]), reports, may_wait)
        };
        let (a, b) = (report("a", Joining, 1_000), report("b", Joining, 1_500));
        let reports = [a.clone(), b.clone()];
        assert_eq!(step(&reports, MAY_WAIT), RecoveryStep::Wait(vec![name("c")]));
        assert_eq!(step(&reports, !MAY_WAIT), RecoveryStep::Bootstrap(500), "b has lived longer");
        let silent = [a.clone(), b.clone(), report("c", Silent, 0)];
        assert_eq!(step(&silent, MAY_WAIT), RecoveryStep::Wait(vec![name("c")]));
        let all = [a.clone(), b.clone(), report("c", Joining, 900)];
        assert_eq!(step(&all, MAY_WAIT), RecoveryStep::Bootstrap(500));
        assert_eq!(
            step(&[a, report("b", Up, 9_000)], MAY_WAIT),
            RecoveryStep::Join(8_000),
            "it lives"
        );
    }

    #[test]
    fn nodes_that_all_have_new_names_find_each_other() {
        let names = |nodes: &[&str]| -> Vec<NodeName> { nodes.iter().copied().map(name).collect() };
        let present = names(&["a", "old-b", "old-c"]);
        let mut members = Members { stable: present.clone(), recent: present };
        let renamed = |now: &str, before: &str| {
            let former_name = Some(name(before));
            NodeReport { former_name, ..report(now, NodeState::Joining, 1_000) }
        };
        let reports = [report("a", NodeState::Joining, 1_000), renamed("b", "old-b")];
        apply_renames(&mut members, &reports);
        assert_eq!(members.recent, names(&["a", "b", "old-c"]));
        apply_renames(&mut members, &[renamed("c", "old-c"), renamed("x", "y")]);
        assert_eq!([&members.recent, &members.stable], [&names(&["a", "b", "c"]); 2]);
    }

    #[test]
    fn a_node_that_was_partitioned_from_the_majority_keeps_waiting() {
        let alone = [report("a", NodeState::Joining, 1_000)];
        let missing = || RecoveryStep::Wait(vec![name("b"), name("c")]);
        assert_eq!(step_of_a((&["a", "b", "c"], &[]), &alone, !MAY_WAIT), missing());
        assert_eq!(step_of_a((&["a"], &["a", "b", "c"]), &alone, MAY_WAIT), missing());
        assert_eq!(step_of_a((&["a"], &["a", "b"]), &alone, MAY_WAIT), RecoveryStep::Bootstrap(0));
        let message = waiting_reason(&[name("b"), name("c")], !MAY_WAIT);
        assert!(message.starts_with("waits for b, c: without them, it sees too few"), "{message}");
    }
}
