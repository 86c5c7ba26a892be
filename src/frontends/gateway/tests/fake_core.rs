//! A minimal fake of one node's state machines: it keeps streams in a map and replies immediately.
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use tokio::sync::mpsc;

use orbweb_client::mailbox::{ShardMessage, ShardSender, SharedDelivery};
use orbweb_delivery::event::{
    Delivery, DeliveryBody, Event, HistoryQuery, Recover, RemoteRequestId, Reply, Request,
    RequestKind, ShardId,
};
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::ids::{ClientId, Epoch, Incarnation, Position, StreamEpoch};
use orbweb_protocol::message::{ClientInfo, Message, Publication, READ_LEN_MAX};
use orbweb_protocol::peer::{
    Attribute, ConnectionAction, ConnectionSelector, OperationBody, Query, Replay, Response,
    Subscribed,
};
use orbweb_protocol::user::{RecordState, Status, TokenRevocation, UserChange, UserState};

/// The size in bytes of the connection info of a client on another node.
pub(crate) const PRESENCE_INFO_BYTES: usize = 4_000;

/// A handle to the fake state machines.
#[derive(Clone)]
pub(crate) struct FakeCore(Arc<Mutex<State>>);

struct State {
    shards: Vec<ShardSender>,
    channels: HashMap<Channel, ChannelState>,
    subscribe_error: Option<ErrorCode>,
    /// Requests for this channel get no reply until [`FakeCore::resume`] is called.
    stalled_channel: Option<Channel>,
    stalled_requests: Vec<Request>,
    /// The subscriptions in each user's record, by inbox.
    subscriptions: HashMap<Channel, Vec<Channel>>,
    /// Where the subscriptions in records began, by channel.
    starts: BTreeMap<Channel, Position>,
    /// The offset up to which each inbox was received.
    received: HashMap<Channel, u64>,
    /// Whether the state of a user has the attributes.
    pushes_attributes: bool,
    /// Each user's revoked tokens, by inbox.
    revoked: HashMap<Channel, Vec<TokenRevocation>>,
    /// How long ago the revocations of all users were lost, if they were.
    loss_age_ms: Option<u64>,
    /// Receives the shards' responses to a control command.
    control_tx: Option<mpsc::UnboundedSender<Vec<Bytes>>>,
    attributes: BTreeMap<Arc<str>, Bytes>,
}

struct ChannelState {
    epoch: StreamEpoch,
    /// Whether the next publication is the first of a new epoch.
    epoch_changed: bool,
    /// Whether the next publication includes its epoch.
    include_epoch: bool,
    publications: Vec<Publication>,
    /// The offset up to which reads return nothing.
    expired: u64,
    subscribers: BTreeMap<ClientId, (ShardId, Option<ClientInfo>)>,
}

impl Default for ChannelState {
    fn default() -> Self {
        let epoch = Epoch { term: 1, owner: Incarnation(7) };
        Self {
            epoch: StreamEpoch { epoch, index: 1 },
            epoch_changed: false,
            include_epoch: false,
            publications: Vec::new(),
            expired: 0,
            subscribers: BTreeMap::new(),
        }
    }
}

impl ChannelState {
    fn last_position(&self) -> Position {
        Position { epoch: self.epoch, offset: self.publications.len() as u64 }
    }
}

impl FakeCore {
    pub(crate) fn spawn(shards: Vec<ShardSender>, mut events: mpsc::Receiver<Event>) -> Self {
        let state = State {
            shards,
            channels: HashMap::new(),
            subscribe_error: None,
            stalled_channel: None,
            stalled_requests: Vec::new(),
            subscriptions: HashMap::new(),
            starts: BTreeMap::new(),
            received: HashMap::new(),
            pushes_attributes: false,
            revoked: HashMap::new(),
            loss_age_ms: None,
            control_tx: None,
            attributes: BTreeMap::new(),
        };
        let fake = Self(Arc::new(Mutex::new(state)));
        let handle = fake.clone();
        tokio::spawn(async move {
            while let Some(event) = events.recv().await {
                if let Event::Request(request) = event {
                    fake.state().handle(request);
                }
            }
        });
        handle
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no test panics with the lock held")
    }

    /// Publishes as the server API would. `has_history` says whether the channel has a stream.
    pub(crate) fn publish(&self, channel: &str, data: &'static str, has_history: bool) {
        let channel = Channel::parse(channel).expect("a channel");
        let message = Message { data: data.as_bytes().into(), ..Message::default() };
        self.state().publish(&channel, Arc::new(message), has_history);
    }

    /// Publishes to a channel with a history, with one tag.
    pub(crate) fn publish_tagged(&self, channel: &str, data: &'static str, tag: &str, value: &str) {
        let channel = Channel::parse(channel).expect("a channel");
        let tags = [(tag.to_owned(), value.to_owned())].into();
        let message = Message { data: data.as_bytes().into(), tags, ..Message::default() };
        self.state().publish(&channel, Arc::new(message), true);
    }

    /// Adds a client of another node to a channel's presence. If `notify` is set, subscribers get a join event.
    pub(crate) fn add_presence(&self, channel: &str, user: &str, client: u128, notify: bool) {
        let channel = Channel::parse(channel).expect("a channel");
        let conn_info = format!("\"{}\"", "x".repeat(PRESENCE_INFO_BYTES)).into();
        let (user, client) = (user.into(), ClientId(client));
        let info = ClientInfo { user, client, conn_info, chan_info: Bytes::new() };
        let mut state = self.state();
        let channel_state = state.channels.entry(channel.clone()).or_default();
        channel_state.subscribers.insert(client, (ShardId(0), Some(info.clone())));
        if notify {
            state.deliver(&channel, DeliveryBody::Join(info));
        }
    }

    /// Removes such a client, and notifies the subscribers.
    pub(crate) fn remove_presence(&self, channel: &str, client: u128) {
        let channel = Channel::parse(channel).expect("a channel");
        let mut state = self.state();
        let removed = state
            .channels
            .entry(channel.clone())
            .or_default()
            .subscribers
            .remove(&ClientId(client));
        let info = removed.and_then(|(_, info)| info).expect("the client is present");
        state.deliver(&channel, DeliveryBody::Leave(info));
    }

    /// Records the current position of a channel as the start of its stored subscriptions.
    pub(crate) fn store_start(&self, channel: &str) {
        let channel = Channel::parse(channel).expect("a channel");
        let mut state = self.state();
        let position = state.channels.entry(channel.clone()).or_default().last_position();
        state.starts.insert(channel, position);
    }

    /// Sets an attribute of all users, and pushes the attributes from now on.
    pub(crate) fn push_attribute(&self, user: &str, key: &str, value: &'static str) {
        let mut state = self.state();
        state.pushes_attributes = true;
        state.attributes.insert(key.into(), value.into());
        state.deliver_record(&Channel::inbox(user).expect("a user"));
    }

    /// The offset up to which a connection has confirmed a user's inbox.
    pub(crate) fn received(&self, user: &str) -> u64 {
        self.state()
            .received
            .get(&Channel::inbox(user).expect("a user"))
            .copied()
            .unwrap_or_default()
    }

    /// Drops the publications of a channel up to an offset, as its TTL does.
    pub(crate) fn expire(&self, channel: &str, up_to: u64) {
        let channel = Channel::parse(channel).expect("a channel");
        self.state().channels.entry(channel).or_default().expired = up_to;
    }

    /// Sets the subscriptions in a user's record.
    pub(crate) fn set_subscriptions(&self, user: &str, channels: &[&str]) {
        let channels = channels.iter().map(|name| Channel::parse(name).expect("a channel"));
        let channels: Vec<Channel> = channels.collect();
        let inbox = Channel::inbox(user).expect("a user");
        let mut state = self.state();
        state.subscriptions.insert(inbox.clone(), channels);
        state.deliver_record(&inbox);
    }

    /// Reports from now on that revocations were lost this long ago.
    pub(crate) fn lose_revocations(&self, age_ms: u64) {
        self.state().loss_age_ms = Some(age_ms);
    }

    /// Sets a user's revoked tokens.
    pub(crate) fn revoke(&self, user: &str, revoked: Vec<TokenRevocation>) {
        let inbox = Channel::inbox(user).expect("a user");
        let mut state = self.state();
        state.revoked.insert(inbox.clone(), revoked);
        state.deliver_record(&inbox);
    }

    /// Executes a control command on a user's connections, and returns the responses of all shards.
    pub(crate) async fn control(
        &self,
        user: &str,
        selection: ConnectionSelector,
        action: ConnectionAction,
    ) -> Vec<Bytes> {
        let inbox = Channel::inbox(user).expect("a user");
        let (control_tx, mut control_rx) = mpsc::unbounded_channel();
        let shards = {
            let mut state = self.state();
            state.control_tx = Some(control_tx);
            let id = RemoteRequestId { node: Incarnation(1), number: 1 };
            state.deliver(&inbox, DeliveryBody::Control { remote_id: id, selection, action });
            state.shards.len()
        };
        let mut connections = Vec::new();
        for _ in 0..shards {
            connections.extend(control_rx.recv().await.expect("each shard responds"));
        }
        connections
    }

    /// Gives the next publication a new epoch.
    pub(crate) fn bump_epoch(&self, channel: &str) {
        let channel = Channel::parse(channel).expect("a channel");
        let mut state = self.state();
        let channel_state = state.channels.entry(channel).or_default();
        channel_state.epoch.epoch.term += 1;
        channel_state.epoch_changed = true;
    }

    /// Gives a channel a new owner that has none of its stream.
    pub(crate) fn replace_owner(&self, channel: &str) {
        let channel = Channel::parse(channel).expect("a channel");
        let mut channel_state = ChannelState::default();
        channel_state.epoch.epoch.owner = Incarnation(8);
        self.state().channels.insert(channel, channel_state);
    }

    /// Notifies all subscribers that they have reached this offset, without a publication.
    pub(crate) fn advance_to(&self, channel: &str, offset: u64) {
        let channel = Channel::parse(channel).expect("a channel");
        let mut state = self.state();
        let channel_state = state.channels.entry(channel.clone()).or_default();
        channel_state.include_epoch = true;
        let epoch = channel_state.epoch;
        let position = Position { epoch, offset };
        state.deliver(&channel, DeliveryBody::PositionAdvanced { position, last_delivered: None });
    }

    /// Ends a catch-up: the stream continues with a publication that the subscribers have seen on another branch.
    pub(crate) fn skip_publication(&self, channel: &str) {
        let channel = Channel::parse(channel).expect("a channel");
        let mut state = self.state();
        let stream = state.channels.entry(channel.clone()).or_default();
        let last = stream.last_position();

        let skipped =
            Publication { epoch: last.epoch, offset: last.offset + 1, message: Arc::default() };
        let position = skipped.position();
        stream.publications.push(skipped);
        let body = DeliveryBody::PositionAdvanced { position, last_delivered: Some(last) };
        state.deliver(&channel, body);
    }

    /// Notifies the subscribers that the channel's stream can't be continued from their positions.
    pub(crate) fn lose_stream(&self, channel: &str) {
        let channel = Channel::parse(channel).expect("a channel");
        self.state().deliver(&channel, DeliveryBody::StreamLost);
    }

    /// Makes all further subscribe requests fail with this error.
    pub(crate) fn refuse_subscribes(&self, code: Option<ErrorCode>) {
        self.state().subscribe_error = code;
    }

    /// Holds back all requests for a channel until [`FakeCore::resume`] is called.
    pub(crate) fn stall(&self, channel: &str) {
        self.state().stalled_channel = Channel::parse(channel).ok();
    }

    /// Handles the requests that [`FakeCore::stall`] has held back.
    pub(crate) fn resume(&self) {
        let mut state = self.state();
        state.stalled_channel = None;
        for request in std::mem::take(&mut state.stalled_requests) {
            state.handle(request);
        }
    }

    /// How many requests wait for [`FakeCore::resume`].
    pub(crate) fn stalled_count(&self) -> usize {
        self.state().stalled_requests.len()
    }

    /// The number of publications in a channel's stream.
    pub(crate) fn published(&self, channel: &str) -> usize {
        let channel = Channel::parse(channel).expect("a channel");
        self.state()
            .channels
            .get(&channel)
            .map_or(0, |channel_state| channel_state.publications.len())
    }

    pub(crate) fn subscribers(&self, channel: &str) -> usize {
        let channel = Channel::parse(channel).expect("a channel");
        self.state()
            .channels
            .get(&channel)
            .map_or(0, |channel_state| channel_state.subscribers.len())
    }
}

impl State {
    fn handle(&mut self, request: Request) {
        if self.stalled_channel.as_ref() == Some(&request.channel) {
            return self.stalled_requests.push(request);
        }
        let reply = self.reply_to(&request);
        if let Some(reply) = reply {
            let message = ShardMessage::Reply { number: request.id.number, reply };
            self.shards[usize::from(request.id.shard.0)].push(message);
        }
        // The join follows the reply, so that the new subscriber sees its own join.
        if let RequestKind::Subscribe { info: Some(info), .. } = request.kind
            && request.options.join_leave
        {
            self.deliver(&request.channel, DeliveryBody::Join(info));
        }
    }

    fn reply_to(&mut self, request: &Request) -> Option<Reply> {
        let Request { id, channel, options, kind } = request;
        let has_history = options.is_stream();
        let subscribe_error = self.subscribe_error;
        let channel_state = self.channels.entry(channel.clone()).or_default();
        match kind {
            RequestKind::Subscribe { .. } if subscribe_error.is_some() => {
                subscribe_error.map(Reply::Failed)
            }
            RequestKind::Subscribe { client, info, recover } => {
                channel_state.subscribers.insert(*client, (id.shard, info.clone()));
                let received = self.received.get(channel).copied().unwrap_or_default();
                let subscribed = start(channel_state, *recover, received);
                let position = has_history.then(|| channel_state.last_position());
                Some(Reply::Subscribed(Subscribed {
                    position,
                    user: self.user_state(channel),
                    ..subscribed
                }))
            }
            RequestKind::Unsubscribe { client } => {
                let info = channel_state.subscribers.remove(client).and_then(|(_, info)| info);
                if let Some(info) = info.filter(|_| options.join_leave) {
                    self.deliver(channel, DeliveryBody::Leave(info));
                }
                None
            }
            RequestKind::Operation(OperationBody::Publish { message, .. }) => {
                let position = self.publish(channel, message.clone(), has_history);
                Some(Reply::Published { position, copies: u8::from(position.is_some()) })
            }
            RequestKind::OperationWithTimeout(..) | RequestKind::ReadWithTimeout(..) => {
                unreachable!("only the store sets timeouts")
            }
            RequestKind::Fanout(message) => {
                self.publish(channel, message.clone(), false);
                Some(Reply::Published { position: None, copies: 0 })
            }
            RequestKind::Read(Query::History(history)) => {
                Some(history_reply(channel_state, history, options))
            }
            RequestKind::Read(Query::Received(position)) => {
                self.received.insert(channel.clone(), position.offset);
                Some(Reply::Read(Response::Accepted.into()))
            }
            RequestKind::Read(Query::Presence) => {
                let infos = channel_state.subscribers.values().filter_map(|(_, info)| info.clone());
                Some(Reply::Read(Response::Presence(infos.collect()).into()))
            }
            RequestKind::Read(Query::PresenceStats) => {
                let clients = channel_state.subscribers.len() as u64;
                Some(Reply::Read(Response::PresenceStats { clients, users: clients }.into()))
            }
            RequestKind::Operation(OperationBody::ClientAttribute(UserChange::Set {
                key,
                value,
            })) => {
                self.attributes.insert(key.clone(), value.clone());
                Some(Reply::Changed { copies: 2 })
            }
            RequestKind::Operation(OperationBody::ClientAttribute(UserChange::Delete { key })) => {
                self.attributes.remove(key);
                Some(Reply::Changed { copies: 2 })
            }
            RequestKind::Operation(
                OperationBody::User(other) | OperationBody::ClientAttribute(other),
            ) => {
                panic!("clients never request {other:?}")
            }
            RequestKind::Barrier { .. } => None,
            RequestKind::ControlDone { connections, .. } => {
                let control_tx = self.control_tx.as_ref().expect("a control command");
                control_tx.send(connections.clone()).expect("a test that waits");
                None
            }
            RequestKind::Read(Query::Attributes(key)) => {
                let all = self.attributes.iter();
                let matching =
                    all.filter(|(other, _)| key.as_ref().is_none_or(|key| key == *other));
                let matching =
                    matching.map(|(k, v)| Attribute { key: k.clone(), value: v.clone() });
                Some(Reply::Read(Response::Attributes(matching.collect()).into()))
            }
            RequestKind::Read(_)
            | RequestKind::Operation(
                OperationBody::PublishTransient { .. }
                | OperationBody::RemoveHistory
                | OperationBody::Restore(_)
                | OperationBody::Values(_),
            )
            | RequestKind::AwaitApplied(_)
            | RequestKind::Control(_) => {
                panic!("only the server API sends this request")
            }
        }
    }

    fn publish(
        &mut self,
        channel: &Channel,
        message: Arc<Message>,
        has_history: bool,
    ) -> Option<Position> {
        let channel_state = self.channels.entry(channel.clone()).or_default();
        let mut new_epoch_after = None;
        let mut position = None;
        if has_history {
            let epoch_changed = std::mem::take(&mut channel_state.epoch_changed);
            let mut old = channel_state.last_position();
            if epoch_changed {
                old.epoch.epoch.term -= 1;
                // The losing branch of the fork had more publications.
                old.offset += 5;
            }
            new_epoch_after = epoch_changed.then_some(old);
            let (epoch, offset) =
                (channel_state.epoch, channel_state.publications.len() as u64 + 1);
            channel_state.publications.push(Publication {
                epoch,
                offset,
                message: message.clone(),
            });
            position = Some(Position { epoch, offset });
        }
        let include_epoch = std::mem::take(&mut channel_state.include_epoch);
        let body = DeliveryBody::Publication { message, position, new_epoch_after, include_epoch };
        self.deliver(channel, body);
        position
    }

    fn user_state(&self, channel: &Channel) -> UserState {
        if channel.status_user().is_some() {
            return UserState::Status(Status::Offline(5_000));
        }
        let attributes = self
            .attributes
            .iter()
            .map(|(key, value)| Attribute { key: key.clone(), value: value.clone() });
        UserState::from(RecordState {
            channels: self.subscriptions.get(channel).cloned().unwrap_or_default(),
            revoked: self.revoked.get(channel).cloned().unwrap_or_default(),
            starts: self.starts.clone().into_iter().collect(),
            attributes: self.pushes_attributes.then(|| attributes.collect()),
            loss_age_ms: self.loss_age_ms,
        })
    }

    fn deliver_record(&mut self, inbox: &Channel) {
        self.deliver(inbox, DeliveryBody::Record(self.user_state(inbox)));
    }

    fn deliver(&mut self, channel: &Channel, body: DeliveryBody) {
        let delivery = Delivery { channel: channel.clone(), body };
        let deliveries = SharedDelivery::for_shards(delivery, self.shards.len());
        for (shard, delivery) in self.shards.iter().zip(deliveries) {
            shard.push(ShardMessage::Deliver(delivery));
        }
    }
}

/// The earlier publications of a new subscription. `received` is the offset up to which an inbox was received.
fn start(stream: &ChannelState, recover: Recover, received: u64) -> Subscribed {
    let last = stream.last_position().offset;
    let replay = |after: u64, is_complete| {
        let replay = Some(Replay { after: after.max(stream.expired), is_complete })
            .filter(|it| it.after < last);
        Subscribed { replay, ..Subscribed::default() }
    };
    let after = match recover {
        Recover::From(from) | Recover::Unread(Some(from)) | Recover::Again(Some(from))
            if from.epoch.epoch.owner == stream.epoch.epoch.owner
                && from.offset >= stream.expired =>
        {
            from.offset
        }
        Recover::Last if last > 0 => last - 1,
        Recover::Since(start) => return replay(start.offset, false),
        Recover::Unread(_) => return replay(received, false),
        _ => return Subscribed::default(),
    };
    if last.saturating_sub(after) > READ_LEN_MAX as u64 {
        return replay(after, true);
    }
    let publications = stream.publications.iter().skip(after as usize).cloned().collect();
    Subscribed { recovered: true, publications, ..Subscribed::default() }
}

fn history_reply(
    channel_state: &ChannelState,
    history: &HistoryQuery,
    options: &ChannelOptions,
) -> Reply {
    assert!(options.is_stream(), "history requested for a channel without a stream");
    let since = history.since.map_or(0, |since| since.offset);
    let mut publications = channel_state.publications[channel_state.expired as usize..].to_vec();
    if history.reverse {
        publications.reverse();
        publications.retain(|publication| since == 0 || publication.offset < since);
    } else {
        publications.retain(|publication| publication.offset > since);
    }
    publications.truncate(history.limit as usize);
    let mut bytes = 0;
    publications.retain(|publication| {
        bytes += publication.size_bytes();
        bytes <= history.bytes as usize
    });
    Reply::Read(Response::History { publications, position: channel_state.last_position() }.into())
}
