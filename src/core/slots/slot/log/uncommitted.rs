//! Uncommitted changes, and the operations and queries that wait for their commit.
use std::collections::HashMap;
use std::sync::Arc;

use smallvec::SmallVec;

use super::Log;
use crate::mutant::{Rule, is_disabled};
use crate::slot::output::Output;
use crate::slot::parked::OwnerRequest;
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

/// A change that isn't committed yet.
#[derive(Debug)]
pub(crate) struct UncommittedChange {
    pub(crate) index: u64,
    pub(crate) change: Arc<Change>,
    pub(crate) waiters: Waiters,
}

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

impl UncommittedChange {
    /// The position of a publication, or the start of a new stream.
    fn stream_position(&self) -> Option<(&Channel, Position)> {
        match &*self.change {
            Change::Publish { channel, entry, .. } => Some((channel, entry.publication.position())),
            Change::CreateStream { channel, epoch, .. } => {
                Some((channel, Position { epoch: *epoch, offset: 0 }))
            }
            _ => None,
        }
    }

    /// The change of a record, if it is that of the user with this inbox.
    fn record_change(&self, inbox: &Channel) -> Option<&StampedChange> {
        match &*self.change {
            Change::User { user, stamped, .. } if user == inbox => Some(stamped),
            _ => None,
        }
    }

    /// Whether it is a new revocation. The takeover of the values covers inherited ones.
    fn revokes(&self) -> bool {
        matches!(&*self.change, Change::User { stamped, operation: Some(_), .. } if stamped.change.is_revocation())
            && !is_disabled(Rule::OnlyReplicasRevoke)
    }

    pub(crate) fn writes_values(&self) -> bool {
        matches!(*self.change, Change::Values { .. })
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

impl Log {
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
        let maybe_delivered =
            if is_disabled(Rule::ReadAfterDelivered) { 0 } else { self.maybe_delivered };
        let queried_channel = match &request.frame {
            PeerFrame::Query { channel, .. } => Some(channel),
            _ => None,
        };
        let blocks = |waiting: &&mut UncommittedChange| {
            let Waiters { queries, operations, .. } = &waiting.waiters;
            let has_query = queries.iter().any(|deferred| deferred.from == from);
            let is_maybe_delivered = waiting.index <= maybe_delivered
                && waiting
                    .stream_position()
                    .is_some_and(|(channel, _)| queried_channel == Some(channel));
            let has_operation = operations.iter().any(|operation| operation.requester == from);
            has_query || is_maybe_delivered || has_operation && follows_operations
        };
        let Some(waiting) = self.uncommitted.iter_mut().rev().find(blocks) else {
            return Some(request);
        };
        if matches!(&request.frame, PeerFrame::Query { query, .. } if query.is_at_most_once()) {
            self.owner_delivers_up_to = self.owner_delivers_up_to.max(waiting.index);
        }
        if waiting.waiters.accepts_queries() {
            waiting.waiters.queries.push(request);
        } else {
            request.redirect(None, out);
        }
        None
    }

    /// For each stream, the first uncommitted offset.
    pub(crate) fn first_uncommitted_offsets(&self) -> HashMap<&Channel, u64> {
        let mut first = HashMap::new();
        for (channel, position) in self.uncommitted.iter().filter_map(|it| it.stream_position()) {
            let known = first.entry(channel).or_insert(position.offset);
            *known = position.offset.min(*known);
        }
        first
    }

    /// Lowers the committed offsets in a pulled snapshot, so that this log commits its own uncommitted publications. A
    /// follower may know of a commit before the owner does, but the owner must commit in order. Otherwise a client that
    /// subscribed before these publications would get a position after them, and never receive them.
    pub(crate) fn limit_committed(&self, snapshot: &mut SlotSnapshot) {
        if self.uncommitted_len() == 0 {
            return;
        }
        let first = self.first_uncommitted_offsets();
        for stream in &mut snapshot.streams {
            if let Some(first) = first.get(&stream.channel) {
                stream.committed = stream.committed.min(first.saturating_sub(1));
            }
        }
    }

    /// Finds an uncommitted publication or loss marker, with the operations and queries that wait for it.
    pub(crate) fn find_uncommitted(
        &mut self,
        position: Position,
    ) -> Option<&mut UncommittedChange> {
        let mut latest = self.uncommitted.iter_mut().rev();
        latest.find(|it| match &*it.change {
            Change::Gaps { gaps, .. } if is_loss_marker(position) => {
                gaps.iter().any(|gap| gap.last == position)
            }
            _ => it.stream_position().is_some_and(|(_, at)| at == position),
        })
    }

    /// Finds the waiters of the last uncommitted change of a field of a user's record.
    pub(crate) fn find_uncommitted_field(
        &mut self,
        user: &Channel,
        field: &RecordField,
    ) -> Option<&mut Waiters> {
        let is_match = |stamped: &StampedChange| stamped.change.field() == *field;
        let mut latest = self.uncommitted.iter_mut().rev();
        Some(&mut latest.find(|it| it.record_change(user).is_some_and(is_match))?.waiters)
    }

    /// The index of the first uncommitted change of values, or revocation, after this index.
    pub(crate) fn first_value_change(&self, after: u64) -> Option<u64> {
        let mut later =
            self.uncommitted.range(self.uncommitted.partition_point(|it| it.index <= after)..);
        later.find(|it| it.writes_values() || it.revokes()).map(|it| it.index)
    }

    /// Finds the waiters that an operation is among.
    pub(crate) fn find_by_waiter(&mut self, operation: OperationId) -> Option<&mut Waiters> {
        let mut latest = self.uncommitted.iter_mut().rev().map(|it| &mut it.waiters);
        latest.find(|waiters| waiters.operations.contains(&operation))
    }

    /// Whether a change of a user's record is in the log and uncommitted.
    pub(crate) fn is_uncommitted(&self, user: &Channel, change: &StampedChange) -> bool {
        self.uncommitted.iter().any(|it| it.record_change(user) == Some(change))
    }
}
