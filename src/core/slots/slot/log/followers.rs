//! The followers of an owned slot, and the replication progress of each.
use std::ops::Range;

use smallvec::SmallVec;

use super::{Log, change_bytes};
use crate::slot::backoff::Backoff;
use crate::slot::transit::ResponseTimer;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::peer::{SlotTail, SlotTerm};
use orbweb_protocol::time::Millis;

/// If a follower acknowledges nothing for this long while a commit waits, another node substitutes for it.
pub(crate) const FOLLOWER_TIMEOUT_MS: u64 = 250;
/// The maximum number of unacknowledged changes in flight to a follower.
const WINDOW: u64 = 1_024;
/// The same for their size, so that they fit into the queue of a link.
const WINDOW_BYTES: usize = 16 << 20;
/// The window for retransmissions to an unresponsive follower. The link may have lost the changes. But if the follower
/// is only slow, more traffic doesn't help it.
const RETRY_WINDOW: u64 = 64;

/// The owner's state for one follower.
#[derive(Clone, Debug)]
pub(crate) struct FollowerProgress {
    /// The follower has the changes after this index, up to `acked`. A full replica also has everything before them.
    pub(crate) from: u64,
    pub(crate) acked: u64,
    /// The index of the last change that was sent to it.
    pub(crate) sent: u64,
    pub(crate) sync: SyncState,
    /// The pulls that it has started since it last acknowledged a snapshot; the maximum if it refuses all snapshots.
    pub(crate) pulls: u8,
    /// The timer for the next acknowledgement.
    pub(crate) ack_timer: ResponseTimer,
    /// The wait since the unacknowledged changes were last retransmitted. Its delay is 0 while the follower is responsive.
    pub(crate) retry: Backoff,

    /// The follower has delivered the publications after this index, up to `acked`, to its clients.
    pub(crate) delivered_after: u64,
}

/// Whether a follower has the data from before the changes that it is sent. A log never reuses the ID of a snapshot: a
/// node that was declared dead and has returned may still respond to an earlier request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SyncState {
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
    pub(crate) fn snapshot_id(self) -> Option<u64> {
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

impl FollowerProgress {
    pub(crate) fn is_substitute(&self) -> bool {
        self.sync == SyncState::Substitute
    }

    /// Records that the next changes are sent, up to the index `last`. Returns their indexes. An unresponsive follower
    /// gets only a few.
    fn send_next(&mut self, last: u64, now: Millis) -> Range<u64> {
        let is_responsive = self.retry.delay_ms() == 0;
        let up_to =
            last.min(self.acked + if is_responsive { WINDOW } else { RETRY_WINDOW }).max(self.sent);
        if up_to > self.sent && self.sent == self.acked && is_responsive {
            self.ack_timer = ResponseTimer::start(now);
        }
        std::mem::replace(&mut self.sent, up_to) + 1..up_to + 1
    }

    /// Makes the follower pull a new snapshot, unless it is a substitute. Either way, this uses up an ID.
    pub(super) fn invalidate_snapshot(&mut self, last_id: &mut u64) {
        let needs_snapshot = SyncState::next_snapshot(last_id);
        if !self.is_substitute() {
            self.sync = needs_snapshot;
        }
    }

    /// Whether the follower has a snapshot, not only the changes after `from`. It may still be missing the latest
    /// changes.
    pub(crate) fn is_full_replica(&self) -> bool {
        matches!(self.sync, SyncState::Full { .. })
    }

    /// How long the follower has not acknowledged what it should have received; 0 if it has acknowledged everything.
    pub(crate) fn unresponsive_ms(&self, now: Millis) -> u64 {
        if self.acked < self.sent { self.ack_timer.elapsed_ms(now) } else { 0 }
    }

    fn has_change(&self, index: u64) -> bool {
        self.acked >= index && (self.is_full_replica() || self.from < index)
    }
}

impl Log {
    /// Adds a follower. It gets the uncommitted changes at once. It must pull everything before them, unless it is a
    /// substitute.
    pub(crate) fn add_follower(&mut self, node: Incarnation, is_substitute: bool, now: Millis) {
        let from = self.committed;
        let sync =
            if is_substitute { SyncState::Substitute } else { SyncState::Full { snapshot_id: 0 } };
        let mut new = FollowerProgress {
            from,
            acked: from,
            sent: from,
            sync,
            pulls: 0,
            ack_timer: ResponseTimer::start(now),
            retry: Backoff::default(),
            delivered_after: from,
        };
        if !self.started_empty || from > 0 {
            new.invalidate_snapshot(&mut self.last_snapshot_id);
        }
        self.followers.insert(node, new);
    }

    /// Whether a node is a full replica of the slot. It may still be missing the latest changes.
    pub(crate) fn is_full_replica(&self, node: Incarnation) -> bool {
        self.followers.get(&node).is_some_and(FollowerProgress::is_full_replica)
    }

    /// Makes a follower pull a new snapshot, because the one with this ID isn't enough. Returns false if it must pull a
    /// later one anyway.
    pub(crate) fn revoke_snapshot(&mut self, node: Incarnation, id: u64) -> bool {
        let follower = self.followers.get_mut(&node);
        let is_current =
            |it: &&mut FollowerProgress| it.sync.snapshot_id().is_some_and(|current| current <= id);
        follower
            .filter(is_current)
            .map(|it| it.invalidate_snapshot(&mut self.last_snapshot_id))
            .is_some()
    }

    /// Promotes a substitute to a regular follower, which must pull a snapshot.
    pub(crate) fn promote(&mut self, node: Incarnation) {
        let follower = self.followers.get_mut(&node).expect("only a follower is promoted");
        debug_assert!(follower.is_substitute(), "{node:?} is promoted from {:?}", follower.sync);
        follower.sync = SyncState::next_snapshot(&mut self.last_snapshot_id);
    }

    /// Promotes the substitute, if there is one.
    pub(crate) fn promote_substitute(&mut self) {
        if let Some((&node, _)) = self.followers.iter().find(|(_, it)| it.is_substitute()) {
            self.promote(node);
        }
    }

    /// Marks the snapshots that followers still need as urgent. If too few followers respond, promotes a substitute.
    /// Returns whether a request must be sent to a follower.
    pub(crate) fn prioritize_snapshots(&mut self, required: usize, now: Millis) -> bool {
        let is_responsive = |it: &&FollowerProgress| {
            !it.is_substitute() && it.unresponsive_ms(now) < FOLLOWER_TIMEOUT_MS
        };
        if self.followers.values().filter(is_responsive).count() + 1 < required {
            self.promote_substitute();
        }
        let mut must_request = false;
        for follower in self.followers.values_mut() {
            if let SyncState::NeedsSnapshot { request, is_urgent, .. } = &mut follower.sync {
                if !std::mem::replace(is_urgent, true) {
                    *request = Backoff::default();
                }
                must_request |= request.started_at().is_none();
            }
        }
        must_request
    }

    /// Passes the changes for each follower to `send`. `commits_alone` returns whether a change is committed as
    /// soon as this follower stores it.
    pub(crate) fn collect_tails(
        &mut self,
        SlotTerm { slot, term }: SlotTerm,
        commits_alone: impl Fn(Incarnation) -> bool,
        now: Millis,
        mut send: impl FnMut(Incarnation, SlotTail),
    ) {
        let (committed, allows_early_delivery) = (self.committed(), self.allows_early_delivery());
        let (first, last) = (self.first, self.last());
        for (&node, follower) in &mut self.followers {
            let mut last = last;
            if self.bytes > WINDOW_BYTES {
                let (unacked, mut bytes) = (first.max(follower.acked + 1), 0);
                let fitting = self
                    .changes
                    .range((unacked - first) as usize..)
                    .take(WINDOW as usize)
                    .take_while(|it| {
                        let fits = bytes < WINDOW_BYTES;
                        bytes += change_bytes(it);
                        fits
                    });
                last = unacked - 1 + fitting.count() as u64;
            }
            let Range { start, end } = follower.send_next(last, now);
            if start == end {
                continue;
            }
            let changes = self
                .changes
                .range((start - first) as usize..(end - first) as usize)
                .cloned()
                .collect();
            let commit_on_receipt =
                commits_alone(node) && allows_early_delivery && follower.is_full_replica();
            if commit_on_receipt {
                self.maybe_delivered = self.maybe_delivered.max(follower.sent);
            }
            let (from, after) = (follower.from, start - 1);
            send(node, SlotTail { slot, term, from, after, changes, committed, commit_on_receipt });
        }
    }

    /// The index up to which `required` nodes have all changes, including this node.
    pub(crate) fn committable(&self, required: usize) -> u64 {
        let mut committed = self.committed;
        loop {
            let replicas =
                self.followers.values().filter(|f| f.is_full_replica() || f.from <= committed);
            let mut acked: SmallVec<[u64; 6]> = replicas.map(|f| f.acked).collect();
            acked.push(self.durable());
            acked.sort_unstable_by(|a, b| b.cmp(a));
            match acked.get(required.saturating_sub(1)) {
                Some(next) if *next > committed => committed = *next,
                _ => return committed,
            }
        }
    }

    /// How many nodes store a change, including this one.
    pub(crate) fn replica_count(&self, index: u64) -> u8 {
        let replicas = self.followers.values().filter(|follower| follower.has_change(index));
        u8::from(self.durable >= Some(index)) + replicas.count().min(254) as u8
    }

    /// Whether a follower has delivered the publication with this index to its clients.
    pub(crate) fn is_delivered_by(&self, node: Incarnation, index: u64) -> bool {
        self.followers.get(&node).is_some_and(|f| f.delivered_after < index && index <= f.acked)
    }

    /// Removes the substitutes, once all other followers have caught up.
    pub(crate) fn remove_substitutes(&mut self) {
        let last = self.last();
        if self
            .followers
            .values()
            .all(|f| f.is_substitute() || f.is_full_replica() && f.acked == last)
        {
            self.followers.retain(|_, follower| !follower.is_substitute());
        }
    }

    /// Whether all followers have acknowledged all changes.
    pub(crate) fn is_fully_acked(&self) -> bool {
        let last = self.last();
        self.followers.values().all(|follower| follower.acked == last)
    }

    /// How many nodes store the committed changes, including this one. If the number differs between changes, this is
    /// the minimum: a lagging follower has the first changes, and its substitute has the last.
    pub(crate) fn committed_replicas(&self) -> usize {
        let boundaries = self.followers.values().flat_map(|f| [f.from + 1, f.acked + 1]);
        let counts = boundaries.chain([0, self.committed]).filter(|index| *index <= self.committed);
        let counts =
            counts.map(|index| self.followers.values().filter(|f| f.has_change(index)).count());
        usize::from(self.durable >= Some(self.committed)) + counts.min().unwrap_or(0)
    }

    /// Whether [`Log::compact`] has dropped changes that a follower needed, since the last call.
    pub(crate) fn take_lagging(&mut self) -> bool {
        std::mem::take(&mut self.has_lagging_follower)
    }

    /// Records that data was added outside the log. All followers need a new snapshot, including those that are added
    /// later.
    pub(crate) fn invalidate_snapshots(&mut self) {
        self.durable = self.durable.filter(|stored| *stored == u64::MAX);
        self.renew_snapshot_ids();
    }

    /// Whether any follower has a snapshot, or was asked to pull one.
    pub(crate) fn has_requested_snapshots(&self) -> bool {
        self.followers.values().any(|it| match it.sync {
            SyncState::Substitute => false,
            SyncState::NeedsSnapshot { request, is_urgent, .. } => {
                request.started_at().is_some() || is_urgent
            }
            SyncState::Full { .. } => true,
        })
    }

    /// No follower counts as a full replica until it has compared its data with the owner's again.
    pub(crate) fn renew_snapshot_ids(&mut self) {
        self.started_empty = false;
        for follower in self.followers.values_mut() {
            follower.invalidate_snapshot(&mut self.last_snapshot_id);
        }
    }
}
