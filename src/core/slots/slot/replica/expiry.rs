//! Drops the expired data of a slot: publications, idle streams, values, tombstones, and the slot data itself once it
//! is empty. Only the owner decides which streams and tombstones are deleted, and it replicates that to its followers.
use super::{AnySlot, update};
use crate::data::slot_data::{DataCounts, DataSize};
use crate::mutant::{Rule, is_disabled};
use crate::slot::node_state::{Log, NodeState, SlotContext};
use crate::slot::owned::{OwnedSlot, OwnerState};
use crate::slot::values::{KEYS_PER_CHANGE, OwnedValues, needs_tombstones};
use orbweb_members::departures::DEPARTURE_TTL_MS;
use orbweb_protocol::peer::{Change, PurgedKey};
use orbweb_protocol::time::{Millis, REQUEST_TIMEOUT_MS_MAX};
use orbweb_streams::idempotency::IDEMPOTENCY_TTL_MS;
use orbweb_values::table::{REPLY_TTL_MS, TOMBSTONE_TTL_MS};

/// After a requester has been gone for this long, none of its operations is in flight or has a stored reply.
const REQUESTER_EXPIRY_MS: u64 = REQUEST_TIMEOUT_MS_MAX + REPLY_TTL_MS / 2 * 3;
/// How often a slot extends the TTL of its tombstones while replicas are unreachable.
const KEEP_TOMBSTONES_INTERVAL_MS: u64 = TOMBSTONE_TTL_MS / 8;

impl AnySlot<'_> {
    /// Drops what has expired. Returns when to call this again, unless the slot or the cluster changes earlier.
    pub(crate) fn expire(&mut self, cx: &mut SlotContext<'_>) -> Millis {
        self.0.assert_invariants(cx.node);

        // A follower keeps streams and tombstones until the owner deletes them. A claimant decides nothing before it
        // owns the slot.
        let is_owner = self.0.owner().is_some();
        let is_claimant = self.0.is_claimant();
        debug_assert!(
            !is_owner || self.data().is_none_or(|it| !it.has_detached()),
            "detached on the owner of {:?}",
            self.0.id
        );
        let cluster = cx.node.cluster.clone();
        // A live owner keeps this replica up to date, and decides what is deleted.
        let is_follower = self.0.follower().is_some() && cluster.is_live(self.0.promised().owner);
        let must_keep = is_claimant || is_follower;
        let is_log_idle = self.owned().is_none_or(|mut owned| owned.expire_state(cx));
        if let Some(followed) = self.0.followed() {
            followed.app.shrink();
        }
        let is_replica =
            is_owner || is_claimant || cluster.is_designated_replica(cx.node.me, self.0.id);
        let may_drop = !is_replica
            && (!self.0.is_registered_replica(cx.node) || is_disabled(Rule::KeepWhileRegistered));
        let (redundant_digest, promised) = (self.0.redundant_digest(), self.0.promised());
        self.schedule_value_removal(cx);
        self.classify_size(cx.now, cx.node);
        let awaits_unreachable_replicas =
            self.owned().is_some_and(|owned| owned.awaits_unreachable_replicas(cx.node, cx.now));
        let may_keep_tombstones =
            cx.node.app.memory.usage.is_half_free() && !is_disabled(Rule::KeepTombstones);
        let was_replica = self
            .0
            .replica
            .data_mut()
            .is_some_and(|it| std::mem::replace(&mut it.was_replica, is_replica));
        let has_recent_rejoin = cx.node.departures.has_recent_rejoin(cx.now);
        let dropped = update(&mut self.0.replica, &mut cx.node.app.memory.usage, |data| {
            if let Some(values) = data.values.existing_mut() {
                let is_away = |node| {
                    (has_recent_rejoin || !cluster.view.contains(node))
                        && !is_disabled(Rule::RememberMissingRequesters)
                };
                values.expire_replies(is_away, cx.now);
            }
            data.expire(cx.now, is_owner);
            data.prune_requesters(|requester| cluster.is_live(requester));
            if was_replica && !is_replica {
                data.touch(cx.now);
            } else if may_drop && redundant_digest.is_some_and(|digest| digest == data.digest()) {
                let before = data.digest();
                data.discard_stale(cx.now);
                data.clear_events();
                return data.digest() != before;
            }
            false
        });
        let (Some(dropped), Some(data)) = (dropped, self.data()) else { return Millis::NEVER };
        // Buffered changes wait for a snapshot, and the owner won't send them again.
        let empty = data.is_empty() && data.values.buffered_epoch() != Some(promised);
        let keeps_tombstones = awaits_unreachable_replicas && may_keep_tombstones;
        let tombstones = if must_keep { vec![] } else { data.purgeable_user_tombstones(cx.now) };
        let has_old_tombstones = !tombstones.is_empty();
        let idle = data.idle_streams(cx.now);
        if dropped {
            cx.node.app.journal.mark_for_rewrite(self.0.id);
            self.0.report_dropped_data(cx.node);
        }

        // The subscribers of a node that has just failed or returned are unknown here, but may still be connected.
        let may_miss_subscribers =
            has_recent_rejoin || cx.node.departures.has_recent_failures(cx.now);
        let idle_since = if may_miss_subscribers { cx.now - DEPARTURE_TTL_MS } else { cx.now };
        for (channel, position) in idle {
            // The stream proves that an idempotency key belongs to a publication. Without the stream, a retry would be
            // appended again.
            let has_idempotency_key =
                self.data().is_some_and(|it| it.idempotency_keys().has_any_for(&channel));
            let has_subscribers =
                self.owned().is_some_and(|owned| owned.state.has_subscribers(&channel));
            if must_keep || has_idempotency_key || has_subscribers {
                update(&mut self.0.replica, &mut cx.node.app.memory.usage, |data| {
                    data.touch_stream(&channel, cx.now)
                });
            } else if self
                .data()
                .and_then(|it| it.stream(&channel))
                .is_some_and(|it| it.is_idle(idle_since))
            {
                self.delete(Change::DeleteStream { channel, position }, cx);
            }
        }

        for (user, up_to) in tombstones.into_iter().filter(|_| !keeps_tombstones) {
            self.delete(Change::PurgeUserTombstones { user, up_to }, cx);
        }
        let mut deadline = Millis::NEVER;
        if let Some(mut owned) = self.owned() {
            deadline = owned.expire_requesters(cx).min(owned.report_undelivered(cx));
            owned.presence().sync_all(cx);
            owned.presence().expire_sessions(cx);
        } else if empty {
            self.drop_data(cx.node);
        }
        let is_settled = is_replica && (is_owner || is_follower) && !has_old_tombstones;
        if is_settled && is_log_idle { deadline.min(self.next_expiry(cx)) } else { cx.now }
    }

    /// The next deadline of a slot that this node owns, or follows as a designated replica.
    fn next_expiry(&mut self, cx: &SlotContext<'_>) -> Millis {
        let has_timers = self.owned().is_some_and(|owned| {
            let is_waiting = !owned.owner.can_append(cx.node) || owned.may_miss_replica(cx.now);
            let OwnerState { workers, paged_reads, exports, .. } = &*owned.state;
            is_waiting || workers.is_some() || paged_reads.is_some() || !exports.is_empty()
        });
        let Some(data) = self.data() else { return Millis::NEVER };
        if has_timers || data.values.is_large() {
            return cx.now;
        }
        let deadline = data.next_expiry(cx.node.app.sessions.ttl_ms, cx.now);
        match needs_tombstones(self.0.id, cx.now, cx.node) {
            true => deadline.min(cx.now + KEEP_TOMBSTONES_INTERVAL_MS),
            false => deadline,
        }
    }

    /// Deletes expired data. An owner proposes the change, if its log has capacity. Any other node applies it only to
    /// its own replica. It isn't journaled, because the data expires again after a restart.
    fn delete(&mut self, change: Change, cx: &mut SlotContext<'_>) {
        match self.owned() {
            Some(mut owned) if owned.owner.can_append(cx.node) => {
                owned.propose(change, cx);
            }
            Some(_) => {}
            None => {
                self.0.replica.open(self.0.id, cx.node).apply(&change, false, cx.now, cx.node);
                self.0.report_dropped_data(cx.node);
            }
        }
    }

    /// Drops all data.
    pub(crate) fn drop_data(&mut self, node: &mut NodeState) {
        if let Some(stored) = self.0.take_data(node) {
            node.app.memory.usage.record_resize(stored.size, DataSize::default());
            node.app.memory.usage.record_counts(&stored.counts, &DataCounts::default());
            node.app.journal.mark_for_rewrite(self.0.id);
        }
    }

    /// Decides whether the tombstones are kept, and schedules the removal of those and of the values that are due.
    fn schedule_value_removal(&mut self, cx: &mut SlotContext<'_>) {
        let (slot, is_owner) = (self.0.id, self.0.owner().is_some());
        let (keeps_tombstones, is_half_free) =
            (needs_tombstones(slot, cx.now, cx.node), cx.node.app.memory.usage.is_half_free());
        update(&mut self.0.replica, &mut cx.node.app.memory.usage, |data| {
            match data.values.existing_mut() {
                Some(table) if keeps_tombstones => table.keep_tombstones(cx.now),
                Some(table) if !is_half_free => table.release_tombstones(),
                _ => {}
            }
        });
        let Some(table) = self.data().map(|data| &data.values) else { return };
        if is_owner && table.expired_keys(cx.now).next().is_some()
            || table.purgeable_tombstones(cx.now).next().is_some()
        {
            cx.node.app.pending.due_values.insert(slot);
        }
    }

    /// Removes some expired values and old tombstones. Returns their number.
    pub(crate) fn remove_due_values(&mut self, cx: &mut SlotContext<'_>) -> usize {
        let Some(data) = self.data() else { return 0 };
        let expired = data.values.expired_keys(cx.now).take(KEYS_PER_CHANGE);
        let expired: Vec<_> = expired.take_while(|_| self.0.owner().is_some()).cloned().collect();
        let tombstones = data.values.purgeable_tombstones(cx.now).take(KEYS_PER_CHANGE).collect();
        let purged = self.purge_tombstones(tombstones, cx);
        let removed =
            self.owned().map_or(0, |mut owned| OwnedValues(&mut owned).remove(expired, cx));
        cx.node.app.counters.values_expired += removed as u64;
        purged + removed
    }

    /// Returns the number of purged tombstones.
    fn purge_tombstones(&mut self, keys: Vec<PurgedKey>, cx: &mut SlotContext<'_>) -> usize {
        let count = keys.len();
        // Without a history, the fingerprint includes the tombstones, so the owner decides for all replicas.
        let has_history = self.data().is_some_and(|data| data.values.has_history());
        let is_decided_by_owner = match self.0.follower() {
            Some(_) => cx.node.cluster.is_live(self.0.promised().owner),
            None => self.0.owner().is_some() || self.0.is_claimant(),
        };
        let is_local = has_history || !is_decided_by_owner;
        if is_local && count > 0 {
            update(&mut self.0.replica, &mut cx.node.app.memory.usage, |data| {
                data.values.purge_locally(&keys)
            });
            return count;
        }
        match self.owned().filter(|owned| count > 0 && owned.owner.can_append(cx.node)) {
            Some(mut owned) => owned.propose(Change::PurgeValueTombstones { keys }, cx),
            None => return 0,
        };
        count
    }
}

impl OwnedSlot<'_> {
    /// Drops what the owner keeps for requesters that are gone. Returns whether the log is idle.
    fn expire_state(&mut self, cx: &SlotContext<'_>) -> bool {
        let OwnerState { decisions, workers, paged_reads, exports, .. } = &mut *self.state;
        if let Some(decisions) = decisions {
            decisions.retain_requesters(|requester| cx.node.cluster.is_live(requester));
        }
        workers.take_if(|workers| workers.expire(cx.now));
        paged_reads.take_if(|reads| reads.expire(cx.now));
        exports.expire(cx.now);

        self.owner.log_mut().is_none_or(Log::shrink)
    }

    /// Deletes the deduplication state of requesters that are gone, once their publications and idempotency keys have
    /// expired. Each restart of a node leaves such a requester behind in every slot. Returns the next deadline.
    fn expire_requesters(&mut self, cx: &mut SlotContext<'_>) -> Millis {
        let can_append = self.owner.can_append(cx.node);
        let Some(data) = self.data().filter(|_| can_append) else { return cx.now };
        let known = data.applied().last_operations().map(|last| last.requester);
        let mut requesters: Vec<_> = known.filter(|it| !cx.node.cluster.is_live(*it)).collect();
        if requesters.is_empty() {
            return Millis::NEVER;
        }
        let ttls = data.streams().map(|(_, stream)| stream.options().history_ttl_ms);
        let longest_ms = ttls
            .chain((!data.idempotency_keys().is_empty()).then_some(IDEMPOTENCY_TTL_MS))
            .max()
            .unwrap_or(0);
        let mut deadline = Millis::NEVER;
        requesters.retain(|it| {
            let absent_ms = cx.node.departures.absent_ms(*it, cx.now);
            let left_ms = (REQUESTER_EXPIRY_MS + longest_ms).saturating_sub(absent_ms);
            deadline = deadline.min(cx.now + left_ms);
            left_ms == 0
        });
        // A snapshot in transit would restore these requesters on its follower. This owner would then pull them back,
        // and invalidate all replicas.
        if !requesters.is_empty() && !cx.node.awaits_snapshot(self.id) {
            self.propose(Change::ForgetRequesters { requesters }, cx);
        }
        deadline
    }
}
