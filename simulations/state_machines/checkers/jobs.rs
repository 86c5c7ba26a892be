//! I19 for job queues: every acknowledged job reaches a worker. While only one side of a partition serves (`strict`), a
//! leased job is not given to a second worker.
use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use orbweb_protocol::value::{JOB_LEASE_MS, LeasedJob, ValueKey};

use super::durability::parse_payload;

/// All jobs of a run, by number.
#[derive(Default)]
pub(crate) struct JobChecker {
    /// When each job was acknowledged.
    pub(crate) acknowledged: BTreeMap<u64, u64>,
    delivered: BTreeSet<u64>,
    /// When a worker last got a new job, if acknowledged jobs were left then.
    pub(crate) backlog_progress_at: Option<u64>,
    /// For the last lease of each job: when the worker requested it, and when it received it. An isolated owner may
    /// bring a job back under another key.
    leases: BTreeMap<ValueKey, (u64, u64)>,
}

impl JobChecker {
    /// Checks a job that a worker requested at `requested_at` and receives now.
    pub(crate) fn check_lease(
        &mut self,
        lease: &LeasedJob,
        requested_at: u64,
        now: u64,
        strict: bool,
    ) -> anyhow::Result<()> {
        let job = parse_payload(&lease.bytes)?;
        if self.delivered.insert(job) && self.last_undelivered().is_some() {
            self.backlog_progress_at = Some(now);
        }

        // A paused node may deliver a job whose lease expired before the other lease began.
        let overlaps = |(other, received_at): &(u64, u64)| {
            now < other + JOB_LEASE_MS && *received_at < requested_at + JOB_LEASE_MS
        };
        let lease = self.leases.insert(lease.key.clone(), (requested_at, now)).filter(overlaps);
        ensure!(
            lease.is_none() || !strict,
            "I19: job {job} was leased at {lease:?} and is leased again"
        );
        Ok(())
    }

    /// Checks that no job is left, after the workers have had time to process all.
    pub(crate) fn check_final(&self) -> anyhow::Result<()> {
        let lost = self.last_undelivered();
        ensure!(lost.is_none(), "I19: job {lost:?} was acknowledged and never delivered");
        Ok(())
    }

    fn last_undelivered(&self) -> Option<&u64> {
        self.acknowledged.keys().rfind(|job| !self.delivered.contains(job))
    }
}
