//! One step on one value. [`ValueStep::run`] is all that a step means: owners call it, and so can anybody who tries
//! steps on values that were read.
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::key::ValueKey;
use super::{LIFESPAN_MS_MAX, STEP_BYTES, VALUE_BYTES_MAX};

/// A value.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct StoredValue {
    /// Its content.
    pub bytes: Bytes,
    /// Milliseconds until its end; `None` = it has none.
    pub ttl_ms: Option<u64>,
}

/// When a value ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Lifespan {
    /// Never.
    Endless,
    /// When the value before it would have ended.
    Unchanged,
    /// In so many milliseconds; 0 = at once.
    Ms(u64),
}

/// What must hold of a value for a step to change it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Condition {
    /// Nothing.
    #[default]
    Always,
    /// There is no value.
    Absent,
    /// There is a value.
    Present,
    /// The value has these bytes.
    Equals(Bytes),
    /// The milliseconds until the value's end are within these bounds. A value without an end has `u64::MAX`.
    EndsWithin {
        /// The least.
        least_ms: u64,
        /// The most.
        most_ms: u64,
    },
}

/// The change that a step makes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ValueEdit {
    /// None: the step only reads.
    Nothing,
    /// Replace the value.
    Set(Bytes, Lifespan),
    /// Remove the value.
    Delete,
    /// Give the value another end, if there is a value.
    End(Lifespan),
    /// Add to a decimal number of 64 bits. No value counts as 0. The end stays.
    Add(i64),
    /// Add bytes behind the value. No value counts as an empty one. The end stays.
    Append(Bytes),
}

impl ValueEdit {
    /// The bytes that it brings.
    pub fn bytes(&self) -> usize {
        if let Self::Set(bytes, _) | Self::Append(bytes) = self { bytes.len() } else { 0 }
    }

    /// Whether it may make a value, or a longer one.
    pub fn adds(&self) -> bool {
        matches!(self, Self::Set(..) | Self::Add(_) | Self::Append(_))
    }
}

/// See the module.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ValueStep {
    /// The key.
    pub key: ValueKey,
    /// The change is made only if this holds.
    pub when: Condition,
    /// The change.
    pub edit: ValueEdit,
    /// Whether the outcome has the bytes of the value before the step.
    pub tells: bool,
}

/// How a step has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum StepEnd {
    /// The change was made. The number is the sum after `Add`, the length after `Append`, and else 0.
    Done(i64),
    /// The condition didn't hold, or there was no value to delete or to give an end.
    Skipped,
    /// `Add` met a value that isn't a number.
    NotANumber,
    /// The sum doesn't fit into 64 bits.
    Overflow,
    /// `Append` would make the value too long.
    TooLong,
}

/// The outcome of a step.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StepOutcome {
    /// How it has ended.
    pub end: StepEnd,
    /// The value before the step. Its bytes are left out unless the step [`tells`](ValueStep::tells) them.
    pub before: Option<StoredValue>,
}

impl StepOutcome {
    /// Whether the change was made.
    pub fn is_done(&self) -> bool {
        matches!(self.end, StepEnd::Done(_))
    }
}

impl ValueStep {
    /// A step without a condition.
    pub fn new(key: ValueKey, edit: ValueEdit) -> Self {
        Self { key, when: Condition::Always, edit, tells: false }
    }

    /// The same with a condition.
    #[must_use]
    pub fn only_if(self, when: Condition) -> Self {
        Self { when, ..self }
    }

    /// The same, and its outcome has the bytes of the value before it.
    #[must_use]
    pub fn telling(self) -> Self {
        Self { tells: true, ..self }
    }

    /// Roughly its bytes.
    pub fn bytes(&self) -> usize {
        let compared = if let Condition::Equals(bytes) = &self.when { bytes.len() } else { 0 };
        self.key.name().len() + compared + self.edit.bytes() + STEP_BYTES
    }

    /// Whether it is meant to change its value.
    pub fn writes(&self) -> bool {
        self.edit != ValueEdit::Nothing
    }

    /// Runs the step on a value. The value was written if the step [`writes`](Self::writes) and is done.
    pub fn run(&self, value: &mut Option<StoredValue>) -> StepOutcome {
        let before = value.as_ref().map(|it| StoredValue {
            bytes: if self.tells { it.bytes.clone() } else { Bytes::new() },
            ttl_ms: it.ttl_ms,
        });
        let end = match self.when.holds(value.as_ref()) {
            true => self.edit.make(value),
            false => StepEnd::Skipped,
        };
        value.take_if(|value| value.ttl_ms == Some(0));
        StepOutcome { end, before }
    }
}

impl Condition {
    fn holds(&self, value: Option<&StoredValue>) -> bool {
        match self {
            Self::Always => true,
            Self::Absent => value.is_none(),
            Self::Present => value.is_some(),
            Self::Equals(bytes) => value.is_some_and(|value| value.bytes == *bytes),
            Self::EndsWithin { least_ms, most_ms } => value.is_some_and(|value| {
                (*least_ms..=*most_ms).contains(&value.ttl_ms.unwrap_or(u64::MAX))
            }),
        }
    }
}

impl Lifespan {
    fn after(self, before: Option<u64>) -> Option<u64> {
        match self {
            Self::Endless => None,
            Self::Unchanged => before,
            Self::Ms(ms) => Some(ms.min(LIFESPAN_MS_MAX)),
        }
    }
}

impl ValueEdit {
    fn make(&self, value: &mut Option<StoredValue>) -> StepEnd {
        let ttl_ms = value.as_ref().and_then(|value| value.ttl_ms);
        let before = value.as_ref().map(|value| &value.bytes);
        let (bytes, lifespan, number) = match (self, before) {
            (Self::Nothing, _) => return StepEnd::Done(0),
            (Self::Delete | Self::End(_), None) => return StepEnd::Skipped,
            (Self::Delete, Some(_)) => (Bytes::new(), Lifespan::Ms(0), 0),
            (Self::End(lifespan), Some(bytes)) | (Self::Set(bytes, lifespan), _) => {
                (bytes.clone(), *lifespan, 0)
            }
            (Self::Add(more), _) => {
                let Some(number) = before.map_or(Some(0), |bytes| number_of(bytes)) else {
                    return StepEnd::NotANumber;
                };
                let Some(sum) = number.checked_add(*more) else { return StepEnd::Overflow };
                (sum.to_string().into(), Lifespan::Unchanged, sum)
            }
            (Self::Append(more), _) => {
                let before = before.map_or(&[][..], |bytes| bytes);
                let length = before.len() + more.len();
                if length > VALUE_BYTES_MAX {
                    return StepEnd::TooLong;
                }
                ([before, more].concat().into(), Lifespan::Unchanged, length as i64)
            }
        };
        *value = Some(StoredValue { bytes, ttl_ms: lifespan.after(ttl_ms) });
        StepEnd::Done(number)
    }
}

/// Reads a number that is written in the shortest way: without a plus sign, spaces or leading zeros.
fn number_of(bytes: &[u8]) -> Option<i64> {
    let digits = bytes.strip_prefix(b"-").unwrap_or(bytes);
    let is_plain = bytes == b"0" || matches!(digits.first(), Some(b'1'..=b'9'));
    str::from_utf8(bytes).ok().filter(|_| is_plain)?.parse().ok()
}
