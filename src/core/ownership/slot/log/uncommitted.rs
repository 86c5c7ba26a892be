//! Uncommitted changes, and the operations and queries that wait for their commit.
use std::collections::HashMap;
use std::sync::Arc;

use smallvec::SmallVec;

use super::{Log, UncommittedValues};
use crate::slot::output::Output;
use crate::slot::parked::OwnerRequest;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::{Incarnation, Position};
use orbweb_protocol::message::{Message, OperationId};
use orbweb_protocol::mutant::{Rule, is_disabled};
use orbweb_protocol::peer::{PeerFrame, Query, SlotSnapshot};
use orbweb_protocol::user::{RecordField, StampedChange};

/// The maximum number of queries that wait for one change to be committed. Above it, they are refused temporarily.
pub(crate) const DEFERRED_MAX: usize = 1_024;
/// The maximum number of operations that wait for one change. There are several if a publisher repeats an idempotency
/// key. Above it, requesters retry later.
pub(crate) const WAITERS_MAX: usize = 1_024;

/// The operations that get their result when a change is committed: each is a requester and its sequence number.
pub(crate) type Waiters = SmallVec<[(Incarnation, u64); 1]>;

/// The target of a change, such as a position in a stream or a field of a record. It becomes visible when the change is
/// committed.
#[derive(Clone, Debug)]
pub(crate) enum ChangeTarget {
    /// A publication, or the creation of a stream.
    Stream(Channel, Position),
    /// A change of the record of the user with this inbox.
    User(Channel, StampedChange),
    /// A publication that isn't stored. Only its idempotency key is.
    KeyOnly(Channel, Arc<Message>),
    /// A change of values.
    Values(UncommittedValues),
}

/// A change that isn't committed yet, and what waits for it.
#[derive(Debug)]
pub(crate) struct UncommittedChange {
    pub(crate) index: u64,
    /// The data that becomes visible when the change is committed; `None` if nothing does.
    pub(crate) target: Option<ChangeTarget>,
    /// The operations that get their result when it is committed.
    pub(crate) waiters: Waiters,
    /// Requests that are served when it is committed.
    pub(crate) queries: Vec<OwnerRequest>,
}

impl UncommittedChange {
    /// Whether one more query may wait for the change.
    pub(crate) fn accepts_queries(&self) -> bool {
        self.queries.len() < DEFERRED_MAX
    }

    /// Registers an operation that gets its result when the change is committed. Duplicates get only one result.
    /// Returns false if there are too many waiters.
    pub(crate) fn add_waiter(&mut self, requester: Incarnation, number: u64) -> bool {
        let is_waiting = self.waiters.contains(&(requester, number));
        if !is_waiting && self.waiters.len() >= WAITERS_MAX {
            return false;
        }
        if !is_waiting {
            self.waiters.push((requester, number));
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
            let has_query = waiting.queries.iter().any(|deferred| deferred.from == from);
            let is_maybe_delivered = waiting.index <= maybe_delivered
                && matches!(&waiting.target, Some(ChangeTarget::Stream(target_channel, _)) if queried_channel == Some(target_channel));
            let has_operation = waiting.waiters.iter().any(|(other, _)| *other == from);
            has_query || is_maybe_delivered || has_operation && follows_operations
        };
        let Some(waiting) = self.uncommitted.iter_mut().rev().find(blocks) else {
            return Some(request);
        };
        if matches!(&request.frame, PeerFrame::Query { query, .. } if query.is_at_most_once()) {
            self.owner_delivers_up_to = self.owner_delivers_up_to.max(waiting.index);
        }
        if waiting.accepts_queries() {
            waiting.queries.push(request);
        } else {
            request.redirect(None, out);
        }
        None
    }

    /// Registers an operation as a waiter of the last change. This can't fail, because a new change has no other
    /// waiters.
    pub(crate) fn add_waiter_to_last(&mut self, operation: OperationId) {
        if let Some(last) = self.uncommitted.back_mut() {
            last.add_waiter(operation.requester, operation.number);
        }
    }

    /// For each stream, the first uncommitted offset.
    pub(crate) fn first_uncommitted_offsets(&self) -> HashMap<&Channel, u64> {
        let mut first = HashMap::new();
        for waiting in &self.uncommitted {
            if let Some(ChangeTarget::Stream(channel, position)) = &waiting.target {
                let known = first.entry(channel).or_insert(position.offset);
                *known = position.offset.min(*known);
            }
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

    /// Finds an uncommitted publication, with the operations and queries that wait for it.
    pub(crate) fn find_uncommitted(
        &mut self,
        position: Position,
    ) -> Option<&mut UncommittedChange> {
        let at = |w: &UncommittedChange| matches!(&w.target, Some(ChangeTarget::Stream(_, at)) if *at == position);
        self.uncommitted.iter_mut().rev().find(|waiting| at(waiting))
    }

    /// Finds the last uncommitted change of a field of a user's record, with the operations and queries that wait for
    /// it.
    pub(crate) fn find_uncommitted_field(
        &mut self,
        user: &Channel,
        field: &RecordField,
    ) -> Option<&mut UncommittedChange> {
        let is_match = |w: &UncommittedChange| match &w.target {
            Some(ChangeTarget::User(other, stamped)) => {
                other == user && stamped.change.field() == *field
            }
            _ => false,
        };
        self.uncommitted.iter_mut().rev().find(|waiting| is_match(waiting))
    }

    /// The index of the first uncommitted change of values after this index.
    pub(crate) fn first_value_change(&self, after: u64) -> Option<u64> {
        let later =
            self.uncommitted.range(self.uncommitted.partition_point(|it| it.index <= after)..);
        later
            .into_iter()
            .find(|it| matches!(it.target, Some(ChangeTarget::Values(_))))
            .map(|it| it.index)
    }

    /// Finds the uncommitted change that an operation waits for.
    pub(crate) fn find_by_waiter(
        &mut self,
        operation: OperationId,
    ) -> Option<&mut UncommittedChange> {
        let waiter = (operation.requester, operation.number);
        self.uncommitted.iter_mut().rev().find(|waiting| waiting.waiters.contains(&waiter))
    }

    /// Whether a change of a user's record is in the log and uncommitted.
    pub(crate) fn is_uncommitted(&self, user: &Channel, change: &StampedChange) -> bool {
        let is_match = |w: &UncommittedChange| match &w.target {
            Some(ChangeTarget::User(other, stamped)) => other == user && stamped == change,
            _ => false,
        };
        self.uncommitted.iter().any(is_match)
    }
}
