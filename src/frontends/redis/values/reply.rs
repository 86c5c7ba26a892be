//! Builds the reply of a command from the outcomes of its steps.
use std::convert::identity;

use bytes::Bytes;

use super::collections::{ReplyBuilder, scan_reply, streams};
use crate::errors::{NOT_AN_INTEGER, OVERFLOW, WRONG_TYPE};
use crate::resp::Resp;
use orbweb_protocol::collection::CollectionKind;
use orbweb_protocol::value::{StepOutcome, StepStatus, StoredValue, VALUE_BYTES_MAX};

/// The kind of reply to a command.
#[derive(Clone, Debug)]
pub enum ReplyKind {
    /// `OK` if all writes were applied, otherwise nil.
    OkOrNil,
    /// The number of writes that were applied.
    WriteCount,
    /// The number of keys that existed.
    ExistingCount,
    /// The value before the step.
    Value,
    /// The value before each step.
    Values,
    /// The result of an increment, or the length after an append.
    Number,
    /// The length of the value.
    Length,
    /// The bytes between two offsets, inclusive. A negative offset counts from the end.
    Range(i64, i64),
    /// The type of the value.
    Type,
    /// The TTL or expiry time of the value.
    Expiry {
        /// The unit of the reply, in milliseconds.
        unit_ms: i64,
        /// The current Unix time for an absolute reply, or 0 for a TTL.
        now_ms: i64,
    },
    /// The reply to an operation on a collection.
    Collection(ReplyBuilder),
    /// A page of a scan of a collection, with the members that match a pattern.
    Scan(CollectionKind, Option<Bytes>),
    /// The fields of `XINFO STREAM`.
    StreamInfo,
}

impl ReplyKind {
    /// Builds the reply from the outcomes of all steps.
    pub(crate) fn build(&self, outcomes: impl Iterator<Item = StepOutcome>) -> Resp {
        match self {
            Self::OkOrNil => match outcomes.filter(|outcome| !outcome.is_done()).count() {
                0 => Resp::OK,
                _ => Resp::Nil,
            },
            Self::WriteCount => Resp::count(outcomes.filter(StepOutcome::is_done).count()),
            Self::ExistingCount => Resp::count(outcomes.filter_map(|it| it.previous).count()),
            Self::Values => Resp::Array(outcomes.map(|it| string(it.previous).into()).collect()),
            Self::StreamInfo => streams::info::reply(outcomes).unwrap_or_else(identity),
            _ => outcomes.last().map_or(Resp::Nil, |outcome| self.build_single(outcome)),
        }
    }

    fn build_single(&self, outcome: StepOutcome) -> Resp {
        match self {
            Self::Collection(build) => outcome.try_into().map_or_else(identity, build),
            Self::Scan(kind, pattern) => outcome
                .try_into()
                .map_or_else(identity, |page| scan_reply(page, *kind, pattern.as_deref())),
            _ => self.build_from_value(outcome),
        }
    }

    fn build_from_value(&self, StepOutcome { status, previous: before, .. }: StepOutcome) -> Resp {
        match (self, before) {
            (Self::Type, None) => Resp::status("none"),
            (Self::Type, Some(value)) => Resp::status(value.type_name()),
            (Self::Expiry { .. }, None) => Resp::Integer(-2),
            (&Self::Expiry { unit_ms, now_ms }, Some(StoredValue { ttl_ms, .. })) => {
                let rounded = |ms| (now_ms.saturating_add_unsigned(ms) + unit_ms / 2) / unit_ms;
                Resp::Integer(ttl_ms.map_or(-1, rounded))
            }
            (_, Some(value)) if value.kind().is_some() => WRONG_TYPE,
            (Self::Number, _) => integer_reply(status),
            // A local read returns the bytes instead of their length.
            (Self::Length, Some(value)) if !value.bytes.is_empty() => {
                Resp::count(value.bytes.len())
            }
            (Self::Length, _) => integer_reply(status),
            (&Self::Range(first, last), value) => {
                Resp::Bulk(range(&value.unwrap_or_default().bytes, first, last))
            }
            (_, value) => value.map_or(Resp::Nil, |value| Resp::Bulk(value.bytes)),
        }
    }
}

/// The bytes of a value, if it is a string.
pub(super) fn string(value: Option<StoredValue>) -> Option<Bytes> {
    value.filter(|value| value.kind().is_none()).map(|value| value.bytes)
}

fn integer_reply(status: StepStatus) -> Resp {
    match status {
        StepStatus::Done(number) => Resp::Integer(number),
        StepStatus::Skipped => Resp::Nil,
        StepStatus::NotANumber => NOT_AN_INTEGER,
        StepStatus::Overflow => OVERFLOW,
        StepStatus::WrongType | StepStatus::OutOfRange => WRONG_TYPE,
        StepStatus::TooLong => string_too_long(),
    }
}

pub(super) fn string_too_long() -> Resp {
    Resp::error(format!("ERR string exceeds maximum allowed size ({VALUE_BYTES_MAX} bytes)"))
}

fn range(bytes: &Bytes, first: i64, last: i64) -> Bytes {
    let length = bytes.len() as i64;
    let index = |index: i64| if index < 0 { (length + index).max(0) } else { index };
    let (from, to) = (index(first), index(last).min(length - 1));
    if from > to || (last < first && first < 0) {
        return Bytes::new();
    }
    bytes.slice(from as usize..=to as usize)
}
