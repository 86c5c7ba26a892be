//! The store: the frontends' interface to the cluster's values and job queues. It sends requests to the engine, and
//! completes them as replies arrive in its own mailbox. It never waits for capacity: a busy node refuses requests.
//!
//! A request is sent when its method is called, before its future is awaited. Writes to one slot are applied in call
//! order. There is no other ordering guarantee: a read may overtake a write, and vice versa.
mod batches;
mod collections;
mod conditions;
mod conversion;
mod deferral;
mod inherited;
mod keys;
mod layout;
mod migration;
mod owned;
mod queues;
mod sizes;
#[cfg(test)]
mod tests;
mod timeout;
mod withdrawal;

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use smallvec::SmallVec;
use thiserror::Error;
use tokio::sync::oneshot;
use tokio::task::coop;

use crate::mailbox::{
    EngineSender, SHARD_MAILBOX_LEN, ShardMessage, ShardReceiver, SharedStateMachine,
};
pub use conditions::{ClusterConditions, StoreStats};
pub use conversion::{ConversionProgress, LayoutChangeError};
use deferral::Deferral;
pub use keys::{CURSOR_POSITION_BITS, KeyPage};
use layout::LayoutState;
use orbweb_delivery::event::{Event, Reply, Request, RequestId, RequestKind, ShardId};
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::ids::Slot;
use orbweb_protocol::peer::{OperationBody, Query};
use orbweb_protocol::time::Millis;
use orbweb_protocol::value::{
    GroupId, Layout, StepOutcome, TRANSACTION_BYTES_MAX, Transaction, ValueEdit, ValueKey,
    ValueLimitError, ValueQuery, ValueReply, ValueRequest, ValueResponse, ValueState, ValueStep,
};
use orbweb_runtime::log::LogThrottle;
use orbweb_runtime::pending_calls::PendingCalls;
use orbweb_runtime::tasks::lock;
pub use timeout::{current_timeout_ms, set_timeout, with_own_timeout};
pub use withdrawal::Withdrawal;

/// The maximum number of pending requests.
const PENDING_MAX: usize = 65_536;
const _: () = assert!(PENDING_MAX <= SHARD_MAILBOX_LEN, "all replies fit in the mailbox");
/// How often a request is sent again because the layout has changed.
const RETRIES_MAX: u8 = 4;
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
    /// The members that were read exceed the caller's limit.
    #[error("the members need more than {0} bytes; read them in ranges, or with a scan")]
    TooManyMembers(usize),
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
    /// This node has been unable to serve for a while.
    #[error("this node sees too few nodes to serve; try again, or use another node")]
    NotServing,
    /// The keys belong to other slots by now, so the caller must place them again.
    #[error("the layout of the keys has changed; try again")]
    LayoutChanged,
    /// The keys of a database can't be listed while they move between slots.
    #[error(
        "the database is being converted to another layout; try again, and see `orbweb layout`"
    )]
    Converting,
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
        !matches!(self, Self::Limit(_) | Self::TooLarge | Self::TooManyMembers(_))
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
pub struct Store {
    inner: Arc<Inner>,
    /// Whether requests go straight to the slots of their keys. Only those that move keys do: all others wait until their
    /// keys are where the layout places them.
    is_direct: bool,
}

#[derive(Debug)]
struct Inner {
    engine: EngineSender,
    local: Option<LocalReader>,
    conditions: Arc<ClusterConditions>,
    layout: LayoutState,
    deferral: Deferral,
    /// See `inherited.rs`.
    complete_groups: Mutex<BTreeSet<GroupId>>,
    move_locks: migration::MoveLocks,
    log_throttle: Mutex<LogThrottle<String>>,
    shard: ShardId,
    slots: u16,
    /// Every request must name a channel, but requests about values ignore it.
    placeholder_channel: Channel,
    pending: PendingCalls<Call>,
}

/// A request, and who waits for its reply.
#[derive(Debug)]
struct Call {
    kind: RequestKind,
    caller: oneshot::Sender<Reply>,
    /// How often it may still be sent again, if an owner finds one of its keys misplaced.
    retries: u8,
    /// The sequence number. Deferred requests are sent in this order. A direct request is never deferred, and has 0.
    sequence: u64,
    /// 0 for the usual timeout.
    timeout_ms: u64,
}

impl Call {
    fn complete(self, reply: Reply) {
        let _ignored = self.caller.send(reply);
    }

    /// Fails a request that no owner has run.
    fn fail(self, cause: StoreError) {
        self.complete(match cause {
            StoreError::LayoutChanged => Reply::Values(ValueReply::Misplaced),
            StoreError::NoMemory => Reply::Failed(ErrorCode::NoMemory),
            StoreError::NoDisk => Reply::Failed(ErrorCode::NoDisk),
            StoreError::NoReplica => Reply::Failed(ErrorCode::NoReplica),
            _ => Reply::Failed(ErrorCode::TooManyRequests),
        });
    }

    /// The keys that the request names.
    fn keys(&self) -> impl Iterator<Item = &ValueKey> {
        let (request, query) = match &self.kind {
            RequestKind::Operation(OperationBody::Values(it)) => (Some(&it.request), &[][..]),
            RequestKind::Read(Query::Values(query)) => (None, query.keys()),
            _ => (None, &[][..]),
        };
        request.into_iter().flat_map(|request| request.keys()).chain(query)
    }
}

fn is_misplaced(reply: &Reply) -> bool {
    matches!(reply, Reply::Values(ValueReply::Misplaced) | Reply::Value(ValueResponse::Misplaced))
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
        self.state_machine.try_read()?.try_read_value(key, (self.clock)())
    }
}

impl Store {
    /// Creates the store for a cluster with this many `slots`. It sends requests under the id `shard`, whose mailbox
    /// must be passed to [`Store::read_replies`]. The `configured` layout is used if the cluster has none yet.
    pub fn new(
        engine: EngineSender,
        local: Option<LocalReader>,
        conditions: Arc<ClusterConditions>,
        shard: ShardId,
        slots: u16,
        configured: Layout,
    ) -> Self {
        let placeholder_channel = Channel::anonymous();
        let pending = PendingCalls::with_sequential_ids(PENDING_MAX);
        let inner = Inner {
            engine,
            local,
            conditions,
            layout: LayoutState::new(configured),
            deferral: Deferral::default(),
            complete_groups: Mutex::default(),
            move_locks: Default::default(),
            log_throttle: Mutex::default(),
            shard,
            slots,
            placeholder_channel,
            pending,
        };
        Self { inner: Arc::new(inner), is_direct: false }
    }

    /// A handle whose requests wait for no key to move.
    fn direct(&self) -> Self {
        Self { inner: self.inner.clone(), is_direct: true }
    }

    /// Counts an event that a frontend logs. If a line is due, returns the number of events since the last one.
    pub fn throttle_log(&self, event: &str) -> Option<u64> {
        lock(&self.inner.log_throttle).record(event)
    }

    /// The metrics that frontends count.
    pub fn stats(&self) -> &StoreStats {
        &self.inner.conditions.stats
    }

    /// Whether this node accepts requests. It doesn't during a long outage.
    pub fn is_serving(&self) -> bool {
        !self.inner.conditions.refuses_requests()
    }

    /// Whether this node can't serve, and that has lasted for less than `limit`.
    pub fn has_outage(&self, limit: Duration) -> bool {
        self.inner.conditions.has_outage(limit)
    }

    /// Waits until [`Self::has_outage`] is false. Cancel-safe.
    pub async fn wait_out_outage(&self, limit: Duration) {
        self.inner.conditions.wait_out_outage(limit).await
    }

    /// The slot of a key. All keys of a transaction must be in one slot.
    pub fn slot(&self, key: &ValueKey) -> Slot {
        key.slot(self.inner.slots)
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
        if !must_queue && let Some(state) = self.read_locally(&key) {
            return StoreFuture::ready(state);
        }
        let query = if needs_bytes { ValueQuery::Read(key) } else { ValueQuery::Metadata(key) };
        self.query(query, |reply| match reply {
            Reply::Value(ValueResponse::State(state)) => Some(state),
            _ => None,
        })
    }

    /// Reads keys of one slot at one moment, without the members of collections. Unless the caller `needs_bytes`, those
    /// of strings are omitted, too.
    pub fn read_many(
        &self,
        keys: Vec<ValueKey>,
        needs_bytes: bool,
    ) -> StoreFuture<Vec<ValueState>> {
        let query = ValueQuery::Many { keys, needs_bytes };
        let sent = match query.size_bytes() {
            bytes if bytes > TRANSACTION_BYTES_MAX => Err(StoreError::TooLarge),
            _ => self.send(RequestKind::Read(Query::Values(query))),
        };
        let extract = |reply| match reply {
            Reply::Value(ValueResponse::States(states)) => Some(states),
            _ => None,
        };
        StoreFuture::new(sent, extract, StoreError::ReadTimeout)
    }

    /// Runs a step that only reads. Its outcome may have only the first page of the members: see
    /// [`Self::continue_step`].
    pub fn read_step(&self, step: &ValueStep) -> StoreFuture<StepOutcome> {
        if let Some(outcome) = self.read_step_locally(step) {
            return StoreFuture::ready(outcome);
        }

        let key = || step.key.clone();
        let query = match &step.edit {
            ValueEdit::Collection(op) => ValueQuery::Members(key(), op.clone()),
            _ if step.return_previous => ValueQuery::Read(key()),
            _ => ValueQuery::Metadata(key()),
        };
        self.query(query, |reply| match reply {
            Reply::Value(ValueResponse::State(state)) => Some(state.into()),
            Reply::Value(ValueResponse::Outcome(outcome)) => Some(outcome),
            _ => None,
        })
    }

    /// Like [`Self::read_step`], if this node can do that at once.
    pub fn read_step_locally(&self, step: &ValueStep) -> Option<StepOutcome> {
        let state = self.read_locally(&step.key)?;
        Some(match &step.edit {
            ValueEdit::Collection(op) => StepOutcome::of_page(op, state.value.as_ref()),
            _ => state.into(),
        })
    }

    fn read_locally(&self, key: &ValueKey) -> Option<ValueState> {
        self.local_reader(std::slice::from_ref(key))?.read(key)
    }

    /// `None` if a read of these keys must wait for earlier requests.
    fn local_reader(&self, keys: &[ValueKey]) -> Option<&LocalReader> {
        let must_wait = !self.is_direct && keys.iter().any(|key| self.is_deferred(key));
        if must_wait { None } else { self.inner.local.as_ref() }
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
    pub async fn read_replies(self, mailbox: ShardReceiver) {
        tokio::select! {
            biased;
            () = self.complete_requests(mailbox) => {}
            () = self.send_deferred() => {}
            () = self.run_conversions() => {}
        }
    }

    /// Logs that a write was refused for a reason that only an operator can remove.
    fn log_refusal(&self, reply: &Reply) {
        if let Reply::Failed(code @ (ErrorCode::NoMemory | ErrorCode::NoDisk)) = reply
            && let Some(count) = self.throttle_log("values.refused")
        {
            let error = StoreError::from_code(*code, StoreError::OutcomeUnknown);
            tracing::warn!(%error, count, "values.refused");
        }
    }

    async fn complete_requests(&self, mut mailbox: ShardReceiver) {
        let mut messages = Vec::with_capacity(REPLY_BATCH_SIZE);
        while mailbox.recv_many(&mut messages, REPLY_BATCH_SIZE).await > 0 {
            let (mut callers, mut refused) = (self.inner.pending.callers(), Vec::new());
            for message in messages.drain(..) {
                if let ShardMessage::Reply { number, reply } = message
                    && let Some(call) = callers.take(number)
                {
                    self.log_refusal(&reply);
                    match call.retries > 0 && is_misplaced(&reply) {
                        true => refused.push(call),
                        false => call.complete(reply),
                    }
                }
            }
            drop(callers);
            self.inner.deferral.handle_replies(refused);
        }
        self.inner.pending.callers().fail_all();
    }

    fn query<T>(&self, query: ValueQuery, extract: fn(Reply) -> Option<T>) -> StoreFuture<T> {
        StoreFuture::new(
            self.send(RequestKind::Read(Query::Values(query))),
            extract,
            StoreError::ReadTimeout,
        )
    }

    fn write<T>(&self, request: ValueRequest, extract: fn(Reply) -> Option<T>) -> StoreFuture<T> {
        let checked = request.check().and_then(|()| request.slot(self.inner.slots));
        let reply = checked
            .map_err(StoreError::from)
            .and_then(|_| self.send(RequestKind::Operation(OperationBody::Values(request.into()))));
        StoreFuture::new(reply, extract, StoreError::OutcomeUnknown)
    }

    /// The state machine replies to each request within its timeout, so no timer is needed here.
    fn send(&self, kind: RequestKind) -> Result<Sent, StoreError> {
        if !self.is_serving() {
            return Err(StoreError::NotServing);
        }

        let (caller, reply) = oneshot::channel();
        if self.is_direct {
            let id = self.submit(Call { kind, caller, retries: 0, sequence: 0, timeout_ms: 0 });
            return Ok(Sent { reply, id });
        }
        let sequence = self.inner.deferral.next_sequence();
        let call =
            Call { kind, caller, retries: RETRIES_MAX, sequence, timeout_ms: current_timeout_ms() };
        Ok(Sent { reply, id: self.defer(call).and_then(|call| self.submit(call)) })
    }

    /// Passes a request to the engine, or refuses it if the node is busy.
    fn submit(&self, call: Call) -> Option<RequestId> {
        let Inner { engine, shard, placeholder_channel, pending, .. } = &*self.inner;
        let channel = placeholder_channel.clone();
        let options = ChannelOptions::default();
        let kind = timeout::apply(call.timeout_ms, call.kind.clone());
        let try_send = |number| {
            let id = RequestId { shard: *shard, number };
            engine.try_push(Event::Request(Request { id, channel, options, kind })).is_ok()
        };
        let sent =
            pending.send_detached(call, try_send).map_err(|call| call.fail(StoreError::Busy));
        sent.ok().map(|number| RequestId { shard: *shard, number })
    }
}

/// A request that the store has accepted.
struct Sent {
    reply: oneshot::Receiver<Reply>,
    /// `None` if the engine doesn't have it.
    id: Option<RequestId>,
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
    fn ready(result: T) -> Self {
        Self(FutureState::Ready(Some(Ok(result))))
    }

    fn new(
        sent: Result<Sent, StoreError>,
        extract: fn(Reply) -> Option<T>,
        fallback_error: StoreError,
    ) -> Self {
        Self(match sent {
            Ok(Sent { reply, .. }) => FutureState::Pending(reply, extract, fallback_error),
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
                    Ok(reply) if is_misplaced(&reply) => Err(StoreError::LayoutChanged),
                    Ok(reply) => extract(reply).ok_or(*fallback_error),
                    Err(_) => Err(*fallback_error),
                }
            }
        })
    }
}
