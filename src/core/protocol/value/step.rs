//! One step of a transaction, on one value. [`ValueStep::run`] defines its semantics. Owners call it, and so can any
//! code that evaluates steps on values that it has read.
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::key::ValueKey;
use super::{Patch, SCRIPT_CHANGE_BYTES_MAX, STEP_OVERHEAD_BYTES, VALUE_TTL_MS_MAX};
use crate::collection::{
    Collection, CollectionKind, CollectionOp, CollectionOutput, Edits, Evaluation, MemberStamp,
    OverBudget, PAGE_BYTES,
};

/// A value with its TTL.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct StoredValue {
    /// The content of a string; empty for a collection.
    pub bytes: Bytes,
    /// Milliseconds until the value expires; `None` = never.
    pub ttl_ms: Option<u64>,
    /// The content of a collection (version 5).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub collection: Option<Arc<Collection>>,
}

impl StoredValue {
    /// A value that isn't a collection. It never expires if `ttl_ms` is `None`.
    pub fn string(bytes: Bytes, ttl_ms: Option<u64>) -> Self {
        Self { bytes, ttl_ms, collection: None }
    }

    /// A hash, a set, a list or a sorted set. It never expires if `ttl_ms` is `None`.
    pub fn collection(collection: impl Into<Arc<Collection>>, ttl_ms: Option<u64>) -> Self {
        Self { bytes: Bytes::new(), ttl_ms, collection: Some(collection.into()) }
    }

    /// The type of a collection; `None` for a string.
    pub fn kind(&self) -> Option<CollectionKind> {
        self.collection.as_deref().map(Collection::kind)
    }

    /// The name that Redis's `TYPE` returns.
    pub fn type_name(&self) -> &'static str {
        self.kind().map_or("string", CollectionKind::name)
    }

    /// Only the type and the TTL.
    #[must_use]
    pub fn metadata(&self) -> Self {
        let collection = self.kind().map(|kind| Collection::new(kind).into());
        Self { bytes: Bytes::new(), ttl_ms: self.ttl_ms, collection }
    }

    /// The approximate size of the content in bytes.
    pub fn size_bytes(&self) -> usize {
        self.collection.as_deref().map_or(self.bytes.len(), Collection::bytes)
    }
}

/// The TTL that a step sets.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Ttl {
    /// The value never expires.
    #[serde(rename = "Endless")]
    Infinite,
    /// The value keeps the TTL of the previous value.
    Unchanged,
    /// The value expires after this many milliseconds; 0 = immediately.
    Ms(u64),
}

/// The condition under which a step changes its key. Otherwise the step is skipped.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Condition {
    /// The step is unconditional.
    #[default]
    Always,
    /// There is no value.
    Absent,
    /// There is a value.
    Present,
    /// The value has these bytes.
    Equals(Bytes),
    /// The remaining TTL is within these inclusive bounds. A value without a TTL counts as `u64::MAX`.
    #[serde(rename = "EndsWithin")]
    TtlWithin {
        /// The minimum, in milliseconds.
        min_ms: u64,
        /// The maximum, in milliseconds.
        max_ms: u64,
    },
}

/// The change that a step makes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ValueEdit {
    /// No change: the step only reads.
    #[serde(rename = "Nothing")]
    ReadOnly,
    /// Create the value, or replace it with a string.
    Set(Bytes, Ttl),
    /// Remove the value, of whichever type it is.
    Delete,
    /// Set the TTL, if the value exists.
    #[serde(rename = "End")]
    SetTtl(Ttl),
    /// Add to a 64-bit decimal integer. A missing value counts as 0. The TTL is unchanged.
    Add(i64),
    /// Append bytes to the value. A missing value counts as empty. The TTL is unchanged.
    Append(Bytes),

    // Version 5.
    /// No change: the step returns the length of the value.
    Length,
    /// Read or change the members of a collection. The TTL is unchanged. A collection without members is removed.
    Collection(Box<CollectionOp>),
    /// Replace the value with the collection that another key had before the transaction, without a TTL. Only an owner
    /// can run this.
    CopyCollection(ValueKey),

    // Version 6.
    /// Remove all values that the key's space had in the slot before the transaction. The other steps still see them,
    /// so each must first delete or replace its key. Only an owner can run this.
    FlushSpace,

    // Version 8.
    /// Replace a part of the value. A missing value counts as empty. The TTL is unchanged. It is part of a script's
    /// result, which stays on the owner's node.
    Patch(Patch),
}

impl From<CollectionOp> for ValueEdit {
    fn from(op: CollectionOp) -> Self {
        Self::Collection(Box::new(op))
    }
}

impl ValueEdit {
    /// The size of the edit's payload in bytes.
    pub fn size_bytes(&self) -> usize {
        match self {
            Self::Set(bytes, _) | Self::Append(bytes) | Self::Patch(Patch { bytes, .. }) => {
                bytes.len()
            }
            Self::Collection(op) => op.size_bytes(),
            Self::CopyCollection(source) => source.name().len(),
            _ => 0,
        }
    }

    /// Whether the edit may create a value or make one larger.
    pub fn may_grow(&self) -> bool {
        match self {
            Self::Set(..)
            | Self::Add(_)
            | Self::Append(_)
            | Self::Patch(_)
            | Self::CopyCollection(_) => true,
            Self::Collection(op) => op.may_grow(),
            _ => false,
        }
    }

    /// Whether the edit writes a whole new string.
    pub fn replaces_string(&self) -> bool {
        matches!(self, Self::Set(..) | Self::Add(_))
    }

    /// The edit as a patch of a string of this length, if it changes only a part.
    pub(super) fn to_patch(&self, len: usize) -> Option<Patch> {
        match self {
            Self::Append(bytes) => Some(Patch { offset: len, bytes: bytes.clone() }),
            Self::Patch(patch) => Some(patch.clone()),
            _ => None,
        }
    }
}

/// A conditional change of one value.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ValueStep {
    /// The only key that the step changes, unless it flushes the key's space.
    pub key: ValueKey,
    /// The change is made only if this condition is met. Operations on collections have none.
    pub condition: Condition,
    /// The edit that runs if the condition is met.
    pub edit: ValueEdit,
    /// Whether the outcome includes the bytes of the previous value.
    pub return_previous: bool,
}

/// The status of a finished step.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum StepStatus {
    /// The change was made. The number is the sum after `Add`, the length after `Append`, `Patch` or `Length`, the
    /// number of an operation on a collection, and otherwise 0.
    Done(i64),
    /// The condition wasn't met, or there was nothing to change.
    Skipped,
    /// `Add` found a value that isn't an integer.
    NotANumber,
    /// The sum doesn't fit into 64 bits.
    Overflow,
    /// `Append` or `Patch` would make the value too long, or an operation on a collection exceeds a limit.
    TooLong,

    // Version 5.
    /// The value has another type than the step needs.
    WrongType,
    /// A list has no element at this index.
    OutOfRange,
}

/// The result of one step, for the requester.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StepOutcome {
    /// Whether the change was made, or why not.
    pub status: StepStatus,
    /// The value before the step. Its bytes are omitted unless [`ValueStep::return_previous`] is set.
    pub previous: Option<StoredValue>,
    /// What an operation on a collection returns (version 5).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<Box<CollectionOutput>>,
}

impl StepOutcome {
    /// Creates an outcome without members.
    pub fn new(status: StepStatus, previous: Option<StoredValue>) -> Self {
        Self { status, previous, output: None }
    }

    /// The approximate size of the returned value or members in bytes.
    pub fn returned_bytes(&self) -> usize {
        self.previous.as_ref().map_or(0, |value| value.bytes.len())
            + self.output.as_deref().map_or(0, CollectionOutput::size_bytes)
    }

    /// The operation that continues the step, if it has reached its budget.
    pub fn rest(&self) -> Option<&CollectionOp> {
        self.output.as_ref()?.rest.as_ref()
    }

    /// Reads one page of the collection in a value.
    pub fn of_page(op: &CollectionOp, value: Option<&StoredValue>) -> Self {
        let result = Self::of_op(op, value, MemberStamp::default(), PAGE_BYTES);
        result.map_or(Self::new(StepStatus::TooLong, None), |(outcome, _)| outcome)
    }

    /// Runs an operation on the collection in a value, and returns the changes without applying them.
    pub fn of_op(
        op: &CollectionOp,
        value: Option<&StoredValue>,
        stamp: MemberStamp,
        budget: usize,
    ) -> Result<(Self, Edits), OverBudget> {
        let (previous, empty) = (value.map(StoredValue::metadata), Collection::new(op.kind()));
        if value.is_some_and(|value| value.kind() != Some(op.kind())) {
            return Ok((Self::new(StepStatus::WrongType, previous), Edits::default()));
        }
        let collection = value.and_then(|value| value.collection.as_deref()).unwrap_or(&empty);
        let Evaluation { status, output, edits } = op.run(collection, stamp, budget)?;
        let output = (output != CollectionOutput::default()).then(|| Box::new(output));
        Ok((Self { status, previous, output }, edits))
    }

    /// Whether the change was made.
    pub fn is_done(&self) -> bool {
        matches!(self.status, StepStatus::Done(_))
    }
}

impl ValueStep {
    /// Creates an unconditional step.
    pub fn new(key: ValueKey, edit: ValueEdit) -> Self {
        Self { key, condition: Condition::Always, edit, return_previous: false }
    }

    /// Makes the step conditional. It replaces an earlier condition.
    #[must_use]
    pub fn only_if(self, condition: Condition) -> Self {
        Self { condition, ..self }
    }

    /// Makes the outcome include the bytes of the previous value.
    #[must_use]
    pub fn returning_previous(self) -> Self {
        Self { return_previous: true, ..self }
    }

    /// The key, and the source of a copy.
    pub fn keys(&self) -> impl Iterator<Item = &ValueKey> {
        let source =
            if let ValueEdit::CopyCollection(source) = &self.edit { Some(source) } else { None };
        std::iter::once(&self.key).chain(source)
    }

    /// The approximate size in bytes.
    pub fn size_bytes(&self) -> usize {
        let compared = if let Condition::Equals(bytes) = &self.condition { bytes.len() } else { 0 };
        self.key.name().len() + compared + self.edit.size_bytes() + STEP_OVERHEAD_BYTES
    }

    /// Whether the step is a write.
    pub fn writes(&self) -> bool {
        match &self.edit {
            ValueEdit::ReadOnly | ValueEdit::Length => false,
            ValueEdit::Collection(op) => op.writes(),
            _ => true,
        }
    }

    /// Whether the step sets or deletes the value without looking at its bytes.
    pub fn is_blind_write(&self) -> bool {
        matches!(self.edit, ValueEdit::Set(..) | ValueEdit::Delete)
            && !matches!(self.condition, Condition::Equals(_))
            && !self.return_previous
    }

    /// Whether its outcome depends on the bytes of a string, and not only on their number.
    pub fn reads_bytes(&self) -> bool {
        self.return_previous
            || matches!(self.condition, Condition::Equals(_))
            || matches!(self.edit, ValueEdit::Add(_))
    }

    /// Whether the step fails on a collection.
    pub fn needs_string(&self) -> bool {
        self.return_previous
            || matches!(
                self.edit,
                ValueEdit::Add(_) | ValueEdit::Append(_) | ValueEdit::Patch(_) | ValueEdit::Length
            )
    }

    /// Runs the step on a value. The value was written if the step [`writes`](Self::writes) and its outcome [is
    /// done](StepOutcome::is_done).
    pub fn run(&self, value: &mut Option<StoredValue>) -> StepOutcome {
        if let ValueEdit::Collection(op) = &self.edit {
            return run_on_collection(op, value);
        }
        let is_collection = value.as_ref().is_some_and(|value| value.kind().is_some());
        let returns_bytes = self.return_previous && !is_collection;
        let previous =
            value.as_ref().map(|it| if returns_bytes { it.clone() } else { it.metadata() });
        let status = match self.condition.is_met(value.as_ref()) {
            _ if is_collection && self.needs_string() => StepStatus::WrongType,
            true => self.edit.apply(value),
            false => StepStatus::Skipped,
        };
        value.take_if(|value| value.ttl_ms == Some(0));
        StepOutcome::new(status, previous)
    }
}

/// Runs an operation and applies its changes. Their stamps are placeholders.
fn run_on_collection(op: &CollectionOp, value: &mut Option<StoredValue>) -> StepOutcome {
    let stamp = MemberStamp::default();
    let Ok((outcome, edits)) =
        StepOutcome::of_op(op, value.as_ref(), stamp, SCRIPT_CHANGE_BYTES_MAX)
    else {
        return StepOutcome::new(StepStatus::TooLong, None);
    };
    if !edits.changes.is_empty() {
        let collection = &mut value.get_or_insert_default().collection;
        let collection =
            Arc::make_mut(collection.get_or_insert_with(|| Collection::new(op.kind()).into()));
        collection.apply_all(&edits.changes, stamp);
        value.take_if(|_| edits.len == 0);
    }
    outcome
}

impl Condition {
    pub(super) fn is_met(&self, value: Option<&StoredValue>) -> bool {
        match self {
            Self::Always => true,
            Self::Absent => value.is_none(),
            Self::Present => value.is_some(),
            Self::Equals(bytes) => {
                value.is_some_and(|it| it.kind().is_none() && it.bytes == *bytes)
            }
            Self::TtlWithin { min_ms, max_ms } => value.is_some_and(|value| {
                (*min_ms..=*max_ms).contains(&value.ttl_ms.unwrap_or(u64::MAX))
            }),
        }
    }
}

impl Ttl {
    fn resolve(self, previous: Option<u64>) -> Option<u64> {
        match self {
            Self::Infinite => None,
            Self::Unchanged => previous,
            Self::Ms(ms) => Some(ms.min(VALUE_TTL_MS_MAX)),
        }
    }
}

impl ValueEdit {
    fn apply(&self, value: &mut Option<StoredValue>) -> StepStatus {
        let ttl_ms = value.as_ref().and_then(|value| value.ttl_ms);
        let previous = value.as_ref().map(|value| &value.bytes);
        let (bytes, ttl, number) = match (self, previous) {
            (Self::ReadOnly, _) => return StepStatus::Done(0),
            (Self::Length, _) => return StepStatus::Done(previous.map_or(0, Bytes::len) as i64),
            (Self::Delete | Self::SetTtl(_), None)
            | (Self::Collection(_) | Self::CopyCollection(_) | Self::FlushSpace, _) => {
                return StepStatus::Skipped;
            }
            (Self::Delete, Some(_)) => (Bytes::new(), Ttl::Ms(0), 0),
            (Self::SetTtl(ttl), Some(_)) => {
                if let Some(value) = value {
                    value.ttl_ms = ttl.resolve(ttl_ms);
                }
                return StepStatus::Done(0);
            }
            (Self::Set(bytes, ttl), _) => (bytes.clone(), *ttl, 0),
            (Self::Add(operand), _) => match add_to_integer(previous.map(|it| &it[..]), *operand) {
                Ok(sum) => (sum.to_string().into(), Ttl::Unchanged, sum),
                Err(status) => return status,
            },
            (Self::Append(_) | Self::Patch(_), _) => {
                let patch = self.to_patch(previous.map_or(0, Bytes::len)).filter(Patch::fits);
                let Some(patch) = patch else { return StepStatus::TooLong };

                let string = &mut value.get_or_insert_default().bytes;
                patch.apply(string);
                return StepStatus::Done(string.len() as i64);
            }
        };
        *value = Some(StoredValue::string(bytes, ttl.resolve(ttl_ms)));
        StepStatus::Done(number)
    }
}

/// Adds to a decimal integer. A missing one counts as 0.
pub(crate) fn add_to_integer(previous: Option<&[u8]>, operand: i64) -> Result<i64, StepStatus> {
    let number = previous.map_or(Some(0), parse_integer).ok_or(StepStatus::NotANumber)?;
    number.checked_add(operand).ok_or(StepStatus::Overflow)
}

/// Parses an integer in canonical form: without a plus sign, spaces or leading zeros.
fn parse_integer(bytes: &[u8]) -> Option<i64> {
    let digits = bytes.strip_prefix(b"-").unwrap_or(bytes);
    let is_canonical = bytes == b"0" || matches!(digits.first(), Some(b'1'..=b'9'));
    str::from_utf8(bytes).ok().filter(|_| is_canonical)?.parse().ok()
}
