//! The bus: cluster-wide pub/sub between application processes. It is protocol-agnostic: a frontend (Redis or
//! Workerman) supplies names and payloads as bytes, and the syntax of its patterns. Decision 26 gives the reasons.
//!
//! A node sends a message once to each node that has a subscriber in the message's topic space, and the receiving node
//! matches the name. The messages of one sender stay in order, even across names.
//!
//! The [`router`] makes the decisions, without a clock or I/O. This file wraps it in a lock for the frontends and
//! the links. `bridge.rs` optionally bridges the bus to one channel namespace.
mod bridge;
mod handover;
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
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use orbweb_runtime::memory::MemoryBudget;
use orbweb_runtime::tasks::lock;

use bridge::BridgeQueue;
pub use bridge::{BridgedNamespace, BridgedSpace, ChannelOptionsLookup};
pub use handover::SavedSubscriber;
pub use message::{
    BusError, BusMessage, BusSpace, BusTopic, NAME_BYTES_MAX, PAYLOAD_BYTES_MAX, PatternSyntax,
    TopicKind,
};
use queue::SubscriberQueues;
pub use queue::{BusDelivery, DisconnectReason};
pub use router::BusMembers;
use router::Router;
pub use subscriber::BusSubscriber;

/// A handle to the node's bus. Clones share the same state. All waits are cancel-safe and bounded in time.
#[derive(Clone)]
pub struct Bus(Arc<Inner>);

struct Inner {
    state: Mutex<BusState>,
    memory: MemoryBudget,
    has_capacity: AtomicBool,
    /// Wakes publishers that wait for capacity.
    capacity_changed: Notify,
    /// The last sync round that all live nodes have acknowledged.
    synced_round: watch::Sender<u64>,
    /// Wakes the task that sends packets.
    packets_due: Notify,
}

struct BusState {
    router: Router,
    queues: SubscriberQueues,
    /// `None` unless a channel namespace is shared with SDK clients; see `bridge.rs`.
    bridge: Option<BridgeQueue>,
}

impl BusState {
    fn mark_subscribers_changed(&mut self, topic: BusTopic<'_>) {
        if let Some(bridge) = &mut self.bridge {
            bridge.mark_subscribers_changed(topic);
        }
    }
}

impl Bus {
    /// Creates the bus of a standalone node, which has no peers.
    pub fn standalone(memory: MemoryBudget) -> Self {
        Self::with_router(Router::standalone(memory.clone(), Instant::now()), memory)
    }

    /// Creates the bus of a node that may have peers. The caller must drive [`Self::set_members`], [`Self::handle_packet`] and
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

    /// Sets the syntax of a topic space's patterns.
    pub fn set_syntax(&self, space: BusSpace, syntax: PatternSyntax) {
        self.state().router.set_syntax(space, syntax);
    }

    /// Creates a subscriber without subscriptions. A connection uses one subscriber for all topic spaces. It is
    /// disconnected when its queue exceeds the current value of `queued_bytes_max`.
    pub fn subscriber(&self, queued_bytes_max: Arc<AtomicUsize>) -> BusSubscriber {
        BusSubscriber::new(self.clone(), queued_bytes_max)
    }

    /// Whether publishers may proceed. They may not while peers lag behind, or before this node has learned the peers'
    /// subscriptions.
    pub fn has_capacity(&self) -> bool {
        self.0.has_capacity.load(Ordering::Relaxed)
    }

    /// Waits until publishers may proceed. A stalled or dead peer delays this by a few seconds at most.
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

    /// Publishes a message to all subscribers in the cluster, and returns their number without querying other nodes. A
    /// subscriber counts once for the name and once for each matching pattern. Call [`Self::wait_for_capacity`] first.
    pub fn publish(&self, space: BusSpace, name: &[u8], payload: &[u8]) -> Result<u64, BusError> {
        let message = BusMessage::new(space, name, payload, &self.0.memory)?;
        Ok(self.update(|state| {
            if let Some(bridge) = &mut state.bridge {
                bridge.push_message(&message);
            }
            state.router.publish(&message, Instant::now(), &mut state.queues)
        }))
    }

    /// Publishes a message to one subscriber of the name in the cluster, round-robin. Returns whether there is a
    /// subscriber.
    pub fn publish_to_one(
        &self,
        space: BusSpace,
        name: &[u8],
        payload: &[u8],
    ) -> Result<bool, BusError> {
        let message = BusMessage::new(space, name, payload, &self.0.memory)?;
        Ok(self.update(|state| state.router.publish_to_one(&message, &mut state.queues)))
    }

    /// Makes a round trip to all live nodes. Afterwards they know all subscription changes made here before the call,
    /// and this node knows theirs. A frontend calls it before it confirms a subscription or counts subscribers.
    pub async fn sync(&self) {
        let (round, bridge_synced) = self.update(|state| {
            let round = state.router.start_sync();
            self.update_synced_round(&state.router);
            (round, state.bridge.as_ref().and_then(BridgeQueue::wait_until_applied))
        });
        if let Some(bridge_synced) = bridge_synced {
            bridge_synced.await;
        }
        // The bus owns the sender, so the wait can end only when the round completes.
        _ = self.0.synced_round.subscribe().wait_for(|synced_round| *synced_round >= round).await;
    }

    /// The number of subscribers of a name on all nodes that haven't failed, excluding pattern subscribers.
    pub fn subscriber_count(&self, space: BusSpace, name: &[u8]) -> u64 {
        self.state().router.subscriber_count(BusTopic::name(space, name))
    }

    /// The sorted names that have subscribers on nodes that haven't failed, optionally filtered by a pattern.
    pub async fn names(&self, space: BusSpace, pattern: Option<&[u8]>) -> Vec<Bytes> {
        let matches = self.state().router.syntax(space).matches;
        let (mut names, mut cursor) = (Vec::new(), None);
        loop {
            let (page, next) = self.state().router.names_after(space, cursor.as_deref());
            names
                .extend(page.into_iter().filter(|name| pattern.is_none_or(|it| matches(it, name))));
            cursor = next;
            if cursor.is_none() {
                return names;
            }
            tokio::task::yield_now().await;
        }
    }

    /// The number of distinct patterns that have subscribers on nodes that haven't failed.
    pub fn pattern_count(&self, space: BusSpace) -> u64 {
        self.state().router.pattern_count(space) as u64
    }

    fn state(&self) -> MutexGuard<'_, BusState> {
        lock(&self.0.state)
    }

    /// Updates the state and wakes the affected tasks.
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
