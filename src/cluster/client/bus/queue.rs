//! The bounded queue of each subscriber. A subscriber that falls too far behind is disconnected; its messages are never
//! skipped silently.
use std::collections::VecDeque;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slab::Slab;
use thiserror::Error;
use tokio::sync::Notify;

use super::BusMessage;
use super::router::{LocalSubscribers, SubscriberKey};
use orbweb_runtime::memory::{MemoryBudget, MemoryTracker};
use orbweb_runtime::tasks::lock;

/// The limit that applies while the node's memory budget for unsent data is exhausted.
const LOW_MEMORY_BYTES_MAX: usize = 256 << 10;
/// Approximate size of a batch that a subscriber receives at once.
const BATCH_BYTES: usize = 256 << 10;
/// Size of a queue entry. The message itself is charged once for all subscribers.
const ENTRY_OVERHEAD_BYTES: usize = size_of::<BusDelivery>();
/// The number of entries for which an empty queue keeps its allocation.
const RETAINED_CAPACITY: usize = 256;

/// A message queued for one subscriber.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BusDelivery {
    /// Its bytes are shared with the other subscribers' queues.
    pub message: BusMessage,
    /// The pattern that matched; `None` for a subscription to the exact name.
    pub pattern: Option<Bytes>,
}

/// Why a subscriber has lost messages and receives no more. Its frontend closes the connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum DisconnectReason {
    /// The subscriber's queue overflowed.
    #[error("the subscriber reads too slowly: its message queue overflowed")]
    SlowConsumer,
    /// A peer dropped messages for this node, or the owner of a shared channel is unreachable.
    #[error("messages for the subscriber were lost because nodes couldn't reach each other")]
    MessagesLost,
}

/// The queue of one subscriber.
pub(super) struct SubscriberQueue {
    state: Mutex<QueueState>,
    /// Maximum bytes queued. One more message fits, however large.
    bytes_max: Arc<AtomicUsize>,
    /// Notified when the queue becomes non-empty or the subscriber is disconnected.
    changed: Notify,
}

struct QueueState {
    deliveries: VecDeque<BusDelivery>,
    bytes: usize,
    overhead: MemoryTracker,
    disconnected: Option<DisconnectReason>,
}

impl SubscriberQueue {
    /// Moves a batch of messages to the given vector.
    pub(super) fn recv_batch(&self, out: &mut Vec<BusDelivery>) -> Result<(), DisconnectReason> {
        let mut state = lock(&self.state);
        if let Some(reason) = state.disconnected {
            return Err(reason);
        }
        let mut batch_bytes = 0;
        while batch_bytes < BATCH_BYTES
            && let Some(delivery) = state.deliveries.pop_front()
        {
            batch_bytes += ENTRY_OVERHEAD_BYTES + delivery.message.size_bytes();
            state.overhead.sub(ENTRY_OVERHEAD_BYTES);
            out.push(delivery);
        }
        state.bytes -= batch_bytes;
        if state.deliveries.is_empty() {
            state.deliveries.shrink_to(RETAINED_CAPACITY);
        }
        Ok(())
    }

    /// Waits until a message is queued or the subscriber is disconnected.
    pub(super) async fn ready(&self) {
        self.wait_until(|state| (state.disconnected.is_some() || state.bytes > 0).then_some(()))
            .await;
    }

    /// Waits until the subscriber is disconnected.
    pub(super) async fn disconnected(&self) -> DisconnectReason {
        self.wait_until(|state| state.disconnected).await
    }

    async fn wait_until<T>(&self, check: impl Fn(&QueueState) -> Option<T>) -> T {
        loop {
            // The future receives all notifications from here on, even before it is polled.
            let changed = pin!(self.changed.notified());
            if let Some(check) = check(&lock(&self.state)) {
                return check;
            }
            changed.await;
        }
    }

    /// Returns whether the message was queued, or why the subscriber must be disconnected.
    fn push(&self, delivery: BusDelivery, memory: &MemoryBudget) -> Result<bool, DisconnectReason> {
        let mut state = lock(&self.state);
        if state.disconnected.is_some() {
            return Ok(false);
        }
        let queued_bytes = state.bytes;
        if queued_bytes > self.bytes_max.load(Ordering::Relaxed)
            || (queued_bytes > LOW_MEMORY_BYTES_MAX && !memory.has_unsent_capacity(0))
        {
            return Err(DisconnectReason::SlowConsumer);
        }
        state.bytes += ENTRY_OVERHEAD_BYTES + delivery.message.size_bytes();
        state.overhead.add(ENTRY_OVERHEAD_BYTES);
        state.deliveries.push_back(delivery);
        drop(state);
        if queued_bytes == 0 {
            self.changed.notify_waiters();
        }
        Ok(true)
    }

    /// Drops all queued messages. Returns `false` if the subscriber was already disconnected.
    fn disconnect(&self, reason: DisconnectReason) -> bool {
        let mut state = lock(&self.state);
        if state.disconnected.is_some() {
            return false;
        }
        let entries = std::mem::take(&mut state.deliveries).len();
        state.overhead.sub(entries * ENTRY_OVERHEAD_BYTES);
        (state.bytes, state.disconnected) = (0, Some(reason));
        drop(state);
        self.changed.notify_waiters();
        true
    }
}

/// The queues of all subscribers of a node.
pub(super) struct SubscriberQueues {
    queues: Slab<Arc<SubscriberQueue>>,
    memory: MemoryBudget,
    /// The number of messages queued so far.
    pub(super) delivered: u64,
    /// The number of subscribers disconnected so far.
    pub(super) disconnected: u64,
}

impl SubscriberQueues {
    pub(super) fn new(memory: MemoryBudget) -> Self {
        Self { queues: Slab::new(), memory, delivered: 0, disconnected: 0 }
    }

    pub(super) fn open(
        &mut self,
        bytes_max: Arc<AtomicUsize>,
    ) -> (SubscriberKey, Arc<SubscriberQueue>) {
        let overhead = self.memory.unsent_tracker();
        let state =
            QueueState { deliveries: VecDeque::new(), bytes: 0, overhead, disconnected: None };
        let queue = Arc::new(SubscriberQueue {
            state: Mutex::new(state),
            bytes_max,
            changed: Notify::new(),
        });
        (SubscriberKey(self.queues.insert(queue.clone())), queue)
    }

    pub(super) fn close(&mut self, key: SubscriberKey) {
        self.queues.remove(key.0);
    }
}

impl LocalSubscribers for SubscriberQueues {
    fn deliver(&mut self, to: SubscriberKey, message: &BusMessage, pattern: Option<&Bytes>) {
        let queue = &self.queues[to.0];
        let delivery = BusDelivery { message: message.clone(), pattern: pattern.cloned() };
        match queue.push(delivery, &self.memory) {
            Ok(is_queued) => self.delivered += u64::from(is_queued),
            Err(reason) => self.disconnected += u64::from(queue.disconnect(reason)),
        }
    }

    fn report_gap(&mut self, key: SubscriberKey) {
        self.disconnected +=
            u64::from(self.queues[key.0].disconnect(DisconnectReason::MessagesLost));
    }
}
