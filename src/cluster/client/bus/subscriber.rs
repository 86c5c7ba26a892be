//! A bus subscriber: the subscriptions and the message queue of one connection.
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use bytes::Bytes;
use tokio::time::Instant;

use super::queue::SubscriberQueue;
use super::router::SubscriberKey;
use super::{Bus, BusDelivery, BusError, BusSpace, BusTopic, DisconnectReason, TopicKind};

/// The subscriptions and queued messages of one connection. Dropping it removes the subscriptions.
pub struct BusSubscriber {
    pub(super) bus: Bus,
    pub(super) key: SubscriberKey,
    queue: Arc<SubscriberQueue>,
    /// Indexed by topic space and kind.
    topics: [[BTreeSet<Bytes>; TopicKind::ALL.len()]; BusSpace::ALL.len()],
}

impl BusSubscriber {
    pub(super) fn new(bus: Bus, queued_bytes_max: Arc<AtomicUsize>) -> Self {
        let (key, queue) = bus.state().queues.open(queued_bytes_max);
        Self { bus, key, queue, topics: Default::default() }
    }

    /// Subscribes to a topic, and returns whether the subscription is new. Other nodes know of it after
    /// [`Bus::sync`].
    pub fn subscribe(&mut self, topic: BusTopic<'_>) -> Result<bool, BusError> {
        if self.is_subscribed(topic) {
            return Ok(false);
        }
        let name = self.bus.update(|state| {
            state.mark_subscribers_changed(topic);
            state.router.subscribe(self.key, topic, Instant::now())
        })?;
        Ok(self.topics[topic.space as usize][topic.kind as usize].insert(name))
    }

    /// Unsubscribes from a topic, and returns whether the subscription existed. Messages that are already queued
    /// remain.
    pub fn unsubscribe(&mut self, topic: BusTopic<'_>) -> bool {
        let existed = self.topics[topic.space as usize][topic.kind as usize].remove(topic.name);
        if existed {
            self.bus.update(|state| {
                state.mark_subscribers_changed(topic);
                state.router.unsubscribe(self.key, topic);
            });
        }
        existed
    }

    /// Removes all subscriptions. Unlike a drop, this yields to other tasks, however many there are.
    pub async fn close(mut self) {
        for space in BusSpace::ALL {
            for kind in TopicKind::ALL {
                while let Some(name) = self.topic_set(space, kind).first().cloned() {
                    self.unsubscribe(BusTopic { space, kind, name: &name });
                    tokio::task::consume_budget().await;
                }
            }
        }
    }

    /// Whether this subscriber is subscribed to a topic.
    pub fn is_subscribed(&self, topic: BusTopic<'_>) -> bool {
        self.topic_set(topic.space, topic.kind).contains(topic.name)
    }

    /// The number of subscribed names or patterns.
    pub fn count(&self, space: BusSpace, kind: TopicKind) -> usize {
        self.topic_set(space, kind).len()
    }

    /// The subscribed names or patterns, sorted.
    pub fn topics(&self, space: BusSpace, kind: TopicKind) -> Vec<Bytes> {
        self.topic_set(space, kind).iter().cloned().collect()
    }

    /// Waits until [`Self::recv_batch`] would return a message or an error. Cancel-safe.
    pub async fn ready(&self) {
        self.queue.ready().await;
    }

    /// Appends about 256 KiB of queued messages in order, and at least one if any is queued. A frontend must not call
    /// this while its socket is congested, because this queue is the one that is bounded and accounted for.
    pub fn recv_batch(&self, out: &mut Vec<BusDelivery>) -> Result<(), DisconnectReason> {
        self.queue.recv_batch(out)
    }

    /// Waits until the bus disconnects the subscriber. Cancel-safe.
    pub async fn disconnected(&self) -> DisconnectReason {
        self.queue.disconnected().await
    }

    fn topic_set(&self, space: BusSpace, kind: TopicKind) -> &BTreeSet<Bytes> {
        &self.topics[space as usize][kind as usize]
    }
}

impl Drop for BusSubscriber {
    fn drop(&mut self) {
        self.bus.update(|state| {
            for space in BusSpace::ALL {
                for kind in TopicKind::ALL {
                    for name in self.topic_set(space, kind) {
                        let topic = BusTopic { space, kind, name };
                        state.mark_subscribers_changed(topic);
                        state.router.unsubscribe(self.key, topic);
                    }
                }
            }
            state.queues.close(self.key);
        });
    }
}

impl fmt::Debug for BusSubscriber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BusSubscriber").field("topics", &self.topics).finish_non_exhaustive()
    }
}
