//! What the owner does when a change is committed: it responds to the operation, and delivers the publication.
use super::acknowledgement::send_when_synced;
use super::node_state::{SlotContext, UncommittedChange};
use super::owned::OwnedSlot;
use super::replica::commit_change;
use super::requests::delivery_frame;
use super::results::OperationResult;
use super::values::OwnedValues;
use super::waiters::Waiters;
use crate::data::slot_data::{Committed, CommittedPublication};
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::peer::{Change, Lane, Outcome};
use orbweb_protocol::user::Stamp;

impl OwnedSlot<'_> {
    /// Completes a committed change, and serves the queries that have waited for it.
    pub(super) fn handle_commit(
        &mut self,
        mut entry: UncommittedChange,
        replicas: u8,
        cx: &mut SlotContext<'_>,
    ) {
        let mut queries = std::mem::take(&mut entry.waiters.queries);
        self.complete_change(entry, replicas, cx);

        // Serve them before the next commit: a client that subscribes before a publication must get it.
        queries.retain(|query| !cx.node.departures.departed_since(query.from, query.received_at));
        queries.sort_unstable_by_key(|query| query.sequence);
        for query in queries {
            // Only parked requests of the same sender can still precede it.
            match cx.node.app.parked.has_earlier_request(self.id, &query) {
                true => cx.node.app.parked.park(self.id, query, cx.out),
                false => self.serve(query, cx),
            }
        }
    }

    /// Writes to this node's disk how far the values are committed, if that has changed.
    pub(super) fn journal_commit(&mut self, cx: &mut SlotContext<'_>) {
        if !std::mem::take(&mut self.state.value_writes.has_new_commit) {
            return;
        }

        let log = self.owner.log().expect("the values were taken over");
        let last = Stamp { epoch: self.epoch, index: log.last() };
        cx.node.app.journal.append_commit(self.id, last, log.committed(), &mut cx.node.disk);
    }

    /// Commits a change in the data, notifies the subscribers, and responds to the waiters.
    fn complete_change(
        &mut self,
        waiting: UncommittedChange,
        replicas: u8,
        cx: &mut SlotContext<'_>,
    ) {
        let UncommittedChange { index, change, waiters } = waiting;
        let Waiters {
            mut operations, responses, transient, expired_keys, needs_confirmation, ..
        } = waiters;
        let committed = commit_change(self.replica, index, &change, cx.node);
        let outcome = match (&*change, committed) {
            (Change::Publish { channel, entry, .. }, committed) => {
                if let Committed::Publication(CommittedPublication {
                    previous,
                    publication,
                    operation,
                }) = committed
                {
                    // After an early delivery, a follower's clients have the publication and its result.
                    let log = self.owner.log();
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
            (Change::Values { change: values, .. }, _) => {
                if change.writes_values() {
                    self.state.value_writes.committed_at = cx.now;
                    self.state.value_writes.has_new_commit = true;
                }
                if needs_confirmation {
                    OwnedValues(self).confirm_again();
                }
                for response in responses {
                    response.send(cx.out);
                }
                cx.out.expired_keys.extend(expired_keys);
                let reply = values.replies.first().and_then(|first| first.reply.clone());
                reply.map_or(Outcome::Failed(ErrorCode::Internal), Outcome::Values)
            }
            _ => Outcome::Changed { replicas },
        };

        for operation in operations {
            let result = OperationResult { slot: self.id, operation, outcome: outcome.clone() };
            match &*change {
                Change::Values { .. } if !self.owner.is_confirmed() => {
                    self.state.value_writes.held_results.push(result);
                }
                // Their commit has waited for the disks.
                Change::Values { .. } => result.send(cx.out),
                _ => send_when_synced(result, cx),
            }
        }
    }
}
