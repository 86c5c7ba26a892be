//! The queues between shells and cores. They are bounded, and only `EngineSender::push` waits for room.
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use thiserror::Error;
use tokio::sync::mpsc;

use crate::ownership::parked::PARKED_MAX;
use crate::protocol::channel::Channel;
use crate::protocol::ids::Incarnation;

use crate::delivery::event::{Event, Reply};
use crate::delivery::operations::OPERATIONS_MAX;
use crate::delivery::state_machine::StateMachine;

mod shared_delivery;

pub use shared_delivery::{FrameCache, SharedDelivery};

/// Events that may wait for the cores: as many as there may be requests whose answers are awaited.
pub const ENGINE_MAILBOX_LEN: usize = OPERATIONS_MAX;
/// Messages that may wait for one shard: there is room for what one event can bring. When a claim ends, all
/// requests that have waited for it go on, and each brings a reply and a delivery.
pub const SHARD_MAILBOX_LEN: usize = 4 * PARKED_MAX;

/// The cores. Only the engine changes them, and only it waits for the lock. Others may read while it is free.
pub type SharedStateMachine = Arc<Mutex<StateMachine>>;

/// The mailbox is full or its reader is gone: nothing was handed over.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("the node is too busy to take this")]
pub struct Busy;

/// Sends events to the cores.
#[derive(Clone, Debug)]
pub struct EngineSender(mpsc::Sender<Event>);

impl EngineSender {
    /// A mailbox and its reader's end.
    pub fn channel() -> (Self, mpsc::Receiver<Event>) {
        let (tx, rx) = mpsc::channel(ENGINE_MAILBOX_LEN);
        (Self(tx), rx)
    }

    /// Hands an event over unless the mailbox is full.
    pub fn try_push(&self, event: Event) -> Result<(), Busy> {
        self.0.try_send(event).map_err(|_| Busy)
    }

    /// How many events wait.
    pub fn queued(&self) -> usize {
        self.0.max_capacity() - self.0.capacity()
    }

    /// Hands an event over, and waits for room. Only for tasks that read from one peer's link, whose flow
    /// control then slows that peer, and for events that mustn't be lost.
    pub async fn push(&self, event: Event) -> Result<(), Busy> {
        self.0.send(event).await.map_err(|_| Busy)
    }
}

/// A message to a shard.
#[derive(Debug)]
pub enum ShardMessage {
    /// The answer to the request of this number.
    Reply {
        /// The number that the shard chose.
        number: u64,
        /// The answer.
        reply: Reply,
    },
    /// For all subscribers of its channel on the shard.
    Deliver(SharedDelivery),
    /// To be answered by [`Ask::Echo`](crate::delivery::event::Ask::Echo) about this channel.
    Echo {
        /// The channel.
        channel: Channel,
        /// Comes back in the echo.
        remote_id: (Incarnation, u64),
    },
}

/// Sends messages to one shard. If the shard can't keep up, messages are lost and it is told so. It must then
/// close its connections: their clients connect again and recover.
#[derive(Clone, Debug)]
pub struct ShardSender {
    queue: mpsc::Sender<ShardMessage>,
    overflowed: Arc<AtomicBool>,
}

/// A shard's end of its mailbox.
#[derive(Debug)]
pub struct ShardReceiver {
    queue: mpsc::Receiver<ShardMessage>,
    overflowed: Arc<AtomicBool>,
}

impl ShardSender {
    /// A mailbox and its reader's end.
    pub fn channel() -> (Self, ShardReceiver) {
        let (tx, rx) = mpsc::channel(SHARD_MAILBOX_LEN);
        let overflowed = Arc::new(AtomicBool::new(false));
        (
            Self { queue: tx, overflowed: overflowed.clone() },
            ShardReceiver { queue: rx, overflowed },
        )
    }

    /// Hands a message over, or notes that one was lost.
    pub fn push(&self, message: ShardMessage) {
        if self.queue.try_send(message).is_err() {
            self.overflowed.store(true, Ordering::Release);
        }
    }
}

impl ShardReceiver {
    /// Waits for messages and takes up to `limit` of them. 0 = no sender is left. Cancel-safe.
    pub async fn recv_many(&mut self, buffer: &mut Vec<ShardMessage>, limit: usize) -> usize {
        self.queue.recv_many(buffer, limit).await
    }

    /// Whether messages were lost since the last call.
    pub fn take_overflowed(&self) -> bool {
        self.overflowed.swap(false, Ordering::AcqRel)
    }
}
