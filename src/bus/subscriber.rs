//! A subscriber: the subscriptions of one connection, and the messages that wait for it.
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use tokio::time::Instant;

use super::inbox::BusInbox;
use super::switchboard::SubscriberKey;
use super::{Bus, BusDelivery, BusError, BusSpace, BusTopic, CutOff, TopicKind};

/// See the module. Dropping it ends its subscriptions.
pub struct BusSubscriber {
    bus: Bus,
    key: SubscriberKey,
    inbox: Arc<BusInbox>,
    /// By space and kind.
    topics: [[BTreeSet<Bytes>; TopicKind::ALL.len()]; BusSpace::ALL.len()],
}

impl BusSubscriber {
    pub(super) fn new(bus: Bus) -> Self {
        let (key, inbox) = bus.state().inboxes.open();
        Self { bus, key, inbox, topics: Default::default() }
    }

    /// Begins to queue the messages of a topic, and returns whether it is new. Other nodes know of it after
    /// [`Bus::settle`].
    pub fn subscribe(&mut self, topic: BusTopic<'_>) -> Result<bool, BusError> {
        if self.has(topic) {
            return Ok(false);
        }
        let name = self.bus.change(|state| {
            state.note_subscribers(topic);
            state.board.subscribe(self.key, topic, Instant::now())
        })?;
        Ok(self.topics[topic.space as usize][topic.kind as usize].insert(name))
    }

    /// Ends a subscription, and returns whether there was one. Messages that are queued stay.
    pub fn unsubscribe(&mut self, topic: BusTopic<'_>) -> bool {
        let had = self.topics[topic.space as usize][topic.kind as usize].remove(topic.name);
        if had {
            self.bus.change(|state| {
                state.note_subscribers(topic);
                state.board.unsubscribe(self.key, topic);
            });
        }
        had
    }

    /// Whether it has subscribed to a topic.
    pub fn has(&self, topic: BusTopic<'_>) -> bool {
        self.set(topic.space, topic.kind).contains(topic.name)
    }

    /// How many names or patterns it has subscribed to.
    pub fn count(&self, space: BusSpace, kind: TopicKind) -> usize {
        self.set(space, kind).len()
    }

    /// These names or patterns, in order.
    pub fn topics(&self, space: BusSpace, kind: TopicKind) -> Vec<Bytes> {
        self.set(space, kind).iter().cloned().collect()
    }

    /// Waits until [`Self::take`] has a message or an error. Cancel-safe.
    pub async fn ready(&self) {
        self.inbox.ready().await;
    }

    /// Appends about 256 KiB of the messages that wait, in their order, and at least one if any waits. A door takes no
    /// more while its socket is full, because the queue here is the one that is bounded and counted.
    pub fn take(&self, into: &mut Vec<BusDelivery>) -> Result<(), CutOff> {
        self.inbox.take(into)
    }

    /// Waits until the subscriber is cut off. Cancel-safe.
    pub async fn cut_off(&self) -> CutOff {
        self.inbox.cut_off().await
    }

    fn set(&self, space: BusSpace, kind: TopicKind) -> &BTreeSet<Bytes> {
        &self.topics[space as usize][kind as usize]
    }
}

impl Drop for BusSubscriber {
    fn drop(&mut self) {
        self.bus.change(|state| {
            for space in BusSpace::ALL {
                for kind in TopicKind::ALL {
                    for name in self.set(space, kind) {
                        let topic = BusTopic { space, kind, name };
                        state.note_subscribers(topic);
                        state.board.unsubscribe(self.key, topic);
                    }
                }
            }
            state.inboxes.close(self.key);
        });
    }
}

impl fmt::Debug for BusSubscriber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BusSubscriber").field("topics", &self.topics).finish_non_exhaustive()
    }
}
