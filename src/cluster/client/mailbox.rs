//! The bounded queues between the frontends and the engine. Only `EngineSender::push` waits for capacity.
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use thiserror::Error;
use tokio::sync::mpsc;

use orbweb_protocol::channel::Channel;
use orbweb_protocol::peer::{OperationBody, Query};
use orbweb_slots::parked::PARKED_MAX;

use orbweb_delivery::event::{Event, RemoteRequestId, Reply, Request, RequestKind};
use orbweb_delivery::operations::OPERATIONS_MAX;
use orbweb_delivery::state_machine::StateMachine;

mod shared_delivery;

pub use shared_delivery::{FrameCache, SharedDelivery};

/// The capacity of the engine's mailbox: the maximum number of pending requests.
pub const ENGINE_MAILBOX_LEN: usize = OPERATIONS_MAX;
/// The capacity of a shard's mailbox, sized for the largest burst that one event can cause. When a claim finishes, all
/// parked requests (those buffered during the claim) resume, and each produces a reply and a delivery.
pub const SHARD_MAILBOX_LEN: usize = 4 * PARKED_MAX;

/// The state machine behind a lock that readers share. Only the engine passes events to it.
#[derive(Clone, Debug)]
pub struct SharedStateMachine {
    machine: Arc<RwLock<StateMachine>>,
}

impl SharedStateMachine {
    /// Puts a state machine behind its lock.
    pub fn new(machine: StateMachine) -> Self {
        Self { machine: Arc::new(RwLock::new(machine)) }
    }

    /// Locks it for reading, unless the engine has the lock or waits for it.
    pub fn try_read(&self) -> Option<RwLockReadGuard<'_, StateMachine>> {
        self.machine.try_read().ok()
    }

    /// Locks it for reading. This blocks the thread while the engine handles a batch of events.
    pub fn read(&self) -> RwLockReadGuard<'_, StateMachine> {
        self.machine.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks it for writing.
    pub fn write(&self) -> RwLockWriteGuard<'_, StateMachine> {
        self.machine.write().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The engine is overloaded, or has stopped. The event was not queued.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("the node is too busy to accept the request")]
pub struct Busy;

/// Sends events to the engine.
#[derive(Clone, Debug)]
pub struct EngineSender {
    queue: mpsc::Sender<Event>,
    overload: OverloadFlag,
}

/// Set while the engine would refuse new work, so that its senders can do that at less cost.
#[derive(Clone, Debug, Default)]
pub struct OverloadFlag(Arc<AtomicBool>);

impl OverloadFlag {
    /// Only the engine calls this.
    pub fn set(&self, is_overloaded: bool) {
        self.0.store(is_overloaded, Ordering::Relaxed);
    }

    /// Whether the engine has more waiting requests than it can start soon.
    pub fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// Whether load shedding may refuse a request with a retryable error. Requests for values get backpressure instead.
pub fn may_be_refused(request: &Request) -> bool {
    let is_new_work = matches!(
        request.kind,
        RequestKind::Subscribe { .. }
            | RequestKind::Operation(OperationBody::Publish { .. })
            | RequestKind::Fanout(_)
            | RequestKind::Read(Query::History(_) | Query::Presence | Query::PresenceStats)
    );
    is_new_work && request.id.number != 0
}

impl EngineSender {
    /// Creates a mailbox, and returns its sender and receiver.
    pub fn channel() -> (Self, mpsc::Receiver<Event>) {
        let (queue, receiver) = mpsc::channel(ENGINE_MAILBOX_LEN);
        (Self { queue, overload: OverloadFlag::default() }, receiver)
    }

    /// The flag that all senders of this mailbox share.
    pub fn overload(&self) -> &OverloadFlag {
        &self.overload
    }

    /// Queues an event, unless the mailbox is full, or it is new work for an overloaded engine.
    pub fn try_push(&self, event: Event) -> Result<(), Busy> {
        if self.overload.is_set() && matches!(&event, Event::Request(it) if may_be_refused(it)) {
            return Err(Busy);
        }
        self.queue.try_send(event).map_err(|_| Busy)
    }

    /// The number of queued events.
    pub fn queued(&self) -> usize {
        self.queue.max_capacity() - self.queue.capacity()
    }

    /// Queues an event, waiting for capacity. Use it only for events that must not be lost, and in tasks that read from
    /// one peer's link, where flow control then applies backpressure to that peer.
    pub async fn push(&self, event: Event) -> Result<(), Busy> {
        self.queue.send(event).await.map_err(|_| Busy)
    }
}

/// A message to a shard: an event loop of the gateway, or another component with its own mailbox, such as the store.
#[derive(Debug)]
pub enum ShardMessage {
    /// The reply to a request.
    Reply {
        /// The number that the shard assigned to the request.
        number: u64,
        /// The result of the request, or why it failed.
        reply: Reply,
    },
    /// A delivery for all subscribers of its channel on the shard.
    Deliver(SharedDelivery),
    /// An ordering barrier. After all earlier messages, the shard must respond with
    /// [`RequestKind::Barrier`] for this channel.
    Barrier {
        /// The channel whose earlier deliveries the shard must have handled.
        channel: Channel,
        /// The id to return in the response.
        remote_id: RemoteRequestId,
    },
}

/// Sends messages to one shard. If the shard can't keep up, messages are dropped and an overflow flag is set. The shard
/// must then close its connections; their clients reconnect and recover.
#[derive(Clone, Debug)]
pub struct ShardSender {
    queue: mpsc::Sender<ShardMessage>,
    overflowed: Arc<AtomicBool>,
}

/// The receiving half of a shard's mailbox.
#[derive(Debug)]
pub struct ShardReceiver {
    queue: mpsc::Receiver<ShardMessage>,
    overflowed: Arc<AtomicBool>,
}

impl ShardSender {
    /// Creates a mailbox, and returns its sender and receiver.
    pub fn channel() -> (Self, ShardReceiver) {
        let (tx, rx) = mpsc::channel(SHARD_MAILBOX_LEN);
        let overflowed = Arc::new(AtomicBool::new(false));
        (
            Self { queue: tx, overflowed: overflowed.clone() },
            ShardReceiver { queue: rx, overflowed },
        )
    }

    /// Queues a message, or drops it and sets the overflow flag.
    pub fn push(&self, message: ShardMessage) {
        if self.queue.try_send(message).is_err() {
            self.overflowed.store(true, Ordering::Release);
        }
    }
}

impl ShardReceiver {
    /// Waits for messages and receives up to `limit` of them. Returns 0 if all senders were dropped. Cancel-safe.
    pub async fn recv_many(&mut self, buffer: &mut Vec<ShardMessage>, limit: usize) -> usize {
        self.queue.recv_many(buffer, limit).await
    }

    /// Whether messages were dropped since the last call.
    pub fn take_overflowed(&self) -> bool {
        self.overflowed.swap(false, Ordering::AcqRel)
    }
}
