//! The commands of one connection that are under way together: a *run*. The store keeps no order between slots, nor
//! between reads and writes. So a run has only reads, only plain `SET`s, or only writes to one slot, and any other
//! command waits for its end.
use std::collections::VecDeque;

use super::resp::Resp;
use super::values::{AnswerShape, outcome_of_read};
use crate::bus::Bus;
use crate::protocol::ids::Slot;
use crate::protocol::value::{Condition, StepOutcome, ValueEdit, ValueState, ValueStep};
use crate::store::{Store, StoreResult};

/// The commands in a connection's first run. The number doubles while the answers are short.
const RUN_LEN_MIN: usize = 16;
/// Up to so many.
const RUN_LEN_MAX: usize = 128;
/// After an answer with a value of so many bytes, runs are short again: their answers all wait in memory.
const LONG_VALUE_BYTES: usize = 64 << 10;

#[derive(Debug)]
pub(super) struct RedisPipeline {
    /// In the order of the requests.
    underway: VecDeque<StartedCommand>,
    /// What they have in common.
    kind: RunKind,
    len_max: usize,
    /// Whether subscriptions have changed, and other nodes may not know it yet.
    is_unsettled: bool,
}

#[derive(Debug)]
enum StartedCommand {
    Read(StoreResult<ValueState>, AnswerShape),
    Write(StoreResult<StepOutcome>, AnswerShape),
}

#[derive(Clone, Copy, Debug)]
enum RunKind {
    Reads,
    Writes {
        /// The slot of all of them, if they have the same.
        slot: Option<Slot>,
        /// Whether all of them are `SET`s without a condition.
        plain: bool,
    },
}

impl RunKind {
    fn of(step: &ValueStep, store: &Store) -> Self {
        if !step.writes() {
            return Self::Reads;
        }
        let is_set = matches!(step.edit, ValueEdit::Set(..));
        let plain = is_set && step.when == Condition::Always && !step.tells;
        Self::Writes { slot: Some(store.slot(&step.key)), plain }
    }

    /// The kind of a run of both, if there can be one.
    fn with(self, next: Self) -> Option<Self> {
        match (self, next) {
            (Self::Reads, Self::Reads) => Some(self),
            (Self::Writes { slot, plain }, Self::Writes { slot: other, plain: also }) => {
                let (slot, plain) = (slot.filter(|_| slot == other), plain && also);
                (plain || slot.is_some()).then_some(Self::Writes { slot, plain })
            }
            _ => None,
        }
    }
}

impl Default for RedisPipeline {
    fn default() -> Self {
        let underway = VecDeque::new();
        Self { underway, kind: RunKind::Reads, len_max: RUN_LEN_MIN, is_unsettled: false }
    }
}

impl RedisPipeline {
    /// Whether all earlier commands are done.
    pub(super) fn is_idle(&self) -> bool {
        self.underway.is_empty() && !self.is_unsettled
    }

    /// Starts a command of one step, unless it must wait for the end of the run. Returns whether it has.
    pub(super) fn start(&mut self, store: &Store, step: ValueStep, shape: AnswerShape) -> bool {
        if self.underway.len() >= self.len_max {
            self.len_max = RUN_LEN_MAX.min(2 * self.len_max);
            return false;
        }
        let own = RunKind::of(&step, store);
        let kind = if self.underway.is_empty() { Some(own) } else { self.kind.with(own) };
        let Some(kind) = kind.filter(|_| !self.is_unsettled) else { return false };
        self.kind = kind;
        let before = match self.underway.back() {
            Some(StartedCommand::Read(read, _)) => Some(read),
            _ => None,
        };
        let started = match kind {
            RunKind::Reads => StartedCommand::Read(store.read_behind(before, step.key), shape),
            RunKind::Writes { .. } => StartedCommand::Write(store.step(step), shape),
        };
        self.underway.push_back(started);
        true
    }

    /// Lets subscriptions change, unless commands on values are under way. Returns whether they may.
    pub(super) fn start_subscribing(&mut self) -> bool {
        self.is_unsettled |= self.underway.is_empty();
        self.is_unsettled
    }

    /// Waits until all nodes know the subscriptions. Their confirmations may go out only after that.
    pub(super) async fn settle(&mut self, bus: &Bus) {
        if std::mem::take(&mut self.is_unsettled) {
            Box::pin(bus.settle()).await;
        }
    }

    /// The answer to the first command that is under way.
    pub(super) async fn next_answer(&mut self) -> Option<Resp> {
        let (outcome, shape) = match self.underway.pop_front()? {
            StartedCommand::Read(read, shape) => (read.await.map(outcome_of_read), shape),
            StartedCommand::Write(step, shape) => (step.await, shape),
        };
        Some(outcome.map_or_else(Resp::from, |outcome| {
            if outcome.before.as_ref().is_some_and(|it| it.bytes.len() > LONG_VALUE_BYTES) {
                self.len_max = RUN_LEN_MIN;
            }
            shape.answer(std::iter::once(outcome))
        }))
    }
}
