//! The queue of each subscriber. It is bounded: a subscriber that falls too far behind is cut off, and never skipped.
use std::collections::VecDeque;
use std::pin::pin;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use slab::Slab;
use thiserror::Error;
use tokio::sync::Notify;

use super::BusMessage;
use super::switchboard::{Receivers, SubscriberKey};
use crate::memory::{Memory, Meter};
use crate::tasks::lock;

/// Bytes that may wait for one subscriber: twice what Redis allows, and several of the longest messages.
pub(super) const WAITING_BYTES_MAX: usize = 64 << 20;
/// The same while the node has no memory for what clients haven't read.
const SHORT_BYTES_MAX: usize = 256 << 10;
/// About how many bytes a subscriber takes at once.
const TAKEN_BYTES: usize = 256 << 10;
/// The bytes of a place in a queue. The message itself counts once for all subscribers.
const PLACE_BYTES: usize = size_of::<BusDelivery>();
/// An empty queue keeps so many places.
const PLACES_KEPT: usize = 256;

/// A message for one subscriber.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BusDelivery {
    /// The message.
    pub message: BusMessage,
    /// The pattern that fits its name; `None` if the subscriber has subscribed to the name.
    pub pattern: Option<Bytes>,
}

/// Why a subscriber has lost messages, and gets no more. Its door closes the connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum CutOff {
    /// Too much waited for it.
    #[error("the subscriber reads too slowly: too many messages waited for it")]
    Slow,
    /// Another node has given up messages for this one, or the owner of a shared channel is out of reach.
    #[error("messages for the subscriber were lost, because nodes couldn't reach each other")]
    Skipped,
}

/// The queue of one subscriber.
pub(super) struct BusInbox {
    queue: Mutex<DeliveryQueue>,
    /// Wakes when the queue is no longer empty, or is cut off.
    changed: Notify,
}

struct DeliveryQueue {
    waiting: VecDeque<BusDelivery>,
    bytes: usize,
    places: Meter,
    cut_off: Option<CutOff>,
}

impl BusInbox {
    /// Moves some messages to `into`.
    pub(super) fn take(&self, into: &mut Vec<BusDelivery>) -> Result<(), CutOff> {
        let mut queue = lock(&self.queue);
        if let Some(why) = queue.cut_off {
            return Err(why);
        }
        let mut taken = 0;
        while taken < TAKEN_BYTES
            && let Some(delivery) = queue.waiting.pop_front()
        {
            taken += PLACE_BYTES + delivery.message.bytes();
            queue.places.sub(PLACE_BYTES);
            into.push(delivery);
        }
        queue.bytes -= taken;
        if queue.waiting.is_empty() {
            queue.waiting.shrink_to(PLACES_KEPT);
        }
        Ok(())
    }

    /// Waits until a message waits, or the subscriber is cut off.
    pub(super) async fn ready(&self) {
        self.until(|queue| (queue.cut_off.is_some() || queue.bytes > 0).then_some(())).await;
    }

    /// Waits until the subscriber is cut off.
    pub(super) async fn cut_off(&self) -> CutOff {
        self.until(|queue| queue.cut_off).await
    }

    async fn until<T>(&self, found: impl Fn(&DeliveryQueue) -> Option<T>) -> T {
        loop {
            // It hears of all changes from here on, also before it is polled.
            let changed = pin!(self.changed.notified());
            if let Some(found) = found(&lock(&self.queue)) {
                return found;
            }
            changed.await;
        }
    }

    /// Returns whether the message was queued, or why the subscriber must be cut off.
    fn push(&self, delivery: BusDelivery, memory: &Memory) -> Result<bool, CutOff> {
        let mut queue = lock(&self.queue);
        if queue.cut_off.is_some() {
            return Ok(false);
        }
        let before = queue.bytes;
        if before > WAITING_BYTES_MAX || (before > SHORT_BYTES_MAX && !memory.has_room(0)) {
            return Err(CutOff::Slow);
        }
        queue.bytes += PLACE_BYTES + delivery.message.bytes();
        queue.places.add(PLACE_BYTES);
        queue.waiting.push_back(delivery);
        drop(queue);
        if before == 0 {
            self.changed.notify_waiters();
        }
        Ok(true)
    }

    /// Frees all that waits. Returns whether the subscriber wasn't cut off before.
    fn cut(&self, why: CutOff) -> bool {
        let mut queue = lock(&self.queue);
        if queue.cut_off.is_some() {
            return false;
        }
        let places = std::mem::take(&mut queue.waiting).len();
        queue.places.sub(places * PLACE_BYTES);
        (queue.bytes, queue.cut_off) = (0, Some(why));
        drop(queue);
        self.changed.notify_waiters();
        true
    }
}

/// The queues of all subscribers of a node.
pub(super) struct BusInboxes {
    all: Slab<Arc<BusInbox>>,
    memory: Memory,
    /// How many messages were queued.
    pub(super) delivered: u64,
    /// How many subscribers were cut off.
    pub(super) cut_off: u64,
}

impl BusInboxes {
    pub(super) fn new(memory: Memory) -> Self {
        Self { all: Slab::new(), memory, delivered: 0, cut_off: 0 }
    }

    pub(super) fn open(&mut self) -> (SubscriberKey, Arc<BusInbox>) {
        let places = self.memory.unsent();
        let queue = DeliveryQueue { waiting: VecDeque::new(), bytes: 0, places, cut_off: None };
        let inbox = Arc::new(BusInbox { queue: Mutex::new(queue), changed: Notify::new() });
        (SubscriberKey(self.all.insert(inbox.clone())), inbox)
    }

    pub(super) fn close(&mut self, key: SubscriberKey) {
        self.all.remove(key.0);
    }
}

impl Receivers for BusInboxes {
    fn deliver(&mut self, to: SubscriberKey, message: &BusMessage, pattern: Option<&Bytes>) {
        let inbox = &self.all[to.0];
        let delivery = BusDelivery { message: message.clone(), pattern: pattern.cloned() };
        match inbox.push(delivery, &self.memory) {
            Ok(is_queued) => self.delivered += u64::from(is_queued),
            Err(why) => self.cut_off += u64::from(inbox.cut(why)),
        }
    }

    fn miss(&mut self, key: SubscriberKey) {
        self.cut_off += u64::from(self.all[key.0].cut(CutOff::Skipped));
    }
}
