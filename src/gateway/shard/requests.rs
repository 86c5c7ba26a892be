//! A shard's requests to the cores on behalf of its clients. It never waits for the cores.
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use crate::delivery::event::{Ask, Event, Reply, Request, RequestId, ShardId};
use crate::durations::Durations;
use crate::gateway::connection::{Connection, ConnectionKey};
use crate::gateway::reads::LongReads;
use crate::gateway::refusals::Cause;
use crate::gateway::rules::Rules;
use crate::gateway::session::{Asked, Effects, Expects, Scene};
use crate::gateway::stats::GatewayStats;
use crate::mailbox::CoreSender;
use crate::protocol::channel::{Channel, ChannelOptions};
use crate::protocol::codes::ErrorCode;
use crate::protocol::peer::Query;

/// See the module.
#[derive(Debug)]
pub(super) struct CoreRequests {
    pub(super) shard: ShardId,
    core: CoreSender,
    stats: Arc<GatewayStats>,
    /// The requests that have no answer yet, by their numbers.
    pub(super) expected: HashMap<u64, (ConnectionKey, Expects)>,
    number: u64,
    /// Requests that the cores must get, and had no room for. While any wait, the shard asks nothing new, so
    /// there are no more than subscriptions.
    untold: VecDeque<Request>,
    /// How long publications of this shard's clients took until they were answered, since the last tick.
    pub(super) published: Durations,
}

impl CoreRequests {
    pub(super) fn new(shard: ShardId, core: CoreSender, stats: Arc<GatewayStats>) -> Self {
        Self {
            shard,
            core,
            stats,
            expected: HashMap::new(),
            number: 0,
            untold: VecDeque::new(),
            published: Durations::default(),
        }
    }

    /// Sends the cores a request that they must not miss, and don't answer.
    pub(super) fn tell(&mut self, channel: Channel, options: ChannelOptions, ask: Ask) {
        let id = RequestId { shard: self.shard, number: 0 };
        self.untold.push_back(Request { id, channel, options, ask });
        self.tell_rest();
    }

    pub(super) fn tell_rest(&mut self) {
        while let Some(request) = self.untold.front() {
            if self.core.try_push(Event::Request(request.clone())).is_err() {
                return;
            }
            self.untold.pop_front();
        }
    }

    /// Asks the cores something for a client. For a long answer, that may wait until the client has read earlier ones.
    pub(super) fn ask<S>(
        &mut self,
        connection: &mut Connection<S>,
        asked: Asked,
        scene: Scene<'_>,
        effects: &mut Effects,
    ) {
        if !asked.expects.as_ref().is_some_and(LongReads::concern) {
            return self.ask_now(connection, asked, scene, effects);
        }
        if connection.backlog.answer_bytes() == 0 || scene.rules.memory.has_room(0) {
            connection.reads.get_or_insert_default().push(asked);
            self.read_on(connection, scene, effects);
            self.stats.reads_delayed.add(u64::from(connection.waits_to_read()));
            return;
        }
        scene.rules.refusals.note(Cause::Memory, || {
            "a client asked for history or presence and hasn't read the last answers".to_owned()
        });
        if let Some(expects) = asked.expects {
            let refused = Reply::Failed(ErrorCode::NoMemory);
            connection.session.handle_reply(expects, refused, scene, effects);
        }
    }

    /// Asks for the long answers for which there is room now.
    pub(super) fn read_on<S>(
        &mut self,
        connection: &mut Connection<S>,
        scene: Scene<'_>,
        effects: &mut Effects,
    ) {
        while !connection.closing {
            let unsent = connection.backlog.answer_bytes();
            let next = connection.reads.as_mut().and_then(|reads| reads.next(unsent));
            let Some(asked) = next else { return };
            self.ask_now(connection, asked, scene, effects);
        }
    }

    /// Asks the cores something. Returns the number of their answer; `None` = they are busy.
    fn try_ask(&mut self, channel: Channel, options: ChannelOptions, ask: Ask) -> Option<u64> {
        self.tell_rest();
        let number = self.number + 1;
        let id = RequestId { shard: self.shard, number };
        let event = Event::Request(Request { id, channel, options, ask });
        let is_asked = self.untold.is_empty() && self.core.try_push(event).is_ok();
        is_asked.then(|| {
            self.number = number;
            number
        })
    }

    /// The same for something that the owner of a channel knows.
    pub(super) fn try_read(
        &mut self,
        channel: &Channel,
        query: Query,
        rules: &Rules,
    ) -> Option<u64> {
        self.try_ask(channel.clone(), rules.of(channel)?.options(), Ask::Read(query))
    }

    fn ask_now<S>(
        &mut self,
        connection: &mut Connection<S>,
        asked: Asked,
        scene: Scene<'_>,
        effects: &mut Effects,
    ) {
        let Asked { channel, options, ask, expects } = asked;
        let Some(expects) = expects else { return self.tell(channel, options, ask) };
        if let Some(number) = self.try_ask(channel, options, ask) {
            self.expected.insert(number, (connection.key, expects));
            return;
        }
        if let Some(reads) = connection.reads.as_mut().filter(|_| LongReads::concern(&expects)) {
            reads.answered(0);
        }
        let busy = Reply::Failed(ErrorCode::TooManyRequests);
        connection.session.handle_reply(expects, busy, scene, effects);
    }
}
