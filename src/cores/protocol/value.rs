//! Values: bytes that the cluster keeps under a key, until their end or for ever. Jobs that wait in a queue are values,
//! too. This module has what a gateway asks of the owner of a key, and what the owner answers.
mod key;
mod step;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use smallvec::{SmallVec, smallvec};

use super::ids::Slot;
use super::user::Stamp;
pub use key::{KeySpace, QueueName, VALUE_KEY_BYTES_MAX, ValueKey, ValueLimitError};
pub use step::{Condition, StepOutcome, StepStatus, StoredValue, Ttl, ValueEdit, ValueStep};

/// Bytes of a value or a job. A frame has room for one that is written and one that is told.
pub const VALUE_BYTES_MAX: usize = 10 << 20;
/// Bytes that one transaction may bring. The values that it writes have the same limit, and so have those that it tells.
pub const TRANSACTION_BYTES_MAX: usize = 11 << 20;
/// Bytes counted for each step, guard and value beside its key and content.
pub const STEP_OVERHEAD_BYTES: usize = 96;
/// The longest time to live: a hundred years. Longer ones are cut to it.
pub const VALUE_TTL_MS_MAX: u64 = 100 * 366 * 24 * 3_600_000;
/// For this long, a job that was taken isn't given to another worker. Its taker confirms it or gives it back before.
pub const JOB_LEASE_MS: u64 = 15_000;
/// Keys in one answer, unless more have the same place.
pub const LIST_KEYS_MAX: usize = 512;

/// Tells whether a key was changed. It differs after each change, also after one that wrote the same bytes again, and
/// after the value's end.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ValueVersion {
    /// The last change, if the owner remembers one.
    pub stamp: Option<Stamp>,
    /// Whether there is a value.
    pub exists: bool,
}

/// A key as its owner has it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ValueState {
    /// The value, if there is one.
    pub value: Option<StoredValue>,
    /// For a [`ValueGuard`].
    pub version: ValueVersion,
}

/// Lets a transaction run only if a key still is as it was read.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ValueGuard {
    /// The key.
    pub key: ValueKey,
    /// Its version when it was read.
    pub version: ValueVersion,
}

/// Steps on keys of one slot. The owner runs them in order, with nothing between them, and only if all guards hold. A
/// step that fails doesn't stop the others.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Transaction {
    /// All must hold.
    pub guards: Vec<ValueGuard>,
    /// In order.
    pub steps: SmallVec<[ValueStep; 1]>,
}

impl Transaction {
    /// The keys of its guards and steps.
    pub fn keys(&self) -> impl Iterator<Item = &ValueKey> {
        let guarded = self.guards.iter().map(|guard| &guard.key);
        guarded.chain(self.steps.iter().map(|step| &step.key))
    }

    /// Roughly its bytes.
    pub fn size_bytes(&self) -> usize {
        let guards = self.guards.iter().map(|guard| guard.key.name().len() + STEP_OVERHEAD_BYTES);
        guards.chain(self.steps.iter().map(ValueStep::size_bytes)).sum()
    }
}

impl From<ValueStep> for Transaction {
    fn from(step: ValueStep) -> Self {
        Self { guards: Vec::new(), steps: smallvec![step] }
    }
}

/// A change of values. The owner makes it once, however often it is sent.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ValueRequest {
    /// Run a transaction. Answered by [`ValueReply::Executed`] or [`ValueReply::Conflict`].
    Run(Transaction),
    /// Add a job at the end of a queue. Answered by [`ValueReply::Queued`].
    Enqueue {
        /// The queue.
        queue: QueueName,
        /// The job.
        job: Bytes,
    },
    /// Lend the first job of a queue that isn't lent. Answered by [`ValueReply::Leased`].
    Take(QueueName),
}

impl ValueRequest {
    /// The slot that it is about.
    pub fn slot(&self, slots: u16) -> Result<Slot, ValueLimitError> {
        let transaction = match self {
            Self::Run(transaction) => transaction,
            Self::Enqueue { queue, .. } | Self::Take(queue) => return Ok(queue.slot(slots)),
        };
        let mut key_slots = transaction.keys().map(|key| key.slot(slots));
        let first = key_slots.next().unwrap_or_default();
        key_slots.all(|slot| slot == first).then_some(first).ok_or(ValueLimitError::CrossSlot)
    }

    /// Roughly its bytes.
    pub fn size_bytes(&self) -> usize {
        match self {
            Self::Run(transaction) => transaction.size_bytes(),
            Self::Enqueue { queue, job } => queue.name().len() + job.len() + STEP_OVERHEAD_BYTES,
            Self::Take(queue) => queue.name().len() + STEP_OVERHEAD_BYTES,
        }
    }

    /// Whether it is within the limits.
    pub fn check(&self) -> Result<(), ValueLimitError> {
        let largest = match self {
            Self::Run(it) => it.steps.iter().map(|step| step.edit.size_bytes()).max().unwrap_or(0),
            Self::Enqueue { job, .. } => job.len(),
            Self::Take(_) => 0,
        };
        match self.size_bytes() {
            _ if largest > VALUE_BYTES_MAX => Err(ValueLimitError::Value(largest)),
            bytes if bytes > TRANSACTION_BYTES_MAX => Err(ValueLimitError::Transaction(bytes)),
            _ => Ok(()),
        }
    }

    /// Whether it may make the owner keep more than before. A full node refuses only such requests.
    pub fn may_grow(&self) -> bool {
        match self {
            Self::Run(transaction) => transaction.steps.iter().any(|step| step.edit.may_grow()),
            Self::Enqueue { .. } => true,
            Self::Take(_) => false,
        }
    }
}

/// A request as an operation carries it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ValueOperation {
    /// The request.
    pub request: Arc<ValueRequest>,
    /// Unused. Frames of version 4 have this field.
    pub reserved: bool,
}

impl From<ValueRequest> for ValueOperation {
    fn from(request: ValueRequest) -> Self {
        Self { request: Arc::new(request), reserved: false }
    }
}

/// The answer to a [`ValueRequest`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ValueReply {
    /// The outcome of each step.
    #[serde(rename = "Ran")]
    Executed(SmallVec<[StepOutcome; 1]>),
    /// A guard didn't hold, so no step ran.
    #[serde(rename = "Outdated")]
    Conflict,
    /// The job waits in its queue, under this key.
    Queued(ValueKey),
    /// The job, if one waited.
    #[serde(rename = "Lent")]
    Leased(Option<LeasedJob>),
}

impl ValueReply {
    /// Roughly its bytes.
    pub fn size_bytes(&self) -> usize {
        let returned_bytes =
            |it: &StepOutcome| it.previous.as_ref().map_or(0, |value| value.bytes.len());
        match self {
            Self::Executed(outcomes) => {
                outcomes.iter().map(|it| returned_bytes(it) + STEP_OVERHEAD_BYTES).sum()
            }
            Self::Leased(Some(job)) => job.key.name().len() + job.bytes.len() + STEP_OVERHEAD_BYTES,
            Self::Queued(key) => key.name().len() + STEP_OVERHEAD_BYTES,
            Self::Leased(None) | Self::Conflict => STEP_OVERHEAD_BYTES,
        }
    }
}

/// A job that no other worker gets for [`JOB_LEASE_MS`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LeasedJob {
    /// The key under which the queue has it.
    pub key: ValueKey,
    /// The job.
    pub bytes: Bytes,
}

impl LeasedJob {
    /// The step that removes it from its queue.
    pub fn ack_step(&self) -> ValueStep {
        ValueStep::new(self.key.clone(), ValueEdit::Delete)
    }

    /// The step that lets the next worker have it.
    pub fn requeue_step(&self) -> ValueStep {
        ValueStep::new(self.key.clone(), ValueEdit::SetTtl(Ttl::Infinite))
    }
}

/// A question about values. It changes nothing.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum ValueQuery {
    /// Answered by [`ValueResponse::State`].
    Read(ValueKey),
    /// The keys of a slot. Answered by [`ValueResponse::Keys`].
    List {
        /// The slot.
        slot: Slot,
        /// Only keys of this space.
        space: KeySpace,
        /// Only keys from this [place](ValueKey::cursor) on.
        from: u32,
    },
    /// A worker is free. Answered by [`ValueResponse::JobAvailable`] when there is a job for it. The gateway gives the question up after some
    /// seconds, as any other.
    Reserve(QueueName),
}

impl ValueQuery {
    /// The slot that it is about.
    pub fn slot(&self, slots: u16) -> Slot {
        match self {
            Self::Read(key) => key.slot(slots),
            Self::List { slot, .. } => *slot,
            Self::Reserve(queue) => queue.slot(slots),
        }
    }

    /// Roughly its bytes.
    pub fn size_bytes(&self) -> usize {
        match self {
            Self::Read(key) => key.name().len(),
            Self::List { .. } => 0,
            Self::Reserve(queue) => queue.name().len(),
        }
    }
}

/// The answer to a [`ValueQuery`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ValueResponse {
    /// The key.
    State(ValueState),
    /// Keys that have values, in the order of their places.
    Keys {
        /// The keys.
        keys: Vec<ValueKey>,
        /// The place from which more follow.
        next: Option<u32>,
    },
    /// A job waits, and the worker is the first in line.
    #[serde(rename = "Turn")]
    JobAvailable,
}

impl ValueResponse {
    /// Roughly its bytes.
    pub fn size_bytes(&self) -> usize {
        match self {
            Self::State(state) => state.value.as_ref().map_or(0, |value| value.bytes.len()),
            Self::Keys { keys, .. } => keys.iter().map(|key| key.name().len()).sum(),
            Self::JobAvailable => 0,
        }
    }
}
