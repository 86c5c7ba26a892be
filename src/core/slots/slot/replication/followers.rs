//! Assigns the followers of an owned slot: the next nodes on the ring, joining nodes, and a substitute for an
//! unresponsive follower.
use std::collections::BTreeMap;

use crate::slot::backoff::Backoff;
use crate::slot::log::{FOLLOWER_TIMEOUT_MS, FollowerProgress, Log, SyncState};
use crate::slot::node_state::{NodeState, SlotContext};
use crate::slot::owned::OwnedSlot;
use crate::slot::transit::{ResponseTimer, Transit};
use orbweb_protocol::ids::{Incarnation, Slot};
use orbweb_protocol::peer::{Changes, FollowAck, FollowRequest, Lane, SlotTail, SlotTerm, TailAck};
use orbweb_protocol::time::Millis;

/// If a follower is unresponsive for this long, its substitute is promoted and gets a snapshot.
const PROMOTE_SUBSTITUTE_MS: u64 = 3_000;
/// The maximum backoff for retransmissions to an unresponsive follower.
const RETRY_MS_MAX: u64 = 2_000;
/// How often followers that still need a snapshot are asked again to pull it.
const SNAPSHOT_RETRY_MS: u64 = 1_000;
/// That interval grows by this time for each slot that waits for a snapshot, unless the snapshot is urgent. Otherwise
/// the requests for thousands of slots would fill a narrow link.
const SNAPSHOT_RETRY_MS_PER_SLOT: u64 = 4;
/// The minimum interval between retransmissions to a follower that reports missing changes.
const RETRANSMIT_INTERVAL_MS: u64 = 100;
/// The owner probes a follower that has acknowledged nothing for this long. The replies then arrive before
/// [`FOLLOWER_TIMEOUT_MS`].
const PROBE_AFTER_MS: u64 = 50;
/// How long a commit waits for changes in transit. After that, another node may have a faster link, and substitutes for
/// the follower.
const TRANSIT_MS_MAX: u64 = 2_000;

impl FollowerProgress {
    /// Runs the timer for the follower's acknowledgement. If it has expired and the changes aren't in transit any more,
    /// schedules them for a retransmission, and returns true.
    fn rewind_if_lost(&mut self, node: Incarnation, transit: &mut Transit, now: Millis) -> bool {
        if self.acked >= self.sent {
            return false;
        }
        let started_at = self.ack_timer.started_at();
        if (PROBE_AFTER_MS..TRANSIT_MS_MAX).contains(&now.since(started_at)) {
            transit.pause_timer(&mut self.ack_timer, node, Lane::Data, now);
        }
        let sent_at = self.retry.started_at().unwrap_or(started_at);
        let is_lost = self.unresponsive_ms(now) >= FOLLOWER_TIMEOUT_MS
            && self.retry.is_due(now)
            && !transit.is_in_transit(node, Lane::Data, sent_at, now);
        if is_lost {
            self.sent = self.acked;
            self.retry.double(now, FOLLOWER_TIMEOUT_MS..=RETRY_MS_MAX);
        }
        is_lost
    }
}

impl OwnedSlot<'_> {
    /// Assigns the followers. Also call this when the cluster state has changed.
    pub(crate) fn assign_followers(&mut self, now: Millis, node: &mut NodeState) {
        let slot = self.id;
        if let Some(log) = self.log_mut() {
            log.assign_followers(slot, now, node);
        }
    }

    /// Handles a follower's acknowledgement of changes.
    pub(crate) fn handle_ack(&mut self, from: Incarnation, ack: TailAck, cx: &mut SlotContext<'_>) {
        let Some(log) = self.state.log.as_deref_mut() else { return };
        if ack.revoked_snapshot.is_some_and(|number| log.revoke_snapshot(from, number)) {
            cx.node.counters.snapshots_revoked += 1;
            cx.node.pending.needs_snapshot.insert(self.id);
            if cx.node.registry.is_active() {
                cx.node.pending.to_reconcile.insert(self.id);
            }
        }
        let last = log.last();
        let Some(follower) = log.followers.get_mut(&from) else { return };
        if follower.from != ack.from || ack.index > last {
            return;
        }
        let was_unresponsive = follower.unresponsive_ms(cx.now) >= FOLLOWER_TIMEOUT_MS;
        if ack.index > follower.acked {
            // The follower may have more than what was retransmitted.
            follower.sent = follower.sent.max(ack.index);
            (follower.acked, follower.ack_timer) = (ack.index, ResponseTimer::start(cx.now));
            follower.retry = Backoff::default();
            follower.delivered_after = ack.delivered_after;
            cx.node.pending.unsent.insert(self.id);
        }
        // Changes were lost. All frames that precede their retransmission report the same gap.
        let mut is_in_transit = |at| cx.node.transit.is_in_transit(from, Lane::Data, at, cx.now);
        if ack.has_gap
            && cx.now.since(follower.ack_timer.started_at()) >= RETRANSMIT_INTERVAL_MS
            && !follower.retry.started_at().is_some_and(&mut is_in_transit)
        {
            follower.sent = follower.acked;
            follower.retry.restart(cx.now);
            follower.ack_timer = ResponseTimer::start(cx.now);
            cx.node.pending.unsent.insert(self.id);
        }
        log.compact();
        if was_unresponsive && cx.node.registry.is_active() {
            log.assign_followers(self.id, cx.now, cx.node);
        }
        if cx.node.pending.awaiting_replicas.contains(&self.id) {
            cx.node.pending.to_reconcile.insert(self.id);
        }
        self.try_commit(cx);
    }

    /// Adds a request to `requests` for each follower that must be asked to pull a snapshot. Returns whether all
    /// followers are full replicas.
    ///
    /// `is_sending` returns whether a snapshot is in flight to a node. `backlog` is the number of its slots that wait
    /// for a snapshot.
    pub(crate) fn request_snapshots(
        &mut self,
        is_sending: impl Fn(Incarnation) -> bool,
        backlog: usize,
        cx: &SlotContext<'_>,
        requests: &mut BTreeMap<Incarnation, Vec<FollowRequest>>,
    ) -> bool {
        let (SlotTerm { slot, term }, takeover_index) =
            (self.term(), self.state.values.takeover_index);
        let Some((log, data)) = self.state.log.as_deref_mut().zip(self.replica.data()) else {
            return true;
        };
        let (committed, now) = (log.uncommitted_len() == 0, cx.now);
        let is_large = data.values.is_large();
        let mut all_complete = true;
        for (node, follower) in &mut log.followers {
            let is_responsive = follower.unresponsive_ms(now) < FOLLOWER_TIMEOUT_MS;
            let SyncState::NeedsSnapshot { id: number, request: ref mut retry, is_urgent: urgent } =
                follower.sync
            else {
                continue;
            };
            all_complete = false;
            let backlog_ms =
                if urgent || is_large { 0 } else { backlog as u64 * SNAPSHOT_RETRY_MS_PER_SLOT };
            let is_due = retry.is_due(now - backlog_ms);
            // A follower that has not received `Change::TakeOverValues` yet might pull a snapshot that it doesn't need.
            let is_early = follower.acked < takeover_index && is_responsive;
            if is_due && !is_early && !is_sending(*node) {
                *retry = Backoff::start(now, SNAPSHOT_RETRY_MS);
                let request = FollowRequest {
                    slot,
                    term,
                    number,
                    digest: data.digest(),
                    committed,
                    urgent,
                    is_large,
                };
                requests.entry(*node).or_default().push(request);
            }
        }
        all_complete
    }

    /// Handles a follower's acknowledgement of a snapshot.
    pub(crate) fn handle_snapshot_ack(
        &mut self,
        from: Incarnation,
        snapshot: FollowAck,
        cx: &mut SlotContext<'_>,
    ) {
        let follower = self.log_mut().and_then(|log| log.followers.get_mut(&from));
        if let Some(FollowerProgress { sync, pulls, .. }) = follower
            && sync.snapshot_id() == Some(snapshot.number)
        {
            *sync = SyncState::Full { snapshot_id: snapshot.number };
            *pulls = 0;
            self.try_commit(cx);
            self.assign_followers(cx.now, cx.node);
        }
    }
}

impl Log {
    /// Assigns the followers of the slot. Also call this when the cluster state has changed.
    pub(crate) fn assign_followers(&mut self, slot: Slot, now: Millis, node: &mut NodeState) {
        let mut targets = node.replication_targets(slot);
        let NodeState { me, cluster, pending, registry, .. } = node;
        if targets.is_empty() && !cluster.view.contains(*me) {
            // Even with a replication factor of 1, the next owner gets a replica before the slot moves.
            targets.extend(cluster.placement.preferred_owner(slot));
        }
        // A dead node stores nothing, whatever it has acknowledged.
        self.followers.retain(|node, _| cluster.is_live(*node));
        for node in &targets {
            match self.followers.get_mut(node) {
                Some(follower) if !follower.is_substitute() => continue,
                Some(_) => self.promote(*node),
                None => self.add_follower(*node, false, now),
            }
            pending.needs_snapshot.insert(slot);
        }
        // Previous followers count until all new ones are full replicas. A registered replica that substitutes for an
        // unresponsive follower stays until that follower responds.
        let is_unresponsive = |it: &FollowerProgress| {
            registry.is_active() && it.unresponsive_ms(now) >= FOLLOWER_TIMEOUT_MS
        };
        let is_ready = |node| {
            self.followers.get(node).is_some_and(|it| it.is_full_replica() && !is_unresponsive(it))
        };
        if targets.iter().all(is_ready) {
            self.followers
                .retain(|node, follower| targets.contains(node) || follower.is_substitute());
        }
        if registry.is_active() {
            pending.to_reconcile.insert(slot);
        }
        pending.unsent.insert(slot);
        pending.unacked.insert(slot);
    }

    /// Retransmits changes to unresponsive followers. If one of them blocks a commit, the next node on the ring
    /// substitutes for it.
    pub(crate) fn check_unresponsive_followers(
        &mut self,
        slot: Slot,
        now: Millis,
        node: &mut NodeState,
    ) {
        let NodeState { me, cluster, pending, counters, registry, transit, .. } = node;
        let mut longest_unresponsive_ms = 0;
        let mut substitute = None;
        let mut has_rewound = false;
        for (node, follower) in &mut self.followers {
            has_rewound |= follower.rewind_if_lost(*node, transit, now);
            if follower.is_substitute() {
                substitute = Some(*node);
            } else {
                longest_unresponsive_ms =
                    longest_unresponsive_ms.max(follower.unresponsive_ms(now));
            }
        }
        if has_rewound {
            self.compact();
            pending.unsent.insert(slot);
        }
        if longest_unresponsive_ms < FOLLOWER_TIMEOUT_MS || self.uncommitted_len() == 0 {
            return;
        }
        if registry.is_active() {
            pending.to_reconcile.insert(slot);
        }
        match substitute {
            None => {
                let is_available = |node: &Incarnation| {
                    *node != *me && cluster.is_live(*node) && !self.followers.contains_key(node)
                };
                if let Some(node) = cluster.substitutes(*me, slot).find(is_available) {
                    self.add_follower(node, true, now);
                    counters.substitutes_added += 1;
                    pending.unsent.insert(slot);
                }
            }
            Some(node) if longest_unresponsive_ms >= PROMOTE_SUBSTITUTE_MS => {
                self.promote(node);
                pending.needs_snapshot.insert(slot);
            }
            Some(_) => {}
        }
    }

    /// Collects empty tails that only carry the new commit index.
    pub(crate) fn collect_commits(
        &self,
        SlotTerm { slot, term }: SlotTerm,
        tails: &mut BTreeMap<Incarnation, Vec<SlotTail>>,
    ) {
        for (node, follower) in self.followers.iter().filter(|(_, f)| f.retry.delay_ms() == 0) {
            let (from, after) = (follower.from, follower.sent);
            let (changes, committed, commit_on_receipt) = (Changes::new(), self.committed(), false);
            let tail = SlotTail { slot, term, from, after, changes, committed, commit_on_receipt };
            tails.entry(*node).or_default().push(tail);
        }
    }

    /// Whether all nodes that must replicate the slot have it up to this change. Nothing waits for a spare replica.
    pub(crate) fn is_replicated(&self, slot: Slot, index: u64, node: &NodeState) -> bool {
        let targets = node.cluster.replication_targets(node.me, slot);
        let is_caught_up = |node: &Incarnation| {
            self.followers.get(node).is_some_and(|f| f.is_full_replica() && f.acked >= index)
        };
        self.has_committed_inherited()
            && self.committed() >= index
            && targets.iter().all(is_caught_up)
            && self.committed_replicas() >= node.cluster.required_replicas()
    }
}
