//! Reads of local clients. Identical reads are coalesced: they share one query to the owner, and its response.
//! Expensive reads are throttled per channel, so that a channel takes only a fraction of its owner's time, however
//! often its clients read.
mod throttle;

use std::collections::{BTreeMap, HashMap, VecDeque};

use super::Context;
use super::queries::{PendingQuery, Purpose, Queries};
use crate::event::{Reply, RequestId};
use crate::operations::Destination;
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::message::HistoryQuery;
use orbweb_protocol::peer::{Query, Response};
use orbweb_protocol::time::Millis;
use throttle::ReadThrottle;

/// The cost of each entry in a presence response, in addition to its bytes: about 0.5 µs.
const PRESENCE_ENTRY_COST: usize = 512;

/// The options and the query of a read. Reads of a channel are coalesced if both are equal.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct ReadKey {
    options: ChannelOptions,
    query: Query,
}

/// The in-flight and queued read queries of each channel.
#[derive(Debug, Default)]
pub(super) struct Reads {
    channels: BTreeMap<Channel, ChannelReads>,
}

/// The in-flight and queued read queries of one channel.
#[derive(Debug, Default)]
struct ChannelReads {
    by_key: HashMap<ReadKey, CoalescedReads>,
    /// May be sent at any time.
    cheap: VecDeque<ReadKey>,
    /// May be sent when the throttle allows it.
    expensive: VecDeque<ReadKey>,
    throttle: ReadThrottle,
}

/// The query numbers for identical reads. A read never joins the query that is in flight, because its response may be
/// older than the read.
#[derive(Debug, Default)]
struct CoalescedReads {
    in_flight: Option<u64>,
    next: Option<u64>,
}

impl Reads {
    /// The query that a read may join, because it hasn't been sent yet.
    fn unsent_query(&self, channel: &Channel, key: &ReadKey) -> Option<u64> {
        self.channels.get(channel)?.by_key.get(key)?.next
    }

    /// Whether this query is in flight or queued.
    fn contains(&self, channel: &Channel, key: &ReadKey, number: u64) -> bool {
        let coalesced = self.channels.get(channel).and_then(|reads| reads.by_key.get(key));
        coalesced.is_some_and(|it| [it.in_flight, it.next].contains(&Some(number)))
    }

    /// Queues a query, which `pop` returns once it may be sent.
    fn push(&mut self, channel: &Channel, key: ReadKey, number: u64) {
        let reads = self.channels.entry(channel.clone()).or_default();
        let coalesced = reads.by_key.entry(key.clone()).or_default();
        coalesced.next = Some(number);
        if coalesced.in_flight.is_none() {
            reads.enqueue(key);
        }
    }

    /// Dequeues the next query that may be sent. `nodes` is the number of nodes that share the owner's time.
    fn pop(&mut self, channel: &Channel, now: Millis, nodes: usize) -> Option<u64> {
        let reads = self.channels.get_mut(channel)?;
        reads.throttle.advance(now, nodes);
        while let Some(key) = reads.cheap.pop_front() {
            if let Some(number) = reads.start(&key) {
                return Some(number);
            }
        }
        while reads.throttle.allows() {
            let key = reads.expensive.pop_front()?;
            if let Some(number) = reads.start(&key) {
                reads.throttle.on_request();
                return Some(number);
            }
        }
        None
    }

    /// Records that a query has finished, with a response of this cost.
    fn finish(&mut self, channel: &Channel, key: &ReadKey, number: u64, cost: usize) {
        debug_assert!(
            self.contains(channel, key, number),
            "query {number} isn't a read of {channel:?}"
        );
        let Some(reads) = self.channels.get_mut(channel) else { return };
        let Some(coalesced) = reads.by_key.get_mut(key) else { return };
        if coalesced.next == Some(number) {
            coalesced.next = None;
        } else {
            coalesced.in_flight = None;
            if is_expensive(&key.query) {
                reads.throttle.on_response(cost);
            }
        }
        match (coalesced.in_flight, coalesced.next) {
            (None, None) => drop(reads.by_key.remove(key)),
            (None, Some(_)) => reads.enqueue(key.clone()),
            _ => {}
        }
    }

    /// Returns the channels with queued expensive reads. Removes the channels that have no pending reads and no
    /// throttle debt.
    fn throttled_channels(&mut self, now: Millis, nodes: usize) -> Vec<Channel> {
        self.channels.retain(|_, reads| {
            reads.throttle.advance(now, nodes);
            !reads.by_key.is_empty() || !reads.throttle.has_no_debt()
        });
        let waiting = self.channels.iter().filter(|(_, reads)| !reads.expensive.is_empty());
        waiting.map(|(channel, _)| channel.clone()).collect()
    }
}

impl ChannelReads {
    fn enqueue(&mut self, key: ReadKey) {
        let queue = if is_expensive(&key.query) { &mut self.expensive } else { &mut self.cheap };
        queue.push_back(key);
    }

    /// Marks the next query for this key as in flight, and returns it. `None` if it finished while it was queued.
    fn start(&mut self, key: &ReadKey) -> Option<u64> {
        let coalesced =
            self.by_key.get_mut(key).filter(|coalesced| coalesced.in_flight.is_none())?;
        coalesced.in_flight = coalesced.next.take();
        coalesced.in_flight
    }
}

/// Whether the response grows with the channel's content.
fn is_expensive(query: &Query) -> bool {
    match query {
        Query::Presence => true,
        Query::History(HistoryQuery { limit, .. }) => *limit > 0,
        _ => false,
    }
}

/// The owner's cost of building and sending a response, in equivalent bytes of history.
fn cost(response: &Response) -> usize {
    let entries = if let Response::Presence(present) = response { present.len() } else { 0 };
    response.size_bytes() + entries * PRESENCE_ENTRY_COST
}

impl Reads {
    /// Starts a read. The query is sent after this call, so the response is never older than the read. Without a
    /// `request`, only the router uses the response, and tries again later if there is none.
    pub(super) fn read(
        &mut self,
        request: Option<RequestId>,
        to: Destination,
        query: Query,
        queries: &mut Queries,
        context: &mut Context<'_>,
    ) {
        let (channel, key) =
            (to.channel.clone(), ReadKey { options: to.options, query: query.clone() });
        let is_accepted = if let Some(number) = self.unsent_query(&channel, &key) {
            request.is_none_or(|request| queries.join(number, request))
        } else if let Some(number) =
            queries.defer(to, query, Purpose::Read(Vec::from_iter(request)), context.now)
        {
            self.push(&channel, key, number);
            self.send(&channel, queries, context);
            true
        } else {
            false
        };
        if let Some(request) = request.filter(|_| !is_accepted) {
            context.fail(request, ErrorCode::TooManyRequests);
        }
    }

    /// Replies to all reads that share a query.
    pub(super) fn handle_response(
        &mut self,
        number: u64,
        pending: PendingQuery,
        response: Response,
        queries: &mut Queries,
        context: &mut Context<'_>,
    ) {
        let cost = cost(&response);
        if let Purpose::Read(requests) = pending.purpose {
            let reply = Reply::from(response);
            for request in requests {
                context.reply(request, reply.clone());
            }
        }
        let Destination { channel, options, .. } = pending.to;
        self.finish(&channel, &ReadKey { options, query: pending.query }, number, cost);
        self.send(&channel, queries, context);
    }

    /// Sends the channel's queued queries, as far as the throttle allows.
    fn send(&mut self, channel: &Channel, queries: &mut Queries, context: &mut Context<'_>) {
        let nodes = context.ownership.cluster_state().view.len();
        while let Some(number) = self.pop(channel, context.now, nodes) {
            queries.release(number, context);
        }
    }

    /// Sends the queued queries of all channels, as far as their throttles allow.
    pub(super) fn tick(&mut self, queries: &mut Queries, context: &mut Context<'_>) {
        if self.channels.is_empty() {
            return;
        }
        let nodes = context.ownership.cluster_state().view.len();
        for channel in self.throttled_channels(context.now, nodes) {
            self.send(&channel, queries, context);
        }
    }
}

#[cfg(test)]
mod tests;
