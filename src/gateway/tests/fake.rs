//! The cores of one node in their simplest form: streams in a map, and answers at once.
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use tokio::sync::mpsc;

use crate::delivery::event::{
    Ask, Delivery, DeliveryBody, Event, History, Recover, Reply, Request, ShardId,
};
use crate::mailbox::{Handed, ShardMessage, ShardSender};
use crate::protocol::channel::{Channel, ChannelOptions};
use crate::protocol::codes::ErrorCode;
use crate::protocol::ids::{ClientId, Epoch, Incarnation, Position, StreamEpoch};
use crate::protocol::message::{ClientInfo, Message, Publication};
use crate::protocol::peer::{Act, Answer, Attribute, Body, Query, Selection, Subscribed};
use crate::protocol::user::{Revoked, Status, UserChange, UserState};

/// Bytes that a client of another node tells of itself.
pub(crate) const PRESENT_INFO_BYTES: usize = 4_000;

/// A handle to the cores.
#[derive(Clone)]
pub(crate) struct FakeCore(Arc<Mutex<State>>);

struct State {
    shards: Vec<ShardSender>,
    channels: HashMap<Channel, Kept>,
    refused: Option<ErrorCode>,
    /// The cores don't answer requests for this channel before [`FakeCore::answer_late`].
    silent: Option<Channel>,
    unanswered: Vec<Request>,
    /// Channels that users are subscribed to, by inbox.
    recorded: HashMap<Channel, Vec<Channel>>,
    /// Tokens that users may not have, by inbox.
    revoked: HashMap<Channel, Vec<Revoked>>,
    /// Gets what the shards answer to an order.
    obeyed: Option<mpsc::UnboundedSender<Vec<Bytes>>>,
    attributes: BTreeMap<Arc<str>, Bytes>,
}

struct Kept {
    epoch: StreamEpoch,
    turned: bool,
    tells_epoch: bool,
    publications: Vec<Publication>,
    subscribers: BTreeMap<ClientId, (ShardId, Option<ClientInfo>)>,
}

impl Default for Kept {
    fn default() -> Self {
        let epoch = Epoch { term: 1, owner: Incarnation(7) };
        Self {
            epoch: StreamEpoch { epoch, index: 1 },
            turned: false,
            tells_epoch: false,
            publications: Vec::new(),
            subscribers: BTreeMap::new(),
        }
    }
}

impl Kept {
    fn top(&self) -> Position {
        Position { epoch: self.epoch, offset: self.publications.len() as u64 }
    }
}

impl FakeCore {
    pub(crate) fn spawn(shards: Vec<ShardSender>, mut events: mpsc::Receiver<Event>) -> Self {
        let state = State {
            shards,
            channels: HashMap::new(),
            refused: None,
            silent: None,
            unanswered: Vec::new(),
            recorded: HashMap::new(),
            revoked: HashMap::new(),
            obeyed: None,
            attributes: BTreeMap::new(),
        };
        let core = Self(Arc::new(Mutex::new(state)));
        let handle = core.clone();
        tokio::spawn(async move {
            while let Some(event) = events.recv().await {
                if let Event::Request(request) = event {
                    core.state().handle(request);
                }
            }
        });
        handle
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no test panics with the lock held")
    }

    /// Publishes as the server API would. `stream`: whether the channel keeps a history.
    pub(crate) fn publish(&self, channel: &str, data: &'static str, stream: bool) {
        let channel = Channel::parse(channel).expect("a channel");
        let message = Message { data: data.as_bytes().into(), ..Message::default() };
        self.state().publish(&channel, Arc::new(message), stream);
    }

    /// Publishes to a channel with a history, with one tag.
    pub(crate) fn publish_tagged(&self, channel: &str, data: &'static str, tag: (&str, &str)) {
        let channel = Channel::parse(channel).expect("a channel");
        let tags = [(tag.0.to_owned(), tag.1.to_owned())].into();
        let message = Message { data: data.as_bytes().into(), tags, ..Message::default() };
        self.state().publish(&channel, Arc::new(message), true);
    }

    /// Makes a client of another node present in a channel. `told`: subscribers hear that it joins.
    pub(crate) fn attend(&self, channel: &str, user: &str, client: u128, told: bool) {
        let channel = Channel::parse(channel).expect("a channel");
        let conn_info = format!("\"{}\"", "x".repeat(PRESENT_INFO_BYTES)).into();
        let (user, client) = (user.into(), ClientId(client));
        let info = ClientInfo { user, client, conn_info, chan_info: Bytes::new() };
        let mut state = self.state();
        let kept = state.channels.entry(channel.clone()).or_default();
        kept.subscribers.insert(client, (ShardId(0), Some(info.clone())));
        if told {
            state.deliver(&channel, DeliveryBody::Join(info));
        }
    }

    /// Forgets such a client without a word, as a new owner does whose predecessor has died with it.
    pub(crate) fn forget(&self, channel: &str, client: u128) {
        let channel = Channel::parse(channel).expect("a channel");
        self.state().channels.entry(channel).or_default().subscribers.remove(&ClientId(client));
    }

    /// Sets the channels that a user's record names.
    pub(crate) fn record(&self, user: &str, channels: &[&str]) {
        let channels = channels.iter().map(|name| Channel::parse(name).expect("a channel"));
        let channels: Vec<Channel> = channels.collect();
        let inbox = Channel::inbox(user).expect("a user");
        let mut state = self.state();
        state.recorded.insert(inbox.clone(), channels.clone());
        state.deliver(&inbox, DeliveryBody::Subscriptions(channels));
    }

    /// Sets the tokens that a user's connections may not have.
    pub(crate) fn revoke(&self, user: &str, revoked: Vec<Revoked>) {
        let inbox = Channel::inbox(user).expect("a user");
        let mut state = self.state();
        state.revoked.insert(inbox.clone(), revoked.clone());
        state.deliver(&inbox, DeliveryBody::Revoked(revoked));
    }

    /// Has an order carried out at connections of a user, and returns what all shards answer.
    pub(crate) async fn order(&self, user: &str, selection: Selection, act: Act) -> Vec<Bytes> {
        let inbox = Channel::inbox(user).expect("a user");
        let (obeyed, mut answers) = mpsc::unbounded_channel();
        let shards = {
            let mut state = self.state();
            state.obeyed = Some(obeyed);
            let of = (Incarnation(1), 1);
            state.deliver(&inbox, DeliveryBody::Order { of, selection, act });
            state.shards.len()
        };
        let mut connections = Vec::new();
        for _ in 0..shards {
            connections.extend(answers.recv().await.expect("each shard answers"));
        }
        connections
    }

    /// Gives the next publication a new epoch.
    pub(crate) fn turn(&self, channel: &str) {
        let channel = Channel::parse(channel).expect("a channel");
        let mut state = self.state();
        let kept = state.channels.entry(channel).or_default();
        kept.epoch.epoch.term += 1;
        kept.turned = true;
    }

    /// Gives a channel a new owner, which has nothing of its stream.
    pub(crate) fn replace_owner(&self, channel: &str) {
        let channel = Channel::parse(channel).expect("a channel");
        let mut kept = Kept::default();
        kept.epoch.epoch.owner = Incarnation(8);
        self.state().channels.insert(channel, kept);
    }

    /// Tells all subscribers that they have reached this offset, without a publication.
    pub(crate) fn reach(&self, channel: &str, offset: u64) {
        let channel = Channel::parse(channel).expect("a channel");
        let mut state = self.state();
        let kept = state.channels.entry(channel.clone()).or_default();
        kept.tells_epoch = true;
        let epoch = kept.epoch;
        state.deliver(&channel, DeliveryBody::Reached(Position { epoch, offset }));
    }

    pub(crate) fn lose(&self, channel: &str) {
        let channel = Channel::parse(channel).expect("a channel");
        self.state().deliver(&channel, DeliveryBody::Lost);
    }

    /// Answers all subscribe requests with this error from now on.
    pub(crate) fn refuse_subscribes(&self, code: Option<ErrorCode>) {
        self.state().refused = code;
    }

    pub(crate) fn be_silent(&self, channel: &str) {
        self.state().silent = Channel::parse(channel).ok();
    }

    pub(crate) fn answer_late(&self) {
        let mut state = self.state();
        state.silent = None;
        for request in std::mem::take(&mut state.unanswered) {
            state.handle(request);
        }
    }

    /// How many requests wait for [`FakeCore::answer_late`].
    pub(crate) fn unanswered(&self) -> usize {
        self.state().unanswered.len()
    }

    pub(crate) fn published(&self, channel: &str) -> usize {
        let channel = Channel::parse(channel).expect("a channel");
        self.state().channels.get(&channel).map_or(0, |kept| kept.publications.len())
    }

    pub(crate) fn subscribers(&self, channel: &str) -> usize {
        let channel = Channel::parse(channel).expect("a channel");
        self.state().channels.get(&channel).map_or(0, |kept| kept.subscribers.len())
    }
}

impl State {
    fn handle(&mut self, request: Request) {
        if self.silent.as_ref() == Some(&request.channel) {
            return self.unanswered.push(request);
        }
        let reply = self.answer(&request);
        if let Some(reply) = reply {
            let message = ShardMessage::Reply { number: request.id.number, reply };
            self.shards[usize::from(request.id.shard.0)].push(message);
        }
        // Joins follow the reply, so that the newcomer sees its own.
        if let Ask::Subscribe { info: Some(info), .. } = request.ask
            && request.options.join_leave
        {
            self.deliver(&request.channel, DeliveryBody::Join(info));
        }
    }

    fn answer(&mut self, request: &Request) -> Option<Reply> {
        let Request { id, channel, options, ask } = request;
        let stream = options.is_stream();
        let refused = self.refused;
        let kept = self.channels.entry(channel.clone()).or_default();
        match ask {
            Ask::Subscribe { .. } if refused.is_some() => refused.map(Reply::Failed),
            Ask::Subscribe { client, info, recover } => {
                kept.subscribers.insert(*client, (id.shard, info.clone()));
                let recorded = self.recorded.get(channel).cloned().unwrap_or_default();
                let user = match channel.status_user() {
                    Some(_) => UserState::Status(Status::Offline(5_000)),
                    None => match self.revoked.get(channel).cloned() {
                        Some(revoked) => UserState::Revoking { channels: recorded, revoked },
                        None => UserState::Subscriptions(recorded),
                    },
                };
                Some(subscribed(kept, *recover, stream, user))
            }
            Ask::Unsubscribe { client } => {
                let info = kept.subscribers.remove(client).and_then(|(_, info)| info);
                if let Some(info) = info.filter(|_| options.join_leave) {
                    self.deliver(channel, DeliveryBody::Leave(info));
                }
                None
            }
            Ask::Operation(Body::Publish { message, .. }) => {
                let position = self.publish(channel, message.clone(), stream);
                Some(Reply::Published { position, copies: u8::from(position.is_some()) })
            }
            Ask::Fanout(message) => {
                self.publish(channel, message.clone(), false);
                Some(Reply::Published { position: None, copies: 0 })
            }
            Ask::Read(Query::History(history)) => Some(read(kept, history, options)),
            Ask::Read(Query::Presence) => {
                let infos = kept.subscribers.values().filter_map(|(_, info)| info.clone());
                Some(Reply::Read(Answer::Presence(infos.collect()).into()))
            }
            Ask::Read(Query::PresenceStats) => {
                let clients = kept.subscribers.len() as u64;
                Some(Reply::Read(Answer::PresenceStats { clients, users: clients }.into()))
            }
            Ask::Operation(Body::User(UserChange::Set { key, value })) => {
                self.attributes.insert(key.clone(), value.clone());
                Some(Reply::Changed { copies: 2 })
            }
            Ask::Operation(Body::User(UserChange::Delete { key })) => {
                self.attributes.remove(key);
                Some(Reply::Changed { copies: 2 })
            }
            Ask::Operation(Body::User(other)) => panic!("clients never ask for {other:?}"),
            Ask::Echo { .. } => None,
            Ask::Obeyed { connections, .. } => {
                let answers = self.obeyed.as_ref().expect("an order");
                answers.send(connections.clone()).expect("a test that waits");
                None
            }
            Ask::Read(Query::Attributes(key)) => {
                let all = self.attributes.iter();
                let wanted = all.filter(|(other, _)| key.as_ref().is_none_or(|key| key == *other));
                let wanted = wanted.map(|(k, v)| Attribute { key: k.clone(), value: v.clone() });
                Some(Reply::Read(Answer::Attributes(wanted.collect()).into()))
            }
            Ask::Read(_)
            | Ask::Operation(Body::Show { .. } | Body::RemoveHistory | Body::Values(_))
            | Ask::Heed(_)
            | Ask::Order(_) => {
                panic!("only the API asks that")
            }
        }
    }

    fn publish(
        &mut self,
        channel: &Channel,
        message: Arc<Message>,
        stream: bool,
    ) -> Option<Position> {
        let kept = self.channels.entry(channel.clone()).or_default();
        let mut new_epoch_after = None;
        let mut position = None;
        if stream {
            let turned = std::mem::take(&mut kept.turned);
            let mut old = kept.top();
            if turned {
                old.epoch.epoch.term -= 1;
                // The line that is left had more publications.
                old.offset += 5;
            }
            new_epoch_after = turned.then_some(old);
            let (epoch, offset) = (kept.epoch, kept.publications.len() as u64 + 1);
            kept.publications.push(Publication { epoch, offset, message: message.clone() });
            position = Some(Position { epoch, offset });
        }
        let tells_epoch = std::mem::take(&mut kept.tells_epoch);
        let body = DeliveryBody::Publication { message, position, new_epoch_after, tells_epoch };
        self.deliver(channel, body);
        position
    }

    fn deliver(&mut self, channel: &Channel, body: DeliveryBody) {
        let delivery = Arc::new(Delivery { channel: channel.clone(), body });
        let handed = Handed::new(delivery, self.shards.len());
        for shard in &self.shards {
            shard.push(ShardMessage::Deliver(handed.clone()));
        }
    }
}

fn subscribed(kept: &Kept, recover: Recover, stream: bool, user: UserState) -> Reply {
    let position = stream.then(|| kept.top());
    let (recovered, publications) = match recover {
        Recover::From(from) if from.epoch.epoch.owner == kept.epoch.epoch.owner => {
            (true, kept.publications.iter().skip(from.offset as usize).cloned().collect())
        }
        _ => (false, Vec::new()),
    };
    Reply::Subscribed(Subscribed { position, recovered, publications, user })
}

fn read(kept: &Kept, history: &History, options: &ChannelOptions) -> Reply {
    assert!(options.is_stream(), "history asked of a channel without a stream");
    let since = history.since.map_or(0, |since| since.offset);
    let mut publications = kept.publications.clone();
    if history.reverse {
        publications.reverse();
        publications.retain(|publication| since == 0 || publication.offset < since);
    } else {
        publications.retain(|publication| publication.offset > since);
    }
    publications.truncate(history.limit as usize);
    let mut bytes = 0;
    publications.retain(|publication| {
        bytes += publication.bytes();
        bytes <= history.bytes as usize
    });
    Reply::Read(Answer::History { publications, position: kept.top() }.into())
}
