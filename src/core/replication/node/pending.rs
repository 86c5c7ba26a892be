//! Work that slots defer, so that it is done for all of them together: after the current event, or at a later tick.
use std::collections::BTreeSet;

use crate::backoff::Backoff;
use crate::timeouts::{REPORT_BACKOFF_MS_MAX, REPORT_DELAY_MS};
use orbweb_primitives::ids::Slot;
use orbweb_primitives::slot_set::SlotSet;
use orbweb_primitives::time::Millis;

/// The slots with deferred work, by kind of work. This node may have lost some of these slots since.
#[derive(Debug, Default)]
pub(crate) struct PendingWork {
    /// Slots with changes that have not been sent to the followers.
    pub(crate) unsent: SlotSet,
    /// Slots with changes that a follower hasn't acknowledged.
    pub(crate) unacked: SlotSet,
    /// Slots whose followers don't know the latest commit index.
    pub(crate) unsent_commits: SlotSet,
    /// Slots with followers that need a snapshot.
    pub(crate) needs_snapshot: BTreeSet<Slot>,
    /// Slots whose snapshots block requests, so that their followers are asked at once.
    pub(crate) urgent_snapshots: BTreeSet<Slot>,
    /// Followed slots of which this node has dropped data.
    pub(crate) dropped: BTreeSet<Slot>,
    /// Slots whose replica sets must be reconciled after this event.
    pub(crate) to_reconcile: BTreeSet<Slot>,
    /// Slots whose registered data waits for replicas. They are reconciled when a follower responds, and periodically.
    pub(crate) awaiting_replicas: BTreeSet<Slot>,
    /// Slots whose missing replicas block requests. They are reconciled at each tick.
    pub(crate) blocking_requests: BTreeSet<Slot>,
    /// Slots for which a read lease request must be sent.
    pub(crate) needs_lease: BTreeSet<Slot>,
    /// Slots with a read lease request in flight, which may need a retry.
    pub(crate) lease_requested: BTreeSet<Slot>,
    /// Slots that got too few confirmations. If they have a replica set, the next read lease request goes to all nodes.
    pub(crate) lease_timed_out: BTreeSet<Slot>,
    pub(crate) orphan_report: OrphanReportTimer,
}

/// When to report orphaned replicas.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct OrphanReportTimer {
    due: Millis,
    backoff: Backoff,
}

impl OrphanReportTimer {
    pub(crate) fn is_due(&self, now: Millis) -> bool {
        now >= self.due
    }

    /// Schedules a report after a short delay, because slots may have new owners. The delay gives these nodes time to
    /// claim them.
    pub(crate) fn schedule_soon(&mut self, now: Millis) {
        *self = Self { due: self.due.min(now + REPORT_DELAY_MS), backoff: Backoff::default() };
    }

    /// Schedules the next report after `fixed_delay_ms`, or else with exponential backoff.
    pub(crate) fn schedule_next(&mut self, now: Millis, fixed_delay_ms: Option<u64>) {
        self.backoff.double(now, REPORT_DELAY_MS..=REPORT_BACKOFF_MS_MAX);
        self.due = fixed_delay_ms.map_or(self.backoff.due_at(), |ms| now + ms);
    }
}
