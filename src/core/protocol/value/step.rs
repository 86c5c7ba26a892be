//! One step of a transaction, on one value. [`ValueStep::run`] defines its semantics. Owners call it, and so can any
//! code that evaluates steps on values that it has read.
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::key::ValueKey;
use super::{STEP_OVERHEAD_BYTES, VALUE_BYTES_MAX, VALUE_TTL_MS_MAX};

/// A value with its TTL.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct StoredValue {
    /// The content.
    pub bytes: Bytes,
    /// Milliseconds until the value expires; `None` = never.
    pub ttl_ms: Option<u64>,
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

/// The precondition of a step.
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
    /// Replace the value.
    Set(Bytes, Ttl),
    /// Remove the value.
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
}

impl ValueEdit {
    /// The size of the edit's payload in bytes.
    pub fn size_bytes(&self) -> usize {
        if let Self::Set(bytes, _) | Self::Append(bytes) = self { bytes.len() } else { 0 }
    }

    /// Whether the edit may create a value or make one larger.
    pub fn may_grow(&self) -> bool {
        matches!(self, Self::Set(..) | Self::Add(_) | Self::Append(_))
    }
}

/// A conditional change of one value.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ValueStep {
    /// The key.
    pub key: ValueKey,
    /// The change is made only if this condition is met.
    pub condition: Condition,
    /// The change.
    pub edit: ValueEdit,
    /// Whether the outcome includes the bytes of the previous value.
    pub return_previous: bool,
}

/// The status of a finished step.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum StepStatus {
    /// The change was made. The number is the sum after `Add`, the length after `Append` or `Length`, and otherwise 0.
    Done(i64),
    /// The condition wasn't met, or there was no value to delete or to set a TTL on.
    Skipped,
    /// `Add` found a value that isn't an integer.
    NotANumber,
    /// The sum doesn't fit into 64 bits.
    Overflow,
    /// `Append` would make the value too long.
    TooLong,
}

/// The outcome of a step.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StepOutcome {
    /// The status.
    pub status: StepStatus,
    /// The value before the step. Its bytes are omitted unless [`ValueStep::return_previous`] is set.
    pub previous: Option<StoredValue>,
}

impl StepOutcome {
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

    /// Sets the condition.
    #[must_use]
    pub fn only_if(self, condition: Condition) -> Self {
        Self { condition, ..self }
    }

    /// Makes the outcome include the bytes of the previous value.
    #[must_use]
    pub fn returning_previous(self) -> Self {
        Self { return_previous: true, ..self }
    }

    /// The approximate size in bytes.
    pub fn size_bytes(&self) -> usize {
        let compared = if let Condition::Equals(bytes) = &self.condition { bytes.len() } else { 0 };
        self.key.name().len() + compared + self.edit.size_bytes() + STEP_OVERHEAD_BYTES
    }

    /// Whether the step is a write.
    pub fn writes(&self) -> bool {
        !matches!(self.edit, ValueEdit::ReadOnly | ValueEdit::Length)
    }

    /// Runs the step on a value. The value was written if the step [`writes`](Self::writes) and its outcome [is
    /// done](StepOutcome::is_done).
    pub fn run(&self, value: &mut Option<StoredValue>) -> StepOutcome {
        let previous = value.as_ref().map(|it| StoredValue {
            bytes: if self.return_previous { it.bytes.clone() } else { Bytes::new() },
            ttl_ms: it.ttl_ms,
        });
        let status = match self.condition.is_met(value.as_ref()) {
            true => self.edit.apply(value),
            false => StepStatus::Skipped,
        };
        value.take_if(|value| value.ttl_ms == Some(0));
        StepOutcome { status, previous }
    }
}

impl Condition {
    fn is_met(&self, value: Option<&StoredValue>) -> bool {
        match self {
            Self::Always => true,
            Self::Absent => value.is_none(),
            Self::Present => value.is_some(),
            Self::Equals(bytes) => value.is_some_and(|value| value.bytes == *bytes),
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
            (Self::Delete | Self::SetTtl(_), None) => return StepStatus::Skipped,
            (Self::Delete, Some(_)) => (Bytes::new(), Ttl::Ms(0), 0),
            (Self::SetTtl(ttl), Some(bytes)) | (Self::Set(bytes, ttl), _) => {
                (bytes.clone(), *ttl, 0)
            }
            (Self::Add(operand), _) => {
                let Some(number) = previous.map_or(Some(0), |bytes| parse_integer(bytes)) else {
                    return StepStatus::NotANumber;
                };
                let Some(sum) = number.checked_add(*operand) else { return StepStatus::Overflow };
                (sum.to_string().into(), Ttl::Unchanged, sum)
            }
            (Self::Append(operand), _) => {
                let length = previous.map_or(0, Bytes::len) + operand.len();
                if length > VALUE_BYTES_MAX {
                    return StepStatus::TooLong;
                }
                append_bytes(&mut value.get_or_insert_default().bytes, operand);
                return StepStatus::Done(length as i64);
            }
        };
        *value = Some(StoredValue { bytes, ttl_ms: ttl.resolve(ttl_ms) });
        StepStatus::Done(number)
    }
}

/// Appends to a buffer, in place if nothing else refers to it. A buffer grows by an eighth, so that a series of
/// appends takes linear time and wastes little memory.
pub fn append_bytes(bytes: &mut Bytes, suffix: &[u8]) {
    if suffix.is_empty() {
        return;
    }
    let mut buffer = Vec::from(std::mem::take(bytes));
    if buffer.capacity() - buffer.len() < suffix.len() {
        buffer.reserve_exact(suffix.len() + buffer.len() / 8);
    }
    buffer.extend_from_slice(suffix);
    *bytes = buffer.into();
}

/// Parses an integer in canonical form: without a plus sign, spaces or leading zeros.
fn parse_integer(bytes: &[u8]) -> Option<i64> {
    let digits = bytes.strip_prefix(b"-").unwrap_or(bytes);
    let is_canonical = bytes == b"0" || matches!(digits.first(), Some(b'1'..=b'9'));
    str::from_utf8(bytes).ok().filter(|_| is_canonical)?.parse().ok()
}
