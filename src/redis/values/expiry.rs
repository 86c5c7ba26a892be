//! The commands on the end of a value. The cluster knows only how long a value has left, so this node's clock
//! translates points in time.
use super::{AnswerShape, ValueCall, ValuePlan};
use crate::protocol::value::{Condition, Lifespan, ValueEdit, ValueKey, ValueStep};
use crate::redis::errors::{number, quoted};
use crate::redis::resp::Resp;

/// What [`Condition::EndsWithin`] takes for the time of a value without an end.
const ENDLESS_MS: u64 = u64::MAX;

/// How a client writes a time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::redis) struct TimeScale {
    unit_ms: i64,
    /// Whether it counts from 1970, and not from now.
    is_date: bool,
}

pub(in crate::redis) const EX: TimeScale = TimeScale { unit_ms: 1_000, is_date: false };
pub(in crate::redis) const PX: TimeScale = TimeScale { unit_ms: 1, is_date: false };
pub(in crate::redis) const EXAT: TimeScale = TimeScale { unit_ms: 1_000, is_date: true };
pub(in crate::redis) const PXAT: TimeScale = TimeScale { unit_ms: 1, is_date: true };

impl TimeScale {
    /// The scale that an option of `SET` names.
    pub(super) fn named(word: &[u8]) -> Option<Self> {
        let scales = [("ex", EX), ("px", PX), ("exat", EXAT), ("pxat", PXAT)];
        let found = scales.iter().find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes()));
        found.map(|(_, scale)| *scale)
    }

    /// The lifespan that a time above 0 gives.
    pub(super) fn of_positive(self, word: &[u8], call: &ValueCall<'_>) -> Result<Lifespan, Resp> {
        match number(word)? {
            ..=0 => Err(invalid_time(call)),
            time => self.ms_until(time, call).map(Lifespan::Ms),
        }
    }

    /// 0 if the time has passed.
    fn ms_until(self, time: i64, call: &ValueCall<'_>) -> Result<u64, Resp> {
        let from = if self.is_date { 0 } else { call.now_ms };
        let date = time.checked_mul(self.unit_ms).and_then(|ms| ms.checked_add(from));
        let date = date.ok_or_else(|| invalid_time(call))?;
        Ok(u64::try_from(date.saturating_sub(call.now_ms)).unwrap_or(0))
    }
}

fn invalid_time(call: &ValueCall<'_>) -> Resp {
    let command = quoted(call.words[0]).to_ascii_lowercase();
    Resp::error(format!("ERR invalid expire time in '{command}' command"))
}

pub(in crate::redis) fn ttl(call: &ValueCall<'_>, scale: TimeScale) -> Result<ValuePlan, Resp> {
    let now_ms = if scale.is_date { call.now_ms } else { 0 };
    let shape = AnswerShape::End { unit_ms: scale.unit_ms, now_ms };
    Ok(ValuePlan::step(call.step(ValueEdit::Nothing)?, shape))
}

pub(in crate::redis) fn expire(call: &ValueCall<'_>, scale: TimeScale) -> Result<ValuePlan, Resp> {
    let mut given = [false; 4];
    for word in &call.words[3..] {
        let at = [b"nx", b"xx", b"gt", b"lt"].iter().position(|it| word.eq_ignore_ascii_case(*it));
        let at =
            at.ok_or_else(|| Resp::error(format!("ERR Unsupported option {}", quoted(word))))?;
        given[at] = true;
    }
    let [if_endless, if_ending, if_later, if_earlier] = given;
    let conflict = |options| format!("ERR {options} options at the same time are not compatible");
    if if_endless && (if_ending || if_later || if_earlier) {
        return Err(Resp::error(conflict("NX and XX, GT or LT")));
    } else if if_later && if_earlier {
        return Err(Resp::error(conflict("GT and LT")));
    }
    let ms = scale.ms_until(call.number(2)?, call)?;
    // A value that is there has at least 1 ms left.
    let least_ms = if if_endless {
        ENDLESS_MS
    } else if if_earlier {
        ms + 1
    } else {
        1
    };
    let most_ms = if if_later { ms.saturating_sub(1) } else { ENDLESS_MS - u64::from(if_ending) };
    let step = call.step(ValueEdit::End(Lifespan::Ms(ms)))?;
    let step = step.only_if(Condition::EndsWithin { least_ms, most_ms });
    Ok(ValuePlan::step(step, AnswerShape::CountOfDone))
}

pub(in crate::redis) fn persist(call: &ValueCall<'_>) -> Result<ValuePlan, Resp> {
    Ok(ValuePlan::step(persisting(call.key(1)?), AnswerShape::CountOfDone))
}

/// Takes the end of a value away, if it has one.
pub(super) fn persisting(key: ValueKey) -> ValueStep {
    let ending = Condition::EndsWithin { least_ms: 0, most_ms: ENDLESS_MS - 1 };
    ValueStep::new(key, ValueEdit::End(Lifespan::Endless)).only_if(ending)
}
