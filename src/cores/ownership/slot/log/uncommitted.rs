//! The places to show, gateways to answer and requests that wait for a change to be committed.
use std::collections::HashMap;
use std::sync::Arc;

use smallvec::SmallVec;

use super::Log;
use crate::mutant::{Rule, without};
use crate::ownership::slot::output::Output;
use crate::ownership::slot::parked::OwnerRequest;
use crate::ownership::slot::values::UncommittedValues;
use crate::protocol::channel::Channel;
use crate::protocol::ids::{Incarnation, Position};
use crate::protocol::message::{Message, OperationId};
use crate::protocol::peer::{PeerFrame, Query, SlotSnapshot};
use crate::protocol::user::{RecordField, StampedChange};

/// Questions that may wait for one change to be committed. Above it, they are refused for now.
pub(crate) const DEFERRED_MAX: usize = 1_024;
/// Operations that may wait for one change. There are several if somebody publishes with one key again and
/// again. Above it, gateways send them again later.
pub(crate) const WAITERS_MAX: usize = 1_024;

/// The gateways that are told when a change is committed, each with its number for the operation.
pub(crate) type Waiters = SmallVec<[(Incarnation, u64); 1]>;

/// The place of a change: a position in a stream, or a field of a record. It is shown when the change is
/// committed.
#[derive(Clone, Debug)]
pub(crate) enum ChangeTarget {
    /// A publication, or the beginning of a stream.
    Stream(Channel, Position),
    /// A change of the record of the user whose inbox this is.
    User(Channel, StampedChange),
    /// None: the publication isn't kept, only its idempotency key.
    KeyOnly(Channel, Arc<Message>),
    /// Values.
    Values(UncommittedValues),
}

/// A change that isn't committed yet, and what waits for it.
#[derive(Debug)]
pub(crate) struct UncommittedChange {
    pub(crate) index: u64,
    /// The place that is shown when the change is committed; `None` if nothing is shown.
    pub(crate) target: Option<ChangeTarget>,
    pub(crate) waiters: Waiters,
    /// Requests that are served when it is committed.
    pub(crate) queries: Vec<OwnerRequest>,
}

impl UncommittedChange {
    /// Whether one more question may wait for the change.
    pub(crate) fn accepts_queries(&self) -> bool {
        self.queries.len() < DEFERRED_MAX
    }

    /// Notes that a gateway is to be told of its operation when the change is committed. It is told once.
    /// Returns false if too many wait already.
    pub(crate) fn add_waiter(&mut self, gateway: Incarnation, number: u64) -> bool {
        let is_waiting = self.waiters.contains(&(gateway, number));
        if !is_waiting && self.waiters.len() >= WAITERS_MAX {
            return false;
        }
        if !is_waiting {
            self.waiters.push((gateway, number));
        }
        true
    }
}

impl Log {
    /// Lets a question wait until two things are committed: what its sender sent before, and what a follower may have
    /// shown already. The answer then includes both. In a channel with history, a publication that skips the history
    /// waits, too, so that subscribers get it after the earlier ones. An operation doesn't wait here, because it is
    /// committed after the earlier ones anyway. The interest of a gateway waits only for questions: an earlier end of a
    /// subscription would otherwise end a newer one. Returns the request if it needn't wait.
    pub(crate) fn defer_until_committed(
        &mut self,
        request: OwnerRequest,
        out: &mut Output,
    ) -> Option<OwnerRequest> {
        match &request.frame {
            // Its answer waits instead; see `values/reads.rs`.
            PeerFrame::Query { query: Query::Values(_), .. } => return Some(request),
            PeerFrame::Query { query, options, .. }
                if !query.is_at_most_once() || options.is_stream() => {}
            PeerFrame::Unsubscribe { .. } | PeerFrame::Interest { .. } => {}
            _ => return Some(request),
        }
        let from = request.from;
        let follows_operations = !matches!(&request.frame, PeerFrame::Interest { .. });
        let maybe_delivered =
            if without(Rule::ReadAfterDelivered) { 0 } else { self.maybe_delivered };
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
            self.owner_delivers_upto = self.owner_delivers_upto.max(waiting.index);
        }
        if waiting.accepts_queries() {
            waiting.queries.push(request);
        } else {
            request.redirect(None, out);
        }
        None
    }

    /// Notes that the gateway of an operation is to be told when the last change is committed. There is room,
    /// because nothing else waits for a new change.
    pub(crate) fn add_waiter_to_last(&mut self, operation: OperationId) {
        if let Some(last) = self.uncommitted.back_mut() {
            last.add_waiter(operation.gateway, operation.number);
        }
    }

    /// For each stream, the first offset that waits to be committed.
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

    /// Leaves it to this log to commit publications that wait here, although a pulled copy says that they are
    /// committed: a follower may know that before their owner. The owner must commit them in order. Otherwise
    /// a client that subscribed before them would be told a position after them, and never get them.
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

    /// Finds a publication that waits to be committed, with the gateways and requests that wait for it.
    pub(crate) fn find_uncommitted(
        &mut self,
        position: Position,
    ) -> Option<&mut UncommittedChange> {
        let at = |w: &UncommittedChange| matches!(&w.target, Some(ChangeTarget::Stream(_, at)) if *at == position);
        self.uncommitted.iter_mut().rev().find(|waiting| at(waiting))
    }

    /// Finds the last uncommitted change of a field of a user's record, with the gateways and requests that
    /// wait for it.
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

    /// Finds the uncommitted change whose commit the gateway of an operation will be told.
    pub(crate) fn find_by_waiter(
        &mut self,
        operation: OperationId,
    ) -> Option<&mut UncommittedChange> {
        let waiter = (operation.gateway, operation.number);
        self.uncommitted.iter_mut().rev().find(|waiting| waiting.waiters.contains(&waiter))
    }

    /// Whether a change of a user's record waits to be committed.
    pub(crate) fn is_uncommitted(&self, user: &Channel, change: &StampedChange) -> bool {
        let is_match = |w: &UncommittedChange| match &w.target {
            Some(ChangeTarget::User(other, stamped)) => other == user && stamped == change,
            _ => false,
        };
        self.uncommitted.iter().any(is_match)
    }
}
