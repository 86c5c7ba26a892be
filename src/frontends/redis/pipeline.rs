//! Pipelining: the commands of one connection that are in flight together form a *batch*. The store keeps no order
//! between slots, or between reads and writes. So a batch has only reads, only unconditional `SET`s, only scripts on one
//! slot, or only writes to one slot. A blocking pop may be the last of these writes. Any other command waits until the
//! batch completes.
use std::collections::VecDeque;
use std::sync::Arc;

use super::context::RedisContext;
use super::errors::is_layout_changed;
use super::resp::{Resp, RespVersion};
use super::script::PipelinedScripts;
use super::values::{Pop, ReplyKind, read_large};
use orbweb_client::bus::Bus;
use orbweb_client::store::{Store, StoreError, StoreFuture};
use orbweb_protocol::ids::Slot;
use orbweb_protocol::value::{Condition, StepOutcome, ValueEdit, ValueStep};
use orbweb_runtime::memory::MemoryCategory;

/// The initial batch size limit. It doubles while replies are small.
const BATCH_LEN_MIN: usize = 16;
/// The maximum batch size.
const BATCH_LEN_MAX: usize = 128;
/// A value above this size lowers the batch size limit, because all replies of a batch are held in memory.
const LARGE_VALUE_BYTES: usize = 16 << 10;
/// The approximate size of a batch of such values.
const BATCH_BYTES: usize = 2 << 20;

/// The in-flight key-value commands of one connection.
#[derive(Debug)]
pub(super) struct RedisPipeline {
    /// In request order.
    in_flight: VecDeque<InFlightCommand>,
    /// A blocking pop that follows these commands. Nothing may overtake it, because it may block.
    last_pop: Option<Box<(StoreFuture<StepOutcome>, Arc<Pop>)>>,
    pub(super) scripts: PipelinedScripts,
    /// The property that all in-flight commands share.
    kind: BatchKind,
    len_max: usize,
    /// Whether there are subscription changes that other nodes may not know yet.
    needs_sync: bool,
}

#[derive(Debug)]
enum InFlightCommand {
    Read(StoreFuture<StepOutcome>, Slot, ValueStep, ReplyKind),
    /// A read whose result waits for the client.
    Completed(Result<StepOutcome, StoreError>, ValueStep, ReplyKind),
    /// A read whose result was dropped. It is repeated when the client is ready.
    Deferred(ValueStep, ReplyKind),
    Write(StoreFuture<StepOutcome>, ReplyKind),
}

#[derive(Clone, Copy, Debug)]
enum BatchKind {
    Reads,
    Writes {
        /// The slot of the writes, if it is the same for all.
        slot: Option<Slot>,
        /// Whether all writes are unconditional `SET`s.
        only_plain_sets: bool,
    },
}

impl BatchKind {
    fn of_step(step: &ValueStep, store: &Store) -> Self {
        if !step.writes() {
            return Self::Reads;
        }
        let is_set = matches!(step.edit, ValueEdit::Set(..));
        let only_plain_sets =
            is_set && step.condition == Condition::Always && !step.return_previous;
        Self::Writes { slot: Some(store.slot(&step.key)), only_plain_sets }
    }

    /// Returns the kind of the combined batch, or `None` if the two can't share a batch.
    fn merge(self, next: Self) -> Option<Self> {
        match (self, next) {
            (Self::Reads, Self::Reads) => Some(self),
            (
                Self::Writes { slot, only_plain_sets },
                Self::Writes { slot: next_slot, only_plain_sets: next_is_plain_set },
            ) => {
                let (slot, only_plain_sets) =
                    (slot.filter(|_| slot == next_slot), only_plain_sets && next_is_plain_set);
                (only_plain_sets || slot.is_some())
                    .then_some(Self::Writes { slot, only_plain_sets })
            }
            _ => None,
        }
    }
}

impl Default for RedisPipeline {
    fn default() -> Self {
        let in_flight = VecDeque::new();
        let (kind, len_max) = (BatchKind::Reads, BATCH_LEN_MIN);
        Self {
            in_flight,
            last_pop: None,
            scripts: PipelinedScripts::default(),
            kind,
            len_max,
            needs_sync: false,
        }
    }
}

impl RedisPipeline {
    /// Whether all earlier commands have completed.
    pub(super) fn is_idle(&self) -> bool {
        self.has_only_scripts() && self.scripts.is_empty()
    }

    /// Whether all earlier commands have completed, apart from scripts.
    pub(super) fn has_only_scripts(&self) -> bool {
        self.in_flight.is_empty() && !self.needs_sync
    }

    /// Starts a single-step command. Returns `false` if it must wait until the current batch completes.
    pub(super) fn try_start(
        &mut self,
        store: &Store,
        step: ValueStep,
        reply_kind: ReplyKind,
    ) -> bool {
        if !self.scripts.is_empty()
            || matches!(self.in_flight.back(), Some(InFlightCommand::Deferred(..)))
        {
            return false;
        } else if self.in_flight.len() >= self.len_max {
            self.len_max = BATCH_LEN_MAX.min(2 * self.len_max);
            return false;
        }
        let step_kind = BatchKind::of_step(&step, store);
        let kind =
            if self.in_flight.is_empty() { Some(step_kind) } else { self.kind.merge(step_kind) };
        let Some(kind) = kind.filter(|_| !self.needs_sync) else { return false };
        self.kind = kind;
        let started = match kind {
            BatchKind::Reads => {
                let slot = store.slot(&step.key);
                let previous = self.in_flight.iter().rev().find_map(|command| match command {
                    InFlightCommand::Read(read, its_slot, ..) if *its_slot == slot => Some(read),
                    _ => None,
                });
                InFlightCommand::Read(store.read_step(previous, &step), slot, step, reply_kind)
            }
            BatchKind::Writes { .. } => InFlightCommand::Write(store.run_step(step), reply_kind),
        };
        self.in_flight.push_back(started);
        true
    }

    /// Starts a blocking pop at the end of a batch of writes to its slot, if possible. In any case, the request must wait
    /// until the batch completes, and then gets its reply from [`Self::finish_pop`].
    pub(super) fn try_start_pop(&mut self, store: &Store, pop: Arc<Pop>) {
        let Some(step) = pop.single_step().filter(|_| !self.in_flight.is_empty()) else { return };
        if self.kind.merge(BatchKind::of_step(&step, store)).is_some() {
            self.last_pop = Some(Box::new((store.run_step(step), pop)));
        }
    }

    /// Whether a blocking pop was started, and has no reply yet.
    pub(super) fn has_pop(&self) -> bool {
        self.last_pop.is_some()
    }

    /// Waits for the pop that was started. `None` if it has changed nothing, so that it must run again.
    pub(super) async fn finish_pop(&mut self) -> Option<Resp> {
        let (started, pop) = *self.last_pop.take()?;
        let reply = started.await.map_err(Resp::from).and_then(|outcome| pop.step_reply(outcome));
        reply.unwrap_or_else(Some).filter(|reply| !is_layout_changed(reply))
    }

    /// Returns whether subscriptions may change. They may not while key-value commands are in flight.
    pub(super) fn try_start_subscription_change(&mut self) -> bool {
        self.needs_sync |= self.is_idle();
        self.needs_sync
    }

    /// Waits until all nodes know the subscriptions. Confirmations may be sent only after that.
    pub(super) async fn sync_subscriptions(&mut self, bus: &Bus) {
        if std::mem::take(&mut self.needs_sync) {
            Box::pin(bus.sync()).await;
        }
    }

    /// Keeps a client that doesn't read from holding a batch of large values in memory.
    pub(super) async fn drop_large_values(&mut self) {
        let mut kept_bytes = 0;
        for command in &mut self.in_flight {
            if let InFlightCommand::Read(read, _, step, reply_kind) = command {
                let result = read.await;
                kept_bytes += result.as_ref().map_or(0, StepOutcome::returned_bytes);
                // All later reads are repeated, too, so that none returns an older value than an earlier one.
                *command = match kept_bytes <= BATCH_BYTES {
                    true => InFlightCommand::Completed(result, step.clone(), reply_kind.clone()),
                    false => InFlightCommand::Deferred(step.clone(), reply_kind.clone()),
                };
            }
        }
    }

    /// Waits for the reply to the oldest in-flight command.
    pub(super) async fn next_reply(
        &mut self,
        context: &RedisContext,
        version: RespVersion,
    ) -> Option<Resp> {
        let store = &context.store;
        let (result, read, reply_kind) = match self.in_flight.pop_front()? {
            InFlightCommand::Completed(result, step, kind) => (result, Some(step), kind),
            InFlightCommand::Deferred(step, kind) => {
                (store.read_step(None, &step).await, Some(step), kind)
            }
            InFlightCommand::Read(read, _, step, kind) => (read.await, Some(step), kind),
            InFlightCommand::Write(write, kind) => (write.await, None, kind),
        };
        let outcome = match result {
            Ok(outcome) => outcome,
            Err(error) => return Some(error.into()),
        };
        if let bytes @ LARGE_VALUE_BYTES.. = outcome.returned_bytes() {
            self.len_max = self.len_max.min(BATCH_BYTES.div_ceil(bytes));
        }
        let Some(step) = read.filter(|_| outcome.rest().is_some()) else {
            return Some(reply_kind.build(std::iter::once(outcome)));
        };
        let memory = context.memory.tracker(MemoryCategory::Ports);
        let reply = Box::pin(read_large(store, step, &reply_kind, version, memory)).await;
        Some(reply.unwrap_or_else(|error| error))
    }
}
