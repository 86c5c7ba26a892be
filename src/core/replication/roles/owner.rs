//! The owner's steps: it starts the log, collects acknowledgements, commits, and replaces followers that don't respond.
use crate::application::{Application, OwnerEvent};
use crate::log::{FollowerProgress, Log, SnapshotDue};
use crate::mutant::{Rule, is_disabled};
use crate::node::{Context, Node};
use crate::slot::{OwnedSlot, Reports};
use crate::timeouts::{FOLLOWER_TIMEOUT_MS, PROMOTE_SUBSTITUTE_MS, SNAPSHOT_RETRY_MS_PER_SLOT};
use orbweb_primitives::frames::{FollowRequest, SlotTerm, TailAck};
use orbweb_primitives::ids::Incarnation;
use orbweb_primitives::time::Millis;

impl<A: Application> OwnedSlot<'_, A> {
    pub(crate) fn notify(&mut self, event: OwnerEvent<'_, A>, cx: &mut Context<'_, A>) {
        A::on_owner(self, event, cx);
    }

    /// The log of a slot that is known to have one.
    fn log_mut(&mut self) -> &mut Log<A> {
        self.owner.log_mut().expect("a log is dropped only with its role")
    }

    /// Starts to own a slot that was just won.
    pub(crate) fn start(
        &mut self,
        reports: Reports<A>,
        unreported: &[Incarnation],
        cx: &mut Context<'_, A>,
    ) {
        self.notify(OwnerEvent::Reported(&reports), cx);
        let has_data = self.replica.has_data();
        if has_data {
            self.open_log(false, cx);
        }

        // The previous owner may have acknowledged what isn't known to be committed here, so it must not be dropped. But
        // it may be on this node alone, so it must not be served either, until this owner has committed it again.
        self.notify(OwnerEvent::Adopted, cx);
        if has_data {
            self.log_mut().mark_inherited();
        }

        self.notify(OwnerEvent::Won { reports, unreported }, cx);
    }

    /// Marks the registered data as continued without its last replicas. That precedes its first change under this owner.
    /// No follower has the mark, so all of them need new snapshots.
    pub(crate) fn mark_unclean_failover(&mut self, cx: &mut Context<'_, A>) {
        self.notify(OwnerEvent::UncleanFailover, cx);
        if let Some(log) = self.owner.log_mut() {
            log.renew_snapshot_ids();
            self.wait_for_disk(cx);
        } else {
            self.open_log(false, cx);
        }

        cx.node.pending.needs_snapshot.insert(self.id);
        cx.node.pending.to_reconcile.insert(self.id);
    }
}

// Commits.
impl<A: Application> OwnedSlot<'_, A> {
    /// Commits the changes that enough nodes store.
    pub(crate) fn try_commit(&mut self, cx: &mut Context<'_, A>) {
        let Some(log) = self.owner.log() else { return };
        let Some(Committable { index, awaits_set }) = self.committable(log, cx.node) else {
            return;
        };

        if awaits_set {
            cx.node.pending.awaiting_replicas.insert(self.id);
            cx.node.pending.blocking_requests.insert(self.id);
        }
        if index > log.committed() {
            self.commit(index, cx);
        }
        self.notify(OwnerEvent::Progress, cx);

        let slot = self.id;
        let log = self.log_mut();
        log.remove_substitutes();
        if log.take_lagging() {
            cx.node.pending.needs_snapshot.insert(slot);
        }
        if log.is_settled() {
            log.compact();
            cx.node.pending.unacked.remove(slot);
        }
    }

    /// Applies both commit rules to the log. `None` while this node may not serve.
    fn committable(&self, log: &Log<A>, node: &Node<A>) -> Option<Committable> {
        log.assert_invariants();
        let required = match node.cluster.required_replicas() {
            0 => return None,
            _ if is_disabled(Rule::AckAfterReplication) => 1,
            required => required,
        };

        let stored =
            log.committable(required).min(log.committable_in_zones(node.me, &node.cluster));
        if stored <= log.committed()
            || !self.owner.set.is_taken_over()
            || is_disabled(Rule::OnlyReplicasCommit)
        {
            return Some(Committable { index: stored, awaits_set: false });
        }

        // The next owner may hear from only one replica of the set. A change that a substitute stores in its place would
        // be lost. Commits are in order, so all later changes wait, too.
        let stored_by_set = self.owner.replicated_index(node).unwrap_or(0);
        Some(match log.first_registered_change(stored_by_set) {
            Some(first) if first <= stored => Committable { index: first - 1, awaits_set: true },
            _ => Committable { index: stored, awaits_set: false },
        })
    }

    fn commit(&mut self, index: u64, cx: &mut Context<'_, A>) {
        cx.node.pending.unsent_commits.insert(self.id);
        let log = self.log_mut();
        cx.node.counters.changes_committed += index - log.committed();

        let replicas = log.replica_count(index);
        assert!(replicas > 0, "no node stores change {index}");
        let was_full = !log.has_capacity();
        let had_committed_inherited = log.has_committed_inherited();
        let mut entries = log.commit(index);
        let is_unblocked = was_full || !had_committed_inherited && log.has_committed_inherited();

        while let Some(entry) = entries.pop_front() {
            self.notify(OwnerEvent::Committed { entry, replicas }, cx);
        }
        cx.node.entry_queues.reclaim(&mut entries);

        if self.owner.set.is_taken_over() && !self.owner.is_confirmed() {
            self.owner.set.record_commit(index);
            self.notify(OwnerEvent::Confirming, cx);
            self.notify(OwnerEvent::Unblocked, cx);
        } else if is_unblocked {
            self.notify(OwnerEvent::Unblocked, cx);
        }
    }
}

/// How far a log may be committed.
struct Committable {
    index: u64,
    /// Whether enough nodes store the next change, but the registered set doesn't.
    awaits_set: bool,
}

// Followers.
impl<A: Application> OwnedSlot<'_, A> {
    /// Handles a follower's acknowledgement of changes.
    pub(crate) fn handle_ack(&mut self, from: Incarnation, ack: &TailAck, cx: &mut Context<'_, A>) {
        let Some(log) = self.owner.log_mut() else { return };
        let Node { pending, registry, counters, transit, .. } = &mut *cx.node;
        let has_sets = registry.is_active();

        if ack.revoked_snapshot.is_some_and(|id| log.revoke_snapshot(from, id)) {
            counters.snapshots_revoked += 1;
            pending.needs_snapshot.insert(self.id);
            if has_sets {
                pending.to_reconcile.insert(self.id);
            }
        }

        let Some(result) = log.record_ack(from, ack, transit, cx.now) else { return };
        if result.may_send {
            pending.unsent.insert(self.id);
        }
        if pending.awaiting_replicas.contains(&self.id) {
            pending.to_reconcile.insert(self.id);
        }
        if result.has_recovered && has_sets {
            self.assign_followers(cx.now, cx.node);
        }

        self.try_commit(cx);
    }

    /// Handles a follower's acknowledgement of a snapshot.
    pub(crate) fn handle_snapshot_ack(
        &mut self,
        from: Incarnation,
        id: u64,
        cx: &mut Context<'_, A>,
    ) {
        if self.owner.log_mut().is_some_and(|log| log.record_snapshot(from, id)) {
            self.try_commit(cx);
            self.assign_followers(cx.now, cx.node);
        }
    }

    /// Retransmits changes to unresponsive followers. If one of them blocks a commit, the next node on the ring
    /// substitutes for it: first only for the changes, and with a snapshot if that lasts.
    pub(crate) fn check_followers(&mut self, now: Millis, node: &mut Node<A>) {
        let slot = self.id;
        let log = self.log_mut();
        let Node { me, cluster, pending, counters, registry, transit, .. } = node;

        let silence = log.check_timeouts(transit, now);
        if silence.has_rewound {
            pending.unsent.insert(slot);
        }
        if silence.longest_ms < FOLLOWER_TIMEOUT_MS || log.committed() == log.last() {
            return;
        }
        if registry.is_active() {
            pending.to_reconcile.insert(slot);
        }

        let is_available =
            |it: &Incarnation| it != me && cluster.is_live(*it) && log.follower(*it).is_none();
        match log.substitute() {
            None => {
                if let Some(substitute) = cluster.substitutes(*me, slot).find(is_available) {
                    log.add_substitute(substitute, now);
                    counters.substitutes_added += 1;
                    pending.unsent.insert(slot);
                }
            }
            Some(substitute) if silence.longest_ms >= PROMOTE_SUBSTITUTE_MS => {
                log.promote(substitute);
                pending.needs_snapshot.insert(slot);
            }
            Some(_) => {}
        }
    }

    /// Passes a request to `send` for each follower that must be asked to pull a snapshot now. `is_sending` returns
    /// whether one is in flight to a node. `backlog` is the number of this node's slots that wait for a snapshot.
    pub(crate) fn request_snapshots(
        &mut self,
        is_sending: impl Fn(Incarnation) -> bool,
        backlog: usize,
        now: Millis,
        mut send: impl FnMut(Incarnation, FollowRequest),
    ) {
        let SlotTerm { slot, term } = self.term();
        let takeover_index = self.owner.set.takeover_index();
        let Some((log, data)) = self.owner.log_mut().zip(self.replica.data()) else { return };

        let is_large = A::registered(data).is_large;
        let backlog_ms = if is_large { 0 } else { backlog as u64 * SNAPSHOT_RETRY_MS_PER_SLOT };

        // A follower that has yet to receive the takeover might pull a snapshot that it doesn't need.
        let must_wait = |node, follower: &FollowerProgress| {
            follower.acked() < takeover_index && follower.is_responsive(now) || is_sending(node)
        };

        let committed = log.committed() == log.last();
        for SnapshotDue { node, id: number, is_urgent: urgent } in
            log.due_snapshots(backlog_ms, must_wait, now)
        {
            send(
                node,
                FollowRequest {
                    slot,
                    term,
                    number,
                    digest: A::digest(data),
                    committed,
                    urgent,
                    is_large,
                },
            );
        }
    }
}
