//! The followers of a log: which nodes they are, and what each is sent next.
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use super::Log;
use super::follower::{FollowerProgress, SyncState, WINDOW};
use crate::backoff::Backoff;
use crate::replicated::Replicated;
use crate::timeouts::SNAPSHOT_RETRY_MS;
use crate::transit::Transit;
use orbweb_members::state::ClusterState;
use orbweb_primitives::frames::{Changes, SlotTail, SlotTerm, TailAck};
use orbweb_primitives::ids::Incarnation;
use orbweb_primitives::time::Millis;

/// The maximum size of the unacknowledged changes in flight to a follower, so that they fit into the queue of a link.
const WINDOW_BYTES: usize = 16 << 20;

/// What an acknowledgement of changes has shown.
pub(crate) struct AckResult {
    /// Whether there may be changes to send to that follower.
    pub(crate) may_send: bool,
    /// Whether it had counted as unresponsive until now.
    pub(crate) has_recovered: bool,
}

/// What the timers of the followers have found.
pub(crate) struct Silence {
    /// Whether changes must be sent again.
    pub(crate) has_rewound: bool,
    /// How long the slowest regular follower has been unresponsive.
    pub(crate) longest_ms: u64,
}

/// A request for a snapshot that is due.
pub(crate) struct SnapshotDue {
    pub(crate) node: Incarnation,
    pub(crate) id: u64,
    pub(crate) is_urgent: bool,
}

// Which nodes follow.
impl<A: Replicated> Log<A> {
    pub(crate) fn follower(&self, node: Incarnation) -> Option<&FollowerProgress> {
        self.followers.get(&node)
    }

    pub(crate) fn followers(&self) -> impl Iterator<Item = (Incarnation, &FollowerProgress)> {
        self.followers.iter().map(|(node, progress)| (*node, progress))
    }

    /// Whether a node is a full replica of the slot. It may still lack the latest changes.
    pub(crate) fn is_full_replica(&self, node: Incarnation) -> bool {
        self.follower(node).is_some_and(FollowerProgress::is_full_replica)
    }

    /// Makes the `targets` followers. Returns whether any of them is new, and so may need a snapshot.
    ///
    /// `keeps_stand_ins`: a previous follower stays while a target is unresponsive, because it may be a registered
    /// replica in that target's place.
    pub(crate) fn assign(
        &mut self,
        targets: &[Incarnation],
        cluster: &ClusterState,
        keeps_stand_ins: bool,
        now: Millis,
    ) -> bool {
        // A dead node stores nothing, whatever it has acknowledged.
        self.followers.retain(|node, _| cluster.is_live(*node));

        let mut has_new = false;
        for node in targets {
            match self.follower(*node) {
                Some(follower) if !follower.is_substitute() => continue,
                Some(_) => self.promote(*node),
                None => self.add_follower(*node, now),
            }
            has_new = true;
        }

        // Previous followers count until all new ones are full replicas. Otherwise the slot would have fewer replicas
        // while it moves.
        let is_ready = |it: &FollowerProgress| {
            it.is_full_replica() && (it.is_responsive(now) || !keeps_stand_ins)
        };
        if targets.iter().all(|node| self.follower(*node).is_some_and(is_ready)) {
            self.followers
                .retain(|node, follower| targets.contains(node) || follower.is_substitute());
        }
        has_new
    }

    /// Adds a follower. It gets the uncommitted changes at once, and must pull everything before them.
    pub(super) fn add_follower(&mut self, node: Incarnation, now: Millis) {
        self.insert_follower(node, SyncState::Full { snapshot_id: 0 }, now);
    }

    /// Adds a follower that gets only the uncommitted changes, so that it can commit them at once.
    pub(crate) fn add_substitute(&mut self, node: Incarnation, now: Millis) {
        debug_assert!(self.follower(node).is_none(), "{node:?} substitutes for itself");
        self.insert_follower(node, SyncState::Substitute, now);
    }

    fn insert_follower(&mut self, node: Incarnation, sync: SyncState, now: Millis) {
        let mut new = FollowerProgress::new(self.committed, sync, now);
        if !self.started_empty || self.committed > 0 {
            new.invalidate_snapshot(&mut self.last_snapshot_id);
        }
        self.followers.insert(node, new);
    }

    /// The follower that substitutes for another, if there is one.
    pub(crate) fn substitute(&self) -> Option<Incarnation> {
        self.followers().find(|(_, it)| it.is_substitute()).map(|(node, _)| node)
    }

    /// Makes a substitute a regular follower, which must pull a snapshot.
    pub(crate) fn promote(&mut self, node: Incarnation) {
        let follower = self.followers.get_mut(&node).expect("only a follower is promoted");
        debug_assert!(follower.is_substitute(), "{node:?} is promoted from {:?}", follower.sync);
        follower.sync = SyncState::next_snapshot(&mut self.last_snapshot_id);
    }

    /// Removes the substitutes, once all other followers have caught up.
    pub(crate) fn remove_substitutes(&mut self) {
        let last = self.last();
        if self.followers.values().all(|it| it.is_substitute() || it.has_all_up_to(last)) {
            self.followers.retain(|_, follower| !follower.is_substitute());
        }
    }

    /// The regular followers that respond.
    pub(crate) fn responsive_followers(&self, now: Millis) -> impl Iterator<Item = Incarnation> {
        let responsive =
            self.followers().filter(move |(_, it)| !it.is_substitute() && it.is_responsive(now));
        responsive.map(|(node, _)| node)
    }
}

// Their changes.
impl<A: Replicated> Log<A> {
    /// Passes the next changes for each follower to `send`. `commits_alone` returns whether a change is committed as
    /// soon as this follower stores it.
    pub(crate) fn collect_tails(
        &mut self,
        SlotTerm { slot, term }: SlotTerm,
        commits_alone: impl Fn(Incarnation) -> bool,
        now: Millis,
        mut send: impl FnMut(Incarnation, SlotTail<A::Change>),
    ) {
        let (first, last, committed) = (self.first, self.last(), self.committed);

        // A follower that delivered a new change before an earlier one is committed would deliver them out of order.
        let allows_early_delivery =
            self.has_committed_inherited() && committed >= self.owner_delivers_up_to;

        for (&node, follower) in &mut self.followers {
            let last = match self.bytes > WINDOW_BYTES {
                true => last_in_window::<A>(&self.changes, first, follower.acked),
                false => last,
            };
            let Range { start, end } = follower.send_next(last, now);
            if start == end {
                continue;
            }

            let commit_on_receipt =
                commits_alone(node) && allows_early_delivery && follower.is_full_replica();
            if commit_on_receipt {
                self.maybe_delivered = self.maybe_delivered.max(follower.sent);
            }

            let changes = self
                .changes
                .range((start - first) as usize..(end - first) as usize)
                .cloned()
                .collect();
            let (from, after) = (follower.from, start - 1);
            send(node, SlotTail { slot, term, from, after, changes, committed, commit_on_receipt });
        }
    }

    /// For each responsive follower, an empty tail that only carries the commit index.
    pub(crate) fn commit_tails(
        &self,
        SlotTerm { slot, term }: SlotTerm,
    ) -> impl Iterator<Item = (Incarnation, SlotTail<A::Change>)> {
        self.followers().filter(|(_, it)| !it.is_backed_off()).map(move |(node, follower)| {
            let tail = SlotTail {
                slot,
                term,
                from: follower.from,
                after: follower.sent,
                changes: Changes::new(),
                committed: self.committed,
                commit_on_receipt: false,
            };
            (node, tail)
        })
    }

    /// Records an acknowledgement of changes. `None` if it is from before the node last became a follower, and so says
    /// nothing about the changes since.
    pub(crate) fn record_ack(
        &mut self,
        node: Incarnation,
        ack: &TailAck,
        transit: &mut Transit,
        now: Millis,
    ) -> Option<AckResult> {
        let last = self.last();
        let follower =
            self.followers.get_mut(&node).filter(|it| it.from == ack.from && ack.index <= last)?;

        let has_recovered = !follower.is_responsive(now);
        let may_send = follower.record_ack(node, ack, transit, now);
        self.compact();
        Some(AckResult { may_send, has_recovered })
    }

    /// Runs the timers of all followers.
    pub(crate) fn check_timeouts(&mut self, transit: &mut Transit, now: Millis) -> Silence {
        let mut silence = Silence { has_rewound: false, longest_ms: 0 };
        for (node, follower) in &mut self.followers {
            silence.has_rewound |= follower.rewind_if_lost(*node, transit, now);
            if !follower.is_substitute() {
                silence.longest_ms = silence.longest_ms.max(follower.unresponsive_ms(now));
            }
        }

        // The changes to send again may have been dropped while they were in transit.
        if silence.has_rewound {
            self.compact();
        }
        silence
    }

    /// Whether [`Log::compact`] has dropped changes that a follower needed, since the last call.
    pub(crate) fn take_lagging(&mut self) -> bool {
        std::mem::take(&mut self.has_lagging_follower)
    }
}

// Their snapshots.
impl<A: Replicated> Log<A> {
    /// Whether a follower must still pull a snapshot.
    pub(crate) fn needs_snapshots(&self) -> bool {
        self.followers.values().any(|it| matches!(it.sync, SyncState::NeedsSnapshot { .. }))
    }

    /// Returns the requests for snapshots that are due, and restarts their timers. Those that aren't urgent wait
    /// `backlog_ms` longer. `must_wait` excludes a follower.
    pub(crate) fn due_snapshots(
        &mut self,
        backlog_ms: u64,
        must_wait: impl Fn(Incarnation, &FollowerProgress) -> bool,
        now: Millis,
    ) -> Vec<SnapshotDue> {
        let mut due = Vec::new();
        for (&node, follower) in &mut self.followers {
            let SyncState::NeedsSnapshot { id, request, is_urgent } = follower.sync else {
                continue;
            };
            let delay_ms = if is_urgent { 0 } else { backlog_ms };
            if request.is_due(now - delay_ms) && !must_wait(node, follower) {
                let request = Backoff::start(now, SNAPSHOT_RETRY_MS);
                follower.sync = SyncState::NeedsSnapshot { id, request, is_urgent };
                due.push(SnapshotDue { node, id, is_urgent });
            }
        }
        due
    }

    /// Marks the snapshots that followers still need as urgent. Returns whether a request must be sent at once.
    pub(crate) fn prioritize_snapshots(&mut self) -> bool {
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

    /// Counts a follower's pull. `has_diverged`: it has commits that this node lacks.
    pub(crate) fn count_pull(&mut self, node: Incarnation, has_diverged: bool) {
        if let Some(follower) = self.followers.get_mut(&node) {
            follower.count_pull(has_diverged);
        }
    }

    /// Records that a node has the snapshot with this ID. Returns whether that makes it a full replica.
    pub(crate) fn record_snapshot(&mut self, node: Incarnation, id: u64) -> bool {
        self.followers.get_mut(&node).is_some_and(|follower| follower.record_snapshot(id))
    }

    /// Makes a follower pull a new snapshot, because the one with this ID isn't enough. Returns false if it must pull a
    /// later one anyway.
    pub(crate) fn revoke_snapshot(&mut self, node: Incarnation, id: u64) -> bool {
        let Some(follower) = self.followers.get_mut(&node) else { return false };
        let is_current = follower.sync.snapshot_id().is_some_and(|current| current <= id);
        if is_current {
            follower.invalidate_snapshot(&mut self.last_snapshot_id);
        }
        is_current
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

/// The index of the last change that fits into the window of a follower. `first` is the index of `changes[0]`.
fn last_in_window<A: Replicated>(
    changes: &VecDeque<Arc<A::Change>>,
    first: u64,
    acked: u64,
) -> u64 {
    let unacked = first.max(acked + 1);
    let mut bytes = 0;
    let fitting =
        changes.range((unacked - first) as usize..).take(WINDOW as usize).take_while(|change| {
            let fits = bytes < WINDOW_BYTES;
            bytes += A::change_bytes(change);
            fits
        });
    unacked - 1 + fitting.count() as u64
}
