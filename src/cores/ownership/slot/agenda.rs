//! Slots leave some work to be done for all of them together, after the event or at a later tick. This is the list.
use std::collections::BTreeSet;

use crate::protocol::channel::Channel;
use crate::protocol::ids::Slot;
use crate::protocol::time::Millis;

/// Strays are reported this long after a change.
const AFTER_CHANGE_MS: u64 = 500;
/// As long as a slot is astray, it is reported again, each time after twice the pause, up to this one.
const ASTRAY_REPORT_MS_MAX: u64 = 2_000;

/// See the module. Some of the slots may have been lost since.
#[derive(Debug, Default)]
pub(crate) struct Agenda {
    /// Slots with changes that followers haven't been sent.
    pub(crate) unsent: BTreeSet<Slot>,
    /// Slots with changes that a follower hasn't acknowledged.
    pub(crate) unheld: BTreeSet<Slot>,
    /// Slots whose followers don't know the last commit.
    pub(crate) untold: BTreeSet<Slot>,
    /// Slots with followers that have no whole copy.
    pub(crate) unfollowed: BTreeSet<Slot>,
    /// Those for which requests wait, so that their followers are asked at once.
    pub(crate) urgent: BTreeSet<Slot>,
    /// Slots whose replica sets must be reviewed after this event.
    pub(crate) unreviewed: BTreeSet<Slot>,
    /// Slots whose values wait for replicas. They are reviewed when a follower answers, and from time to time.
    pub(crate) unready: BTreeSet<Slot>,
    /// Those for which requests wait. They are reviewed at each tick.
    pub(crate) awaited: BTreeSet<Slot>,
    /// Slots of which other nodes must confirm that this node still owns them.
    pub(crate) unconfirmed: BTreeSet<Slot>,
    /// Slots for which others were asked to do so, and may have to be asked again.
    pub(crate) confirming: BTreeSet<Slot>,
    /// Slots that got too few confirmations. If they have replicas, all nodes are asked next.
    pub(crate) unanswered: BTreeSet<Slot>,
    /// Slots with an audience.
    pub(crate) heard: BTreeSet<Slot>,
    /// Slots that may have events to tell.
    pub(crate) untold_events: BTreeSet<Slot>,
    /// Users who have lost their last connection, in the order of their turns. Each is in it once, however often the
    /// user comes and goes.
    pub(crate) away: BTreeSet<(Millis, Slot, Channel)>,
    /// Users whose connections must be looked at again.
    pub(crate) unsure: BTreeSet<(Slot, Channel)>,
    pub(crate) stray_report: StrayReport,
}

/// When strays are to be reported.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StrayReport {
    pub(crate) due: Millis,
    pause_ms: u64,
}

impl Default for StrayReport {
    fn default() -> Self {
        Self { due: Millis(0), pause_ms: AFTER_CHANGE_MS }
    }
}

impl StrayReport {
    /// Plans a report after a short pause: slots may have other owners now. The pause gives these time
    /// to claim them.
    pub(crate) fn soon(&mut self, now: Millis) {
        *self = Self { due: self.due.min(now + AFTER_CHANGE_MS), pause_ms: AFTER_CHANGE_MS };
    }

    /// Plans the next report after `pause_ms`, or after a pause that grows each time.
    pub(crate) fn again(&mut self, now: Millis, pause_ms: Option<u64>) {
        let due = now + pause_ms.unwrap_or(self.pause_ms);
        *self = Self { due, pause_ms: (2 * self.pause_ms).min(ASTRAY_REPORT_MS_MAX) };
    }
}
