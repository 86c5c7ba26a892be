//! The subscriptions of one connection, and the messages that the bus has for them.
use std::future::pending;

use bytes::{Bytes, BytesMut};

use super::glob;
use super::resp::{Resp, RespVersion, write_push};
use crate::bus::{Bus, BusDelivery, BusSpace, BusSubscriber, BusTopic, CutOff, TopicKind};
use crate::ports::WireError;

/// Subscriptions of one connection. SignalR has one for each of its clients, users and groups.
const SUBSCRIPTIONS_MAX: usize = if cfg!(test) { 1 << 10 } else { 1 << 20 };
/// The list of messages keeps room for so many between two batches.
const DELIVERIES_KEPT: usize = 64;

/// The three kinds of subscriptions, each with commands of its own.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TopicFamily {
    /// `SUBSCRIBE`.
    Channels,
    /// `PSUBSCRIBE`.
    Patterns,
    /// `SSUBSCRIBE`.
    Sharded,
}

impl TopicFamily {
    fn of(delivery: &BusDelivery) -> Self {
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

    /// The letter before its words, as in `psubscribe`.
    fn letter(self) -> &'static str {
        match self {
            Self::Channels => "",
            Self::Patterns => "p",
            Self::Sharded => "s",
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct RedisSubscriptions {
    /// `None` while there are no subscriptions.
    subscriber: Option<BusSubscriber>,
    taken: Vec<BusDelivery>,
    /// Whether messages of subscriptions that have ended may still wait.
    has_leftovers: bool,
}

impl RedisSubscriptions {
    pub(super) fn subscriber(&self) -> Option<&BusSubscriber> {
        self.subscriber.as_ref()
    }

    /// Subscribes to each name, and confirms it.
    pub(super) fn begin(
        &mut self,
        bus: &Bus,
        family: TopicFamily,
        names: &[&[u8]],
        version: RespVersion,
        out: &mut BytesMut,
    ) {
        for name in names {
            // Libraries take an error for the answer to the whole command.
            if let Err(error) = self.add(bus, family.topic(name)) {
                error.write(version, out);
                break;
            }
            self.confirmation(family, "subscribe", Resp::bulk(name)).write(version, out);
        }
        self.drop_if_empty();
    }

    fn add(&mut self, bus: &Bus, topic: BusTopic<'_>) -> Result<bool, Resp> {
        if topic.kind == TopicKind::Pattern {
            glob::checked(topic.name)?;
        }
        let is_full = self.total() >= SUBSCRIPTIONS_MAX;
        let subscriber = self.subscriber.get_or_insert_with(|| bus.subscriber());
        if is_full && !subscriber.has(topic) {
            let text =
                format!("ERR a connection may have at most {SUBSCRIPTIONS_MAX} subscriptions");
            return Err(Resp::error(text));
        }
        Ok(subscriber.subscribe(topic)?)
    }

    /// Ends the subscription to each name, or to all if there is none, and confirms it.
    pub(super) fn end(
        &mut self,
        family: TopicFamily,
        names: &[&[u8]],
        version: RespVersion,
        out: &mut BytesMut,
    ) {
        let BusTopic { space, kind, .. } = family.topic(b"");
        let names = match &self.subscriber {
            Some(subscriber) if names.is_empty() => subscriber.topics(space, kind),
            _ => names.iter().map(|name| Bytes::copy_from_slice(name)).collect(),
        };
        if names.is_empty() {
            self.confirmation(family, "unsubscribe", Resp::Nil).write(version, out);
        }
        for name in names {
            let subscriber = self.subscriber.as_mut();
            self.has_leftovers |= subscriber.is_some_and(|it| it.unsubscribe(family.topic(&name)));
            self.confirmation(family, "unsubscribe", Resp::Bulk(name)).write(version, out);
        }
        self.drop_if_empty();
    }

    fn confirmation(&self, family: TopicFamily, word: &str, name: Resp) -> Resp {
        let sharded = self.count(TopicFamily::Sharded);
        let count = if family == TopicFamily::Sharded { sharded } else { self.total() - sharded };
        let word = Resp::Bulk([family.letter(), word].concat().into());
        Resp::Push(vec![word, name, Resp::count(count)])
    }

    fn count(&self, family: TopicFamily) -> usize {
        let BusTopic { space, kind, .. } = family.topic(b"");
        self.subscriber.as_ref().map_or(0, |subscriber| subscriber.count(space, kind))
    }

    fn total(&self) -> usize {
        let families = [TopicFamily::Channels, TopicFamily::Patterns, TopicFamily::Sharded];
        families.map(|family| self.count(family)).iter().sum()
    }

    fn drop_if_empty(&mut self) {
        if self.total() == 0 {
            *self = Self::default();
        }
    }

    /// Appends a batch of the messages that wait.
    pub(super) fn deliver(
        &mut self,
        version: RespVersion,
        out: &mut BytesMut,
    ) -> Result<(), WireError> {
        let Some(subscriber) = &self.subscriber else { return Ok(()) };
        subscriber.take(&mut self.taken).map_err(closing)?;
        self.has_leftovers &= !self.taken.is_empty();
        for delivery in self.taken.drain(..) {
            let (family, message) = (TopicFamily::of(&delivery), &delivery.message);
            let (name, payload) = (message.name(), message.payload());
            let topic = family.topic(delivery.pattern.as_deref().unwrap_or(name));
            let parts: &[&[u8]] = match family {
                _ if self.has_leftovers && !subscriber.has(topic) => continue,
                TopicFamily::Channels => &[b"message", name, payload],
                TopicFamily::Patterns => &[b"pmessage", topic.name, name, payload],
                TopicFamily::Sharded => &[b"smessage", name, payload],
            };
            write_push(parts, version, out);
        }
        self.taken.shrink_to(DELIVERIES_KEPT);
        Ok(())
    }

    /// Waits until the bus gives up on this subscriber.
    pub(super) async fn cut_off(&self) -> WireError {
        let Some(subscriber) = &self.subscriber else { return pending().await };
        closing(subscriber.cut_off().await)
    }
}

/// The client has missed messages, and learns it by the end of its connection.
fn closing(why: CutOff) -> WireError {
    WireError::Refused { reason: "slow_subscriber", detail: why.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::Memory;

    #[tokio::test]
    async fn a_connection_has_only_so_many_subscriptions() {
        let (bus, mut all) = (Bus::alone(Memory::default()), RedisSubscriptions::default());
        for number in 0..SUBSCRIPTIONS_MAX {
            all.add(&bus, TopicFamily::Channels.topic(&number.to_le_bytes())).expect("room");
        }
        let (first, mut out) = (0_usize.to_le_bytes(), BytesMut::new());
        all.begin(&bus, TopicFamily::Sharded, &[b"x", b"y"], RespVersion::Two, &mut out);
        let refusal =
            format!("-ERR a connection may have at most {SUBSCRIPTIONS_MAX} subscriptions\r\n");
        assert_eq!(out, refusal);
        assert!(all.add(&bus, TopicFamily::Channels.topic(&first)).is_ok(), "it has this one");
        all.end(TopicFamily::Channels, &[&first], RespVersion::Two, &mut out);
        assert!(all.add(&bus, TopicFamily::Sharded.topic(b"x")).is_ok());
    }
}
