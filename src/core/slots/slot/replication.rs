//! The owner's side of replication. The owner sends its changes to the followers. Once the required number of nodes
//! store a change, it is committed: the owner responds to the operation, and delivers the publication.
mod changes;
mod followers;

use super::log::{UncommittedChange, Waiters};
use super::node_state::SlotContext;
use super::owned::OwnedSlot;
use super::requests::delivery_frame;
use super::values::OwnedValues;
use crate::data::slot_data::{Committed, CommittedPublication};
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::message::OperationId;
use orbweb_protocol::peer::{Change, Lane, Outcome, PeerFrame};

impl OwnedSlot<'_> {
    /// Commits the changes that enough nodes store, responds to their operations, and delivers them.
    pub(crate) fn try_commit(&mut self, cx: &mut SlotContext<'_>) {
        let required = cx.node.cluster.required_replicas();
        let required =
            if is_disabled(Rule::AckAfterReplication) { required.min(1) } else { required };
        let Some(log) = self.state.log.as_deref().filter(|_| required > 0) else { return };
        log.assert_invariants();
        let mut committable = log.committable(required).min(log.committable_in_zones(cx.node));
        if committable > log.committed()
            && self.state.values.takeover_index > 0
            && !is_disabled(Rule::OnlyReplicasCommit)
        {
            // Any nodes can commit other changes, but only the registered replicas can commit values.
            let replicated = self.state.replicated_index(cx.node).unwrap_or(0);
            if let Some(first) = log.first_value_change(replicated).filter(|it| *it <= committable)
            {
                committable = first - 1;
                cx.node.pending.awaiting_replicas.insert(self.id);
                cx.node.pending.blocking_requests.insert(self.id);
            }
        }
        let log = self.log_or_open(cx);
        if committable > log.committed() {
            cx.node.counters.changes_committed += committable - log.committed();
            let replicas = log.replica_count(committable);
            let (had_uncommitted_inherited, was_full) =
                (!log.has_committed_inherited(), !log.has_capacity());
            let mut ready = log.commit(committable);
            let inherited_committed = had_uncommitted_inherited && log.has_committed_inherited();
            cx.node.pending.unsent_commits.insert(self.id);
            while let Some(mut waiting) = ready.pop_front() {
                let mut queries = std::mem::take(&mut waiting.waiters.queries);
                queries.retain(|query| {
                    !cx.node.departures.departed_since(query.from, query.received_at)
                });
                self.complete_change(waiting, replicas, cx);
                // Serve these queries before the next commit: a client that subscribes before a publication must get
                // it.
                queries.sort_unstable_by_key(|query| query.sequence);
                for query in queries {
                    // Only parked requests of the same sender can still precede it.
                    match cx.node.parked.has_earlier_request(self.id, &query) {
                        true => cx.node.parked.park(self.id, query, cx.out),
                        false => self.serve(query, cx),
                    }
                }
            }
            cx.node.uncommitted_queues.reclaim(&mut ready);
            if self.state.values.takeover_index > 0 && !self.state.values.is_confirmed() {
                OwnedValues(self).continue_confirmation(committable, cx);
            } else if inherited_committed || was_full {
                self.serve_parked(cx);
            }
            OwnedValues(self).continue_large_write(cx);
        }
        let (slot, log) = (self.id, self.log_or_open(cx));
        log.remove_substitutes();
        if log.take_lagging() {
            cx.node.pending.needs_snapshot.insert(slot);
        }
        if log.uncommitted_len() == 0 && log.is_fully_acked() {
            log.compact();
            cx.node.pending.unacked.remove(slot);
        }
    }

    /// Commits a change in the data, notifies the subscribers, and responds to the waiters.
    fn complete_change(
        &mut self,
        waiting: UncommittedChange,
        replicas: u8,
        cx: &mut SlotContext<'_>,
    ) {
        let UncommittedChange { index, change, waiters } = waiting;
        let Waiters { mut operations, responses, transient, expired_keys, .. } = waiters;
        let committed = self.replica.commit(index, &change, cx.node);
        let outcome = match (&*change, committed) {
            (Change::Publish { channel, entry, .. }, committed) => {
                if let Committed::Publication(CommittedPublication {
                    previous,
                    publication,
                    operation,
                }) = committed
                {
                    // After an early delivery, a follower's clients have the publication and its result.
                    let log = self.state.log.as_deref();
                    let has_delivered =
                        |node| log.is_some_and(|log| log.is_delivered_by(node, index));
                    let mut requesters = self.state.requesters(channel);
                    requesters.retain(|requester| !has_delivered(*requester));
                    operations.retain(|it| *it != operation || !has_delivered(it.requester));
                    let frame = delivery_frame(self.id, channel, previous, publication);
                    cx.out.send_all(&requesters, Lane::Data, frame);
                }
                Outcome::Published { position: Some(entry.publication.position()), replicas }
            }
            (Change::User { user, .. }, Committed::Record(notification)) => {
                self.notify_user_change(user, notification, cx);
                Outcome::Changed { replicas }
            }
            (Change::IdempotencyKey { channel, .. }, _) if let Some(message) = transient => {
                self.state.fan_out(self.id, channel.clone(), message, cx.out);
                Outcome::Published { position: None, replicas }
            }
            (Change::Values { change, .. }, _) => {
                self.state.values.committed_at = cx.now;
                for response in responses {
                    response.send(cx.out);
                }
                cx.out.expired_keys.extend(expired_keys);
                let reply = change.replies.first().and_then(|first| first.reply.clone());
                reply.map_or(Outcome::Failed(ErrorCode::Internal), Outcome::Values)
            }
            _ => Outcome::Changed { replicas },
        };
        let must_wait = matches!(outcome, Outcome::Values(_)) && !self.state.values.is_confirmed();
        for OperationId { requester, number } in operations {
            let frame = PeerFrame::Result { slot: self.id, number, outcome: outcome.clone() };
            match must_wait {
                true => self.state.values.held_results.push((requester, frame)),
                false => cx.out.send(requester, Lane::Data, frame),
            }
        }
    }
}
