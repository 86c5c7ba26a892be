//! I19: jobs. Each job that was acknowledged is given to a worker. Where only one part of the cluster serves (`strict`),
//! no job is given to a second worker while it is lent.
use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use orbweb::protocol::value::{JOB_LENT_MS, LentJob, ValueKey};

use super::kept::payload;

/// All jobs of a run, by their numbers.
#[derive(Default)]
pub(crate) struct QueuedJobs {
    /// When each was acknowledged.
    pub(crate) acknowledged: BTreeMap<u64, u64>,
    given: BTreeSet<u64>,
    /// When the worker that got a job last had asked for it, and when it got it. An owner that was cut off may bring a job
    /// back under another key.
    lent: BTreeMap<ValueKey, (u64, u64)>,
}

impl QueuedJobs {
    /// A worker that asked at `asked` gets a job.
    pub(crate) fn give(
        &mut self,
        lent: &LentJob,
        asked: u64,
        now: u64,
        strict: bool,
    ) -> anyhow::Result<()> {
        let job = payload(&lent.bytes)?;
        self.given.insert(job);
        // A node that was paused may pass on a job whose loan had ended before the other one began.
        let overlaps =
            |(other, got): &(u64, u64)| now < other + JOB_LENT_MS && *got < asked + JOB_LENT_MS;
        let lent = self.lent.insert(lent.key.clone(), (asked, now)).filter(overlaps);
        ensure!(
            lent.is_none() || !strict,
            "I19: job {job} was lent at {lent:?} and is given again"
        );
        Ok(())
    }

    /// Checks that no job is left, after workers have had time for all.
    pub(crate) fn check_end(&self) -> anyhow::Result<()> {
        let lost = self.acknowledged.keys().find(|job| !self.given.contains(job));
        ensure!(lost.is_none(), "I19: job {lost:?} was acknowledged and never given out");
        Ok(())
    }
}
