//! How the outcomes of a command's steps become its answer.
use bytes::Bytes;

use crate::protocol::value::{StepEnd, StepOutcome, StoredValue, VALUE_BYTES_MAX};
use crate::redis::errors::NO_INTEGER;
use crate::redis::resp::Resp;

/// What a command answers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AnswerShape {
    /// `OK` if all changes were made, else nothing.
    Done,
    /// How many changes were made.
    CountOfDone,
    /// How many keys had a value.
    CountOfPresent,
    /// The value before the step.
    Value,
    /// The values before all steps.
    Values,
    /// The sum, or the new length.
    Number,
    /// The length of the value.
    Length,
    /// The bytes from one place to another, both included. A negative place counts from the end.
    Range(i64, i64),
    /// The type of the value.
    Type,
    /// When the value ends.
    End {
        /// The unit of the answer.
        unit_ms: i64,
        /// The present time, on the scale of the answer.
        now_ms: i64,
    },
}

impl AnswerShape {
    /// The answer, after all steps.
    pub(in crate::redis) fn answer(self, outcomes: impl Iterator<Item = StepOutcome>) -> Resp {
        match self {
            Self::Done => match outcomes.filter(|outcome| !outcome.is_done()).count() {
                0 => Resp::OK,
                _ => Resp::Nil,
            },
            Self::CountOfDone => Resp::count(outcomes.filter(StepOutcome::is_done).count()),
            Self::CountOfPresent => Resp::count(outcomes.filter_map(|it| it.before).count()),
            Self::Values => Resp::Array(outcomes.map(|it| Self::Value.of_one(it)).collect()),
            _ => outcomes.last().map_or(Resp::Nil, |outcome| self.of_one(outcome)),
        }
    }

    fn of_one(self, StepOutcome { end, before }: StepOutcome) -> Resp {
        match (self, before) {
            (Self::Number, _) => of_end(end),
            (Self::Length, value) => Resp::count(value.map_or(0, |value| value.bytes.len())),
            (Self::Range(first, last), value) => {
                Resp::Bulk(range(&value.unwrap_or_default().bytes, first, last))
            }
            (Self::Type, value) => Resp::status(if value.is_some() { "string" } else { "none" }),
            (Self::End { .. }, None) => Resp::Integer(-2),
            (Self::End { unit_ms, now_ms }, Some(StoredValue { ttl_ms, .. })) => {
                let rounded = |ms| (now_ms.saturating_add_unsigned(ms) + unit_ms / 2) / unit_ms;
                Resp::Integer(ttl_ms.map_or(-1, rounded))
            }
            (_, value) => value.map_or(Resp::Nil, |value| Resp::Bulk(value.bytes)),
        }
    }
}

fn of_end(end: StepEnd) -> Resp {
    match end {
        StepEnd::Done(number) => Resp::Integer(number),
        StepEnd::Skipped => Resp::Nil,
        StepEnd::NotANumber => NO_INTEGER,
        StepEnd::Overflow => Resp::fixed_error("ERR increment or decrement would overflow"),
        StepEnd::TooLong => too_long(),
    }
}

pub(super) fn too_long() -> Resp {
    Resp::error(format!("ERR string exceeds maximum allowed size ({VALUE_BYTES_MAX} bytes)"))
}

fn range(bytes: &Bytes, first: i64, last: i64) -> Bytes {
    let length = bytes.len() as i64;
    let place = |place: i64| if place < 0 { (length + place).max(0) } else { place };
    let (from, to) = (place(first), place(last).min(length - 1));
    if from > to || (last < first && first < 0) {
        return Bytes::new();
    }
    bytes.slice(from as usize..=to as usize)
}
