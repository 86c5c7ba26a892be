//! The places to show, gateways to answer and requests that wait for a change to be committed.
use std::collections::HashMap;
use std::sync::Arc;

use smallvec::SmallVec;

use super::Log;
use crate::mutant::{Rule, without};
use crate::ownership::slot::out::Out;
use crate::ownership::slot::parked::OwnerRequest;
use crate::ownership::slot::values::WaitingValues;
use crate::protocol::channel::Channel;
use crate::protocol::ids::{Incarnation, Position};
use crate::protocol::message::{Message, OperationId};
use crate::protocol::peer::{PeerFrame, Query, SlotCopy};
use crate::protocol::user::{Field, Stamped};

/// Questions that may wait for one change to be committed. Above it, they are refused for now.
pub(crate) const DEFERRED_MAX: usize = 1_024;
/// Operations that may wait for one change. There are several if somebody publishes with one key again and
/// again. Above it, gateways send them again later.
pub(crate) const RESULTS_MAX: usize = 1_024;

/// The gateways that are told when a change is committed, each with its number for the operation.
pub(crate) type Results = SmallVec<[(Incarnation, u64); 1]>;

/// The place of a change: a position in a stream, or a field of a record. It is shown when the change is
/// committed.
#[derive(Clone, Debug)]
pub(crate) enum ChangePlace {
    /// A publication, or the beginning of a stream.
    Stream(Channel, Position),
    /// A change of the record of the user whose inbox this is.
    User(Channel, Stamped),
    /// None: the publication isn't kept, only its idempotency key.
    Nowhere(Channel, Arc<Message>),
    /// Values.
    Values(WaitingValues),
}

/// A change that isn't committed yet, and what waits for it.
#[derive(Debug)]
pub(crate) struct WaitingChange {
    pub(crate) index: u64,
    /// The place that is shown when the change is committed; `None` if nothing is shown.
    pub(crate) place: Option<ChangePlace>,
    pub(crate) results: Results,
    /// Requests that are served when it is committed.
    pub(crate) asks: Vec<OwnerRequest>,
}

impl WaitingChange {
    /// Whether one more question may wait for the change.
    pub(crate) fn takes_questions(&self) -> bool {
        self.asks.len() < DEFERRED_MAX
    }

    /// Notes that a gateway is to be told of its operation when the change is committed. It is told once.
    /// Returns false if too many wait already.
    pub(crate) fn tell(&mut self, gateway: Incarnation, number: u64) -> bool {
        let waits = self.results.contains(&(gateway, number));
        if !waits && self.results.len() >= RESULTS_MAX {
            return false;
        }
        if !waits {
            self.results.push((gateway, number));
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
    pub(crate) fn defer_behind(
        &mut self,
        request: OwnerRequest,
        out: &mut Out,
    ) -> Option<OwnerRequest> {
        match &request.frame {
            // Its answer waits instead; see `values/reads.rs`.
            PeerFrame::Ask { query: Query::Values(_), .. } => return Some(request),
            PeerFrame::Ask { query, options, .. } if !query.is_once() || options.is_stream() => {}
            PeerFrame::Unsubscribe { .. } | PeerFrame::Interest { .. } => {}
            _ => return Some(request),
        }
        let from = request.from;
        let follows_operations = !matches!(&request.frame, PeerFrame::Interest { .. });
        let maybe_shown = if without(Rule::ReadBehindShown) { 0 } else { self.maybe_shown };
        let asked_of = match &request.frame {
            PeerFrame::Ask { channel, .. } => Some(channel),
            _ => None,
        };
        let waits = |waiting: &&mut WaitingChange| {
            let asked = waiting.asks.iter().any(|ask| ask.from == from);
            let shown = waiting.index <= maybe_shown
                && matches!(&waiting.place, Some(ChangePlace::Stream(of, _)) if asked_of == Some(of));
            let operated = waiting.results.iter().any(|(other, _)| *other == from);
            asked || shown || operated && follows_operations
        };
        let Some(waiting) = self.waiting.iter_mut().rev().find(waits) else { return Some(request) };
        if matches!(&request.frame, PeerFrame::Ask { query, .. } if query.is_once()) {
            self.owner_shows = self.owner_shows.max(waiting.index);
        }
        if waiting.takes_questions() {
            waiting.asks.push(request);
        } else {
            request.bounce(None, out);
        }
        None
    }

    /// Notes that the gateway of an operation is to be told when the last change is committed. There is room,
    /// because nothing else waits for a new change.
    pub(crate) fn tell_last(&mut self, operation: OperationId) {
        if let Some(last) = self.waiting.back_mut() {
            last.tell(operation.gateway, operation.number);
        }
    }

    /// For each stream, the first offset that waits to be committed.
    pub(crate) fn first_waiting(&self) -> HashMap<&Channel, u64> {
        let mut first = HashMap::new();
        for waiting in &self.waiting {
            if let Some(ChangePlace::Stream(channel, position)) = &waiting.place {
                let known = first.entry(channel).or_insert(position.offset);
                *known = position.offset.min(*known);
            }
        }
        first
    }

    /// Leaves it to this log to commit publications that wait here, although a pulled copy says that they are
    /// committed: a follower may know that before their owner. The owner must commit them in order. Otherwise
    /// a client that subscribed before them would be told a position after them, and never get them.
    pub(crate) fn keep_waiting(&self, copy: &mut SlotCopy) {
        if self.uncommitted() == 0 {
            return;
        }
        let first = self.first_waiting();
        for stream in &mut copy.streams {
            if let Some(first) = first.get(&stream.channel) {
                stream.committed = stream.committed.min(first.saturating_sub(1));
            }
        }
    }

    /// Finds a publication that waits to be committed, with the gateways and requests that wait for it.
    pub(crate) fn waiting_for(&mut self, position: Position) -> Option<&mut WaitingChange> {
        let at = |w: &WaitingChange| matches!(&w.place, Some(ChangePlace::Stream(_, at)) if *at == position);
        self.waiting.iter_mut().rev().find(|waiting| at(waiting))
    }

    /// Finds the last uncommitted change of a field of a user's record, with the gateways and requests that
    /// wait for it.
    pub(crate) fn waiting_for_field(
        &mut self,
        user: &Channel,
        field: &Field,
    ) -> Option<&mut WaitingChange> {
        let of = |w: &WaitingChange| match &w.place {
            Some(ChangePlace::User(other, stamped)) => {
                other == user && stamped.change.field() == *field
            }
            _ => false,
        };
        self.waiting.iter_mut().rev().find(|waiting| of(waiting))
    }

    /// The index of the first uncommitted change of values after this index.
    pub(crate) fn first_of_values(&self, after: u64) -> Option<u64> {
        let later = self.waiting.range(self.waiting.partition_point(|it| it.index <= after)..);
        later
            .into_iter()
            .find(|it| matches!(it.place, Some(ChangePlace::Values(_))))
            .map(|it| it.index)
    }

    /// Finds the uncommitted change whose commit the gateway of an operation will be told.
    pub(crate) fn waiting_with(&mut self, operation: OperationId) -> Option<&mut WaitingChange> {
        let result = (operation.gateway, operation.number);
        self.waiting.iter_mut().rev().find(|waiting| waiting.results.contains(&result))
    }

    /// Whether a change of a user's record waits to be committed.
    pub(crate) fn waits_for_change(&self, user: &Channel, change: &Stamped) -> bool {
        let is = |w: &WaitingChange| match &w.place {
            Some(ChangePlace::User(other, stamped)) => other == user && stamped == change,
            _ => false,
        };
        self.waiting.iter().any(is)
    }
}
