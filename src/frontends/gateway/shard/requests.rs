//! Sends a shard's requests to the state machines on behalf of its clients. It never blocks.
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use tokio::time::Instant;

use super::Shard;
use super::pacer::{Pacer, Priority, Turn};
use crate::connection::{Connection, ConnectionKey};
use crate::large_reads::LargeReads;
use crate::mutant::{Rule, is_disabled};
use crate::refusals::Cause;
use crate::rules::Rules;
use crate::session::{Context, Effects, ExpectedReply, OutboundRequest};
use crate::socket::Socket;
use crate::stats::GatewayStats;
use orbweb_client::mailbox::EngineSender;
use orbweb_delivery::event::{Event, Reply, Request, RequestId, RequestKind, ShardId};
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::histogram::DurationHistogram;
use orbweb_protocol::peer::Query;

/// A shard's handle to the state machines, with its pending requests.
#[derive(Debug)]
pub(super) struct StateMachineClient {
    pub(super) shard: ShardId,
    sender: EngineSender,
    stats: Arc<GatewayStats>,
    /// The requests that are waiting for a reply, by request number.
    pub(super) pending: HashMap<u64, (ConnectionKey, ExpectedReply)>,
    last_request_number: u64,
    pub(super) pacer: Pacer<OutboundRequest>,
    /// Notifications that must not be lost but didn't fit in the mailbox. While any are queued, the shard sends no new
    /// requests, so their number is bounded by the number of subscriptions.
    unsent: VecDeque<Request>,
    /// The publish-to-acknowledgement latencies of this shard's clients since the last tick.
    pub(super) publish_latencies: DurationHistogram,
}

impl StateMachineClient {
    pub(super) fn new(shard: ShardId, sender: EngineSender, stats: Arc<GatewayStats>) -> Self {
        Self {
            shard,
            sender,
            stats,
            pending: HashMap::new(),
            last_request_number: 0,
            pacer: Pacer::new(),
            unsent: VecDeque::new(),
            publish_latencies: DurationHistogram::default(),
        }
    }

    /// Sends a request that gets no reply and must not be lost.
    pub(super) fn notify(
        &mut self,
        channel: Channel,
        options: ChannelOptions,
        request_kind: RequestKind,
    ) {
        let id = RequestId { shard: self.shard, number: 0 };
        self.unsent.push_back(Request { id, channel, options, kind: request_kind });
        self.flush();
    }

    /// Sends the queued notifications, until the mailbox is full.
    pub(super) fn flush(&mut self) {
        while let Some(request) = self.unsent.front() {
            if self.sender.try_push(Event::Request(request.clone())).is_err() {
                return;
            }
            self.unsent.pop_front();
        }
    }

    /// Sends a client's request. A subscription may wait for those of other clients. A request for a large reply (history
    /// or presence) may wait until the client has read earlier ones.
    pub(super) fn send<S>(
        &mut self,
        connection: &mut Connection<S>,
        outbound: OutboundRequest,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) {
        // The requests of a client for one channel keep their order.
        if let Some(earlier) = self.pacer.take(connection.key, &outbound.channel)
            && !connection.closing
        {
            self.send_now(connection, earlier, ctx, effects);
        }

        if self.pacer.is_full()
            && !is_disabled(Rule::PaceSubscriptions)
            && let Some(priority) = priority_of(&outbound, connection)
        {
            let channel = outbound.channel.clone();
            return self.pacer.push(connection.key, channel, outbound, priority, Instant::now());
        }

        if !outbound.expected_reply.as_ref().is_some_and(LargeReads::applies_to) {
            return self.send_now(connection, outbound, ctx, effects);
        }
        if connection.backlog.reply_bytes() == 0 || ctx.rules.memory.has_unsent_capacity(0) {
            connection.large_reads.get_or_insert_default().push(outbound);
            self.resume_large_reads(connection, ctx, effects);
            self.stats.reads_delayed.add(u64::from(connection.has_delayed_reads()));
            return;
        }
        ctx.rules.refusals.record(Cause::Memory, || {
            "a client requested history or presence without reading earlier replies".to_owned()
        });
        if let Some(expected_reply) = outbound.expected_reply {
            let refused = Reply::Failed(ErrorCode::NoMemory);
            connection.session.handle_reply(expected_reply, refused, ctx, effects);
        }
    }

    /// Sends the deferred requests for large replies that fit in the backlog now.
    pub(super) fn resume_large_reads<S>(
        &mut self,
        connection: &mut Connection<S>,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) {
        while !connection.closing {
            let unsent = connection.backlog.reply_bytes();
            let next = connection.large_reads.as_mut().and_then(|reads| reads.start_next(unsent));
            let Some(outbound) = next else { return };
            self.send_now(connection, outbound, ctx, effects);
        }
    }

    /// Sends a request and returns its number; `None` = the state machines are busy.
    fn try_send(
        &mut self,
        channel: Channel,
        options: ChannelOptions,
        request_kind: RequestKind,
    ) -> Option<u64> {
        self.flush();
        let number = self.last_request_number + 1;
        let id = RequestId { shard: self.shard, number };
        let event = Event::Request(Request { id, channel, options, kind: request_kind });
        let is_sent = self.unsent.is_empty() && self.sender.try_push(event).is_ok();
        is_sent.then(|| {
            self.last_request_number = number;
            number
        })
    }

    /// Like [`Self::try_send`], for a query to a channel's owner.
    pub(super) fn try_query(
        &mut self,
        channel: &Channel,
        query: Query,
        rules: &Rules,
    ) -> Option<u64> {
        self.try_send(
            channel.clone(),
            rules.namespace(channel)?.options(),
            RequestKind::Read(query),
        )
    }

    fn send_now<S>(
        &mut self,
        connection: &mut Connection<S>,
        outbound: OutboundRequest,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) {
        let OutboundRequest { channel, options, kind: request_kind, expected_reply } = outbound;
        let Some(expected_reply) = expected_reply else {
            return self.notify(channel, options, request_kind);
        };
        if let Some(number) = self.try_send(channel, options, request_kind) {
            if expected_reply.is_subscription() {
                self.pacer.record_sent(number, Instant::now());
            }
            self.pending.insert(number, (connection.key, expected_reply));
            return;
        }
        if let Some(reads) =
            connection.large_reads.as_mut().filter(|_| LargeReads::applies_to(&expected_reply))
        {
            reads.on_reply(0);
        }
        let busy = Reply::Failed(ErrorCode::TooManyRequests);
        connection.session.handle_reply(expected_reply, busy, ctx, effects);
    }
}

/// The priority of a request that may be paced. The backend's own subscriptions aren't: its call returns once the shard has
/// passed them on.
fn priority_of<S>(outbound: &OutboundRequest, connection: &Connection<S>) -> Option<Priority> {
    match outbound.expected_reply {
        Some(ExpectedReply::Subscribe(_)) => Some(Priority::Connected),
        Some(ExpectedReply::ServerSide { .. }) if connection.session.is_connecting() => {
            let is_first = outbound.channel.inbox_user().is_some();
            Some(if is_first { Priority::Login } else { Priority::Connected })
        }
        // The session handles the subscriptions of a Pusher client as server-side ones.
        Some(ExpectedReply::ServerSide { .. }) if connection.session.dialect.is_some() => {
            Some(Priority::Connected)
        }
        _ => None,
    }
}

impl<S: Socket> Shard<S> {
    /// Sends the subscriptions whose turn has come, and refuses those that have waited too long.
    pub(super) fn send_paced(&mut self) {
        if !self.requests.pacer.has_waiting() {
            return;
        }

        let rules = self.rules.clone();
        let (ctx, now) = (Context::new(&rules), Instant::now());
        while let Some(Turn { key, request, has_expired }) = self.requests.pacer.next(now) {
            let Some(connection) = self.connections.get_open(key) else { continue };
            let mut effects = connection.new_effects();
            if !has_expired {
                self.requests.send_now(connection, request, ctx, &mut effects);
            } else if let Some(expected_reply) = request.expected_reply {
                rules.refusals.record(Cause::Busy, || "too many clients subscribe at once".into());
                let busy = Reply::Failed(ErrorCode::TooManyRequests);
                connection.session.handle_reply(expected_reply, busy, ctx, &mut effects);
            }
            self.apply_effects(key, effects, ctx);
        }
        self.load.set_behind(self.requests.pacer.is_behind(now));
    }
}
