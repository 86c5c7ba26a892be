//! Questions to the owners of channels. Each waits here for its answer, and is asked again if its owner changes or is
//! silent. The part that asked it handles the answer.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Context, NOT_OWNER_BACKOFF_MS};
use crate::delivery::event::{RemoteRequestId, RequestId};
use crate::delivery::operations::Destination;
use crate::protocol::channel::Channel;
use crate::protocol::codes::ErrorCode;
use crate::protocol::ids::{ClientId, Epoch, Incarnation, Position, Slot};
use crate::protocol::message::Recover;
use crate::protocol::peer::{ControlCommand, Lane, PeerFrame, Query, Response};
use crate::protocol::time::Millis;

/// Questions of this node's clients that may wait for answers.
pub const QUERIES_MAX: usize = 65_536;
/// Bytes that they may carry: a subscribe brings what presence shows of the client.
pub const QUERY_BYTES_MAX: usize = 64 << 20;
/// Which part of the room for data they may take, if that is less.
const MEMORY_LIMIT_DIVISOR: u64 = 8;
/// They may always take this much: the owner says whether there is room for what they ask for.
const QUERY_BYTES_MIN: usize = 1 << 20;
/// How long a question may wait for its answer: as long as an operation.
pub const QUERY_TIMEOUT_MS: u64 = crate::delivery::operations::OPERATION_TIMEOUT_MS;
/// Pause before an unanswered question is sent again. A link loses frames only if it is full, or if it
/// breaks, and the router hears of that. An owner that is late has more to do than it can, and gets no more
/// questions.
const RETRY_INTERVAL_MS: u64 = 2_000;
/// Pause before a question to a node without a link is sent again: a relay doesn't tell when it begins to
/// carry frames.
const LINK_DOWN_RETRY_INTERVAL_MS: u64 = 250;

/// The part that asked a question, with all that it needs for the answer.
#[derive(Debug)]
pub(super) enum Purpose {
    /// All these requests want the same answer.
    Read(Vec<RequestId>),
    Subscribe {
        client: ClientId,
        /// Whether an answer came that this node couldn't use yet. The subscription begins at the position
        /// in that answer, from which the question asks on.
        started: bool,
    },
    CatchUp,
    /// The answer says what subscribers are told of a user.
    User,
    /// The answer is the reply to this request alone.
    Reply(RequestId),
    /// The answer names the nodes for which a call about a channel must wait.
    AwaitApplied {
        request: RequestId,
        channel: Channel,
    },
    /// The answer names the nodes that get an order.
    Control {
        request: RequestId,
        command: Arc<ControlCommand>,
    },
    /// The answer is the record that connections are to follow.
    Record(RemoteRequestId),
    /// The answer shows that the owner knows of all subscriptions that have ended.
    UnsubscribeBarrier(RemoteRequestId),
}

#[derive(Debug)]
pub(super) struct PendingQuery {
    pub(super) to: Destination,
    pub(super) query: Query,
    pub(super) purpose: Purpose,
    /// Whether it still waits for its turn to be sent.
    deferred: bool,
    sent_to: Option<Incarnation>,
    /// The highest epoch that this node had promised when it asked last. A node that answers has at least
    /// this one.
    epoch: Epoch,
    started_at: Millis,
    sent_at: Millis,
    retry_ms: u64,
}

impl PendingQuery {
    fn send(&mut self, number: u64, owner: Incarnation, context: &mut Context<'_>) {
        if self.sent_to.is_some() && self.query.is_at_most_once() {
            return;
        }
        (self.sent_to, self.sent_at, self.retry_ms) = (Some(owner), context.now, RETRY_INTERVAL_MS);
        self.epoch = context.ownership.promised(self.to.slot);
        let Destination { slot, channel, options } = self.to.clone();
        let (epoch, query) = (self.epoch, self.query.clone());
        let frame = PeerFrame::Query { number, slot, epoch, channel, options, query };
        context.out.send(owner, Lane::Data, frame);
    }

    /// Has it sent again after a short pause.
    pub(super) fn retry_soon(&mut self, now: Millis) {
        (self.sent_at, self.retry_ms) = (now, NOT_OWNER_BACKOFF_MS);
    }

    /// Begins a subscription that recovers nothing at the position first answered, so that the next answer
    /// brings what was published since.
    pub(super) fn start_at(&mut self, position: Option<Position>) {
        if let Purpose::Subscribe { started, .. } = &mut self.purpose
            && let Query::Subscribe { recover, .. } = &mut self.query
            && let Some(position) = position
        {
            (*started, *recover) = (true, Recover::From(position));
        }
    }

    /// Whether to send it again now. This node has no link to the nodes in `cut`.
    fn is_due(&self, links_down: &BTreeSet<Incarnation>, now: Millis) -> bool {
        let is_link_down = self.sent_to.is_some_and(|node| links_down.contains(&node));
        let max_interval_ms =
            if is_link_down { LINK_DOWN_RETRY_INTERVAL_MS } else { RETRY_INTERVAL_MS };
        now.since(self.sent_at) >= self.retry_ms.min(max_interval_ms)
    }

    /// Whether an answer says nothing, so that the question must be asked again.
    fn needs_retry(&self, from: Incarnation, response: &Response, context: &Context<'_>) -> bool {
        let promised = context.ownership.promised(self.to.slot);
        if promised > self.epoch && promised.owner != from && !self.query.is_at_most_once() {
            // Since it asked, this node has promised the slot to another node, which didn't get the question.
            return true;
        }
        let is_retryable = match self.purpose {
            Purpose::CatchUp
            | Purpose::User
            | Purpose::Record(_)
            | Purpose::UnsubscribeBarrier(_) => true,
            Purpose::Subscribe { started, .. } => started,
            _ => false,
        };
        is_retryable && matches!(response, Response::Failed(code) if code.is_temporary())
    }
}

/// See the module.
#[derive(Debug)]
pub(in crate::delivery) struct Queries {
    /// By their numbers.
    pending: BTreeMap<u64, PendingQuery>,
    last_number: u64,
    bytes: usize,
    bytes_max: usize,
    /// Requests beyond the first of each question.
    coalesced: usize,
    /// Nodes to which this one has lost its link.
    links_down: BTreeSet<Incarnation>,
}

impl Default for Queries {
    fn default() -> Self {
        Self {
            pending: BTreeMap::new(),
            last_number: 0,
            bytes: 0,
            bytes_max: QUERY_BYTES_MAX,
            coalesced: 0,
            links_down: BTreeSet::new(),
        }
    }
}

impl Queries {
    /// Asks the owner of a channel. `None` if too many questions wait.
    pub(super) fn submit(
        &mut self,
        to: Destination,
        query: Query,
        purpose: Purpose,
        context: &mut Context<'_>,
    ) -> Option<u64> {
        let number = self.defer(to, query, purpose, context.now)?;
        self.release(number, context);
        Some(number)
    }

    /// Asks for a request, which fails if too many questions wait.
    pub(super) fn submit_or_fail(
        &mut self,
        request: RequestId,
        to: Destination,
        query: Query,
        purpose: Purpose,
        context: &mut Context<'_>,
    ) {
        if self.submit(to, query, purpose, context).is_none() {
            context.fail(request, ErrorCode::TooManyRequests);
        }
    }

    /// Keeps a question until it is released. `None` if too many questions wait.
    pub(super) fn defer(
        &mut self,
        to: Destination,
        query: Query,
        purpose: Purpose,
        now: Millis,
    ) -> Option<u64> {
        let bytes = self.bytes + query.size_bytes();
        if self.len() >= QUERIES_MAX || bytes > self.bytes_max {
            return None;
        }
        (self.last_number, self.bytes) = (self.last_number + 1, bytes);
        let pending = PendingQuery {
            to,
            query,
            purpose,
            deferred: true,
            sent_to: None,
            epoch: Epoch::NONE,
            started_at: now,
            sent_at: now,
            retry_ms: RETRY_INTERVAL_MS,
        };
        self.pending.insert(self.last_number, pending);
        Some(self.last_number)
    }

    /// Sends a question: its turn has come.
    pub(super) fn release(&mut self, number: u64, context: &mut Context<'_>) {
        let Some(pending) = self.pending.get_mut(&number) else { return };
        (pending.deferred, pending.sent_at) = (false, context.now);
        if let Some(owner) = context.preferred_owner(pending.to.slot) {
            pending.send(number, owner, context);
        }
    }

    /// Lets a request share a question. False if there is no room.
    pub(super) fn join(&mut self, number: u64, request: RequestId) -> bool {
        let has_capacity = self.len() < QUERIES_MAX;
        let pending = self.pending.get_mut(&number).filter(|_| has_capacity);
        let Some(PendingQuery { purpose: Purpose::Read(requests), .. }) = pending else {
            return false;
        };
        requests.push(request);
        self.coalesced += 1;
        true
    }

    pub(super) fn remove(&mut self, number: u64) -> Option<PendingQuery> {
        let pending = self.pending.remove(&number)?;
        self.bytes -= pending.query.size_bytes();
        if let Purpose::Read(requests) = &pending.purpose {
            self.coalesced -= requests.len() - 1;
        }
        Some(pending)
    }

    /// The question that an answer ends. `None` if there is none, or if it must be asked again.
    pub(super) fn match_response(
        &mut self,
        number: u64,
        from: Incarnation,
        response: &Response,
        context: &Context<'_>,
    ) -> Option<&mut PendingQuery> {
        let pending = self.pending.get_mut(&number)?;
        if pending.needs_retry(from, response, context) {
            pending.retry_soon(context.now);
            return None;
        }
        Some(pending)
    }

    pub(super) fn handle_not_owner(
        &mut self,
        from: Incarnation,
        number: u64,
        owner: Option<Incarnation>,
        context: &mut Context<'_>,
    ) {
        let Some(pending) = self.pending.get_mut(&number) else { return };
        if pending.sent_to != Some(from) {
            return;
        }
        pending.sent_to = None;
        match context.redirect(pending.to.slot, from, owner) {
            Some(owner) => pending.send(number, owner, context),
            None => pending.retry_soon(context.now),
        }
    }

    /// Notes that the link to a node has ended. Frames on it may be lost, and relays carry the next ones.
    pub(in crate::delivery) fn handle_link_down(&mut self, node: Incarnation) {
        self.links_down.insert(node);
    }

    /// Sends questions again whose owner has changed, or is the node `renewed`, whose link is new.
    pub(super) fn reroute(&mut self, reconnected: Option<Incarnation>, context: &mut Context<'_>) {
        let cluster_state = context.ownership.cluster_state();
        self.links_down.retain(|node| reconnected != Some(*node) && cluster_state.is_live(*node));
        self.send_if(context, |pending, owner| {
            pending.sent_to != Some(owner) || reconnected == Some(owner)
        });
    }

    /// Sends again what is due.
    pub(super) fn send_due(&mut self, context: &mut Context<'_>) {
        let (links_down, now) = (std::mem::take(&mut self.links_down), context.now);
        self.send_if(context, |pending, _| pending.is_due(&links_down, now));
        self.links_down = links_down;
    }

    /// Sends the questions whose turn has come to the homes of their slots, if `should_send` says so.
    fn send_if(
        &mut self,
        context: &mut Context<'_>,
        should_send: impl Fn(&PendingQuery, Incarnation) -> bool,
    ) {
        for (number, pending) in self.pending.iter_mut().filter(|(_, pending)| !pending.deferred) {
            if let Some(owner) = context.preferred_owner(pending.to.slot)
                && should_send(pending, owner)
            {
                pending.send(*number, owner, context);
            }
        }
    }

    /// The slot of each question that waits.
    pub(super) fn slots(&self) -> impl Iterator<Item = Slot> {
        self.pending.values().map(|pending| pending.to.slot)
    }

    /// Sends the questions about some slots to their new owner.
    pub(super) fn send_to(
        &mut self,
        owner: Incarnation,
        in_range: impl Fn(Slot) -> bool,
        context: &mut Context<'_>,
    ) {
        for (number, pending) in &mut self.pending {
            if !pending.deferred && in_range(pending.to.slot) {
                pending.send(*number, owner, context);
            }
        }
    }

    /// The questions whose time is over. They are in the order in which they came.
    pub(super) fn timed_out(&self, now: Millis) -> Vec<u64> {
        let timed_out =
            self.pending.iter().take_while(|(_, q)| now.since(q.started_at) >= QUERY_TIMEOUT_MS);
        timed_out.map(|(number, _)| *number).collect()
    }

    /// Questions that may be sent only once, to nodes that are gone. These may have done what was asked, or not.
    pub(super) fn sent_to_dead_nodes(&self, context: &Context<'_>) -> Vec<u64> {
        let cluster_state = context.ownership.cluster_state();
        let lost = self.pending.iter().filter(|(_, pending)| {
            pending.query.is_at_most_once()
                && pending.sent_to.is_some_and(|node| !cluster_state.is_live(node))
        });
        lost.map(|(number, _)| *number).collect()
    }

    /// Sets how many bytes the node may use for all that must be kept. Questions get a part of that.
    pub(super) fn set_memory_limit(&mut self, bytes: u64) {
        let share = usize::try_from(bytes / MEMORY_LIMIT_DIVISOR).unwrap_or(usize::MAX);
        self.bytes_max = share.clamp(QUERY_BYTES_MIN, QUERY_BYTES_MAX);
    }

    /// How many requests wait for answers.
    pub(in crate::delivery) fn len(&self) -> usize {
        self.pending.len() + self.coalesced
    }

    pub(super) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }
}
