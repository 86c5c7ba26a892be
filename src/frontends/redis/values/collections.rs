//! The commands of hashes, sets, lists, sorted sets and streams, each type in its own file. This file has what they share.
//!
//! - `ranges.rs`: the commands that select a range of a sorted set. `score.rs` parses and formats scores.
//! - `algebra.rs`: unions, intersections and differences.
//! - `pop.rs`: the commands that take members from the first of several keys, move them, or block.
pub(crate) mod algebra;
pub(crate) mod hashes;
pub(crate) mod lists;
pub(crate) mod pop;
pub(crate) mod ranges;
mod score;
pub(crate) mod sets;
pub(crate) mod sorted_sets;
pub(crate) mod streams;

use bytes::Bytes;

use super::{PlanResult, ReplyKind, ValueCall, ValuePlan};
use crate::errors::{OVERFLOW, SYNTAX, WRONG_TYPE, integer_arg};
use crate::glob;
use crate::resp::Resp;
use orbweb_client::store::StoreError;
use orbweb_protocol::collection::{
    CollectionKind, CollectionOp, MEMBERS_PER_STEP, MemberOp, Pair, Parts, RangeRead, Returned,
    Selection,
};
use orbweb_protocol::value::{StepOutcome, StepStatus, ValueKey};

const MUST_BE_POSITIVE: Resp = Resp::static_error("ERR value is out of range, must be positive");
const OUT_OF_RANGE: Resp = Resp::static_error("ERR value is out of range");
/// A scan returns at least this many members. So it returns a small collection at once, as Redis does.
const SCAN_MEMBERS_MIN: usize = 128;
/// The maximum number of random members with repetitions.
const SAMPLE_MAX: u64 = 10_000_000;

/// Builds the reply of a command from the result of its operation.
pub(crate) type ReplyBuilder = fn(OpResult) -> Resp;

/// The result of an operation on a collection that hasn't failed.
#[derive(Debug)]
pub struct OpResult {
    /// The operation's number; `None` if a write has changed nothing.
    number: Option<i64>,
    /// Whether the key had a value before.
    existed: bool,
    returned: Option<Returned>,
}

impl TryFrom<StepOutcome> for OpResult {
    type Error = Resp;

    fn try_from(StepOutcome { status, previous, output }: StepOutcome) -> Result<Self, Resp> {
        let kind = previous.as_ref().and_then(|it| it.kind());
        let is_hash = kind == Some(CollectionKind::Hash);
        let is_stream = kind == Some(CollectionKind::Stream);
        let error = |text| Err(Resp::static_error(text));
        let number = match status {
            StepStatus::Done(number) => Some(number),
            StepStatus::Skipped => None,
            StepStatus::NotANumber if is_hash => return error("ERR hash value is not an integer"),
            StepStatus::NotANumber => return error("ERR resulting score is not a number (NaN)"),
            StepStatus::OutOfRange if is_stream => {
                return error(
                    "ERR The ID specified in XADD is equal or smaller than the target stream top item",
                );
            }
            StepStatus::Overflow if is_stream => {
                return error(
                    "ERR The stream has exhausted the last possible ID, unable to add more items",
                );
            }
            StepStatus::OutOfRange => return error("ERR index out of range"),
            StepStatus::Overflow => return Err(OVERFLOW),
            StepStatus::TooLong => return Err(StoreError::TooLarge.into()),
            StepStatus::WrongType => return Err(WRONG_TYPE),
        };
        Ok(Self {
            number,
            existed: previous.is_some(),
            returned: output.and_then(|it| it.returned),
        })
    }
}

impl OpResult {
    /// Whether a write has changed the collection.
    pub(super) fn has_changed(&self) -> bool {
        self.number.is_some()
    }

    fn members(self) -> Vec<Pair> {
        if let Some(Returned::Members(members)) = self.returned { members } else { Vec::new() }
    }

    fn values(self) -> Vec<Option<Bytes>> {
        if let Some(Returned::Values(values)) = self.returned { values } else { Vec::new() }
    }

    fn numbers(self) -> Vec<Option<u64>> {
        if let Some(Returned::Numbers(numbers)) = self.returned { numbers } else { Vec::new() }
    }

    /// The value of the only member that was requested.
    fn value(self) -> Option<Bytes> {
        self.values().pop().flatten()
    }

    /// Whether the only member that was requested exists.
    fn has_member(self) -> bool {
        self.numbers().pop().flatten().is_some()
    }
}

fn number(result: OpResult) -> Resp {
    Resp::Integer(result.number.unwrap_or(0))
}

fn names(result: OpResult) -> Vec<Resp> {
    result.members().into_iter().map(|(name, _)| Resp::Bulk(name)).collect()
}

fn values(result: OpResult) -> Vec<Resp> {
    result.members().into_iter().map(|(_, value)| Resp::Bulk(value)).collect()
}

fn first_name(result: OpResult) -> Resp {
    names(result).pop().unwrap_or(Resp::Nil)
}

/// Parses a count that must be at least `min`.
fn count_arg(arg: &[u8], min: u64, error: Resp) -> Result<u64, Resp> {
    let count = integer_arg(arg).ok().and_then(|count| u64::try_from(count).ok());
    count.filter(|count| *count >= min).ok_or(error)
}

impl ValueCall<'_> {
    /// Builds the plan of one operation on the first key.
    fn plan_op(&self, op: CollectionOp, reply: ReplyBuilder) -> PlanResult {
        Ok(ValuePlan::step(self.step(op.into())?, ReplyKind::Collection(reply)))
    }

    fn plan_shared_op(
        &self,
        kind: CollectionKind,
        op: MemberOp,
        reply: ReplyBuilder,
    ) -> PlanResult {
        self.plan_op(CollectionOp::Any(kind, op), reply)
    }

    /// Copies the arguments from an index on.
    fn values_from(&self, first: usize) -> Result<Vec<Bytes>, Resp> {
        (first..self.args.len()).map(|index| self.value(index)).collect()
    }

    fn keys_in(&self, indexes: std::ops::Range<usize>) -> Result<Vec<ValueKey>, Resp> {
        indexes.map(|index| self.key(index)).collect()
    }

    /// Whether there is an argument at an index, and it is this word in any case.
    fn is(&self, index: usize, word: &str) -> bool {
        self.args.get(index).is_some_and(|arg| arg.eq_ignore_ascii_case(word.as_bytes()))
    }

    /// The optional count after the key.
    fn pop_count(&self) -> Result<Option<u64>, Resp> {
        self.args.get(2).map(|count| count_arg(count, 0, MUST_BE_POSITIVE)).transpose()
    }
}

/// `HLEN`, `SCARD`, `LLEN` and `ZCARD`.
pub(crate) fn len(call: &ValueCall<'_>, kind: CollectionKind) -> PlanResult {
    call.plan_shared_op(kind, MemberOp::Count(Selection::ALL), number)
}

/// `HDEL`, `SREM` and `ZREM`.
pub(crate) fn remove(call: &ValueCall<'_>, kind: CollectionKind) -> PlanResult {
    call.plan_shared_op(kind, MemberOp::Remove(call.values_from(2)?), number)
}

/// `HEXISTS` and `SISMEMBER`.
pub(crate) fn contains(call: &ValueCall<'_>, kind: CollectionKind) -> PlanResult {
    call.plan_shared_op(kind, MemberOp::Lengths(call.values_from(2)?), |it| {
        Resp::count(it.has_member())
    })
}

fn read_all(parts: Parts) -> MemberOp {
    MemberOp::Read(RangeRead::new(Selection::ALL, parts))
}

/// `HRANDFIELD`, `SRANDMEMBER` and `ZRANDMEMBER`. `with_values` is the option that also returns values, and the reply then.
fn sample(
    call: &ValueCall<'_>,
    kind: CollectionKind,
    with_values: Option<(&str, ReplyBuilder)>,
) -> PlanResult {
    let count = call.args.get(2).map(|count| integer_arg(count)).transpose()?;
    let (parts, reply): (_, ReplyBuilder) = match (call.args.len(), with_values) {
        (2, _) => (Parts::Names, first_name),
        (3, _) => (Parts::Names, |it| Resp::Array(names(it))),
        (4, Some((option, reply))) if call.is(3, option) => (Parts::Both, reply),
        _ => return Err(SYNTAX),
    };
    let (distinct, count) = (count.is_none_or(|it| it >= 0), count.unwrap_or(1).unsigned_abs());
    if !distinct && count > SAMPLE_MAX {
        return Err(OUT_OF_RANGE);
    }
    call.plan_shared_op(
        kind,
        MemberOp::Sample { count, distinct, seed: rand::random(), parts },
        reply,
    )
}

/// `HSCAN`, `SSCAN` and `ZSCAN`.
pub(crate) fn scan(call: &ValueCall<'_>, kind: CollectionKind) -> PlanResult {
    let cursor = str::from_utf8(call.args[2]).ok().and_then(|text| text.parse::<u64>().ok());
    let cursor =
        cursor.ok_or(Resp::static_error("ERR invalid cursor"))?.try_into().unwrap_or(u32::MAX);
    let (mut pattern, mut count) = (None, 1);
    for option in call.args[3..].chunks(2) {
        let [name, value] = option else { return Err(SYNTAX) };
        match name.to_ascii_lowercase().as_slice() {
            b"match" => pattern = Some(Bytes::copy_from_slice(glob::check_length(value)?)),
            b"count" => {
                count =
                    usize::try_from(integer_arg(value)?).ok().filter(|it| *it > 0).ok_or(SYNTAX)?
            }
            _ => return Err(SYNTAX),
        }
    }
    let count = count.clamp(SCAN_MEMBERS_MIN, MEMBERS_PER_STEP) as u32;
    let step = call.step(CollectionOp::Any(kind, MemberOp::Scan { cursor, count }).into())?;
    Ok(ValuePlan::step(step, ReplyKind::Scan(kind, pattern)))
}

/// The reply to a scan: the next cursor, and the members whose names match.
pub(super) fn scan_reply(result: OpResult, kind: CollectionKind, pattern: Option<&[u8]>) -> Resp {
    let (next, mut items) = (result.number.unwrap_or(0), Vec::new());
    for (name, value) in result.members() {
        if pattern.is_none_or(|pattern| glob::matches(pattern, &name)) {
            items.push(Resp::Bulk(name));
            match kind {
                CollectionKind::Hash => items.push(Resp::Bulk(value)),
                CollectionKind::SortedSet => items.push(Resp::bulk(score::format(&value))),
                CollectionKind::Set | CollectionKind::List | CollectionKind::Stream => {}
            }
        }
    }
    Resp::Array(vec![Resp::bulk(next.to_string()), Resp::Array(items)])
}
