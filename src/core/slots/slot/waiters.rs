//! The operations and queries that wait for the commit of a change.
use std::collections::HashMap;
use std::sync::Arc;

use smallvec::SmallVec;

use super::node_state::{Log, UncommittedChange};
use super::output::Output;
use super::owned::OwnedSlot;
use super::parked::OwnerRequest;
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::{Incarnation, Position};
use orbweb_protocol::message::{Message, OperationId};
use orbweb_protocol::peer::{Change, Lane, PeerFrame, Query, Response, SlotSnapshot};
use orbweb_protocol::user::{RecordField, StampedChange};
use orbweb_protocol::value::ValueKey;
use orbweb_streams::stream::is_loss_marker;

/// The maximum number of queries that wait for one change to be committed. Above it, they are refused temporarily.
pub(crate) const DEFERRED_MAX: usize = 1_024;
/// The maximum number of operations that wait for one change. There are several if a publisher repeats an idempotency
/// key. Above it, requesters retry later.
pub(crate) const WAITERS_MAX: usize = 1_024;

/// Everything that waits for the commit of a change. None of it is replicated.
#[derive(Debug, Default)]
pub(crate) struct Waiters {
    /// The operations that get their result.
    pub(crate) operations: SmallVec<[OperationId; 1]>,
    /// Requests that are served.
    pub(crate) queries: Vec<OwnerRequest>,
    /// Responses with values that this change or an earlier one has written.
    pub(crate) responses: Vec<DeferredResponse>,
    /// The publication to deliver, if the change has only its idempotency key.
    pub(crate) transient: Option<Arc<Message>>,
    /// The expired keys that the change removes, if the node is notified of them.
    pub(crate) expired_keys: Vec<ValueKey>,
    /// Whether it is a write of values whose result needs another commit: see `OwnedValues::needs_confirmation`.
    pub(crate) needs_confirmation: bool,
}

/// A response to a requester's query.
#[derive(Clone, Debug)]
pub(crate) struct DeferredResponse {
    pub(crate) to: Incarnation,
    /// The requester's number for its query.
    pub(crate) number: u64,
    pub(crate) response: Response,
}

impl DeferredResponse {
    pub(crate) fn send(self, out: &mut Output) {
        let Self { to, number, response } = self;
        out.send(to, Lane::Data, PeerFrame::Response { number, response });
    }
}

impl Waiters {
    /// Whether one more query may wait for the change.
    pub(crate) fn accepts_queries(&self) -> bool {
        self.queries.len() < DEFERRED_MAX
    }

    /// Adds an operation. Duplicates get only one result. Returns false if there are too many.
    pub(crate) fn add_operation(&mut self, operation: OperationId) -> bool {
        let is_waiting = self.operations.contains(&operation);
        if !is_waiting && self.operations.len() >= WAITERS_MAX {
            return false;
        }
        if !is_waiting {
            self.operations.push(operation);
        }
        true
    }
}

impl OwnedSlot<'_> {
    /// Defers a query until two things are committed: the earlier operations of its sender, and the publications that a
    /// follower may have delivered already. The response then includes both. Returns the request if it needn't wait.
    ///
    /// - In a channel with history, a publication that skips the history also waits, so that subscribers get it after
    ///   the earlier ones.
    /// - An operation doesn't wait here, because it is committed after the earlier ones anyway.
    /// - A requester's interest waits only behind queries. Otherwise an earlier unsubscribe would cancel a newer
    ///   subscription.
    pub(crate) fn defer_until_committed(
        &mut self,
        request: OwnerRequest,
        out: &mut Output,
    ) -> Option<OwnerRequest> {
        let Some(log) = self.owner.log_mut() else { return Some(request) };
        match &request.frame {
            // Its response is deferred instead; see `values/reads.rs`.
            PeerFrame::Query { query: Query::Values(_), .. } => return Some(request),
            PeerFrame::Query { query, options, .. }
                if !query.is_at_most_once() || options.is_stream() => {}
            PeerFrame::Unsubscribe { .. } | PeerFrame::Interest { .. } => {}
            _ => return Some(request),
        }
        let from = request.from;
        let follows_operations = !matches!(&request.frame, PeerFrame::Interest { .. });
        // Values wait for disks, and only a backup depends on them.
        let follows_values =
            matches!(&request.frame, PeerFrame::Query { query: Query::Export(_), .. });
        let maybe_delivered =
            if is_disabled(Rule::ReadAfterDelivered) { 0 } else { log.maybe_delivered() };
        let queried_channel = match &request.frame {
            PeerFrame::Query { channel, .. } => Some(channel),
            _ => None,
        };
        let blocks = |waiting: &&mut UncommittedChange| {
            let Waiters { queries, operations, .. } = &waiting.waiters;
            let has_query = queries.iter().any(|deferred| deferred.from == from);
            let is_maybe_delivered = waiting.index <= maybe_delivered
                && stream_position(&waiting.change)
                    .is_some_and(|(channel, _)| queried_channel == Some(channel));
            let has_operation = operations.iter().any(|operation| operation.requester == from)
                && (follows_values || !matches!(*waiting.change, Change::Values { .. }));
            has_query || is_maybe_delivered || has_operation && follows_operations
        };
        let Some(waiting) = log.uncommitted_mut().rev().find(blocks) else { return Some(request) };

        let index = waiting.index;
        let is_publication =
            matches!(&request.frame, PeerFrame::Query { query, .. } if query.is_at_most_once());
        match waiting.waiters.accepts_queries() {
            true => waiting.waiters.queries.push(request),
            false => request.redirect(None, out),
        }
        if is_publication {
            log.suspend_early_delivery(index);
        }
        None
    }

    /// Finds an uncommitted publication or loss marker, with the operations and queries that wait for it.
    pub(crate) fn find_uncommitted(
        &mut self,
        position: Position,
    ) -> Option<&mut UncommittedChange> {
        let mut latest = self.owner.log_mut()?.uncommitted_mut().rev();
        latest.find(|it| match &*it.change {
            Change::Gaps { gaps, .. } if is_loss_marker(position) => {
                gaps.iter().any(|gap| gap.last == position)
            }
            _ => stream_position(&it.change).is_some_and(|(_, at)| at == position),
        })
    }

    /// Finds the waiters of the last uncommitted change of a field of a user's record.
    pub(crate) fn find_uncommitted_field(
        &mut self,
        user: &Channel,
        field: &RecordField,
    ) -> Option<&mut Waiters> {
        let is_match = |stamped: &StampedChange| stamped.change.field() == *field;
        let mut latest = self.owner.log_mut()?.uncommitted_mut().rev();
        Some(&mut latest.find(|it| record_change(&it.change, user).is_some_and(is_match))?.waiters)
    }

    /// Finds the waiters that an operation is among.
    pub(crate) fn find_by_waiter(&mut self, operation: OperationId) -> Option<&mut Waiters> {
        let mut latest = self.owner.log_mut()?.uncommitted_mut().rev().map(|it| &mut it.waiters);
        latest.find(|waiters| waiters.operations.contains(&operation))
    }

    /// Finds the waiters of the uncommitted change that has the reply to an operation on values.
    pub(crate) fn find_by_reply(&mut self, operation: OperationId) -> Option<&mut Waiters> {
        let has_reply = |change: &Change| match change {
            Change::Values { change, .. } => {
                change.replies.iter().any(|it| it.operation == operation)
            }
            _ => false,
        };
        let mut latest = self.owner.log_mut()?.uncommitted_mut().rev();
        Some(&mut latest.find(|it| has_reply(&it.change))?.waiters)
    }

    /// Whether a change of a user's record is in the log and uncommitted.
    pub(crate) fn is_uncommitted(&self, user: &Channel, change: &StampedChange) -> bool {
        self.owner
            .log()
            .into_iter()
            .flat_map(Log::uncommitted)
            .any(|it| record_change(&it.change, user) == Some(change))
    }
}

/// Lowers the committed offsets in a pulled snapshot, so that the log commits its own uncommitted publications. A
/// follower may know of a commit before the owner does, but the owner must commit in order. Otherwise a client that
/// subscribed before these publications would get a position after them, and never receive them.
pub(super) fn limit_committed(log: &Log, snapshot: &mut SlotSnapshot) {
    let mut first_offsets = HashMap::new();
    for (channel, position) in log.uncommitted().filter_map(|it| stream_position(&it.change)) {
        let first = first_offsets.entry(channel).or_insert(position.offset);
        *first = position.offset.min(*first);
    }

    for stream in &mut snapshot.streams {
        if let Some(first) = first_offsets.get(&stream.channel) {
            stream.committed = stream.committed.min(first.saturating_sub(1));
        }
    }
}

/// The position of a publication, or the start of a new stream.
fn stream_position(change: &Change) -> Option<(&Channel, Position)> {
    match change {
        Change::Publish { channel, entry, .. } => Some((channel, entry.publication.position())),
        Change::CreateStream { channel, epoch, .. } => {
            Some((channel, Position { epoch: *epoch, offset: 0 }))
        }
        _ => None,
    }
}

/// The change of a record, if it is that of the user with this inbox.
fn record_change<'a>(change: &'a Change, inbox: &Channel) -> Option<&'a StampedChange> {
    match change {
        Change::User { user, stamped, .. } if user == inbox => Some(stamped),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiters_are_deduplicated_and_limited() {
        let mut waiters = Waiters::default();
        let slow = |number| OperationId { requester: Incarnation(2), number };
        for number in 0..WAITERS_MAX as u64 {
            assert!(waiters.add_operation(slow(number)) && waiters.add_operation(slow(number)));
        }
        assert_eq!(waiters.operations.len(), WAITERS_MAX);
        assert!(!waiters.add_operation(OperationId { requester: Incarnation(3), number: 1 }));
        assert!(waiters.add_operation(slow(0)), "it is already a waiter");
    }
}
