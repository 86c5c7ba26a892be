//! Pending queries to the owners of channels. A query is retried if its owner changes or doesn't have it. The
//! submodule that sent it handles the response.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Context, NOT_OWNER_BACKOFF_MS};
use crate::event::{RemoteRequestId, RequestId};
use crate::operations::Destination;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::ids::{ClientId, Epoch, Incarnation, Position, Slot};
use orbweb_protocol::message::Recover;
use orbweb_protocol::peer::{ControlCommand, Inquiry, Lane, PeerFrame, Query, Response};
use orbweb_protocol::time::{Millis, extended_deadline};
use orbweb_protocol::value::ValueQuery;
use orbweb_replication::Backoff;

/// The maximum number of pending queries of local clients.
pub const QUERIES_MAX: usize = 65_536;
/// The maximum bytes of all pending queries. A subscribe carries the client's presence information.
pub const QUERY_BYTES_MAX: usize = 64 << 20;
/// Pending queries may use at most the memory limit divided by this.
const MEMORY_LIMIT_DIVISOR: u64 = 8;
/// Pending queries may always use this many bytes: the owner decides whether there is memory for what they request.
const QUERY_BYTES_MIN: usize = 1 << 20;
/// How long a query may stay pending: as long as an operation.
pub const QUERY_TIMEOUT_MS: u64 = crate::operations::OPERATION_TIMEOUT_MS;
/// The interval between retries of an unanswered query. It is long because a link loses frames only when it is full or
/// when it breaks, and the router is notified of a break. A slow owner is overloaded, and retries would add to its
/// load.
const RETRY_INTERVAL_MS: u64 = 2_000;
/// The interval between retries to a node without a link. It is short because a relay (a third node that forwards
/// frames) doesn't signal when it starts to carry frames.
const LINK_DOWN_RETRY_INTERVAL_MS: u64 = 250;
/// The longest delay between retries of a catch-up. Its owner may wait for missing replicas for seconds, with a catch-up
/// for each channel, so the delay doubles up to this limit.
const CATCH_UP_BACKOFF_MS_MAX: u64 = 400;

/// Why a query was sent, with the state that is needed to handle its response.
#[derive(Debug)]
pub(super) enum Purpose {
    /// All these requests get the same response. There is none if the router itself reads.
    Read(Vec<RequestId>),
    /// The response starts a client's subscription.
    Subscribe {
        client: ClientId,
        /// Whether an earlier response arrived that this node couldn't use yet. The subscription starts at the position
        /// in that response, and the query recovers from there.
        started: bool,
    },
    /// The response has the publications that this node has missed.
    CatchUp,
    /// The response is the user state for subscribers.
    User,
    /// The response is the reply to this one request.
    Reply(RequestId),
    /// The response lists the nodes that must apply a subscription change.
    AwaitApplied { request: RequestId, channel: Channel },
    /// The response lists the nodes that receive a control command.
    Control { request: RequestId, command: Arc<ControlCommand> },
    /// The response is the record that connections must apply.
    Record(RemoteRequestId),
    /// The response shows that the owner has processed all earlier unsubscribes.
    UnsubscribeBarrier(RemoteRequestId),
}

/// A query that waits for the owner's response.
#[derive(Debug)]
pub(super) struct PendingQuery {
    pub(super) to: Destination,
    pub(super) query: Query,
    pub(super) purpose: Purpose,
    /// Whether it must not be sent until it is released.
    deferred: bool,
    sent_to: Option<Incarnation>,
    /// The highest epoch that this node had promised when it last sent the query. A node that responds has at least
    /// this epoch.
    epoch: Epoch,
    started_at: Millis,
    deadline: Millis,
    /// When it was last sent, unless a response to that has arrived.
    unanswered_since: Option<Millis>,
    retry: Backoff,
}

impl PendingQuery {
    fn send(&mut self, number: u64, owner: Incarnation, context: &mut Context<'_>) {
        if self.sent_to.is_some() && self.query.is_at_most_once() {
            return;
        }
        (self.sent_to, self.retry) = (Some(owner), Backoff::start(context.now, RETRY_INTERVAL_MS));
        self.unanswered_since = Some(context.now);
        self.epoch = context.ownership.promised(self.to.slot);
        let Destination { slot, channel, options } = self.to.clone();
        let epoch = self.epoch;
        let query = self.query.clone();
        let frame = PeerFrame::Query { number, slot, epoch, channel, options, query };
        context.out.send(owner, Lane::Data, frame);
    }

    /// When the query was last sent, or earlier.
    pub(super) fn last_sent_at(&self) -> Millis {
        self.unanswered_since.unwrap_or(self.started_at)
    }

    /// Whether the query or its response may still be in transit, or wait at the owner.
    fn is_unanswered_by(&self, owner: Incarnation) -> bool {
        self.sent_to == Some(owner)
            && self.unanswered_since.is_some()
            && !self.query.is_at_most_once()
    }

    /// The slowest lane that the response may use.
    fn response_lane(&self) -> Lane {
        match self.query {
            Query::History(_) | Query::Presence => Lane::Bulk,
            _ => Lane::Data,
        }
    }

    /// Schedules a retry after a short delay, because a response was inconclusive.
    pub(super) fn retry_soon(&mut self, now: Millis) {
        let delay_ms = match self.purpose {
            Purpose::CatchUp => {
                now.since(self.started_at).clamp(NOT_OWNER_BACKOFF_MS, CATCH_UP_BACKOFF_MS_MAX)
            }
            _ => NOT_OWNER_BACKOFF_MS,
        };
        (self.unanswered_since, self.retry) = (None, Backoff::start(now, delay_ms));
    }

    /// Starts a subscription that recovers nothing at the position of the first response, so that the next response
    /// carries the publications since then.
    pub(super) fn start_at(&mut self, position: Option<Position>) {
        if let Purpose::Subscribe { started, .. } = &mut self.purpose
            && let Query::Subscribe { recover, .. } = &mut self.query
            // These start before the first response in any case.
            && !matches!(recover, Recover::Since(_) | Recover::Unread(_))
            && let Some(position) = position
        {
            (*started, *recover) = (true, Recover::From(position));
        }
    }

    /// Whether a retry is due. `links_down` lists the nodes to which this node has no link.
    fn is_due(&self, links_down: &BTreeSet<Incarnation>, now: Millis) -> bool {
        let is_link_down = self.sent_to.is_some_and(|node| links_down.contains(&node));
        let has_waited = |at| now.since(at) >= LINK_DOWN_RETRY_INTERVAL_MS;
        self.retry.is_due(now) || is_link_down && self.retry.started_at().is_some_and(has_waited)
    }

    /// Whether a response is inconclusive, so that the query must be retried.
    fn needs_retry(&self, from: Incarnation, response: &Response, context: &Context<'_>) -> bool {
        let promised = context.ownership.promised(self.to.slot);
        if promised > self.epoch && promised.owner != from && !self.query.is_at_most_once() {
            // Since sending the query, this node has promised the slot to another node, which didn't receive it.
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
        is_retryable
            && matches!(response, Response::Failed(code) if code.is_temporary() && *code != ErrorCode::NoReplica)
    }
}

/// The pending queries of this node.
#[derive(Debug)]
pub(crate) struct Queries {
    /// By query number.
    pending: BTreeMap<u64, PendingQuery>,
    last_number: u64,
    bytes: usize,
    bytes_max: usize,
    /// The number of requests that joined an existing query.
    coalesced: usize,
    /// The nodes to which the link is down.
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
    /// Sends a query to the owner of a channel. Returns its number, or `None` if too many queries are pending.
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

    /// Sends a query on behalf of a request, which fails if too many queries are pending.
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

    /// Adds a query that isn't sent until it is released. Returns its number, or `None` if too many queries are
    /// pending.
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
            deadline: now + QUERY_TIMEOUT_MS,
            unanswered_since: None,
            retry: Backoff::start(now, RETRY_INTERVAL_MS),
        };
        self.pending.insert(self.last_number, pending);
        Some(self.last_number)
    }

    /// The slots in which a subscription waits for its response.
    pub(super) fn subscribing_slots(&self) -> BTreeSet<Slot> {
        let subscribing =
            self.pending.values().filter(|it| matches!(it.purpose, Purpose::Subscribe { .. }));
        subscribing.map(|it| it.to.slot).collect()
    }

    /// The number of presence queries that no request waits for.
    pub(super) fn member_repairs(&self) -> usize {
        let is_repair = |it: &&PendingQuery| matches!((&it.query, &it.purpose), (Query::Presence, Purpose::Read(requests)) if requests.is_empty());
        self.pending.values().filter(is_repair).count()
    }

    /// Replaces the usual timeout of a query with one that is no shorter.
    pub(super) fn set_timeout(&mut self, number: u64, timeout_ms: u64) {
        if let Some(pending) = self.pending.get_mut(&number) {
            pending.deadline = pending.started_at + timeout_ms;
        }
    }

    /// Sends a deferred query.
    pub(super) fn release(&mut self, number: u64, context: &mut Context<'_>) {
        debug_assert!(
            self.pending.get(&number).is_some_and(|pending| pending.deferred),
            "query {number} isn't deferred"
        );
        let Some(pending) = self.pending.get_mut(&number) else { return };
        pending.deferred = false;
        pending.retry.restart(context.now);
        if let Some(owner) = context.preferred_owner(pending.to.slot) {
            pending.send(number, owner, context);
        }
    }

    /// Adds a request to an existing read query. Returns false if too many queries are pending.
    pub(super) fn join(&mut self, number: u64, request: RequestId) -> bool {
        debug_assert!(
            self.pending.get(&number).is_some_and(|pending| pending.deferred),
            "a read joins query {number}, which isn't deferred"
        );
        let has_capacity = self.len() < QUERIES_MAX;
        let pending = self.pending.get_mut(&number).filter(|_| has_capacity);
        let Some(PendingQuery { purpose: Purpose::Read(requests), .. }) = pending else {
            return false;
        };
        self.coalesced += usize::from(!requests.is_empty());
        requests.push(request);
        true
    }

    pub(super) fn remove(&mut self, number: u64) -> Option<PendingQuery> {
        let pending = self.pending.remove(&number)?;
        self.bytes -= pending.query.size_bytes();
        if let Purpose::Read(requests) = &pending.purpose {
            self.coalesced -= requests.len().saturating_sub(1);
        }
        debug_assert!(
            !self.pending.is_empty() || (self.bytes, self.coalesced) == (0, 0),
            "no query is pending, but {} bytes and {} reads are counted",
            self.bytes,
            self.coalesced
        );
        Some(pending)
    }

    /// Returns the query that a response completes; `None` if there is none, or if it must be retried.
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

    /// Records that the link to a node has closed. Frames on it may be lost, and relays carry the next ones.
    pub(crate) fn handle_link_down(&mut self, node: Incarnation) {
        self.links_down.insert(node);
    }

    /// Resends the queries whose owner has changed, or whose owner is the `reconnected` node, which has a new link.
    pub(super) fn reroute(&mut self, reconnected: Option<Incarnation>, context: &mut Context<'_>) {
        let cluster_state = context.ownership.cluster_state();
        self.links_down.retain(|node| reconnected != Some(*node) && cluster_state.is_live(*node));
        self.retry(context, |pending, context| {
            let owner = context.preferred_owner(pending.to.slot);
            owner.filter(|_| pending.sent_to != owner || reconnected == owner)
        });
    }

    /// Resends the queries whose retry is due.
    pub(super) fn send_due(&mut self, context: &mut Context<'_>) {
        let (links_down, now) = (std::mem::take(&mut self.links_down), context.now);
        self.retry(context, |pending, context| {
            pending.is_due(&links_down, now).then(|| context.preferred_owner(pending.to.slot))?
        });
        self.links_down = links_down;
    }

    /// Retries each released query for which `target` returns a node. A node that has got a query and hasn't responded
    /// is first asked whether it is missing.
    fn retry(
        &mut self,
        context: &mut Context<'_>,
        target: impl Fn(&PendingQuery, &Context<'_>) -> Option<Incarnation>,
    ) {
        let mut inquiries: BTreeMap<(Incarnation, Slot, Lane), Vec<u64>> = BTreeMap::new();
        for (number, pending) in self.pending.iter_mut().filter(|(_, pending)| !pending.deferred) {
            let Some(owner) = target(pending, context) else { continue };
            if pending.is_unanswered_by(owner) && context.supports_inquiries(owner) {
                pending.retry.restart(context.now);
                let key = (owner, pending.to.slot, pending.response_lane());
                inquiries.entry(key).or_default().push(*number);
            } else {
                pending.send(*number, owner, context);
            }
        }
        for ((owner, slot, reply_lane), queries) in inquiries {
            let inquiry =
                Inquiry { slot, sent_at: context.now, reply_lane, operations: vec![], queries };
            context.out.send(owner, Lane::Data, PeerFrame::Inquiry(inquiry));
        }
    }

    /// Resends the queries that their owner is missing, unless they were sent again after the inquiry.
    pub(super) fn handle_inquiry_reply(
        &mut self,
        from: Incarnation,
        reply: &Inquiry,
        context: &mut Context<'_>,
    ) {
        for number in &reply.queries {
            if let Some(pending) = self.pending.get_mut(number)
                && pending.is_unanswered_by(from)
                && pending.unanswered_since <= Some(reply.sent_at)
            {
                pending.send(*number, from, context);
            }
        }
    }

    /// The slot of each pending query.
    pub(super) fn slots(&self) -> impl Iterator<Item = Slot> {
        self.pending.values().map(|pending| pending.to.slot)
    }

    /// Sends the queries for some slots to their new owner.
    pub(super) fn send_to(
        &mut self,
        owner: Incarnation,
        in_range: impl Fn(Slot) -> bool,
        context: &mut Context<'_>,
    ) {
        self.retry(context, |pending, _| in_range(pending.to.slot).then_some(owner));
    }

    /// Lets the reads of values wait longer for an owner whose slot is busy.
    pub(super) fn extend_deadlines(&mut self, slot: Slot, owner: Incarnation, now: Millis) {
        for it in self.pending.values_mut() {
            if (it.to.slot, it.sent_to) == (slot, Some(owner)) && it.query.reads_values() {
                it.deadline = extended_deadline(it.started_at, now).max(it.deadline);
            }
        }
    }

    /// The queries that have timed out. Queries are ordered by age, so only the first ones are visited.
    pub(super) fn timed_out(&self, now: Millis) -> Vec<u64> {
        let old =
            self.pending.iter().take_while(|(_, q)| now.since(q.started_at) >= QUERY_TIMEOUT_MS);
        old.filter(|(_, query)| now >= query.deadline).map(|(number, _)| *number).collect()
    }

    /// The at-most-once queries that were sent to nodes that are gone. Their outcome is unknown.
    pub(super) fn sent_to_dead_nodes(&self, context: &Context<'_>) -> Vec<u64> {
        let cluster_state = context.ownership.cluster_state();
        let lost = self.pending.iter().filter(|(_, pending)| {
            pending.query.is_at_most_once()
                && pending.sent_to.is_some_and(|node| !cluster_state.is_live(node))
        });
        lost.map(|(number, _)| *number).collect()
    }

    /// Sets the node's memory limit for retained data. Pending queries may use a fraction of it.
    pub(super) fn set_memory_limit(&mut self, bytes: u64) {
        let share = usize::try_from(bytes / MEMORY_LIMIT_DIVISOR).unwrap_or(usize::MAX);
        self.bytes_max = share.clamp(QUERY_BYTES_MIN, QUERY_BYTES_MAX);
    }

    /// The number of requests that wait for a response.
    pub(crate) fn len(&self) -> usize {
        self.pending.len() + self.coalesced
    }

    /// Whether no query is pending that had started at this time, except those of clients that block until a collection
    /// has members.
    pub(super) fn has_finished(&self, started_by: Millis) -> bool {
        self.pending.values().filter(|it| it.started_at <= started_by).all(|it| {
            matches!(
                it.query,
                Query::Values(ValueQuery::AwaitMembers(..) | ValueQuery::AwaitEntries(..))
            )
        })
    }
}
