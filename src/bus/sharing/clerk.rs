//! The task that publishes the messages of processes to channels, and subscribes to channels for processes.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use super::{SharedNamespace, SharingDesk};
use crate::bus::switchboard::Receivers as _;
use crate::bus::{Bus, BusMessage, BusTopic};
use crate::delivery::event::{Ask, DeliveryBody, Event, Recover, Reply, Request, RequestId};
use crate::mailbox::ShardMessage;
use crate::protocol::channel::{Channel, ChannelOptions};
use crate::protocol::ids::ClientId;
use crate::protocol::message::Message;
use crate::protocol::payload::{self, Payload};
use crate::protocol::peer::Body;

/// The tag that names the protocol of the process that has published.
const VIA: &str = "via";
/// Publications that may wait for their answers. Each has at most `message_max` bytes.
const PUBLISHING_MAX: usize = 256;
/// How many replies and deliveries are taken out of the mailbox at once.
const BATCH: usize = 256;
/// The log tells of messages that weren't shared once in this time.
const LOG_EVERY: Duration = Duration::from_secs(60);
/// The number of all requests but subscriptions, whose numbers are higher.
const UNNUMBERED: u64 = 0;

/// A subscription to a channel.
#[derive(Clone, Copy, Debug)]
struct ChannelSeat {
    options: ChannelOptions,
    /// The number of its request.
    number: u64,
}

/// A subscription that its channel's owner hasn't answered yet.
#[derive(Debug)]
struct AwaitedSeat {
    channel: Channel,
    /// So many changes of subscribers don't wait for it.
    after: u64,
}

/// See the module.
pub(super) struct SharingClerk {
    bus: Bus,
    namespace: SharedNamespace,
    client: ClientId,
    seats: BTreeMap<Channel, ChannelSeat>,
    /// By the number of the request.
    awaited: BTreeMap<u64, AwaitedSeat>,
    number: u64,
    /// How many changes of subscribers it has taken from the desk.
    changes: u64,
    publishing: usize,
    logged: Option<Instant>,
}

impl SharingClerk {
    pub(super) fn new(bus: Bus, namespace: SharedNamespace) -> Self {
        let (client, seats, awaited) = (ClientId(rand::random()), BTreeMap::new(), BTreeMap::new());
        Self {
            bus,
            namespace,
            client,
            seats,
            awaited,
            number: UNNUMBERED,
            changes: 0,
            publishing: 0,
            logged: None,
        }
    }

    /// Runs until the cores end.
    pub(super) async fn run(mut self, due: Arc<Notify>) {
        let mut messages = Vec::with_capacity(BATCH);
        loop {
            tokio::select! {
                () = due.notified() => {}
                taken = self.namespace.mailbox.recv_many(&mut messages, BATCH) => if taken == 0 {
                    return;
                },
            }
            // Before the deliveries, because some of them may come from behind the gap.
            if self.namespace.mailbox.take_overflowed() {
                self.publishing = 0;
                for channel in self.seats.keys().cloned().collect::<Vec<_>>() {
                    self.lose(&channel).await;
                }
            }
            for message in messages.drain(..) {
                self.handle(message).await;
            }
            self.follow_subscribers().await;
            while self.publishing < PUBLISHING_MAX
                && let Some(message) = self.at_desk(SharingDesk::next_message).flatten()
            {
                self.publish(&message).await;
            }
        }
    }

    async fn handle(&mut self, message: ShardMessage) {
        match message {
            ShardMessage::Reply { number: UNNUMBERED, reply } => {
                self.publishing = self.publishing.saturating_sub(1);
                if let Reply::Failed(code) = reply {
                    // Those behind it would hold their publishers up for as long as the fault lasts.
                    let waiting =
                        self.at_desk(|desk| std::iter::from_fn(|| desk.next_message()).count());
                    let why = format!("the channel's owner didn't take it: {code:?}");
                    self.note_unshared(1 + waiting.unwrap_or(0) as u64, &why);
                }
            }
            ShardMessage::Reply { number, reply } => {
                if let (Some(awaited), Reply::Failed(_)) = (self.awaited.remove(&number), reply) {
                    self.lose(&awaited.channel).await;
                }
            }
            ShardMessage::Deliver(delivery) => match &delivery.body {
                DeliveryBody::Publication { message, .. } => {
                    self.deliver(&delivery.channel, message)
                }
                DeliveryBody::Lost => self.lose(&delivery.channel).await,
                _ => {}
            },
            // Only connections of users are asked for it.
            ShardMessage::Echo { .. } => {}
        }
    }

    /// Hands a publication to the processes of this node that have subscribed to its channel.
    fn deliver(&self, channel: &Channel, publication: &Message) {
        let (name, via) = (channel.as_str().as_bytes(), publication.tags.get(VIA));
        let mut data = Vec::new();
        payload::write_published(&mut data, &publication.data);
        for shared in self.namespace.spaces.iter().filter(|it| via.is_none_or(|via| via != it.via))
        {
            let topic = BusTopic::name(shared.space, name);
            if self.bus.state().board.subscribers_here(topic).next().is_none() {
                continue;
            }
            let message = (shared.payload_of)(name, &data).and_then(|payload| {
                BusMessage::new(shared.space, name, &payload, &self.bus.0.memory).ok()
            });
            let state = &mut *self.bus.state();
            for key in state.board.subscribers_here(topic) {
                match &message {
                    Some(message) => state.inboxes.deliver(key, message, None),
                    None => state.inboxes.miss(key),
                }
            }
        }
    }

    /// Cuts off the processes that have subscribed to a channel, because they may have missed publications.
    async fn lose(&mut self, channel: &Channel) {
        for shared in self.namespace.spaces {
            let (topic, state) =
                (BusTopic::name(shared.space, channel.as_str().as_bytes()), &mut *self.bus.state());
            state.board.subscribers_here(topic).for_each(|key| state.inboxes.miss(key));
        }
        self.unsubscribe(channel).await;
    }

    async fn follow_subscribers(&mut self) {
        let taken = self.at_desk(|desk| (std::mem::take(&mut desk.changed), desk.changes));
        let Some((names, changes)) = taken else { return };
        for name in names {
            let Some(channel) = channel_named(&name) else { continue };
            let is_wanted = self.namespace.spaces.iter().any(|shared| {
                self.bus
                    .state()
                    .board
                    .subscribers_here(BusTopic::name(shared.space, &name))
                    .next()
                    .is_some()
            });
            match is_wanted {
                true => self.subscribe(channel).await,
                false => self.unsubscribe(&channel).await,
            }
        }
        self.changes = changes;
        let followed = self.awaited.values().next().map_or(changes, |oldest| oldest.after);
        self.at_desk(|desk| {
            desk.followed.send_if_modified(|it| std::mem::replace(it, followed) != followed)
        });
    }

    async fn subscribe(&mut self, channel: Channel) {
        let rules = (self.namespace.rules)(&channel).filter(|_| !self.seats.contains_key(&channel));
        let Some((options, _)) = rules else { return };
        self.number += 1;
        self.seats.insert(channel.clone(), ChannelSeat { options, number: self.number });
        self.awaited
            .insert(self.number, AwaitedSeat { channel: channel.clone(), after: self.changes });
        let ask = Ask::Subscribe { client: self.client, info: None, recover: Recover::No };
        self.ask(self.number, channel, options, ask).await;
    }

    async fn unsubscribe(&mut self, channel: &Channel) {
        if let Some(ChannelSeat { options, number }) = self.seats.remove(channel) {
            self.awaited.remove(&number);
            self.ask(number, channel.clone(), options, Ask::Unsubscribe { client: self.client })
                .await;
        }
    }

    async fn publish(&mut self, message: &BusMessage) {
        match self.request_for(message) {
            Ok(Request { channel, options, ask, .. }) => {
                self.publishing += 1;
                self.ask(UNNUMBERED, channel, options, ask).await;
            }
            Err(why) => self.note_unshared(1, &why),
        }
    }

    /// The request that publishes a message, or why there is none.
    fn request_for(&self, message: &BusMessage) -> Result<Request, String> {
        let channel = channel_named(message.name()).ok_or("its name is no name of a channel")?;
        let (options, bytes_max) =
            (self.namespace.rules)(&channel).ok_or("its namespace is gone")?;
        let shared = self.namespace.spaces.iter().find(|it| it.space == message.space());
        let found =
            shared.and_then(|shared| Some((shared.via, (shared.data_of)(message.payload())?)));
        let (via, data) = found.ok_or("its data is no string")?;
        if data.len() > bytes_max {
            return Err(format!("it has {} bytes, and `message_max` is {bytes_max}", data.len()));
        }
        let message = Arc::new(Message {
            data: Payload::Bytes(data).carried().map_err(|error| error.to_string())?,
            info: None,
            tags: [(VIA.to_owned(), via.to_owned())].into(),
            time_ms: (self.namespace.wall)().as_millis() as u64,
        });
        // The owner answers both, so no more is on its way than the cluster takes.
        let ask = match options.is_stream() {
            true => Ask::Operation(Body::Publish { message, key: None }),
            false => Ask::Fanout(message),
        };
        Ok(Request { id: self.request_id(UNNUMBERED), channel, options, ask })
    }

    async fn ask(&self, number: u64, channel: Channel, options: ChannelOptions, ask: Ask) {
        let request = Request { id: self.request_id(number), channel, options, ask };
        // If the cores are gone, the mailbox ends, and this task with it.
        let _gone = self.namespace.core.push(Event::Request(request)).await;
    }

    fn request_id(&self, number: u64) -> RequestId {
        RequestId { shard: self.namespace.shard, number }
    }

    fn note_unshared(&mut self, messages: u64, why: &str) {
        self.at_desk(|desk| desk.unshared += messages);
        if self.logged.is_none_or(|logged| logged.elapsed() >= LOG_EVERY) {
            self.logged = Some(Instant::now());
            tracing::warn!(namespace = self.namespace.name, why, "bus.not_shared");
        }
    }

    fn at_desk<T>(&self, work: impl FnOnce(&mut SharingDesk) -> T) -> Option<T> {
        self.bus.change(|state| state.desk.as_mut().map(work))
    }
}

fn channel_named(name: &[u8]) -> Option<Channel> {
    Channel::parse(str::from_utf8(name).ok()?).ok()
}
