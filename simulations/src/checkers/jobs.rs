//! I19: jobs. Each job that was acknowledged is given to a worker. Where only one part of the cluster serves (`strict`),
//! no job is given to a second worker while it is lent.
use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use orbweb::protocol::value::{JOB_LEASE_MS, LeasedJob, ValueKey};

use super::durability::parse_payload;

/// All jobs of a run, by their numbers.
#[derive(Default)]
pub(crate) struct JobChecker {
    /// When each was acknowledged.
    pub(crate) acknowledged: BTreeMap<u64, u64>,
    delivered: BTreeSet<u64>,
    /// When the worker that got a job last had asked for it, and when it got it. An owner that was cut off may bring a job
    /// back under another key.
    leases: BTreeMap<ValueKey, (u64, u64)>,
}

impl JobChecker {
    /// A worker that asked at `requested_at` gets a job.
    pub(crate) fn check_lease(
        &mut self,
        lease: &LeasedJob,
        requested_at: u64,
        now: u64,
        strict: bool,
    ) -> anyhow::Result<()> {
        let job = parse_payload(&lease.bytes)?;
        self.delivered.insert(job);
        // A node that was paused may pass on a job whose loan had ended before the other one began.
        let overlaps = |(other, received_at): &(u64, u64)| {
            now < other + JOB_LEASE_MS && *received_at < requested_at + JOB_LEASE_MS
        };
        let lease = self.leases.insert(lease.key.clone(), (requested_at, now)).filter(overlaps);
        ensure!(
            lease.is_none() || !strict,
            "I19: job {job} was lent at {lease:?} and is given again"
        );
        Ok(())
    }

    /// Checks that no job is left, after workers have had time for all.
    pub(crate) fn check_final(&self) -> anyhow::Result<()> {
        let lost = self.acknowledged.keys().find(|job| !self.delivered.contains(job));
        ensure!(lost.is_none(), "I19: job {lost:?} was acknowledged and never given out");
        Ok(())
    }
}
