//! The result of a run, as JSON.
use std::collections::BTreeMap;
use std::process::Command;
use std::time::Duration;

use orbweb_config::Partition;
use serde::Serialize;

use super::cluster::ProcessCluster;
use super::fault::FaultClass;
use super::options;
use crate::checkers::delivery;
use crate::harness::clock;
use crate::value_clients::ValueCounts;
use simulator::positions::PositionChecker;

/// The counters of a run so far.
#[derive(Default)]
pub(super) struct Progress {
    pub(super) rounds: u64,
    pub(super) faults: BTreeMap<FaultClass, u64>,
    /// The concurrent faults, by class.
    pub(super) concurrent: BTreeMap<FaultClass, u64>,
    /// The time from the end of each fault until all nodes agreed.
    pub(super) recovery_times: BTreeMap<FaultClass, Vec<Duration>>,
    pub(super) duplicates: usize,
    pub(super) values: ValueCounts,
    pub(super) names: PositionChecker,
}

/// The statistics and the outcome of a run.
#[derive(Serialize)]
pub(super) struct Summary {
    seed: u64,
    /// The commit of the checkout that this program was built in. A trailing `+` marks uncommitted changes.
    commit: String,
    seconds: u64,
    nodes: usize,
    copies: u8,
    slots: u16,
    /// Whether the nodes ran with `partition = "majority"`.
    majority: bool,
    clients: usize,
    real_sdk_clients: usize,
    rounds: u64,
    faults: BTreeMap<String, u64>,
    /// The concurrent faults, by class.
    amid: BTreeMap<String, u64>,
    publications_sent: usize,
    publications_acknowledged: usize,
    publications_refused: u64,
    /// Neither acknowledged nor refused: the connection closed first, or the client timed out.
    publications_unknown: usize,
    deliveries: usize,
    connections: u64,
    positions_resumed: u64,
    gaps_announced: usize,
    /// Acknowledged publications that some client should have received but didn't.
    lost: usize,
    /// Duplicate deliveries, caused by two sides of a partition that served at once.
    duplicates: usize,
    /// Operations on the Redis port, in the rounds that passed.
    values: ValueCounts,
    /// The time from the end of a fault (for a kill: from the kill) until all nodes agreed.
    heal_ms: BTreeMap<String, RecoveryTimes>,
    failure: Option<String>,
}

/// Percentiles of the recovery times of one fault class.
#[derive(Serialize)]
struct RecoveryTimes {
    p50: u128,
    p99: u128,
    longest: u128,
}

impl RecoveryTimes {
    fn from_samples(samples: &[Duration]) -> Self {
        let mut sorted_ms: Vec<u128> = samples.iter().map(Duration::as_millis).collect();
        sorted_ms.sort_unstable();
        // The nearest-rank percentile.
        let percentile = |percent: usize| {
            let rank = (sorted_ms.len() * percent).div_ceil(100).max(1);
            sorted_ms.get(rank - 1).copied().unwrap_or_default()
        };
        Self { p50: percentile(50), p99: percentile(99), longest: percentile(100) }
    }
}

impl Summary {
    pub(super) fn new(
        seed: u64,
        commit: String,
        cluster: &ProcessCluster,
        progress: &Progress,
        failure: Option<&str>,
    ) -> Self {
        let (history, setup) = (cluster.history.borrow(), &cluster.setup);
        let (sent, acknowledged) = (history.sent.len(), history.acknowledged());
        let by_name = |(class, count): (&FaultClass, &u64)| (class.to_string(), *count);
        let (faults, concurrent) =
            (progress.faults.iter().map(by_name), progress.concurrent.iter().map(by_name));
        let recovery_times = progress.recovery_times.iter();
        Self {
            seed,
            commit,
            seconds: clock::elapsed().as_secs(),
            nodes: setup.nodes,
            copies: setup.copies,
            slots: setup.slots,
            majority: setup.partition == Partition::Majority,
            clients: setup.clients,
            real_sdk_clients: history.clients_without_epochs.len(),
            rounds: progress.rounds,
            faults: faults.collect(),
            amid: concurrent.collect(),
            publications_sent: sent,
            publications_acknowledged: acknowledged,
            publications_refused: history.refused,
            publications_unknown: sent - acknowledged - history.refused as usize,
            deliveries: history.received(),
            connections: history.connections,
            positions_resumed: history.resumed,
            gaps_announced: history.gaps(),
            lost: delivery::count_lost(&history),
            duplicates: progress.duplicates,
            values: progress.values.clone(),
            heal_ms: recovery_times
                .map(|(class, samples)| (class.to_string(), RecoveryTimes::from_samples(samples)))
                .collect(),
            failure: failure.map(str::to_owned),
        }
    }
}

/// The commit that is currently checked out.
pub(super) fn commit() -> String {
    let git = |arguments: &[&str]| {
        let target = options::target_directory().ok()?;
        let output = Command::new("git").current_dir(target).args(arguments).output().ok()?;
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    let Some(commit) = git(&["rev-parse", "HEAD"]) else { return "unknown".to_owned() };
    let changed = git(&["status", "--porcelain", "--untracked-files=no"]);
    if changed.is_none_or(|changed| changed.is_empty()) { commit } else { commit + "+" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p99_of_few_samples_is_the_maximum() {
        let samples: Vec<Duration> = [40, 10, 30, 20].map(Duration::from_millis).to_vec();
        let RecoveryTimes { p50, p99, longest } = RecoveryTimes::from_samples(&samples);
        assert_eq!((p50, p99, longest), (20, 40, 40));
        assert_eq!(RecoveryTimes::from_samples(&[]).longest, 0);
    }
}
