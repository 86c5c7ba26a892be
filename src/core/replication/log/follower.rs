//! What an owner knows of one follower: which changes it has, and whether it has the data from before them.
use std::ops::{Range, RangeInclusive};

use crate::backoff::Backoff;
use crate::mutant::{Rule, is_disabled};
use crate::timeouts::{
    FOLLOWER_PROBE_AFTER_MS, FOLLOWER_TIMEOUT_MS, RETRANSMIT_INTERVAL_MS, RETRANSMIT_MS_MAX,
    TRANSIT_MS_MAX,
};
use crate::transit::{ResponseTimer, Transit};
use orbweb_primitives::frames::{Lane, TailAck};
use orbweb_primitives::ids::Incarnation;
use orbweb_primitives::time::Millis;

/// The maximum number of unacknowledged changes in flight to a follower.
pub(super) const WINDOW: u64 = 1_024;
/// The window for retransmissions to an unresponsive follower. The link may have lost the changes. But if the follower
/// is only slow, more traffic doesn't help it.
const RETRY_WINDOW: u64 = 64;
/// How many pulls a follower gets for the copy of a held slot. It may need one for the recent changes, one for all data
/// and one for the changes since, and one may be lost.
const PULLS_MAX: u8 = 4;

/// The owner's state for one follower.
#[derive(Clone, Debug)]
pub(crate) struct FollowerProgress {
    /// The follower has the changes after this index, up to `acked`. A full replica also has everything before them.
    pub(super) from: u64,
    pub(super) acked: u64,
    /// The index of the last change that was sent to it.
    pub(super) sent: u64,
    pub(super) sync: SyncState,
    /// The pulls that it has started since it last acknowledged a snapshot; the maximum if it refuses all snapshots.
    pulls: u8,
    /// The timer for the next acknowledgement.
    ack_timer: ResponseTimer,
    /// The wait since the last retransmission. Its delay is 0 while the follower is responsive.
    retry: Backoff,
    /// The follower has delivered the changes after this index early, up to `acked`.
    delivered_after: u64,
}

/// Whether a follower has the data from before the changes that it is sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum SyncState {
    /// It substitutes for an unresponsive follower, and gets only the changes.
    Substitute,
    /// It must pull a snapshot.
    NeedsSnapshot {
        id: u64,
        /// The wait since it was asked to.
        request: Backoff,
        /// Whether requests wait for the snapshot.
        is_urgent: bool,
    },
    /// It is a full replica. The ID is 0 if it has followed the slot since it was empty.
    Full { snapshot_id: u64 },
}

impl SyncState {
    /// The ID of the snapshot that the follower has, or must have.
    pub(super) fn snapshot_id(self) -> Option<u64> {
        match self {
            Self::Substitute => None,
            Self::NeedsSnapshot { id, .. } | Self::Full { snapshot_id: id } => Some(id),
        }
    }

    /// Needs the snapshot with the next ID.
    pub(super) fn next_snapshot(last_id: &mut u64) -> Self {
        *last_id += 1;
        Self::NeedsSnapshot { id: *last_id, request: Backoff::default(), is_urgent: false }
    }
}

// What it has.
impl FollowerProgress {
    /// A follower that gets the changes after the index `from`.
    pub(super) fn new(from: u64, sync: SyncState, now: Millis) -> Self {
        Self {
            from,
            acked: from,
            sent: from,
            sync,
            pulls: 0,
            ack_timer: ResponseTimer::start(now),
            retry: Backoff::default(),
            delivered_after: from,
        }
    }

    /// The index of the last change that it has acknowledged.
    pub(crate) fn acked(&self) -> u64 {
        self.acked
    }

    pub(crate) fn is_substitute(&self) -> bool {
        self.sync == SyncState::Substitute
    }

    /// Whether it has a snapshot, not only the changes after `from`. It may still lack the latest changes.
    pub(crate) fn is_full_replica(&self) -> bool {
        matches!(self.sync, SyncState::Full { .. })
    }

    /// Whether it has all data up to the change with this index.
    pub(crate) fn has_all_up_to(&self, index: u64) -> bool {
        self.is_full_replica() && self.acked >= index
    }

    pub(super) fn has_change(&self, index: u64) -> bool {
        self.acked >= index && (self.is_full_replica() || self.from < index)
    }

    /// Whether it counts for the changes after this index. Without a snapshot, it lacks those before its first one, so
    /// it must not help to commit them.
    pub(super) fn continues(&self, committed: u64) -> bool {
        self.is_full_replica() || self.from <= committed
    }

    pub(super) fn has_delivered(&self, index: u64) -> bool {
        self.delivered_after < index && index <= self.acked
    }

    /// How long it has not acknowledged what it should have received; 0 if it has acknowledged everything.
    pub(super) fn unresponsive_ms(&self, now: Millis) -> u64 {
        if self.acked < self.sent { self.ack_timer.elapsed_ms(now) } else { 0 }
    }

    pub(crate) fn is_responsive(&self, now: Millis) -> bool {
        self.unresponsive_ms(now) < FOLLOWER_TIMEOUT_MS
    }

    /// Whether it has acknowledged nothing since a retransmission.
    pub(super) fn is_backed_off(&self) -> bool {
        self.retry.delay_ms() > 0
    }

    pub(super) fn assert_invariants(&self, retained: RangeInclusive<u64>, committed: u64) {
        assert!(self.from <= self.acked && self.acked <= self.sent, "{self:?}");
        assert!(self.sent <= *retained.end(), "{self:?} is beyond {retained:?}");
        assert!(!self.needs_change_before(*retained.start()), "{self:?} is before {retained:?}");
        assert!(
            self.from <= committed,
            "{self:?} starts after the uncommitted change {}",
            committed + 1
        );
    }
}

// Its changes.
impl FollowerProgress {
    /// Records that the next changes are sent, up to the index `last`. Returns their indexes.
    pub(super) fn send_next(&mut self, last: u64, now: Millis) -> Range<u64> {
        let window = if self.is_backed_off() { RETRY_WINDOW } else { WINDOW };
        let up_to = last.min(self.acked + window).max(self.sent);
        if up_to > self.sent && self.sent == self.acked && !self.is_backed_off() {
            self.ack_timer = ResponseTimer::start(now);
        }
        std::mem::replace(&mut self.sent, up_to) + 1..up_to + 1
    }

    /// Records an acknowledgement. Returns whether there may be changes to send: further ones, or lost ones.
    pub(super) fn record_ack(
        &mut self,
        node: Incarnation,
        ack: &TailAck,
        transit: &mut Transit,
        now: Millis,
    ) -> bool {
        debug_assert_eq!(self.from, ack.from, "an acknowledgement of another run of changes");
        let has_advanced = ack.index > self.acked;
        if has_advanced {
            // The follower may have more than what was retransmitted.
            self.sent = self.sent.max(ack.index);
            self.acked = ack.index;
            self.delivered_after = ack.delivered_after;
            self.ack_timer = ResponseTimer::start(now);
            self.retry = Backoff::default();
        }

        // All acknowledgements that precede a retransmission report the same gap, and must not cause another one.
        let must_retransmit = ack.has_gap
            && now.since(self.ack_timer.started_at()) >= RETRANSMIT_INTERVAL_MS
            && !self
                .retry
                .started_at()
                .is_some_and(|at| transit.is_in_transit(node, Lane::Data, at, now));
        if must_retransmit {
            self.sent = self.acked;
            self.retry.restart(now);
            self.ack_timer = ResponseTimer::start(now);
        }

        has_advanced || must_retransmit
    }

    /// Runs the timer for the acknowledgement. If it has expired and the changes aren't in transit any more, schedules
    /// them for a retransmission, and returns true.
    pub(super) fn rewind_if_lost(
        &mut self,
        node: Incarnation,
        transit: &mut Transit,
        now: Millis,
    ) -> bool {
        if self.acked >= self.sent {
            return false;
        }

        let started_at = self.ack_timer.started_at();
        if (FOLLOWER_PROBE_AFTER_MS..TRANSIT_MS_MAX).contains(&now.since(started_at)) {
            transit.pause_timer(&mut self.ack_timer, node, Lane::Data, now);
        }

        let sent_at = self.retry.started_at().unwrap_or(started_at);
        let is_lost = !self.is_responsive(now)
            && self.retry.is_due(now)
            && !transit.is_in_transit(node, Lane::Data, sent_at, now);
        if is_lost {
            self.sent = self.acked;
            self.retry.double(now, FOLLOWER_TIMEOUT_MS..=RETRANSMIT_MS_MAX);
        }
        is_lost
    }

    /// Whether the next change to send has a lower index than this one.
    pub(super) fn needs_change_before(&self, index: u64) -> bool {
        self.sent.max(self.acked) + 1 < index
    }

    /// Skips the changes up to an index. A new snapshot must bring them instead.
    pub(super) fn restart_after(&mut self, index: u64, last_snapshot_id: &mut u64) {
        self.from = index;
        self.acked = index;
        self.sent = index;
        self.delivered_after = index;
        self.invalidate_snapshot(last_snapshot_id);
    }
}

// Its snapshot.
impl FollowerProgress {
    /// Makes it pull a new snapshot, unless it is a substitute. Either way, this uses up an ID.
    pub(super) fn invalidate_snapshot(&mut self, last_id: &mut u64) {
        let needs_snapshot = SyncState::next_snapshot(last_id);
        if !self.is_substitute() {
            self.sync = needs_snapshot;
        }
    }

    /// Records that it has the snapshot with this ID. Returns false if it needs another one by now.
    pub(super) fn record_snapshot(&mut self, id: u64) -> bool {
        let is_current = self.sync.snapshot_id() == Some(id);
        if is_current {
            self.sync = SyncState::Full { snapshot_id: id };
            self.pulls = 0;
        }
        is_current
    }

    /// Counts a pull. `has_diverged`: it has commits that the owner lacks, so no pull can succeed.
    pub(super) fn count_pull(&mut self, has_diverged: bool) {
        if has_diverged {
            self.pulls = u8::MAX;
        } else if !is_disabled(Rule::LimitHandoverPulls) {
            self.pulls = self.pulls.saturating_add(1);
        }
    }

    /// Whether it isn't a full replica yet, and can still become one.
    pub(crate) fn is_getting_replica(&self) -> bool {
        !self.is_full_replica() && self.pulls <= PULLS_MAX
    }
}
