//! Assigns the followers of an owned slot: the next nodes on the ring, joining nodes, and a substitute for an
//! unresponsive follower.
use std::collections::BTreeMap;

use crate::data::slot_data::SlotData;
use crate::slot::log::{FOLLOWER_TIMEOUT_MS, FollowerProgress, Log};
use crate::slot::node_state::{NodeState, SlotContext};
use crate::slot::owned::OwnedSlot;
use orbweb_protocol::ids::{Incarnation, Slot};
use orbweb_protocol::peer::{FollowAck, FollowRequest, SlotTail, SlotTerm, TailAck};
use orbweb_protocol::time::Millis;

/// If a follower is unresponsive for this long, its substitute is promoted and gets a snapshot.
const PROMOTE_SUBSTITUTE_MS: u64 = 3_000;
/// The maximum backoff for retransmissions to an unresponsive follower.
const RETRY_MS_MAX: u64 = 2_000;
/// How often followers that still need a snapshot are asked again to pull it.
const SNAPSHOT_RETRY_MS: u64 = 1_000;
/// The minimum interval between retransmissions to a follower that reports missing changes.
const RETRANSMIT_INTERVAL_MS: u64 = 100;

impl OwnedSlot<'_> {
    /// Assigns the followers. Also call this when the cluster state has changed.
    pub(crate) fn assign_followers(&mut self, now: Millis, node: &mut NodeState) {
        let slot = self.id;
        self.log_mut().into_iter().for_each(|log| log.assign_followers(slot, now, node));
    }

    /// Handles a follower's acknowledgement of changes.
    pub(crate) fn handle_ack(&mut self, from: Incarnation, ack: TailAck, cx: &mut SlotContext<'_>) {
        let Some(log) = self.state.log.as_deref_mut() else { return };
        let last = log.last();
        let Some(follower) = log.followers.get_mut(&from) else { return };
        if follower.from != ack.from || ack.index > last {
            return;
        }
        let was_unresponsive = follower.unresponsive_ms(cx.now) >= FOLLOWER_TIMEOUT_MS;
        if ack.index > follower.acked {
            // The follower may have more than what was retransmitted.
            follower.sent = follower.sent.max(ack.index);
            (follower.acked, follower.waiting_since, follower.retry_ms) = (ack.index, cx.now, 0);
            follower.delivered_after = ack.delivered_after;
            cx.node.pending.unsent.insert(self.id);
        }
        if ack.has_gap && cx.now.since(follower.waiting_since) >= RETRANSMIT_INTERVAL_MS {
            // Changes were lost in transit. They are retransmitted, but not for every acknowledgement.
            (follower.sent, follower.waiting_since) = (follower.acked, cx.now);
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

    /// Handles a follower's acknowledgement of a snapshot.
    pub(crate) fn handle_snapshot_ack(
        &mut self,
        from: Incarnation,
        snapshot: FollowAck,
        cx: &mut SlotContext<'_>,
    ) {
        let follower = self.log_mut().and_then(|log| log.followers.get_mut(&from));
        let is_requested =
            |it: &&mut FollowerProgress| it.snapshot_id == snapshot.number && !it.is_substitute;
        if let Some(follower) = follower.filter(is_requested) {
            follower.acked_snapshot_id = snapshot.number;
            self.try_commit(cx);
            self.assign_followers(cx.now, cx.node);
        }
    }
}

impl Log {
    /// Assigns the followers of the slot. Also call this when the cluster state has changed.
    pub(crate) fn assign_followers(&mut self, slot: Slot, now: Millis, node: &mut NodeState) {
        let NodeState { me, cluster, pending, registry, .. } = node;
        let targets = cluster.replication_targets(*me, slot);
        // A dead node stores nothing, whatever it has acknowledged.
        self.followers.retain(|node, _| cluster.is_live(*node));
        for node in &targets {
            match self.followers.get_mut(node) {
                Some(follower) if !follower.is_substitute => continue,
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
                .retain(|node, follower| targets.contains(node) || follower.is_substitute);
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
        let NodeState { me, cluster, pending, counters, registry, .. } = node;
        let mut longest_unresponsive_ms = 0;
        let mut substitute = None;
        for (node, follower) in &mut self.followers {
            let unresponsive_ms = follower.unresponsive_ms(now);
            if follower.is_substitute {
                substitute = Some(*node);
            } else {
                longest_unresponsive_ms = longest_unresponsive_ms.max(unresponsive_ms);
            }
            if unresponsive_ms >= FOLLOWER_TIMEOUT_MS
                && now.since(follower.retried_at) >= follower.retry_ms
            {
                (follower.sent, follower.retried_at) = (follower.acked, now);
                let doubled = follower.retry_ms.max(FOLLOWER_TIMEOUT_MS / 2) * 2;
                follower.retry_ms = doubled.min(RETRY_MS_MAX);
                pending.unsent.insert(slot);
            }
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
                if let Some(node) = cluster.placement.preference_list(slot).find(is_available) {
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

    /// Adds a request to `requests` for each follower that must be asked to pull a snapshot. Returns whether all
    /// followers are full replicas.
    ///
    /// `is_sending` returns whether a snapshot is in flight to a node. The owner took over the values in its data at
    /// `takeover_index`.
    pub(crate) fn request_snapshots(
        &mut self,
        (SlotTerm { slot, term }, data, takeover_index): (SlotTerm, &SlotData, u64),
        is_sending: impl Fn(Incarnation) -> bool,
        now: Millis,
        requests: &mut BTreeMap<Incarnation, Vec<FollowRequest>>,
    ) -> bool {
        let committed = self.uncommitted_len() == 0;
        let mut all_complete = true;
        for (node, follower) in &mut self.followers {
            if follower.is_full_replica() || follower.is_substitute {
                continue;
            }
            all_complete = false;
            let recent =
                follower.snapshot_requested_at.is_some_and(|at| now.since(at) < SNAPSHOT_RETRY_MS);
            // A follower that has not received `Change::TakeOverValues` yet might pull a snapshot that it doesn't need.
            let is_early = follower.acked < takeover_index
                && follower.unresponsive_ms(now) < FOLLOWER_TIMEOUT_MS;
            if !recent && !is_early && !is_sending(*node) {
                follower.snapshot_requested_at = Some(now);
                let (snapshot_id, digest) = (follower.snapshot_id, data.digest());
                let urgent = follower.urgent_snapshot_id == snapshot_id;
                let followed =
                    FollowRequest { slot, term, number: snapshot_id, digest, committed, urgent };
                requests.entry(*node).or_default().push(followed);
            }
        }
        all_complete
    }

    /// Collects the changes to send to each follower. `one_follower_commits`: a change is committed as soon as one
    /// follower stores it.
    pub(crate) fn collect_tails(
        &mut self,
        SlotTerm { slot, term }: SlotTerm,
        one_follower_commits: bool,
        now: Millis,
        tails: &mut BTreeMap<Incarnation, Vec<SlotTail>>,
    ) {
        let (committed, allows_early_delivery) = (self.committed(), self.allows_early_delivery());
        for node in self.followers.keys().copied().collect::<Vec<_>>() {
            let (after, changes) = self.next_changes(node, now);
            let Some(follower) = self.followers.get_mut(&node) else { continue };
            if changes.is_empty() {
                continue;
            }
            let commits_on_receipt =
                one_follower_commits && allows_early_delivery && follower.is_full_replica();
            if commits_on_receipt {
                self.maybe_delivered = self.maybe_delivered.max(follower.sent);
            }
            let from = follower.from;
            let tail = SlotTail {
                slot,
                term,
                from,
                after,
                changes,
                committed,
                commit_on_receipt: commits_on_receipt,
            };
            tails.entry(node).or_default().push(tail);
        }
    }

    /// Collects empty tails that only carry the new commit index.
    pub(crate) fn collect_commits(
        &self,
        SlotTerm { slot, term }: SlotTerm,
        tails: &mut BTreeMap<Incarnation, Vec<SlotTail>>,
    ) {
        for (node, follower) in self.followers.iter().filter(|(_, f)| f.retry_ms == 0) {
            let (from, after) = (follower.from, follower.sent);
            let (changes, committed, commits_on_receipt) = (vec![], self.committed(), false);
            let tail = SlotTail {
                slot,
                term,
                from,
                after,
                changes,
                committed,
                commit_on_receipt: commits_on_receipt,
            };
            tails.entry(*node).or_default().push(tail);
        }
    }

    /// Whether all nodes that must replicate the slot have it up to this change.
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
