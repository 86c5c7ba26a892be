//! Drops the expired data of a slot: publications, idle streams, values, tombstones, and the slot data itself once it
//! is empty. Only the owner decides which streams and tombstones are deleted, and it replicates that to its followers.
use super::node_state::SlotContext;
use super::owned::OwnedSlot;
use super::state::{Role, SlotState};
use crate::data::slot_data::IDEMPOTENCY_TTL_MS;
use crate::data::values::REPLY_TTL_MS;
use orbweb_protocol::mutant::{Rule, is_disabled};
use orbweb_protocol::peer::Change;

/// After a requester has been gone for this long, none of its operations is in flight or has a stored reply.
const REQUESTER_EXPIRY_MS: u64 = REPLY_TTL_MS / 2 * 3;

impl SlotState {
    /// Drops what has expired.
    pub(crate) fn expire(&mut self, cx: &mut SlotContext<'_>) {
        // A follower keeps streams and tombstones until the owner deletes them. A claimant decides nothing before it
        // owns the slot.
        let (is_owner, is_claimant) = match self.role() {
            Role::Owner(_) => (true, false),
            Role::Claimant(_) => (false, true),
            Role::Idle | Role::Follower(_) => (false, false),
        };
        let cluster = cx.node.cluster.clone();
        // A live owner keeps this replica up to date, and decides what is deleted.
        let is_follower = self.follower().is_some() && cluster.is_live(self.promised().owner);
        let must_keep = is_claimant || is_follower;
        if let Some(log) = self.owner_mut().and_then(|owned| owned.log.as_deref_mut()) {
            log.retain_requesters(|requester| cluster.is_live(requester));
            log.shrink();
        }
        if let Some((follower, _)) = self.follower_mut() {
            follower.shrink();
        }
        if let Some(owned) = self.owner_mut() {
            owned.workers.take_if(|workers| workers.expire(cx.now));
        }
        let is_replica =
            is_owner || is_claimant || cluster.is_designated_replica(cx.node.me, self.id);
        let (handoff, promised) = (self.handoff(), self.promised());
        self.schedule_value_removal(cx);
        let awaits_unreachable_replicas =
            self.owner().is_some_and(|owned| owned.awaits_unreachable_replicas(cx.node, cx.now));
        let Some(data) = self.data_mut() else { return };
        let may_keep_tombstones =
            cx.node.memory.usage.is_half_free() && !is_disabled(Rule::KeepTombstones);
        data.expire(cx.now, is_owner);
        data.prune_requesters(|requester| cluster.is_live(requester));
        let mut dropped = false;
        if is_replica {
            data.touch(cx.now);
        } else if handoff.is_safe_to_drop(data.digest()) {
            let before = data.digest();
            data.discard_stale(cx.now);
            data.clear_events();
            dropped = data.digest() != before;
        }
        // Buffered changes wait for a snapshot, and the owner won't send them again.
        let empty = data.is_empty() && data.values.buffered_epoch() != Some(promised);
        let keeps_tombstones = must_keep || awaits_unreachable_replicas && may_keep_tombstones;
        let tombstones =
            if keeps_tombstones { vec![] } else { data.purgeable_user_tombstones(cx.now) };
        let idle = data.idle_streams(cx.now);
        if dropped {
            cx.node.journal.mark_for_rewrite(self.id);
        }
        for (channel, position) in idle {
            // The stream proves that an idempotency key belongs to a publication. Without the stream, a retry would be
            // appended again.
            let has_idempotency_key =
                self.data().is_some_and(|it| it.idempotency_keys().has_any_for(&channel));
            let has_subscribers = self.owner().is_some_and(|owned| owned.has_subscribers(&channel));
            if must_keep || has_idempotency_key || has_subscribers {
                let stream = self.data_mut().and_then(|it| it.stream_mut(&channel));
                stream.into_iter().for_each(|mut stream| stream.touch(cx.now));
            } else if let Some(mut owned) = self.owned() {
                if owned.state.can_append(cx.node) {
                    owned.propose(Change::DeleteStream { channel, position }, cx);
                }
            } else if let Some(data) = self.data_mut() {
                data.remove_stream(&channel, position);
            }
        }
        for (user, up_to) in tombstones {
            if let Some(mut owned) = self.owned() {
                if owned.state.can_append(cx.node) {
                    owned.propose(Change::PurgeUserTombstones { user, up_to }, cx);
                }
            } else if let Some(data) = self.data_mut() {
                data.purge_user_tombstones(&user, up_to);
            }
        }
        if let Some(mut owned) = self.owned() {
            owned.expire_requesters(cx);
            owned.presence().sync_all(cx);
            owned.presence().expire_sessions(cx);
        } else if empty {
            self.drop_data(cx.node);
        }
    }
}

impl OwnedSlot<'_> {
    /// Deletes the deduplication state of requesters that are gone, once their publications and idempotency keys have
    /// expired. Each restart of a node leaves such a requester behind in every slot.
    fn expire_requesters(&mut self, cx: &mut SlotContext<'_>) {
        let can_append = self.state.can_append(cx.node);
        let Some(data) = self.data().filter(|_| can_append) else { return };
        let known = data.applied().last_operations().map(|last| last.requester);
        let mut requesters: Vec<_> = known.filter(|it| !cx.node.cluster.is_live(*it)).collect();
        if requesters.is_empty() {
            return;
        }
        let ttls = data.streams().map(|(_, stream)| stream.options().history_ttl_ms);
        let longest_ms = ttls
            .chain((!data.idempotency_keys().is_empty()).then_some(IDEMPOTENCY_TTL_MS))
            .max()
            .unwrap_or(0);
        requesters.retain(|it| {
            cx.node.departures.absent_ms(*it, cx.now) >= REQUESTER_EXPIRY_MS + longest_ms
        });
        if !requesters.is_empty() {
            self.propose(Change::ForgetRequesters { requesters }, cx);
        }
    }
}
