//! The bridge's worker task. It publishes bus messages to channels, and subscribes to channels on behalf of processes.
use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::Notify;

use super::{BridgeQueue, BridgedNamespace};
use crate::bus::router::LocalSubscribers as _;
use crate::bus::{Bus, BusMessage, BusTopic};
use crate::mailbox::ShardMessage;
use orbweb_delivery::event::{
    DeliveryBody, Event, Recover, Reply, Request, RequestId, RequestKind,
};
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::ids::ClientId;
use orbweb_protocol::message::Message;
use orbweb_protocol::payload::{self, Payload};
use orbweb_protocol::peer::OperationBody;
use orbweb_runtime::log::LogThrottle;

/// The tag that names the protocol of the publishing process.
const VIA_TAG: &str = "via";
/// Maximum number of unacknowledged publications. Each has at most `message_max` bytes.
const IN_FLIGHT_MAX: usize = 256;
/// Maximum number of replies and deliveries received from the mailbox at once.
const BATCH_SIZE: usize = 256;
/// The request number of all publish requests. Subscriptions have higher numbers.
const PUBLISH_REQUEST_NUMBER: u64 = 0;

/// A subscription to a channel.
#[derive(Clone, Copy, Debug)]
struct Subscription {
    options: ChannelOptions,
    /// The number of the subscribe request.
    request_number: u64,
}

/// A subscription that the channel's owner hasn't confirmed yet.
#[derive(Debug)]
struct PendingSubscription {
    channel: Channel,
    /// The number of earlier subscriber changes, which don't depend on this subscription.
    preceding_changes: u64,
}

/// The state of the worker task.
pub(super) struct BridgeWorker {
    bus: Bus,
    namespace: BridgedNamespace,
    client: ClientId,
    subscriptions: BTreeMap<Channel, Subscription>,
    /// Keyed by request number.
    pending: BTreeMap<u64, PendingSubscription>,
    last_request_number: u64,
    /// The number of subscriber changes taken from the queue.
    change_count: u64,
    in_flight: usize,
    log_throttle: LogThrottle<()>,
}

impl BridgeWorker {
    pub(super) fn new(bus: Bus, namespace: BridgedNamespace) -> Self {
        let (client, subscriptions, pending) =
            (ClientId(rand::random()), BTreeMap::new(), BTreeMap::new());
        Self {
            bus,
            namespace,
            client,
            subscriptions,
            pending,
            last_request_number: PUBLISH_REQUEST_NUMBER,
            change_count: 0,
            in_flight: 0,
            log_throttle: LogThrottle::default(),
        }
    }

    /// Runs until the state machines stop.
    pub(super) async fn run(mut self, wake: Arc<Notify>) {
        let mut messages = Vec::with_capacity(BATCH_SIZE);
        loop {
            tokio::select! {
                () = wake.notified() => {}
                received = self.namespace.mailbox.recv_many(&mut messages, BATCH_SIZE) => if received == 0 {
                    return;
                },
            }
            // Handle an overflow before the deliveries, because some of them may come after the gap.
            if self.namespace.mailbox.take_overflowed() {
                self.in_flight = 0;
                for channel in self.subscriptions.keys().cloned().collect::<Vec<_>>() {
                    self.handle_gap(&channel).await;
                }
            }
            for message in messages.drain(..) {
                self.handle(message).await;
            }
            self.apply_subscriber_changes().await;
            while self.in_flight < IN_FLIGHT_MAX
                && let Some(message) = self.with_queue(BridgeQueue::pop_message).flatten()
            {
                self.publish(&message).await;
            }
        }
    }

    async fn handle(&mut self, message: ShardMessage) {
        match message {
            ShardMessage::Reply { number: PUBLISH_REQUEST_NUMBER, reply } => {
                self.in_flight = self.in_flight.saturating_sub(1);
                if let Reply::Failed(code) = reply {
                    // Drop the queued messages, too. They would block their publishers for as long as the failure
                    // lasts.
                    let dropped = self
                        .with_queue(|bridge| std::iter::from_fn(|| bridge.pop_message()).count());
                    let reason = format!("the channel's owner didn't accept the message: {code:?}");
                    self.record_unshared(1 + dropped.unwrap_or(0) as u64, &reason);
                }
            }
            ShardMessage::Reply { number, reply } => {
                if let (Some(pending), Reply::Failed(_)) = (self.pending.remove(&number), reply) {
                    self.handle_gap(&pending.channel).await;
                }
            }
            ShardMessage::Deliver(delivery) => match &delivery.body {
                DeliveryBody::Publication { message, .. } => {
                    self.deliver(&delivery.channel, message)
                }
                DeliveryBody::StreamLost => self.handle_gap(&delivery.channel).await,
                _ => {}
            },
            // Only user connections receive barriers.
            ShardMessage::Barrier { .. } => {}
        }
    }

    /// Delivers a publication to the local processes that are subscribed to its channel.
    fn deliver(&self, channel: &Channel, publication: &Message) {
        let (name, via) = (channel.as_str().as_bytes(), publication.tags.get(VIA_TAG));
        let mut data = Vec::new();
        payload::write_original(&mut data, &publication.data);
        for shared in self.namespace.spaces.iter().filter(|it| via.is_none_or(|via| via != it.via))
        {
            let topic = BusTopic::name(shared.space, name);
            if self.bus.state().router.local_subscribers(topic).next().is_none() {
                continue;
            }
            let message = (shared.build_payload)(name, &data).and_then(|payload| {
                BusMessage::new(shared.space, name, &payload, &self.bus.0.memory).ok()
            });
            let state = &mut *self.bus.state();
            for key in state.router.local_subscribers(topic) {
                match &message {
                    Some(message) => state.queues.deliver(key, message, None),
                    None => state.queues.report_gap(key),
                }
            }
        }
    }

    /// Disconnects the processes that are subscribed to a channel, because they may have missed publications.
    async fn handle_gap(&mut self, channel: &Channel) {
        for shared in self.namespace.spaces {
            let (topic, state) =
                (BusTopic::name(shared.space, channel.as_str().as_bytes()), &mut *self.bus.state());
            for key in state.router.local_subscribers(topic) {
                state.queues.report_gap(key);
            }
        }
        self.unsubscribe(channel).await;
    }

    async fn apply_subscriber_changes(&mut self) {
        let drained = self
            .with_queue(|bridge| (std::mem::take(&mut bridge.changed_names), bridge.change_count));
        let Some((names, change_count)) = drained else { return };
        for name in names {
            let Some(channel) = parse_channel(&name) else { continue };
            let has_subscribers = self.namespace.spaces.iter().any(|shared| {
                self.bus
                    .state()
                    .router
                    .local_subscribers(BusTopic::name(shared.space, &name))
                    .next()
                    .is_some()
            });
            match has_subscribers {
                true => self.subscribe(channel).await,
                false => self.unsubscribe(&channel).await,
            }
        }
        self.change_count = change_count;
        let applied_changes =
            self.pending.values().next().map_or(change_count, |oldest| oldest.preceding_changes);
        self.with_queue(|bridge| {
            bridge
                .applied_changes
                .send_if_modified(|it| std::mem::replace(it, applied_changes) != applied_changes)
        });
    }

    async fn subscribe(&mut self, channel: Channel) {
        let options_and_limit = (self.namespace.channel_options)(&channel)
            .filter(|_| !self.subscriptions.contains_key(&channel));
        let Some((options, _)) = options_and_limit else { return };
        self.last_request_number += 1;
        self.subscriptions.insert(
            channel.clone(),
            Subscription { options, request_number: self.last_request_number },
        );
        self.pending.insert(
            self.last_request_number,
            PendingSubscription { channel: channel.clone(), preceding_changes: self.change_count },
        );
        let kind = RequestKind::Subscribe { client: self.client, info: None, recover: Recover::No };
        self.send_request(self.last_request_number, channel, options, kind).await;
    }

    async fn unsubscribe(&mut self, channel: &Channel) {
        if let Some(Subscription { options, request_number: number }) =
            self.subscriptions.remove(channel)
        {
            self.pending.remove(&number);
            self.send_request(
                number,
                channel.clone(),
                options,
                RequestKind::Unsubscribe { client: self.client },
            )
            .await;
        }
    }

    async fn publish(&mut self, message: &BusMessage) {
        match self.publish_request(message) {
            Ok(Request { channel, options, kind, .. }) => {
                self.in_flight += 1;
                self.send_request(PUBLISH_REQUEST_NUMBER, channel, options, kind).await;
            }
            Err(reason) => self.record_unshared(1, &reason),
        }
    }

    /// Builds the request that publishes a message, or returns why that is impossible.
    fn publish_request(&self, message: &BusMessage) -> Result<Request, String> {
        let channel =
            parse_channel(message.name()).ok_or("the name is not a valid channel name")?;
        let (options, bytes_max) =
            (self.namespace.channel_options)(&channel).ok_or("the namespace doesn't exist")?;
        let shared = self.namespace.spaces.iter().find(|it| it.space == message.space());
        let found =
            shared.and_then(|shared| Some((shared.via, (shared.extract_data)(message.payload())?)));
        let (via, data) = found.ok_or("the data is not a string")?;
        if data.len() > bytes_max {
            return Err(format!(
                "the data has {} bytes, but `message_max` is {bytes_max}",
                data.len()
            ));
        }
        let message = Arc::new(Message {
            data: Payload::Bytes(data).to_internal().map_err(|error| error.to_string())?,
            info: None,
            tags: [(VIA_TAG.to_owned(), via.to_owned())].into(),
            time_ms: (self.namespace.wall_clock)().as_millis() as u64,
        });
        // The owner replies to both kinds of request, which limits the in-flight messages to what the cluster can
        // handle.
        let kind = match options.is_stream() {
            true => RequestKind::Operation(OperationBody::Publish { message, key: None }),
            false => RequestKind::Fanout(message),
        };
        Ok(Request { id: self.request_id(PUBLISH_REQUEST_NUMBER), channel, options, kind })
    }

    async fn send_request(
        &self,
        number: u64,
        channel: Channel,
        options: ChannelOptions,
        kind: RequestKind,
    ) {
        let request = Request { id: self.request_id(number), channel, options, kind };
        // If the state machines have stopped, the mailbox closes and this task exits.
        let _stopped = self.namespace.engine.push(Event::Request(request)).await;
    }

    fn request_id(&self, number: u64) -> RequestId {
        RequestId { shard: self.namespace.shard, number }
    }

    /// Counts and logs bus messages that could not be published to their channel.
    fn record_unshared(&mut self, messages: u64, reason: &str) {
        self.with_queue(|bridge| bridge.unshared += messages);
        if self.log_throttle.record(&()).is_some() {
            tracing::warn!(namespace = self.namespace.name, why = reason, "bus.not_shared");
        }
    }

    fn with_queue<T>(&self, work: impl FnOnce(&mut BridgeQueue) -> T) -> Option<T> {
        self.bus.update(|state| state.bridge.as_mut().map(work))
    }
}

fn parse_channel(name: &[u8]) -> Option<Channel> {
    Channel::parse(str::from_utf8(name).ok()?).ok()
}
