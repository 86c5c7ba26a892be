//! The store: the values and queues of the cluster, for shells. It sends requests to the cores, and completes them as
//! replies arrive in its own mailbox. It never waits for room: a busy node refuses requests.
//!
//! A request is on its way as soon as its method is called, before its result is awaited. Changes of one slot are made
//! in the order of the calls. Nothing else keeps its order: a read may overtake a change, and the other way round.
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

use crate::delivery::event::{Ask, Event, Reply, Request, RequestId, ShardId};
use crate::mailbox::{CoreSender, SHARD_MAILBOX_LEN, ShardMessage, ShardReceiver, SharedCore};
use crate::protocol::channel::{Channel, ChannelOptions};
use crate::protocol::codes::ErrorCode;
use crate::protocol::ids::Slot;
use crate::protocol::peer::{Body, Query};
use crate::protocol::time::Millis;
use crate::protocol::value::{
    StepOutcome, TRANSACTION_BYTES_MAX, Transaction, ValueAnswer, ValueKey, ValueLimit, ValueQuery,
    ValueReply, ValueRequest, ValueState, ValueStep,
};
use crate::tasks::lock;
pub use keys::{ClearError, KeyPage};
pub use outage::Outage;

/// Requests that may wait for replies.
const WAITING_MAX: usize = 65_536;
const _: () = assert!(WAITING_MAX <= SHARD_MAILBOX_LEN, "their replies have room");
/// How many replies are taken out of the mailbox at once.
const REPLIES_AT_ONCE: usize = 256;

/// Why a request has no result. Nothing was changed, except after [`StoreError::Unknown`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum StoreError {
    /// The request is over a limit.
    #[error(transparent)]
    Limit(#[from] ValueLimit),
    /// The values that a transaction writes or tells are over the limit.
    #[error("the values of one transaction may have {TRANSACTION_BYTES_MAX} bytes together")]
    TooLarge,
    /// Too many requests wait.
    #[error("the node is too busy; try again")]
    Busy,
    /// A node that must hold the value is full.
    #[error("a node that must hold the value has no memory left")]
    NoMemory,
    /// A node that must hold the value can't write to its disk.
    #[error("a node that must hold the value can't write to its disk")]
    NoDisk,
    /// The slot's owner waits for nodes that may have later values.
    #[error("the replicas of these values are missing; try again, and see `orbweb status`")]
    NoReplica,
    /// This node is in an [`Outage`].
    #[error("this node sees too few others to serve; try again, or at another node")]
    NotServing,
    /// No owner has answered a read within some seconds.
    #[error("the cluster didn't answer a read in time; try again")]
    ReadTimeout,
    /// No owner has answered a change within some seconds, or it doesn't know the outcome.
    #[error("the cluster didn't answer in time; a change may have been made or not")]
    Unknown,
}

impl StoreError {
    /// Whether the same request may succeed later.
    pub fn is_temporary(self) -> bool {
        !matches!(self, Self::Limit(_) | Self::TooLarge)
    }

    /// The error for a code of the cores. `otherwise` stands for all codes that don't say whether the request ran.
    fn of(code: ErrorCode, otherwise: Self) -> Self {
        match code {
            ErrorCode::LimitExceeded => Self::TooLarge,
            ErrorCode::TooManyRequests => Self::Busy,
            ErrorCode::NoMemory => Self::NoMemory,
            ErrorCode::NoDisk => Self::NoDisk,
            ErrorCode::NoReplica => Self::NoReplica,
            _ => otherwise,
        }
    }
}

/// The outcome of each step of a transaction; `None` if a guard didn't hold, so that no step ran.
pub type StepOutcomes = Option<SmallVec<[StepOutcome; 1]>>;

/// See the module. Clones share everything.
#[derive(Clone, Debug)]
pub struct Store(Arc<StoreRequests>);

#[derive(Debug)]
struct StoreRequests {
    cores: CoreSender,
    own: Option<OwnValues>,
    outage: Arc<Outage>,
    shard: ShardId,
    slots: u16,
    /// Requests to the cores name a channel. For values it doesn't matter which.
    no_channel: Channel,
    waiting: Mutex<AwaitedReplies>,
}

/// The values that this node owns. Most reads of them need no request.
#[derive(Debug)]
pub struct OwnValues {
    /// The cores that hold them.
    pub cores: SharedCore,
    /// The clock of the cores.
    pub clock: fn() -> Millis,
}

impl OwnValues {
    fn read(&self, key: &ValueKey) -> Option<ValueState> {
        self.cores.try_lock().ok()?.value(key, (self.clock)())
    }
}

#[derive(Debug, Default)]
struct AwaitedReplies {
    last: u64,
    by_number: HashMap<u64, oneshot::Sender<Reply>>,
}

impl Store {
    /// The store of a cluster with so many `slots`. It asks in the name of `shard`, whose mailbox goes to
    /// [`Store::read_replies`].
    pub fn new(
        cores: CoreSender,
        own: Option<OwnValues>,
        outage: Arc<Outage>,
        shard: ShardId,
        slots: u16,
    ) -> Self {
        let (no_channel, waiting) = (Channel::of_anonymous(), Mutex::default());
        Self(Arc::new(StoreRequests { cores, own, outage, shard, slots, no_channel, waiting }))
    }

    /// The slot of a key. A transaction has keys of one slot.
    pub fn slot(&self, key: &ValueKey) -> Slot {
        key.slot(self.0.slots)
    }

    /// Reads a key. The result has all changes that were answered before, at any node.
    pub fn read(&self, key: ValueKey) -> StoreResult<ValueState> {
        if let Some(state) = self.0.own.as_ref().and_then(|own| own.read(&key)) {
            return StoreResult(Stage::Known(Some(Ok(state))));
        }
        self.ask_for(key)
    }

    /// Reads a key. If the read `before` is of the same slot, this one doesn't overtake it.
    pub fn read_behind(
        &self,
        before: Option<&StoreResult<ValueState>>,
        key: ValueKey,
    ) -> StoreResult<ValueState> {
        match before {
            Some(StoreResult(Stage::Asked(..))) => self.ask_for(key),
            _ => self.read(key),
        }
    }

    fn ask_for(&self, key: ValueKey) -> StoreResult<ValueState> {
        self.ask(ValueQuery::Read(key), |reply| match reply {
            Reply::Value(ValueAnswer::State(state)) => Some(state),
            _ => None,
        })
    }

    /// Runs a transaction. It is answered when enough nodes hold what it has changed.
    pub fn run(&self, transaction: Transaction) -> StoreResult<StepOutcomes> {
        self.change(ValueRequest::Run(transaction), |reply| match reply {
            Reply::Values(ValueReply::Ran(outcomes)) => Some(Some(outcomes)),
            Reply::Values(ValueReply::Outdated) => Some(None),
            _ => None,
        })
    }

    /// Runs a transaction of one step.
    pub fn step(&self, step: ValueStep) -> StoreResult<StepOutcome> {
        self.change(ValueRequest::Run(step.into()), |reply| match reply {
            Reply::Values(ValueReply::Ran(mut outcomes)) => outcomes.pop(),
            _ => None,
        })
    }

    /// Completes requests until the mailbox has no sender left. Only one task runs this.
    pub async fn read_replies(self, mut mailbox: ShardReceiver) {
        let mut messages = Vec::with_capacity(REPLIES_AT_ONCE);
        while mailbox.recv_many(&mut messages, REPLIES_AT_ONCE).await > 0 {
            let mut waiting = lock(&self.0.waiting);
            for message in messages.drain(..) {
                if let ShardMessage::Reply { number, reply } = message
                    && let Some(caller) = waiting.by_number.remove(&number)
                {
                    // The caller may have given up in the meantime.
                    let _gone = caller.send(reply);
                }
            }
        }
        lock(&self.0.waiting).by_number.clear();
    }

    fn ask<T>(&self, query: ValueQuery, read: fn(Reply) -> Option<T>) -> StoreResult<T> {
        StoreResult::of(self.send(Ask::Read(Query::Values(query))), read, StoreError::ReadTimeout)
    }

    fn change<T>(&self, request: ValueRequest, read: fn(Reply) -> Option<T>) -> StoreResult<T> {
        let checked = request.check().and_then(|()| request.slot(self.0.slots));
        let reply = checked
            .map_err(StoreError::from)
            .and_then(|_| self.send(Ask::Operation(Body::Values(request.into()))));
        StoreResult::of(reply, read, StoreError::Unknown)
    }

    /// The cores answer each request within some seconds, so there is no timer here.
    fn send(&self, ask: Ask) -> Result<oneshot::Receiver<Reply>, StoreError> {
        let StoreRequests { cores, outage, shard, no_channel, waiting, .. } = &*self.0;
        if outage.is_long() {
            return Err(StoreError::NotServing);
        }
        let (caller, reply) = oneshot::channel();
        let mut waiting = lock(waiting);
        if waiting.by_number.len() >= WAITING_MAX {
            return Err(StoreError::Busy);
        }
        waiting.last += 1;
        let id = RequestId { shard: *shard, number: waiting.last };
        let (channel, options) = (no_channel.clone(), ChannelOptions::default());
        let event = Event::Request(Request { id, channel, options, ask });
        cores.try_push(event).map_err(|_| StoreError::Busy)?;
        waiting.by_number.insert(id.number, caller);
        Ok(reply)
    }
}

/// The result of a request that is on its way. Dropping it doesn't take the request back.
#[derive(Debug)]
#[must_use = "the request is made anyway, and its error would be lost"]
pub struct StoreResult<T>(Stage<T>);

#[derive(Debug)]
enum Stage<T> {
    /// `None` once it is taken.
    Known(Option<Result<T, StoreError>>),
    /// The error is the result if no usable reply comes.
    Asked(oneshot::Receiver<Reply>, fn(Reply) -> Option<T>, StoreError),
}

impl<T> StoreResult<T> {
    fn of(
        sent: Result<oneshot::Receiver<Reply>, StoreError>,
        read: fn(Reply) -> Option<T>,
        unanswered: StoreError,
    ) -> Self {
        Self(match sent {
            Ok(reply) => Stage::Asked(reply, read, unanswered),
            Err(error) => Stage::Known(Some(Err(error))),
        })
    }
}

/// It never pins its result.
impl<T> Unpin for StoreResult<T> {}

impl<T> Future for StoreResult<T> {
    type Output = Result<T, StoreError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Poll::Ready(match &mut self.0 {
            Stage::Known(result) => {
                // A task that never has to wait still lets the others of its thread have their turns.
                ready!(coop::poll_proceed(context)).made_progress();
                result.take().unwrap_or(Err(StoreError::Unknown))
            }
            Stage::Asked(reply, read, unanswered) => match ready!(Pin::new(reply).poll(context)) {
                Ok(Reply::Failed(code)) => Err(StoreError::of(code, *unanswered)),
                Ok(reply) => read(reply).ok_or(*unanswered),
                Err(_) => Err(*unanswered),
            },
        })
    }
}
