//! What a cluster remembers about its scheduled backups. Records merge in any order, so nodes need no quorum for them.
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::NodeReport;

/// The interval of a job that names none.
const EVERY_DEFAULT_S: u64 = 86_400;
/// A run may be late by this part of the interval: it takes time, and a day may have 25 hours.
const GRACE_DIVISOR: u64 = 8;

/// The last run of the job. Times are Unix milliseconds, and the greater record is the later one.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct BackupRecord {
    /// 0 until a run has ended. Then the time of that, but above the previous version even if a clock was set back.
    version: u64,
    /// When the last run ended, or else when the first one started.
    reported_ms: u64,
    /// The interval between runs; 0 if no other is planned.
    pub(crate) every_s: u64,
    /// When the last successful run ended.
    pub(crate) succeeded_ms: Option<u64>,
    /// Why the last run has failed.
    pub error: Option<String>,
}

impl BackupRecord {
    /// A run has started. That counts only if none has ever ended, so that a job that is always killed becomes overdue.
    pub fn started(now: Duration, every_s: Option<u64>) -> Self {
        let every_s = every_s.unwrap_or(EVERY_DEFAULT_S);
        Self {
            version: 0,
            reported_ms: now.as_millis() as u64,
            every_s,
            succeeded_ms: None,
            error: None,
        }
    }

    /// The run has ended at the time of this record.
    #[must_use]
    pub fn ended(self, error: Option<String>, previous: Option<&Self>) -> Self {
        let version = self.reported_ms.max(previous.map_or(0, |it| it.version).saturating_add(1));
        Self { version, succeeded_ms: error.is_none().then_some(self.reported_ms), error, ..self }
    }

    /// The later result, with the last success of both.
    #[must_use]
    pub fn merged(self, other: Self) -> Self {
        if self.version == 0 && other.version == 0 {
            return self.min(other);
        }
        Self { succeeded_ms: self.succeeded_ms.max(other.succeeded_ms), ..self.max(other) }
    }

    pub(crate) fn of_cluster(nodes: &[NodeReport]) -> Option<Self> {
        nodes.iter().filter_map(|node| node.checkup.as_ref()?.backup.clone()).reduce(Self::merged)
    }

    /// The seconds since the last run, if the next one should have ended by now.
    pub(crate) fn overdue_age_s(&self, now_ms: u64) -> Option<u64> {
        let age_s = now_ms.saturating_sub(self.reported_ms) / 1_000;
        let limit_s = self.every_s.saturating_add(self.every_s / GRACE_DIVISOR);
        (self.every_s > 0 && age_s > limit_s).then_some(age_s)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    fn started(hour: u64) -> BackupRecord {
        BackupRecord::started(Duration::from_hours(hour), None)
    }

    #[test]
    fn runs_that_never_end_do_not_delay_the_warning() {
        for first in [started(1), started(1).ended(None, None)] {
            let record = first.merged(started(25));
            assert_eq!(record.overdue_age_s(28 * HOUR_MS), None);
            assert_eq!(record.overdue_age_s(29 * HOUR_MS), Some(28 * 3_600));
        }
    }

    #[test]
    fn a_failure_follows_a_success_even_if_the_clock_was_set_back() {
        let success = started(9).ended(None, None);
        let failure = started(5).ended(Some("disk full".to_owned()), Some(&success));
        let merged = success.clone().merged(failure.clone());
        assert_eq!((&merged.error, merged.succeeded_ms), (&failure.error, Some(9 * HOUR_MS)));
        assert_eq!(failure.merged(success), merged);
    }
}
