//! A shard: a single-threaded event loop that serves a subset of the connections and owns the hub for their channels.
//! It writes deliveries directly to their sockets. It never blocks on a client or on the state machines.
use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::{Rc, Weak};
use std::sync::Arc;

use orbweb_client::mailbox::ShardMessage;
use orbweb_delivery::event::{Reply, RequestKind, ShardId};
use orbweb_protocol::channel::ChannelOptions;
use orbweb_protocol::codes::DisconnectCode;
use orbweb_protocol::message::Publication;
use orbweb_runtime::wake_flag::WakeFlag;

use super::connection::ConnectionKey;
use super::large_reads::LargeReads;
use super::pending_input::PendingInput;
use super::refusals::Cause;
use super::rules::Rules;
use super::session::{Context, Effects, ExpectedReply, NewSubscription, Session};
use super::shard_load::ShardLoad;
use super::socket::{Socket, Transport};
use super::stats::GatewayStats;
use super::timer_wheel::{TICK, TimerWheel};
use super::unsent::Unsent;
use super::ws::deflate;

mod backpressure;
mod connections;
mod control;
mod deliver;
mod drain;
mod filters;
mod forwarding;
mod hooks;
mod large_channels;
mod latency;
mod members;
mod outgoing;
mod pacer;
mod pending_members;
mod queries;
mod read;
mod receipts;
mod replay;
mod requests;
mod resubscribes;
mod slow_consumers;
mod subscriptions;
mod timers;
mod write;
mod write_queue;

use connections::Connections;
pub(super) use control::{Accepted, ShardCommand, ShardParts};
use drain::Drainer;
use forwarding::ForwardingTable;
use members::{MemberLists, PendingMember};
pub(super) use queries::{slow_consumer_search, subscriber_lister};
use replay::Replays;
use requests::StateMachineClient;
use resubscribes::ResubscribeQueue;
use slow_consumers::LoadShedding;
use subscriptions::ShardSubscriptions;
use write_queue::WriteQueue;

/// Maximum number of mailbox messages that a shard handles before it writes to sockets. Each connection gets its part
/// of a batch in one write.
const BATCH_LEN: usize = 256;
/// Maximum number of accepted connections queued for one shard: about 10 ms of handshakes.
pub(super) const ACCEPT_QUEUE_LEN: usize = 1024;
/// Maximum size of one read from a client, because other clients wait meanwhile. A frame that fits is handled without a
/// copy.
const READ_BUFFER_BYTES: usize = 256 * 1024 + 64;

/// A larger reply is charged to the memory budget for unsent data before it is written, because one batch can contain
/// many.
const LARGE_REPLY_BYTES: usize = 64 * 1024;
/// See [`is_large_recovery`].
const LARGE_RECOVERY_BYTES: usize = 256 * 1024;

/// The state of one shard. Each component makes its own decisions; the shard calls them in sequence.
pub(super) struct Shard<S> {
    /// A reference to this shard, for the tasks that it spawns.
    weak_self: WeakShard<S>,
    rules: Arc<Rules>,
    stats: Arc<GatewayStats>,
    load: Arc<ShardLoad>,
    connections: Connections<S>,
    subscriptions: ShardSubscriptions,
    /// The member lists of presence channels, for dialect clients. These members are users, not nodes.
    members: MemberLists,
    /// The subscriptions that still get earlier publications.
    replays: Replays,
    requests: StateMachineClient,
    /// The connections whose receipts wait for a reply, by request number.
    pending_receipts: HashMap<u64, ConnectionKey>,
    /// Finds the connections for commands from the emulation endpoint.
    forwarding: ForwardingTable,
    wheel: TimerWheel<ConnectionKey>,
    queue: WriteQueue,
    /// Charges the backlogs to the memory budget.
    unsent: Unsent,
    /// Charges buffered client input to the memory budget.
    partial_messages: PendingInput,
    shedding: LoadShedding,
    /// The clients that must be told to resubscribe.
    resubscribes: ResubscribeQueue,
    drainer: Drainer,
    read_buffer: Vec<u8>,
}

type SharedShard<S> = Rc<RefCell<Shard<S>>>;
type WeakShard<S> = Weak<RefCell<Shard<S>>>;

impl<T: Transport> ShardParts<T> {
    /// Runs the event loop until it is stopped. The calling thread must support tasks that aren't `Send`.
    pub(super) async fn run(mut self) {
        let shard = Rc::new_cyclic(|weak_self| {
            RefCell::new(Shard::<T::Socket>::new(&self, weak_self.clone()))
        });
        let mut batch = Vec::with_capacity(BATCH_LEN);
        let mut ticks = self.rules.timer.ticker(TICK);
        let command_flag = WakeFlag::for_this_task().await;
        let tick_flag = WakeFlag::for_this_task().await;
        let mut cpu_sampler = self.load.cpu_sampler();
        let mut mailbox_closed = false;
        // Every arm is cancel-safe: an arm that isn't selected consumes nothing.
        loop {
            tokio::select! {
                received = self.mailbox.recv_many(&mut batch, BATCH_LEN), if !mailbox_closed => {
                    mailbox_closed = received == 0;
                    let overflowed = self.mailbox.take_overflowed();
                    shard.borrow_mut().handle_batch(&mut batch, overflowed);
                    while !batch.is_empty() {
                        tokio::task::yield_now().await;
                        shard.borrow_mut().handle_batch(&mut batch, false);
                    }
                }
                command = command_flag.next(|cx| self.commands.poll_recv(cx)) => match command {
                    Some(ShardCommand::Accept(accepted)) => shard.borrow_mut().accept(accepted),
                    Some(ShardCommand::Forward(forwarded, ack)) => {
                        shard.borrow_mut().handle_forwarded(&forwarded, ack);
                    }
                    Some(ShardCommand::FindSlowConsumers(from, reply_to)) => {
                        // The requester may have stopped waiting.
                        let _closed = reply_to.send(shard.borrow().connections.find_slow_consumers(from));
                    }
                    Some(ShardCommand::ListSubscribers(channel, reply_to)) => {
                        let shard = shard.borrow();
                        let subscribers = shard.subscriptions.hub.subscribers(&channel);
                        let _closed = reply_to.send(shard.connections.list_subscribers(&channel, subscribers));
                    }
                    Some(ShardCommand::Reload(rules)) => shard.borrow_mut().apply_rules(rules),
                    Some(ShardCommand::Drain(duration)) => {
                        let shard = &mut *shard.borrow_mut();
                        shard.drainer.start_drain(shard.connections.slab.len(), duration);
                    }
                    Some(ShardCommand::Stop) | None => break,
                },
                _ = tick_flag.next(|cx| ticks.poll_tick(cx)) => {
                    if let Some(cpu_sampler) = &mut cpu_sampler {
                        cpu_sampler.sample(&self.load);
                    }
                    shard.borrow_mut().handle_tick();
                    if self.id == ShardId(0) {
                        self.rules.refusals.flush_log();
                    }
                }
            }
        }
        shard.borrow_mut().stop();
    }
}

/// Whether a message is a subscribe reply with many bytes of missed publications. Encoding its publications blocks the
/// thread.
fn is_large_recovery(message: &ShardMessage) -> bool {
    let ShardMessage::Reply { reply: Reply::Subscribed(missed), .. } = message else {
        return false;
    };
    missed.publications.iter().map(Publication::size_bytes).sum::<usize>() > LARGE_RECOVERY_BYTES
}

impl<S: Socket> Shard<S> {
    fn new<T>(parts: &ShardParts<T>, weak_self: WeakShard<S>) -> Self {
        let ShardParts { id, incarnation, rules, stats, load, .. } = parts;
        if let Some(threshold) = rules.compression_threshold {
            deflate::set_compression_threshold(threshold);
        }
        Self {
            weak_self,
            rules: rules.clone(),
            stats: stats.clone(),
            load: load.clone(),
            connections: Connections::new(),
            subscriptions: ShardSubscriptions::new(rules),
            members: MemberLists::new(&rules.memory),
            replays: Replays::default(),
            requests: StateMachineClient::new(*id, parts.engine.clone(), stats.clone()),
            pending_receipts: HashMap::new(),
            forwarding: ForwardingTable::new(*id, *incarnation),
            wheel: TimerWheel::default(),
            queue: WriteQueue::default(),
            unsent: Unsent::new(&rules.memory),
            partial_messages: PendingInput::new(&rules.memory, load.shards),
            shedding: LoadShedding::default(),
            resubscribes: ResubscribeQueue::new(),
            drainer: Drainer::new(parts.rebalancer.clone()),
            read_buffer: vec![0; READ_BUFFER_BYTES],
        }
    }

    /// Applies a reloaded configuration. Clients keep their subscriptions; later commands are checked against the new
    /// rules.
    fn apply_rules(&mut self, rules: Arc<Rules>) {
        self.subscriptions.apply_config(&rules.channels);
        for (key, code, reason) in
            self.connections.reload_dialects(rules.dialect_acceptor.as_deref())
        {
            self.close(key, code, reason);
        }
        if let Some(threshold) = rules.compression_threshold {
            deflate::set_compression_threshold(threshold);
        }
        let (now, old, new) = (self.wheel.now(), &self.rules.client_limits, &rules.client_limits);
        if old.commands_per_second != new.commands_per_second {
            for (_, connection) in &mut self.connections.slab {
                connection.change_command_rate(now, old, new);
            }
        }
        self.rules = rules;
        self.write_batch();
    }

    /// Handles messages up to and including the first large recovery. The caller should yield before it passes the
    /// rest.
    #[cfg_attr(mutants, inline(never))] // `.ci/instructions` measures this function
    fn handle_batch(&mut self, batch: &mut Vec<ShardMessage>, overflowed: bool) {
        if overflowed {
            self.handle_overflow();
            batch.clear();
        }
        let end = batch.iter().position(is_large_recovery).map_or(batch.len(), |at| at + 1);
        for message in batch.drain(..end) {
            match message {
                ShardMessage::Reply { number, reply } => self.handle_reply(number, reply),
                ShardMessage::Deliver(delivery) => self.deliver(&delivery),
                // Confirms to the state machines that the shard has handled all their earlier messages.
                ShardMessage::Barrier { channel, remote_id } => {
                    self.requests.notify(
                        channel,
                        ChannelOptions::default(),
                        RequestKind::Barrier { remote_id },
                    );
                }
            }
        }
        self.send_paced();
        self.request_pages();
        self.send_resubscribes();
        self.write_batch();
    }

    fn handle_reply(&mut self, number: u64, reply: Reply) {
        let Some((key, mut expected_reply)) = self.requests.pending.remove(&number) else {
            self.handle_page(number, &reply);
            self.handle_receipt_reply(number, &reply);
            return self.handle_member_reply(number, &reply);
        };
        if expected_reply.is_subscription() {
            self.requests.pacer.record_reply(number, tokio::time::Instant::now());
        }

        let is_large = LargeReads::applies_to(&expected_reply);
        let bytes_before = if is_large { self.connections.reply_bytes(key) } else { 0 };
        let mut latency_us = None;
        self.with_session(key, |session, ctx, effects| {
            if let ExpectedReply::Publish { since_us, span, .. } = &mut expected_reply {
                latency_us = Some(ctx.unix_us.saturating_sub(*since_us));
                let failed = matches!(reply, Reply::Failed(_));
                if let Some(span) = span.take() {
                    span.end(failed);
                }
            }
            session.handle_reply(expected_reply, reply, ctx, effects);
        });
        if let Some(us) = latency_us {
            self.requests.publish_latencies.record(us);
        }
        if is_large {
            let bytes = self.connections.reply_bytes(key).saturating_sub(bytes_before);
            let connection = self.connections.get_mut(key);
            if let Some(reads) = connection.and_then(|connection| connection.large_reads.as_mut()) {
                reads.on_reply(bytes);
            }
            self.resume_large_reads(key);
        }
        self.resume(key);
    }

    /// Closes all connections, because the mailbox dropped messages and it is unknown which. The clients recover from
    /// their positions.
    fn handle_overflow(&mut self) {
        self.stats.overflows.add(1);
        let connections = self.connections.slab.len();
        tracing::warn!(shard = self.requests.shard.0, connections, "shard.overflow");
        self.requests.pending.clear();
        self.members.pending_queries.clear();
        self.replays = Replays::default();
        self.pending_receipts.clear();
        self.resubscribes.waiting.clear();
        for key in self.connections.keys(|_| true) {
            self.close(key, DisconnectCode::InsufficientState, "");
        }
    }

    /// Calls a session and applies its effects. Does nothing if the connection's commands no longer run.
    fn with_session(
        &mut self,
        key: ConnectionKey,
        call: impl FnOnce(&mut Session, Context<'_>, &mut Effects),
    ) {
        let rules = self.rules.clone();
        let ctx = Context::new(&rules);
        if let Some(connection) = self.connections.get_running(key) {
            let mut effects = connection.new_effects();
            call(&mut connection.session, ctx, &mut effects);
            self.apply_effects(key, effects, ctx);
        }
    }

    /// Applies the effects of a call into a session.
    fn apply_effects(&mut self, key: ConnectionKey, mut effects: Effects, ctx: Context<'_>) {
        let Some(connection) = self.connections.get_mut(key) else { return };
        while !effects.requests.is_empty() {
            for outbound in std::mem::take(&mut effects.requests) {
                self.requests.send(connection, outbound, ctx, &mut effects);
            }
        }
        if connection.closing {
            // Nothing may follow the close frame.
            effects.replies.clear();
            effects.subscribed.clear();
            effects.inbox_position = None;
        }

        let (mut pending_members, mut unannounced_leaves) = (Vec::new(), Vec::new());
        for channel in &effects.unsubscribed {
            if let Some(sse_cursor) = &mut connection.session.sse_cursor {
                sse_cursor.remove(channel);
            }
            self.subscriptions.remove(key.index, channel);
            self.replays.remove(key.index, channel);
            let left = self.members.unsubscribe(key.index, connection.session.info.client, channel);
            unannounced_leaves.extend(left.map(|info| (channel, info)));
        }
        for subscription in effects.subscribed {
            let dialect = connection.session.dialect.as_ref();
            if let Some(dialect) = dialect.filter(|it| it.has_members(&subscription.channel)) {
                let trailing = effects.replies.to_vec();
                effects.replies.clear();
                // A client without positions misses publications while it waits for the list anyway.
                let replay = if dialect.resumes() { subscription.replay } else { None };
                let subscription = NewSubscription { replay, ..subscription };
                pending_members.push(PendingMember { key, subscription, trailing });
            } else {
                self.replays.replace(key, &subscription.channel, subscription.replay);
                self.subscriptions.insert(key.index, connection.wire, subscription);
            }
        }
        let is_drained = connection.draining.is_some() && connection.is_idle();
        let mut full = false;
        if !effects.replies.is_empty() {
            full = connection.try_push_replies(&effects.replies, effects.reply_suffixes).is_err();
            self.queue.push(connection);
            if effects.replies.len() > LARGE_REPLY_BYTES {
                self.unsent.account(&mut connection.backlog);
            }
        }

        if effects.needs_retry {
            connection.schedule_retry(self.wheel.now());
        }
        if effects.needs_retry || effects.expiry_changed {
            connection.arm_timer(&mut self.wheel, &self.rules);
        }
        if effects.pong {
            self.handle_pong(key);
        }
        if let Some(position) = effects.inbox_position {
            self.await_receipt(key, position);
        }
        for (channel, info) in unannounced_leaves {
            self.announce_member(channel, &info, false);
        }
        for call in effects.backend_calls {
            self.call_backend(key, call);
        }
        for pending_member in pending_members {
            let channel = pending_member.subscription.channel.clone();
            match self.members.add_pending(pending_member) {
                true => self.activate_members(&channel),
                false => self.members.request_lists(&mut self.requests, &self.rules),
            }
        }
        if let Some((code, reason)) = effects.close_with {
            return self.close_with(key, code, &reason);
        }
        match effects.close {
            _ if full => {
                self.refuse(key, DisconnectCode::Slow, Cause::Slow, slow_consumers::BACKLOG_FULL)
            }
            Some(code) => self.close(key, code, &effects.close_reason),
            None if effects.connected => self.handle_connected(key),
            None if is_drained => self.migrate(key, DisconnectCode::Shutdown),
            None => {}
        }
    }
}
