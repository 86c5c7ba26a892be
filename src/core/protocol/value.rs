//! Values: replicated key-value entries with an optional TTL. Jobs in a queue are values, too. This module defines the
//! requests that a requester (the node of the caller, for any frontend) sends to the owner of a key, and the owner's
//! replies.
mod batch;
mod cache;
mod group;
mod key;
mod layout;
mod patch;
mod script;
mod step;
mod summary;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use smallvec::{SmallVec, smallvec};

use super::collection::{Collection, CollectionKind, CollectionOp, EntryId};
use super::ids::{Epoch, Slot};
use super::user::Stamp;
pub use batch::{ValueRead, WriteBatch, run_reads};
pub use cache::{CacheRule, ValueSettings, ValueUsage};
pub use group::{BUILT_IN_GROUPS, GroupId, KeyGroups};
pub use key::{KeySpace, QueueName, VALUE_KEY_BYTES_MAX, ValueKey, ValueLimitError};
pub use layout::{ClusterLayout, InvalidLayout, Layout};
pub use patch::{Patch, PatchLog};
pub use script::{ScriptJob, ScriptRequest, ScriptResult};
pub(crate) use step::add_to_integer;
pub use step::{Condition, StepOutcome, StepStatus, StoredValue, Ttl, ValueEdit, ValueStep};
pub use summary::{CollectionCount, KeyCount, KeySummary, SlotBitmap, ValueCounts};

/// Maximum size of a value or a job in bytes. A frame can carry one that is written and one that is returned.
pub const VALUE_BYTES_MAX: usize = 10 << 20;
/// Maximum size of a transaction in bytes. The same limit applies to the values that it writes, and to those that it
/// returns.
pub const TRANSACTION_BYTES_MAX: usize = 11 << 20;
/// Maximum size of what a script changes in its slot, in bytes. A member that it moves counts twice, and a large reply
/// counts, too.
pub const SCRIPT_CHANGE_BYTES_MAX: usize = 1 << 30;
/// Bytes of overhead that are counted for each step, guard and value, in addition to its key and content.
pub const STEP_OVERHEAD_BYTES: usize = 96;
/// The maximum TTL: a hundred years. Longer ones are clamped to it.
pub const VALUE_TTL_MS_MAX: u64 = 100 * 366 * 24 * 3_600_000;
/// The lease of a job: for this long, no other worker gets it. Its worker acknowledges or requeues it before the lease
/// expires.
pub const JOB_LEASE_MS: u64 = 15_000;
/// Maximum number of keys in one response, unless more keys share one cursor.
pub const LIST_KEYS_MAX: usize = 512;

/// A response to a read includes a collection up to this size. The members of a larger one are read in pages.
const INLINE_COLLECTION_BYTES_MAX: usize = 16 << 10;

/// The version of a key, for detecting changes. It differs after each change, even one that wrote the same bytes, and
/// after the value expires.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ValueVersion {
    /// The last change. If the owner has no record of the key: a bound on the last change that it may have forgotten.
    pub stamp: Option<Stamp>,
    /// Whether the key has a value.
    pub exists: bool,
    /// For a key without a value: the last change of its slot when it was read (version 5).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub absent_at: Option<Stamp>,
}

impl ValueVersion {
    /// In a guard, it matches any key without a value.
    pub const ABSENT: Self = Self {
        stamp: Some(Stamp { epoch: Epoch { term: u64::MAX, ..Epoch::NONE }, index: 0 }),
        exists: false,
        absent_at: None,
    };
    /// In a guard, it matches no key.
    pub const CHANGED: Self = Self { stamp: None, exists: true, absent_at: None };

    /// Whether the key may have changed since it had the `earlier` version. Purging a tombstone is no change.
    pub fn has_changed_since(&self, earlier: &Self) -> bool {
        match (self.exists, earlier.exists) {
            (true, true) => self.stamp != earlier.stamp,
            (false, false) => self.stamp > earlier.stamp.max(earlier.absent_at),
            _ => true,
        }
    }
}

/// The state of a key at its owner.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ValueState {
    /// The value, if there is one.
    pub value: Option<StoredValue>,
    /// The version, for use in a [`ValueGuard`].
    pub version: ValueVersion,
    /// The length of the value, if its bytes or its members are omitted (version 5).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub omitted_bytes: Option<u32>,
}

impl ValueState {
    /// Omits the bytes or the members of the value, and keeps their number.
    #[must_use]
    pub fn without_bytes(mut self) -> Self {
        if let Some(value) = &mut self.value {
            let len = value.collection.as_deref().map_or(value.bytes.len(), Collection::len);
            self.omitted_bytes.get_or_insert(len as u32);
            *value = value.metadata();
        }
        self
    }

    /// Omits the members of a collection, unless they are few.
    #[must_use]
    pub fn without_many_members(self) -> Self {
        let collection = self.value.as_ref().and_then(|value| value.collection.as_ref());
        match collection.is_some_and(|it| it.bytes() > INLINE_COLLECTION_BYTES_MAX) {
            true => self.without_bytes(),
            false => self,
        }
    }
}

/// The outcome of a step that only reads. Its number is the length of the value, if that is omitted.
impl From<ValueState> for StepOutcome {
    fn from(state: ValueState) -> Self {
        Self::new(StepStatus::Done(state.omitted_bytes.unwrap_or(0).into()), state.value)
    }
}

/// An optimistic lock: the transaction runs only if a key is unchanged since it was read.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ValueGuard {
    /// The key that was read. It must be in the transaction's slot.
    pub key: ValueKey,
    /// The key's version when it was read.
    pub version: ValueVersion,
}

/// Steps on keys of one slot. The owner runs them in order, without interleaving, and only if all guards match. A step
/// that fails doesn't stop the others.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Transaction {
    /// The guards, which must all match.
    pub guards: Vec<ValueGuard>,
    /// The steps, in order.
    pub steps: SmallVec<[ValueStep; 1]>,
}

impl Transaction {
    /// The keys of all guards and steps.
    pub fn keys(&self) -> impl Iterator<Item = &ValueKey> {
        let guarded = self.guards.iter().map(|guard| &guard.key);
        guarded.chain(self.steps.iter().flat_map(ValueStep::keys))
    }

    /// The approximate size in bytes.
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

/// A request to change values. The owner applies it once, however often it is sent.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ValueRequest {
    /// Run a transaction. The reply is [`ValueReply::Executed`] or [`ValueReply::Conflict`].
    Run(Transaction),
    /// Append a job to a queue. The reply is [`ValueReply::Queued`].
    Enqueue {
        /// Its name determines the slot.
        queue: QueueName,
        /// The payload for the worker, which the cluster doesn't interpret.
        job: Bytes,
    },
    /// Lease the first job of a queue that isn't leased. The reply is [`ValueReply::Leased`].
    Take(QueueName),

    // Version 5.
    /// Run a script on the owner's node. The reply is [`ValueReply::Script`], or [`ValueReply::Conflict`] if a key has
    /// changed meanwhile.
    Script(ScriptRequest),

    // Version 8.
    /// Run commands. The reply is [`ValueReply::Executed`], with the outcomes of the first ones, and at least of one.
    Batch(WriteBatch),
}

impl ValueRequest {
    /// The request that replaces this one when its caller has left. It changes nothing, and its reply is
    /// [`ValueReply::Conflict`]. `None` if this one has no key.
    pub fn withdrawal(&self) -> Option<Self> {
        let guard = ValueGuard { key: self.keys().next()?.clone(), version: ValueVersion::CHANGED };
        Some(Self::Run(Transaction { guards: vec![guard], steps: SmallVec::new() }))
    }

    /// Whether it is the result of [`Self::withdrawal`].
    pub fn is_withdrawal(&self) -> bool {
        let Self::Run(Transaction { guards, steps }) = self else { return false };
        steps.is_empty() && matches!(&guards[..], [guard] if guard.version == ValueVersion::CHANGED)
    }

    /// The slot of the request's keys or queue.
    pub fn slot(&self, slots: u16) -> Result<Slot, ValueLimitError> {
        let transaction = match self {
            Self::Run(transaction) | Self::Batch(WriteBatch { transaction, .. }) => transaction,
            Self::Enqueue { queue, .. } | Self::Take(queue) => return Ok(queue.slot(slots)),
            Self::Script(script) => return Ok(script.key.slot(slots)),
        };
        let mut key_slots = transaction.keys().map(|key| key.slot(slots));
        let first = key_slots.next().unwrap_or_default();
        key_slots.all(|slot| slot == first).then_some(first).ok_or(ValueLimitError::CrossSlot)
    }

    /// The keys that it names.
    pub fn keys(&self) -> impl Iterator<Item = &ValueKey> {
        let (transaction, key) = match self {
            Self::Run(transaction) | Self::Batch(WriteBatch { transaction, .. }) => {
                (Some(transaction), None)
            }
            Self::Script(script) => (None, Some(&script.key)),
            Self::Enqueue { .. } | Self::Take(_) => (None, None),
        };
        transaction.into_iter().flat_map(Transaction::keys).chain(key)
    }

    /// The approximate size in bytes.
    pub fn size_bytes(&self) -> usize {
        match self {
            Self::Run(transaction) | Self::Batch(WriteBatch { transaction, .. }) => {
                transaction.size_bytes()
            }
            Self::Script(it) => it.key.name().len() + it.code.len() + STEP_OVERHEAD_BYTES,
            Self::Enqueue { queue, job } => queue.name().len() + job.len() + STEP_OVERHEAD_BYTES,
            Self::Take(queue) => queue.name().len() + STEP_OVERHEAD_BYTES,
        }
    }

    /// Checks the size limits.
    pub fn check(&self) -> Result<(), ValueLimitError> {
        let largest = match self {
            Self::Run(transaction) | Self::Batch(WriteBatch { transaction, .. }) => {
                transaction.steps.iter().map(|step| step.edit.size_bytes()).max().unwrap_or(0)
            }
            Self::Enqueue { job, .. } => job.len(),
            Self::Take(_) | Self::Script(_) => 0,
        };
        match self.size_bytes() {
            _ if largest > VALUE_BYTES_MAX => Err(ValueLimitError::Value(largest)),
            bytes if bytes > TRANSACTION_BYTES_MAX => Err(ValueLimitError::Transaction(bytes)),
            _ => Ok(()),
        }
    }
}

/// A request in the form in which an operation carries it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ValueOperation {
    /// Shared, so that a retry doesn't copy the values.
    #[serde(deserialize_with = "crate::deserialize::arc")]
    pub request: Arc<ValueRequest>,
    /// Unused, but every release sends and expects it.
    pub reserved: bool,
}

impl From<ValueRequest> for ValueOperation {
    fn from(request: ValueRequest) -> Self {
        Self { request: Arc::new(request), reserved: false }
    }
}

/// The reply to a [`ValueRequest`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ValueReply {
    /// The outcome of each step.
    #[serde(rename = "Ran")]
    Executed(SmallVec<[StepOutcome; 1]>),
    /// A guard didn't match, so no step ran.
    #[serde(rename = "Outdated")]
    Conflict,
    /// The job was enqueued under this key.
    Queued(ValueKey),
    /// The leased job, if one was available.
    #[serde(rename = "Lent")]
    Leased(Option<LeasedJob>),

    // Version 5.
    /// The script has run, and this is its [reply](ScriptResult::reply).
    Script(Bytes),

    // Version 6.
    /// Nothing has run, because the [layout](ClusterLayout) has changed: a key belongs to another slot now.
    Misplaced,
}

impl ValueReply {
    /// The approximate size in bytes.
    pub fn size_bytes(&self) -> usize {
        match self {
            Self::Executed(outcomes) => {
                outcomes.iter().map(|it| it.returned_bytes() + STEP_OVERHEAD_BYTES).sum()
            }
            Self::Leased(Some(job)) => job.key.name().len() + job.bytes.len() + STEP_OVERHEAD_BYTES,
            Self::Queued(key) => key.name().len() + STEP_OVERHEAD_BYTES,
            Self::Script(reply) => reply.len() + STEP_OVERHEAD_BYTES,
            Self::Leased(None) | Self::Conflict | Self::Misplaced => STEP_OVERHEAD_BYTES,
        }
    }
}

/// A job that no other worker gets for [`JOB_LEASE_MS`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LeasedJob {
    /// The job's key in its queue.
    pub key: ValueKey,
    /// The payload, as it was enqueued.
    pub bytes: Bytes,
}

impl LeasedJob {
    /// The step that acknowledges the job, which removes it from its queue.
    pub fn ack_step(&self) -> ValueStep {
        ValueStep::new(self.key.clone(), ValueEdit::Delete)
    }

    /// The step that releases the lease, so that the next worker can take the job.
    pub fn requeue_step(&self) -> ValueStep {
        ValueStep::new(self.key.clone(), ValueEdit::SetTtl(Ttl::Infinite))
    }
}

/// A read-only query on values.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum ValueQuery {
    /// Read a key. The response is [`ValueResponse::State`].
    Read(ValueKey),
    /// List the keys of a slot. The response is [`ValueResponse::Keys`].
    List {
        /// A scan of the cluster queries each slot in turn.
        slot: Slot,
        /// Only keys of this key space.
        space: KeySpace,
        /// Only keys from this [cursor](ValueKey::cursor) on.
        from: u32,
    },
    /// A worker is idle. The response is [`ValueResponse::JobAvailable`], once a job is available for it. Like any query, it
    /// times out at the requester after a few seconds.
    Reserve(QueueName),

    // Version 5.
    /// Like `Read`, but the response omits the bytes of the value.
    Metadata(ValueKey),
    /// Run an operation that only reads a collection. The response is [`ValueResponse::Outcome`].
    Members(ValueKey, Box<CollectionOp>),
    /// Like `Reserve`, but the response comes once the key has a collection of this type.
    AwaitMembers(ValueKey, CollectionKind),

    // Version 6.
    /// Read keys of one slot at one moment. The response is [`ValueResponse::States`].
    Many {
        /// At least one key.
        keys: Vec<ValueKey>,
        /// Whether the response has the bytes of strings. It never has members.
        needs_bytes: bool,
    },

    // Version 7.
    /// Like `Reserve`, but the response comes once a stream has an entry after this id, or changes.
    AwaitEntries(ValueKey, EntryId),

    // Version 8.
    /// Run reads in one slot at one moment. The response is [`ValueResponse::Outcomes`].
    Batch {
        /// At least one key.
        keys: Vec<ValueKey>,
        /// One for each key.
        reads: Vec<ValueRead>,
    },
    /// Like `Members`, but the owner keeps the version for the reader's next page. The response is
    /// [`ValueResponse::Page`].
    Page {
        /// The key of the collection.
        key: ValueKey,
        /// The read, or its rest.
        op: Box<CollectionOp>,
        /// A random number that all pages of one read share.
        reader: u64,
    },
}

impl ValueQuery {
    /// The slot whose owner answers the query, in a cluster with this many slots.
    pub fn slot(&self, slots: u16) -> Slot {
        match self {
            Self::Read(key)
            | Self::Metadata(key)
            | Self::Members(key, _)
            | Self::Page { key, .. }
            | Self::AwaitMembers(key, _)
            | Self::AwaitEntries(key, _) => key.slot(slots),
            Self::Many { keys, .. } | Self::Batch { keys, .. } => {
                keys.first().map(|key| key.slot(slots)).unwrap_or_default()
            }
            Self::List { slot, .. } => *slot,
            Self::Reserve(queue) => queue.slot(slots),
        }
    }

    /// The keys that it names.
    pub fn keys(&self) -> &[ValueKey] {
        match self {
            Self::Read(key)
            | Self::Metadata(key)
            | Self::Members(key, _)
            | Self::Page { key, .. }
            | Self::AwaitMembers(key, _)
            | Self::AwaitEntries(key, _) => std::slice::from_ref(key),
            Self::Many { keys, .. } | Self::Batch { keys, .. } => keys,
            Self::List { .. } | Self::Reserve(_) => &[],
        }
    }

    /// The same keys, for a change of their places.
    pub fn keys_mut(&mut self) -> &mut [ValueKey] {
        match self {
            Self::Read(key)
            | Self::Metadata(key)
            | Self::Members(key, _)
            | Self::Page { key, .. }
            | Self::AwaitMembers(key, _)
            | Self::AwaitEntries(key, _) => std::slice::from_mut(key),
            Self::Many { keys, .. } | Self::Batch { keys, .. } => keys,
            Self::List { .. } | Self::Reserve(_) => &mut [],
        }
    }

    /// Whether it only waits for a job or a member, and reads nothing.
    pub fn is_wait(&self) -> bool {
        matches!(self, Self::Reserve(_) | Self::AwaitMembers(..) | Self::AwaitEntries(..))
    }

    /// The approximate size in bytes.
    pub fn size_bytes(&self) -> usize {
        match self {
            Self::Read(key)
            | Self::Metadata(key)
            | Self::AwaitMembers(key, _)
            | Self::AwaitEntries(key, _) => key.name().len(),
            Self::Members(key, op) | Self::Page { key, op, .. } => {
                key.name().len() + op.size_bytes()
            }
            Self::Batch { keys, reads } => {
                let keys = keys.iter().map(|key| key.name().len() + STEP_OVERHEAD_BYTES);
                keys.chain(reads.iter().map(ValueRead::size_bytes)).sum()
            }
            Self::Many { keys, .. } => {
                keys.iter().map(|key| key.name().len() + STEP_OVERHEAD_BYTES).sum()
            }
            Self::List { .. } => 0,
            Self::Reserve(queue) => queue.name().len(),
        }
    }
}

/// The response to a [`ValueQuery`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ValueResponse {
    /// The response to `Read` and `Metadata`.
    State(ValueState),
    /// Keys that have values, in cursor order.
    Keys {
        /// One page of the keys.
        keys: Vec<ValueKey>,
        /// The cursor of the next page, if there is one.
        next: Option<u32>,
    },
    /// A job is available, and this worker is the first in the queue of idle workers.
    #[serde(rename = "Turn")]
    JobAvailable,

    // Version 5.
    /// The outcome of an operation on a collection.
    Outcome(StepOutcome),

    // Version 6.
    /// The response to `Many`, in the order of its keys.
    States(Vec<ValueState>),
    /// A key isn't here, and the [layout](ClusterLayout) places it in another slot.
    Misplaced,

    // Version 8.
    /// The response to `Batch`: see [`run_reads`].
    Outcomes(Vec<StepOutcome>),
    /// A page, and the version that it is from. That differs from the previous page's if the owner no longer has it.
    Page(StepOutcome, Box<ValueVersion>),
}

impl ValueResponse {
    /// The approximate size in bytes.
    pub fn size_bytes(&self) -> usize {
        match self {
            Self::State(state) => state.value.as_ref().map_or(0, StoredValue::size_bytes),
            Self::Outcome(outcome) | Self::Page(outcome, _) => outcome.returned_bytes(),
            Self::Outcomes(outcomes) => {
                outcomes.iter().map(|outcome| outcome.returned_bytes() + STEP_OVERHEAD_BYTES).sum()
            }
            Self::Keys { keys, .. } => keys.iter().map(|key| key.name().len()).sum(),
            Self::States(states) => {
                let values = states.iter().flat_map(|state| &state.value);
                values.map(StoredValue::size_bytes).sum::<usize>()
                    + states.len() * STEP_OVERHEAD_BYTES
            }
            Self::JobAvailable | Self::Misplaced => 0,
        }
    }
}
