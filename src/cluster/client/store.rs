//! The store: the frontends' interface to the cluster's values and job queues. It sends requests to the engine, and
//! completes them as replies arrive in its own mailbox. It never waits for capacity: a busy node refuses requests.
//!
//! A request is sent when its method is called, before its future is awaited. Writes to one slot are applied in call
//! order. There is no other ordering guarantee: a read may overtake a write, and vice versa.
mod keys;
mod outage;
mod queues;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use smallvec::SmallVec;
use thiserror::Error;
use tokio::sync::oneshot;
use tokio::task::coop;

use crate::mailbox::{
    EngineSender, SHARD_MAILBOX_LEN, ShardMessage, ShardReceiver, SharedStateMachine,
};
pub use keys::{ClearError, KeyPage};
use orbweb_delivery::event::{Event, Reply, Request, RequestId, RequestKind, ShardId};
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::ids::Slot;
use orbweb_protocol::peer::{OperationBody, Query};
use orbweb_protocol::time::Millis;
use orbweb_protocol::value::{
    StepOutcome, TRANSACTION_BYTES_MAX, Transaction, ValueKey, ValueLimitError, ValueQuery,
    ValueReply, ValueRequest, ValueResponse, ValueState, ValueStep, ValueUsage,
};
use orbweb_runtime::tasks::lock;
pub use outage::Outage;

/// The maximum number of pending requests.
const PENDING_MAX: usize = 65_536;
const _: () = assert!(PENDING_MAX <= SHARD_MAILBOX_LEN, "all replies fit in the mailbox");
/// How many replies are received from the mailbox at once.
const REPLY_BATCH_SIZE: usize = 256;

/// Why a request failed. Nothing was changed, except possibly after [`StoreError::OutcomeUnknown`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum StoreError {
    /// The request exceeds a limit.
    #[error(transparent)]
    Limit(#[from] ValueLimitError),
    /// The values that a transaction writes or returns exceed the size limit.
    #[error("the values of one transaction must not exceed {TRANSACTION_BYTES_MAX} bytes in total")]
    TooLarge,
    /// Too many requests are pending.
    #[error("the node is too busy; try again")]
    Busy,
    /// A node that must store the value is out of memory.
    #[error("a node that must store the value is out of memory")]
    NoMemory,
    /// A node that must store the value can't write to its disk.
    #[error("a node that must store the value can't write to its disk")]
    NoDisk,
    /// The slot's owner waits for nodes that may have newer values.
    #[error("the replicas of these values are missing; try again, and see `orbweb status`")]
    NoReplica,
    /// This node is in an [`Outage`].
    #[error("this node sees too few nodes to serve; try again, or use another node")]
    NotServing,
    /// No owner responded to a read within a few seconds.
    #[error("the read timed out; try again")]
    ReadTimeout,
    /// No owner responded to a write within a few seconds, or the owner doesn't know the outcome.
    #[error("the request timed out; the write may or may not have been applied")]
    OutcomeUnknown,
}

impl StoreError {
    /// Whether the same request may succeed later.
    pub fn is_temporary(self) -> bool {
        !matches!(self, Self::Limit(_) | Self::TooLarge)
    }

    /// Converts an error code of the state machine. Codes that don't say whether the request ran become `fallback`.
    fn from_code(code: ErrorCode, fallback: Self) -> Self {
        match code {
            ErrorCode::LimitExceeded => Self::TooLarge,
            ErrorCode::TooManyRequests => Self::Busy,
            ErrorCode::NoMemory => Self::NoMemory,
            ErrorCode::NoDisk => Self::NoDisk,
            ErrorCode::NoReplica => Self::NoReplica,
            _ => fallback,
        }
    }
}

/// The outcome of each step of a transaction; `None` if a guard (a precondition) failed, so that no step ran.
pub type StepOutcomes = Option<SmallVec<[StepOutcome; 1]>>;

/// A handle to the cluster's values and job queues. Clones share the same state.
#[derive(Clone, Debug)]
pub struct Store(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    engine: EngineSender,
    local: Option<LocalReader>,
    outage: Arc<Outage>,
    shard: ShardId,
    slots: u16,
    /// Every request must name a channel, but requests about values ignore it.
    placeholder_channel: Channel,
    pending: Mutex<PendingReplies>,
}

/// Reads the values that this node owns directly from the state machine. Most of these reads need no request.
#[derive(Debug)]
pub struct LocalReader {
    /// The state machine that stores the values.
    pub state_machine: SharedStateMachine,
    /// The state machine's clock.
    pub clock: fn() -> Millis,
}

impl LocalReader {
    fn read(&self, key: &ValueKey) -> Option<ValueState> {
        self.state_machine.try_lock().ok()?.try_read_value(key, (self.clock)())
    }
}

#[derive(Debug, Default)]
struct PendingReplies {
    last_number: u64,
    by_number: HashMap<u64, oneshot::Sender<Reply>>,
}

impl Store {
    /// Creates the store for a cluster with this many `slots`. It sends requests under the id `shard`, whose mailbox
    /// must be passed to [`Store::read_replies`].
    pub fn new(
        engine: EngineSender,
        local: Option<LocalReader>,
        outage: Arc<Outage>,
        shard: ShardId,
        slots: u16,
    ) -> Self {
        let (placeholder_channel, pending) = (Channel::anonymous(), Mutex::default());
        Self(Arc::new(Inner { engine, local, outage, shard, slots, placeholder_channel, pending }))
    }

    /// Whether this node accepts requests. It doesn't during a prolonged [`Outage`].
    pub fn is_serving(&self) -> bool {
        !self.0.outage.is_prolonged()
    }

    /// The slot of a key. All keys of a transaction must be in one slot.
    pub fn slot(&self, key: &ValueKey) -> Slot {
        key.slot(self.0.slots)
    }

    /// Reads a key. The result reflects all writes that were acknowledged earlier, on any node.
    pub fn read(&self, key: ValueKey) -> StoreFuture<ValueState> {
        self.read_after(None, key, true)
    }

    /// Reads a key without overtaking the `previous` read, if that is in the same slot. Unless the caller `needs_bytes`,
    /// the result may omit them: see [`ValueState::omitted_bytes`].
    pub fn read_after(
        &self,
        previous: Option<&StoreFuture<ValueState>>,
        key: ValueKey,
        needs_bytes: bool,
    ) -> StoreFuture<ValueState> {
        let must_queue = matches!(previous, Some(StoreFuture(FutureState::Pending(..))));
        let local = self.0.local.as_ref().filter(|_| !must_queue);
        if let Some(state) = local.and_then(|local| local.read(&key)) {
            return StoreFuture(FutureState::Ready(Some(Ok(state))));
        }
        let query = if needs_bytes { ValueQuery::Read(key) } else { ValueQuery::Metadata(key) };
        self.query(query, |reply| match reply {
            Reply::Value(ValueResponse::State(state)) => Some(state),
            _ => None,
        })
    }

    /// The memory that values use on this node.
    pub fn local_usage(&self) -> Option<ValueUsage> {
        Some(lock(&self.0.local.as_ref()?.state_machine).ownership().value_usage())
    }

    /// Runs a transaction. It completes once enough nodes store its changes.
    pub fn run(&self, transaction: Transaction) -> StoreFuture<StepOutcomes> {
        self.write(ValueRequest::Run(transaction), |reply| match reply {
            Reply::Values(ValueReply::Executed(outcomes)) => Some(Some(outcomes)),
            Reply::Values(ValueReply::Conflict) => Some(None),
            _ => None,
        })
    }

    /// Runs a transaction of one step.
    pub fn run_step(&self, step: ValueStep) -> StoreFuture<StepOutcome> {
        self.write(ValueRequest::Run(step.into()), |reply| match reply {
            Reply::Values(ValueReply::Executed(mut outcomes)) => outcomes.pop(),
            _ => None,
        })
    }

    /// Completes requests until all senders of the mailbox are dropped. Only one task may run this.
    pub async fn read_replies(self, mut mailbox: ShardReceiver) {
        let mut messages = Vec::with_capacity(REPLY_BATCH_SIZE);
        while mailbox.recv_many(&mut messages, REPLY_BATCH_SIZE).await > 0 {
            let mut pending = lock(&self.0.pending);
            for message in messages.drain(..) {
                if let ShardMessage::Reply { number, reply } = message
                    && let Some(caller) = pending.by_number.remove(&number)
                {
                    // The caller may have stopped waiting.
                    let _ignored = caller.send(reply);
                }
            }
        }
        lock(&self.0.pending).by_number.clear();
    }

    fn query<T>(&self, query: ValueQuery, extract: fn(Reply) -> Option<T>) -> StoreFuture<T> {
        StoreFuture::new(
            self.send(RequestKind::Read(Query::Values(query))),
            extract,
            StoreError::ReadTimeout,
        )
    }

    fn write<T>(&self, request: ValueRequest, extract: fn(Reply) -> Option<T>) -> StoreFuture<T> {
        let checked = request.check().and_then(|()| request.slot(self.0.slots));
        let reply = checked
            .map_err(StoreError::from)
            .and_then(|_| self.send(RequestKind::Operation(OperationBody::Values(request.into()))));
        StoreFuture::new(reply, extract, StoreError::OutcomeUnknown)
    }

    /// The state machine replies to each request within a few seconds, so no timer is needed here.
    fn send(&self, kind: RequestKind) -> Result<oneshot::Receiver<Reply>, StoreError> {
        let Inner { engine, outage, shard, placeholder_channel, pending, .. } = &*self.0;
        if outage.is_prolonged() {
            return Err(StoreError::NotServing);
        }
        let (caller, reply) = oneshot::channel();
        let mut pending = lock(pending);
        if pending.by_number.len() >= PENDING_MAX {
            return Err(StoreError::Busy);
        }
        pending.last_number += 1;
        let id = RequestId { shard: *shard, number: pending.last_number };
        let (channel, options) = (placeholder_channel.clone(), ChannelOptions::default());
        let event = Event::Request(Request { id, channel, options, kind });
        engine.try_push(event).map_err(|_| StoreError::Busy)?;
        pending.by_number.insert(id.number, caller);
        Ok(reply)
    }
}

/// The future result of a request that was already sent. Dropping it doesn't cancel the request.
#[derive(Debug)]
#[must_use = "the request is sent anyway, and its error would be lost"]
pub struct StoreFuture<T>(FutureState<T>);

#[derive(Debug)]
enum FutureState<T> {
    /// `None` once the result is taken.
    Ready(Option<Result<T, StoreError>>),
    /// The error is the result if no usable reply arrives.
    Pending(oneshot::Receiver<Reply>, fn(Reply) -> Option<T>, StoreError),
}

impl<T> StoreFuture<T> {
    fn new(
        sent: Result<oneshot::Receiver<Reply>, StoreError>,
        extract: fn(Reply) -> Option<T>,
        fallback_error: StoreError,
    ) -> Self {
        Self(match sent {
            Ok(reply) => FutureState::Pending(reply, extract, fallback_error),
            Err(error) => FutureState::Ready(Some(Err(error))),
        })
    }
}

/// The result is never pinned.
impl<T> Unpin for StoreFuture<T> {}

impl<T> Future for StoreFuture<T> {
    type Output = Result<T, StoreError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Poll::Ready(match &mut self.0 {
            FutureState::Ready(result) => {
                // A task whose results are always ready must still yield to the other tasks on its thread.
                ready!(coop::poll_proceed(context)).made_progress();
                result.take().unwrap_or(Err(StoreError::OutcomeUnknown))
            }
            FutureState::Pending(reply, extract, fallback_error) => {
                match ready!(Pin::new(reply).poll(context)) {
                    Ok(Reply::Failed(code)) => Err(StoreError::from_code(code, *fallback_error)),
                    Ok(reply) => extract(reply).ok_or(*fallback_error),
                    Err(_) => Err(*fallback_error),
                }
            }
        })
    }
}
