//! The bus: messages between the processes of applications, on all nodes. It knows no protocol: a door brings names and
//! payloads as bytes, and a matcher for its patterns. Decision 26 gives the reasons.
//!
//! A node sends a message once to each node that has a subscriber in the message's space, and that node matches the name.
//! The messages of one sender keep their order, also across names.
//!
//! [`router`] decides, without a clock or a socket. This file puts it behind a lock, for the doors and the links.
//! `bridge` joins one namespace of channels to it, if the operator wants that.
mod bridge;
mod message;
mod metrics;
mod queue;
pub mod router;
mod subscriber;
#[cfg(test)]
mod tests;
mod transport;

use std::fmt;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::memory::MemoryBudget;
use crate::tasks::lock;

use bridge::BridgeQueue;
pub use bridge::{ChannelOptionsLookup, SharedNamespace, SharedSpace};
pub use message::{
    BusError, BusMessage, BusSpace, BusTopic, NAME_BYTES_MAX, PAYLOAD_BYTES_MAX, PatternMatcher,
    TopicKind,
};
pub use metrics::BusMetrics;
use queue::SubscriberQueues;
pub use queue::{BusDelivery, DisconnectReason};
pub use router::BusMembers;
use router::Router;
pub use subscriber::BusSubscriber;

/// The bus of one node; see the module. A clone is the same bus. All that waits is cancel-safe and bounded in time.
#[derive(Clone)]
pub struct Bus(Arc<Inner>);

struct Inner {
    state: Mutex<BusState>,
    memory: MemoryBudget,
    has_capacity: AtomicBool,
    /// Wakes publishers that wait for room.
    capacity_changed: Notify,
    /// The last round that all living nodes have answered.
    synced_round: watch::Sender<u64>,
    /// Wakes the task that sends letters.
    packets_due: Notify,
}

struct BusState {
    router: Router,
    queues: SubscriberQueues,
    /// `None` unless a namespace is shared.
    bridge: Option<BridgeQueue>,
}

impl BusState {
    fn mark_subscribers_changed(&mut self, topic: BusTopic<'_>) {
        self.bridge.iter_mut().for_each(|bridge| bridge.mark_subscribers_changed(topic));
    }
}

impl Bus {
    /// The bus of a node without a mesh.
    pub fn standalone(memory: MemoryBudget) -> Self {
        Self::with_router(Router::standalone(memory.clone(), Instant::now()), memory)
    }

    /// The bus of a node that may have others. It needs [`Self::set_members`], [`Self::hear`] and
    /// [`Self::send_packets`].
    pub fn clustered(memory: MemoryBudget) -> Self {
        Self::with_router(Router::new(memory.clone(), Instant::now()), memory)
    }

    fn with_router(router: Router, memory: MemoryBudget) -> Self {
        Self(Arc::new(Inner {
            has_capacity: AtomicBool::new(router.has_capacity()),
            state: Mutex::new(BusState {
                router,
                queues: SubscriberQueues::new(memory.clone()),
                bridge: None,
            }),
            memory,
            capacity_changed: Notify::new(),
            synced_round: watch::Sender::new(0),
            packets_due: Notify::new(),
        }))
    }

    /// Sets how the patterns of a space fit names. Without a matcher, none fits.
    pub fn set_matcher(&self, space: BusSpace, matcher: PatternMatcher) {
        self.state().router.set_matcher(space, matcher);
    }

    /// A subscriber without subscriptions. One serves a connection, in all spaces.
    pub fn subscriber(&self) -> BusSubscriber {
        BusSubscriber::new(self.clone())
    }

    /// Whether a publisher may go on. If not, other nodes are behind, or this node hasn't heard yet who listens.
    pub fn has_capacity(&self) -> bool {
        self.0.has_capacity.load(Ordering::Relaxed)
    }

    /// Waits until a publisher may go on. A node that is stuck or dead holds it up for seconds at most.
    pub async fn wait_for_capacity(&self) {
        self.update(|state| state.router.activate());
        loop {
            let mut capacity_changed = pin!(self.0.capacity_changed.notified());
            capacity_changed.as_mut().enable();
            if self.has_capacity() {
                return;
            }
            capacity_changed.await;
        }
    }

    /// Sends a message to all subscribers of the cluster, and returns their number without asking other nodes. A
    /// subscriber counts once for the name, and once for each of its patterns that fits. Wait for [`Self::wait_for_capacity`] first.
    pub fn publish(&self, space: BusSpace, name: &[u8], payload: &[u8]) -> Result<u64, BusError> {
        let message = BusMessage::new(space, name, payload, &self.0.memory)?;
        Ok(self.update(|state| {
            state.bridge.iter_mut().for_each(|bridge| bridge.push_message(&message));
            state.router.publish(&message, Instant::now(), &mut state.queues)
        }))
    }

    /// Sends a message to one subscriber of the name in the whole cluster, in turn. Returns whether there is one.
    pub fn publish_to_one(
        &self,
        space: BusSpace,
        name: &[u8],
        payload: &[u8],
    ) -> Result<bool, BusError> {
        let message = BusMessage::new(space, name, payload, &self.0.memory)?;
        Ok(self.update(|state| state.router.publish_to_one(&message, &mut state.queues)))
    }

    /// Makes a round trip to all living nodes. Then they know the subscriptions that began or ended here before the call,
    /// and this node knows theirs. A door waits for it before it answers a subscription, and before it counts.
    pub async fn sync(&self) {
        let (round, bridge_synced) = self.update(|state| {
            let round = state.router.start_sync();
            self.update_synced_round(&state.router);
            (round, state.bridge.as_ref().and_then(BridgeQueue::wait_until_applied))
        });
        if let Some(bridge_synced) = bridge_synced {
            bridge_synced.await;
        }
        // The bus holds the sender, so the wait ends only with the round.
        _ = self.0.synced_round.subscribe().wait_for(|synced_round| *synced_round >= round).await;
    }

    /// How many subscribers a name has on all nodes that answer, without those of patterns.
    pub fn subscriber_count(&self, space: BusSpace, name: &[u8]) -> u64 {
        self.state().router.subscriber_count(BusTopic::name(space, name))
    }

    /// The names with subscribers on nodes that answer, in order. With a pattern, only those that it fits.
    pub fn names(&self, space: BusSpace, pattern: Option<&[u8]>) -> Vec<Bytes> {
        let state = self.state();
        let (mut names, matches) =
            (state.router.topics(space, TopicKind::Name), state.router.matcher(space));
        drop(state);
        names.retain(|name| pattern.is_none_or(|pattern| matches(pattern, name)));
        names
    }

    /// How many different patterns have subscribers on nodes that answer.
    pub fn pattern_count(&self, space: BusSpace) -> u64 {
        self.state().router.topics(space, TopicKind::Pattern).len() as u64
    }

    fn state(&self) -> MutexGuard<'_, BusState> {
        lock(&self.0.state)
    }

    /// Changes the state, and wakes the tasks that the change concerns.
    fn update<T>(&self, apply: impl FnOnce(&mut BusState) -> T) -> T {
        let mut state = self.state();
        let result = apply(&mut state);
        self.update_capacity(&state);
        let has_pending_work = state.router.has_pending_work();
        drop(state);
        if has_pending_work {
            self.0.packets_due.notify_one();
        }
        result
    }

    fn update_capacity(&self, state: &BusState) {
        let has_capacity = state.router.has_capacity()
            && state.bridge.as_ref().is_none_or(BridgeQueue::has_capacity);
        if self.has_capacity() != has_capacity {
            self.0.has_capacity.store(has_capacity, Ordering::Relaxed);
            self.0.capacity_changed.notify_waiters();
        }
    }

    fn update_synced_round(&self, router: &Router) {
        let round = router.synced_round();
        self.0
            .synced_round
            .send_if_modified(|synced_round| std::mem::replace(synced_round, round) != round);
    }
}

impl fmt::Debug for Bus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Bus").finish_non_exhaustive()
    }
}
