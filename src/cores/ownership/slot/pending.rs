//! Slots leave some work to be done for all of them together, after the event or at a later tick. This is the list.
use std::collections::BTreeSet;

use crate::protocol::channel::Channel;
use crate::protocol::ids::Slot;
use crate::protocol::time::Millis;

/// Strays are reported this long after a change.
const REPORT_DELAY_MS: u64 = 500;
/// As long as a slot is astray, it is reported again, each time after twice the pause, up to this one.
const REPORT_BACKOFF_MS_MAX: u64 = 2_000;

/// See the module. Some of the slots may have been lost since.
#[derive(Debug, Default)]
pub(crate) struct PendingWork {
    /// Slots with changes that followers haven't been sent.
    pub(crate) unsent: BTreeSet<Slot>,
    /// Slots with changes that a follower hasn't acknowledged.
    pub(crate) unacked: BTreeSet<Slot>,
    /// Slots whose followers don't know the last commit.
    pub(crate) unsent_commits: BTreeSet<Slot>,
    /// Slots with followers that have no whole copy.
    pub(crate) needs_snapshot: BTreeSet<Slot>,
    /// Those for which requests wait, so that their followers are asked at once.
    pub(crate) urgent_snapshots: BTreeSet<Slot>,
    /// Slots whose replica sets must be reviewed after this event.
    pub(crate) to_reconcile: BTreeSet<Slot>,
    /// Slots whose values wait for replicas. They are reviewed when a follower answers, and from time to time.
    pub(crate) awaiting_replicas: BTreeSet<Slot>,
    /// Those for which requests wait. They are reviewed at each tick.
    pub(crate) blocking_requests: BTreeSet<Slot>,
    /// Slots of which other nodes must confirm that this node still owns them.
    pub(crate) needs_lease: BTreeSet<Slot>,
    /// Slots for which others were asked to do so, and may have to be asked again.
    pub(crate) lease_requested: BTreeSet<Slot>,
    /// Slots that got too few confirmations. If they have replicas, all nodes are asked next.
    pub(crate) lease_timed_out: BTreeSet<Slot>,
    /// Slots with an audience.
    pub(crate) with_subscribers: BTreeSet<Slot>,
    /// Slots that may have events to tell.
    pub(crate) with_events: BTreeSet<Slot>,
    /// Users who have lost their last connection, in the order of their turns. Each is in it once, however often the
    /// user comes and goes.
    pub(crate) offline_timers: BTreeSet<(Millis, Slot, Channel)>,
    /// Users whose connections must be looked at again.
    pub(crate) connection_rechecks: BTreeSet<(Slot, Channel)>,
    pub(crate) orphan_report: OrphanReportTimer,
}

/// When strays are to be reported.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OrphanReportTimer {
    pub(crate) due: Millis,
    delay_ms: u64,
}

impl Default for OrphanReportTimer {
    fn default() -> Self {
        Self { due: Millis(0), delay_ms: REPORT_DELAY_MS }
    }
}

impl OrphanReportTimer {
    /// Plans a report after a short pause: slots may have other owners now. The pause gives these time
    /// to claim them.
    pub(crate) fn schedule_soon(&mut self, now: Millis) {
        *self = Self { due: self.due.min(now + REPORT_DELAY_MS), delay_ms: REPORT_DELAY_MS };
    }

    /// Plans the next report after `delay_ms`, or after a pause that grows each time.
    pub(crate) fn schedule_next(&mut self, now: Millis, fixed_delay_ms: Option<u64>) {
        let due = now + fixed_delay_ms.unwrap_or(self.delay_ms);
        *self = Self { due, delay_ms: (2 * self.delay_ms).min(REPORT_BACKOFF_MS_MAX) };
    }
}
