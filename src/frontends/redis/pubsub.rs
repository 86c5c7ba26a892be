//! Pub/Sub: the subscriptions of one connection, and the delivery of bus messages to it.
use std::future::pending;

use bytes::{Bytes, BytesMut};

use super::glob;
use super::resp::{Resp, RespVersion, write_push};
use orbweb_client::bus::{
    BusDelivery, BusSpace, BusSubscriber, BusTopic, DisconnectReason, TopicKind,
};
use orbweb_ports::{ConnectionError, yield_if_due};

/// Maximum number of subscriptions per connection. SignalR uses one for each of its clients, users and groups.
const SUBSCRIPTIONS_MAX: usize = if cfg!(test) { 1 << 10 } else { 1 << 20 };
/// The capacity that the delivery buffer keeps between batches.
const RETAINED_CAPACITY: usize = 64;

/// The three types of subscription, each with its own commands.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PubSubType {
    /// By exact name, with `SUBSCRIBE`.
    Channels,
    /// By glob pattern, with `PSUBSCRIBE`.
    Patterns,
    /// By the name of a shard channel, with `SSUBSCRIBE`.
    Sharded,
}

impl PubSubType {
    fn of_delivery(delivery: &BusDelivery) -> Self {
        match (&delivery.pattern, delivery.message.space()) {
            (Some(_), _) => Self::Patterns,
            (None, BusSpace::RedisSharded) => Self::Sharded,
            (None, _) => Self::Channels,
        }
    }

    fn topic(self, name: &[u8]) -> BusTopic<'_> {
        let space = if self == Self::Sharded { BusSpace::RedisSharded } else { BusSpace::Redis };
        let kind = if self == Self::Patterns { TopicKind::Pattern } else { TopicKind::Name };
        BusTopic { space, kind, name }
    }

    /// The prefix of its command and message names, as in `psubscribe`.
    fn prefix(self) -> &'static str {
        match self {
            Self::Channels => "",
            Self::Patterns => "p",
            Self::Sharded => "s",
        }
    }
}

/// The Pub/Sub subscriptions of one connection.
#[derive(Debug, Default)]
pub(super) struct RedisSubscriptions {
    /// `None` while there are no subscriptions.
    subscriber: Option<BusSubscriber>,
    deliveries: Vec<BusDelivery>,
    /// Whether messages for removed subscriptions may still be queued.
    has_stale_messages: bool,
}

impl RedisSubscriptions {
    pub(super) fn subscriber(&self) -> Option<&BusSubscriber> {
        self.subscriber.as_ref()
    }

    /// Takes the subscriptions, for the node's next process.
    pub(super) fn take(&mut self) -> Option<BusSubscriber> {
        self.subscriber.take()
    }

    /// Continues the subscriptions of the previous process.
    pub(super) fn restore(&mut self, subscriber: Option<BusSubscriber>) {
        self.has_stale_messages = subscriber.is_some();
        self.subscriber = subscriber;
    }

    /// Subscribes to each name and writes a confirmation for it.
    pub(super) async fn subscribe(
        &mut self,
        new_subscriber: impl Fn() -> BusSubscriber,
        pubsub_type: PubSubType,
        names: &[&[u8]],
        version: RespVersion,
        out: &mut BytesMut,
    ) {
        for name in names {
            yield_if_due().await;
            // Client libraries treat an error as the reply to the whole command.
            if let Err(error) = self.add(&new_subscriber, pubsub_type.topic(name)) {
                error.write(version, out);
                break;
            }
            self.confirmation(pubsub_type, "subscribe", Resp::bulk(name)).write(version, out);
        }
        self.reset_if_empty();
    }

    fn add(
        &mut self,
        new_subscriber: impl Fn() -> BusSubscriber,
        topic: BusTopic<'_>,
    ) -> Result<bool, Resp> {
        if topic.kind == TopicKind::Pattern {
            glob::check_length(topic.name)?;
        }
        let is_full = self.total() >= SUBSCRIPTIONS_MAX;
        let subscriber = self.subscriber.get_or_insert_with(new_subscriber);
        if is_full && !subscriber.is_subscribed(topic) {
            let text =
                format!("ERR a connection may have at most {SUBSCRIPTIONS_MAX} subscriptions");
            return Err(Resp::error(text));
        }
        Ok(subscriber.subscribe(topic)?)
    }

    /// Unsubscribes from each name, or from all if none is given, and writes a confirmation for each.
    pub(super) async fn unsubscribe(
        &mut self,
        pubsub_type: PubSubType,
        names: &[&[u8]],
        version: RespVersion,
        out: &mut BytesMut,
    ) {
        let BusTopic { space, kind, .. } = pubsub_type.topic(b"");
        let names = match &self.subscriber {
            Some(subscriber) if names.is_empty() => subscriber.topics(space, kind),
            _ => names.iter().map(|name| Bytes::copy_from_slice(name)).collect(),
        };
        if names.is_empty() {
            self.confirmation(pubsub_type, "unsubscribe", Resp::Nil).write(version, out);
        }
        for name in names {
            yield_if_due().await;
            let subscriber = self.subscriber.as_mut();
            self.has_stale_messages |=
                subscriber.is_some_and(|it| it.unsubscribe(pubsub_type.topic(&name)));
            self.confirmation(pubsub_type, "unsubscribe", Resp::Bulk(name)).write(version, out);
        }
        self.reset_if_empty();
    }

    /// Removes all subscriptions, without confirmations.
    pub(super) async fn clear(&mut self) {
        if let Some(subscriber) = std::mem::take(self).subscriber {
            subscriber.close().await;
        }
    }

    fn confirmation(&self, pubsub_type: PubSubType, action: &str, name: Resp) -> Resp {
        let sharded = self.count(PubSubType::Sharded);
        let count =
            if pubsub_type == PubSubType::Sharded { sharded } else { self.total() - sharded };
        let action = Resp::Bulk([pubsub_type.prefix(), action].concat().into());
        Resp::Push(vec![action, name, Resp::count(count)])
    }

    pub(super) fn contains(&self, pubsub_type: PubSubType, name: &[u8]) -> bool {
        self.subscriber
            .as_ref()
            .is_some_and(|subscriber| subscriber.is_subscribed(pubsub_type.topic(name)))
    }

    pub(super) fn count(&self, pubsub_type: PubSubType) -> usize {
        let BusTopic { space, kind, .. } = pubsub_type.topic(b"");
        self.subscriber.as_ref().map_or(0, |subscriber| subscriber.count(space, kind))
    }

    fn total(&self) -> usize {
        let types = [PubSubType::Channels, PubSubType::Patterns, PubSubType::Sharded];
        types.map(|pubsub_type| self.count(pubsub_type)).iter().sum()
    }

    fn reset_if_empty(&mut self) {
        if self.total() == 0 {
            *self = Self::default();
        }
    }

    /// Appends a batch of queued messages to the output.
    pub(super) fn deliver(
        &mut self,
        version: RespVersion,
        out: &mut BytesMut,
    ) -> Result<(), ConnectionError> {
        let Some(subscriber) = &self.subscriber else { return Ok(()) };
        subscriber.recv_batch(&mut self.deliveries).map_err(disconnect_error)?;
        self.has_stale_messages &= !self.deliveries.is_empty();
        for delivery in self.deliveries.drain(..) {
            let (pubsub_type, message) = (PubSubType::of_delivery(&delivery), &delivery.message);
            let (name, payload) = (message.name(), message.payload());
            let topic = pubsub_type.topic(delivery.pattern.as_deref().unwrap_or(name));
            let parts: &[&[u8]] = match pubsub_type {
                _ if self.has_stale_messages && !subscriber.is_subscribed(topic) => continue,
                PubSubType::Channels => &[b"message", name, payload],
                PubSubType::Patterns => &[b"pmessage", topic.name, name, payload],
                PubSubType::Sharded => &[b"smessage", name, payload],
            };
            write_push(parts, version, out);
        }
        self.deliveries.shrink_to(RETAINED_CAPACITY);
        Ok(())
    }

    /// Waits until the bus disconnects this subscriber.
    pub(super) async fn disconnected(&self) -> ConnectionError {
        let Some(subscriber) = &self.subscriber else { return pending().await };
        disconnect_error(subscriber.disconnected().await)
    }
}

/// The client has missed messages. Closing the connection is how it finds out.
fn disconnect_error(reason: DisconnectReason) -> ConnectionError {
    ConnectionError::Refused { reason: "slow_subscriber", detail: reason.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweb_client::bus::Bus;
    use orbweb_runtime::memory::MemoryBudget;

    #[tokio::test]
    async fn subscriptions_per_connection_are_limited() {
        let (bus, mut subscriptions) =
            (Bus::standalone(MemoryBudget::default()), RedisSubscriptions::default());
        let new_subscriber = || bus.subscriber(Default::default());
        for number in 0..SUBSCRIPTIONS_MAX {
            subscriptions
                .add(new_subscriber, PubSubType::Channels.topic(&number.to_le_bytes()))
                .expect("within the limit");
        }
        let (first, mut out) = (0_usize.to_le_bytes(), BytesMut::new());
        subscriptions
            .subscribe(
                new_subscriber,
                PubSubType::Sharded,
                &[b"x", b"y"],
                RespVersion::Two,
                &mut out,
            )
            .await;
        let refusal =
            format!("-ERR a connection may have at most {SUBSCRIPTIONS_MAX} subscriptions\r\n");
        assert_eq!(out, refusal);
        assert!(
            subscriptions.add(new_subscriber, PubSubType::Channels.topic(&first)).is_ok(),
            "already subscribed"
        );
        subscriptions
            .unsubscribe(PubSubType::Channels, &[&first], RespVersion::Two, &mut out)
            .await;
        assert!(subscriptions.add(new_subscriber, PubSubType::Sharded.topic(b"x")).is_ok());
    }
}
