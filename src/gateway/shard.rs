//! A shard: one task that serves a part of the connections, with the hub of their channels. It does all work
//! for them on one thread, and writes deliveries straight to their sockets. It never waits for a client or
//! for the cores.
use std::cell::RefCell;
use std::rc::{Rc, Weak};
use std::sync::Arc;

use tokio::time::MissedTickBehavior;

use crate::delivery::event::{Ask, Reply, ShardId};
use crate::mailbox::ShardMessage;
use crate::protocol::channel::ChannelOptions;
use crate::protocol::codes::Disconnect;
use crate::protocol::message::Publication;

use super::connection::ConnectionKey;
use super::deflate;
use super::loads::Load;
use super::reads::LongReads;
use super::refusals::Cause;
use super::rules::Rules;
use super::session::{Effects, Expects, Scene, Session};
use super::socket::{Socket, Transport};
use super::stats::GatewayStats;
use super::unfinished::Unfinished;
use super::unsent::Unsent;
use super::wheel::{TICK, Wheel};

mod choosy;
mod connections;
mod crowds;
mod deliver;
mod inquire;
mod lapses;
mod later;
mod leavers;
mod members;
mod newcomers;
mod orders;
mod outgoing;
mod post;
mod read;
mod requests;
mod slow;
mod subscriptions;
mod timers;
mod underway;
mod write;
mod write_queue;

use connections::Connections;
use lapses::Lapses;
use leavers::Leavers;
use members::{MemberLists, Newcomer};
pub(super) use orders::{Accepted, Arrival, ShardOrder, ShardSeed};
use post::Addressees;
use requests::CoreRequests;
use slow::Shedding;
use subscriptions::ShardSubscriptions;
pub(super) use write_queue::Listed;
use write_queue::WriteQueue;

/// Messages that a shard takes from its mailbox before it writes to sockets. Each connection gets its
/// share of them in one write.
const BATCH_LEN: usize = 256;
/// Accepted connections that may wait for one shard: about 10 ms of handshakes.
pub(super) const ACCEPT_QUEUE_LEN: usize = 1024;
/// Most that is read from a client at once: others wait for it. A frame that fits in is handled without a copy.
const READ_BUFFER_BYTES: usize = 256 * 1024 + 64;

/// Longer replies count as unsent before they are written, because one batch can bring many.
const LONG_REPLY_BYTES: usize = 64 * 1024;
/// See [`takes_long`].
const LONG_RECOVERY_BYTES: usize = 256 * 1024;

/// The connections of a shard, and all that it does for them. Each part decides for itself; the shard calls one after the
/// other.
pub(super) struct Shard<S> {
    /// This shard, for tasks that come back to it.
    me: WeakShard<S>,
    rules: Arc<Rules>,
    stats: Arc<GatewayStats>,
    load: Arc<Load>,
    connections: Connections<S>,
    subscriptions: ShardSubscriptions,
    members: MemberLists,
    requests: CoreRequests,
    addressees: Addressees,
    wheel: Wheel<ConnectionKey>,
    queue: WriteQueue,
    unsent: Unsent,
    unfinished: Unfinished,
    shedding: Shedding,
    lapses: Lapses,
    leavers: Leavers,
    read_buffer: Vec<u8>,
}

type SharedShard<S> = Rc<RefCell<Shard<S>>>;
type WeakShard<S> = Weak<RefCell<Shard<S>>>;

impl<T: Transport> ShardSeed<T> {
    /// Serves until told to stop. The calling thread must accept tasks that aren't `Send`.
    pub(super) async fn run(mut self) {
        let shard = Rc::new_cyclic(|me| RefCell::new(Shard::<T::Socket>::new(&self, me.clone())));
        let mut batch = Vec::with_capacity(BATCH_LEN);
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut gauge = self.load.gauge();
        let mut cores_gone = false;
        // Every arm is cancel-safe: nothing is taken from a source whose arm isn't chosen.
        loop {
            tokio::select! {
                taken = self.mailbox.recv_many(&mut batch, BATCH_LEN), if !cores_gone => {
                    cores_gone = taken == 0;
                    let overflowed = self.mailbox.take_overflowed();
                    shard.borrow_mut().handle_batch(&mut batch, overflowed);
                    while !batch.is_empty() {
                        tokio::task::yield_now().await;
                        shard.borrow_mut().handle_batch(&mut batch, false);
                    }
                }
                order = self.orders.recv() => match order {
                    Some(ShardOrder::Accept(accepted)) => shard.borrow_mut().accept(accepted),
                    Some(ShardOrder::Take(letter, receipt)) => {
                        shard.borrow_mut().take_letter(&letter, receipt);
                    }
                    Some(ShardOrder::Search(from, tell)) => {
                        // Nobody may wait any more.
                        let _gone = tell.send(shard.borrow().connections.laggards(from));
                    }
                    Some(ShardOrder::List(channel, tell)) => {
                        let shard = shard.borrow();
                        let subscribers = shard.subscriptions.hub.subscribers(&channel);
                        let _gone = tell.send(shard.connections.attendees(&channel, subscribers));
                    }
                    Some(ShardOrder::Follow(rules)) => shard.borrow_mut().follow(rules),
                    Some(ShardOrder::Drain(over)) => {
                        let shard = &mut *shard.borrow_mut();
                        shard.leavers.drain(shard.connections.places.len(), over);
                    }
                    Some(ShardOrder::Stop) | None => break,
                },
                _ = ticks.tick() => {
                    if let Some(gauge) = &mut gauge {
                        gauge.read(&self.load);
                    }
                    shard.borrow_mut().handle_tick();
                    if self.id == ShardId(0) {
                        self.rules.refusals.tell_rest();
                    }
                }
            }
        }
        shard.borrow_mut().stop();
    }
}

/// Whether a message brings a client many missed publications. Encoding them holds up the thread.
fn takes_long(message: &ShardMessage) -> bool {
    let ShardMessage::Reply { reply: Reply::Subscribed(missed), .. } = message else {
        return false;
    };
    missed.publications.iter().map(Publication::bytes).sum::<usize>() > LONG_RECOVERY_BYTES
}

impl<S: Socket> Shard<S> {
    fn new<T>(seed: &ShardSeed<T>, me: WeakShard<S>) -> Self {
        let ShardSeed { id, here, rules, stats, load, .. } = seed;
        rules.packs_from.into_iter().for_each(deflate::pack_from);
        Self {
            me,
            rules: rules.clone(),
            stats: stats.clone(),
            load: load.clone(),
            connections: Connections::new(),
            subscriptions: ShardSubscriptions::new(rules),
            members: MemberLists::new(&rules.memory),
            requests: CoreRequests::new(*id, seed.core.clone(), stats.clone()),
            addressees: Addressees::new(*id, *here),
            wheel: Wheel::default(),
            queue: WriteQueue::default(),
            unsent: Unsent::new(&rules.memory),
            unfinished: Unfinished::new(&rules.memory, load.shards),
            shedding: Shedding::default(),
            lapses: Lapses::new(),
            leavers: Leavers::new(seed.moves.clone()),
            read_buffer: vec![0; READ_BUFFER_BYTES],
        }
    }

    /// Goes by other rules. Clients keep their subscriptions; each further command is checked anew.
    fn follow(&mut self, rules: Arc<Rules>) {
        self.subscriptions.follow(&rules.channels);
        self.connections.follow(rules.reception.as_deref());
        rules.packs_from.into_iter().for_each(deflate::pack_from);
        self.rules = rules;
    }

    /// Handles the messages up to the first one that takes long. Other tasks should have their turn before the rest.
    #[cfg_attr(mutants, inline(never))] // `.ci/instructions` counts it
    fn handle_batch(&mut self, batch: &mut Vec<ShardMessage>, overflowed: bool) {
        if overflowed {
            self.overflowed();
            batch.clear();
        }
        let end = batch.iter().position(takes_long).map_or(batch.len(), |at| at + 1);
        for message in batch.drain(..end) {
            match message {
                ShardMessage::Reply { number, reply } => self.handle_reply(number, reply),
                ShardMessage::Deliver(delivery) => self.deliver(&delivery),
                // Tells the cores that the shard has handled everything that they sent before.
                ShardMessage::Echo { channel, of } => {
                    self.requests.tell(channel, ChannelOptions::default(), Ask::Echo { of });
                }
            }
        }
        self.tell_lapsed();
        self.write_batch();
    }

    fn handle_reply(&mut self, number: u64, reply: Reply) {
        let Some((key, mut expects)) = self.requests.expected.remove(&number) else {
            return self.handle_members(number, &reply);
        };
        let long = LongReads::concern(&expects);
        let unsent = if long { self.connections.answer_bytes(key) } else { 0 };
        let mut took = None;
        self.session(key, |session, scene, effects| {
            if let Expects::Publish { since_us, span, .. } = &mut expects {
                took = Some(scene.unix_us.saturating_sub(*since_us));
                let failed = matches!(reply, Reply::Failed(_));
                span.take().into_iter().for_each(|span| span.end(failed));
            }
            session.handle_reply(expects, reply, scene, effects);
        });
        took.into_iter().for_each(|us| self.requests.published.note(us));
        if long {
            let bytes = self.connections.answer_bytes(key).saturating_sub(unsent);
            let connection = self.connections.get_mut(key);
            if let Some(reads) = connection.and_then(|connection| connection.reads.as_mut()) {
                reads.answered(bytes);
            }
            self.read_on(key);
        }
        self.go_on(key);
    }

    /// Closes all connections, because the mailbox lost messages and nobody knows which. The clients recover
    /// from their positions.
    fn overflowed(&mut self) {
        self.stats.overflows.add(1);
        let connections = self.connections.places.len();
        tracing::warn!(shard = self.requests.shard.0, connections, "shard.overflow");
        self.requests.expected.clear();
        self.members.asked.clear();
        self.lapses.waiting.clear();
        for key in self.connections.keys(|_| true) {
            self.close(key, Disconnect::InsufficientState, "");
        }
    }

    /// Calls a session and does the work that it leaves. A connection that is closing isn't called.
    fn session(
        &mut self,
        key: ConnectionKey,
        call: impl FnOnce(&mut Session, Scene<'_>, &mut Effects),
    ) {
        let rules = self.rules.clone();
        let scene = rules.scene();
        if let Some(connection) = self.connections.open(key) {
            let mut effects = Effects::of(connection);
            call(&mut connection.session, scene, &mut effects);
            self.carry_out(key, effects, scene);
        }
    }

    /// Does the work that a session has left.
    fn carry_out(&mut self, key: ConnectionKey, mut effects: Effects, scene: Scene<'_>) {
        let Some(connection) = self.connections.get_mut(key) else { return };
        while !effects.asks.is_empty() {
            for asked in std::mem::take(&mut effects.asks) {
                self.requests.ask(connection, asked, scene, &mut effects);
            }
        }
        let mut newcomers = Vec::new();
        for channel in &effects.left {
            if let Some(bookmark) = &mut connection.session.bookmark {
                bookmark.end(channel);
            }
            self.subscriptions.end(key.index, channel);
            self.members.end(key.index, channel);
        }
        for joined in effects.joined {
            let dialect = connection.session.dialect.as_ref();
            if dialect.is_some_and(|dialect| dialect.has_members(&joined.channel)) {
                newcomers.push(Newcomer {
                    key,
                    joined,
                    behind: std::mem::take(&mut effects.replies),
                });
            } else {
                self.subscriptions.begin(key.index, connection.wire, joined);
            }
        }
        let answered = connection.leaving.is_some() && connection.is_idle();
        let mut full = false;
        if !effects.replies.is_empty() {
            full = connection.try_push_replies(&effects.replies, effects.ends).is_err();
            self.queue.push(connection);
            if effects.replies.len() > LONG_REPLY_BYTES {
                self.unsent.count(&mut connection.backlog);
            }
        }
        if effects.pong && !connection.closing {
            // A pong that nobody asked for means nothing, but it counts as a command.
            connection.due.pong = 0;
        }
        if effects.unready {
            connection.set_retry(self.wheel.now());
        }
        if effects.unready || effects.ends_anew {
            connection.arm(&mut self.wheel, &self.rules);
        }
        for inquiry in effects.inquiries {
            self.inquire(key, inquiry);
        }
        for newcomer in newcomers {
            let channel = newcomer.joined.channel.clone();
            match self.members.enter(newcomer, self.wheel.now()) {
                true => self.admit(&channel, Vec::new()),
                false => self.members.ask(&mut self.requests, &self.rules),
            }
        }
        if let Some((code, reason)) = effects.close_with {
            return self.close_with(key, code, &reason);
        }
        match effects.close {
            _ if full => self.refuse(key, Disconnect::Slow, Cause::Slow, slow::TOO_MUCH_WAITS),
            Some(code) => self.close(key, code, &effects.why),
            None if effects.connected => self.handle_connected(key),
            None if answered => self.close(key, Disconnect::Shutdown, ""),
            None => {}
        }
    }
}
