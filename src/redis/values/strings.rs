//! The commands on strings: `GET`, `SET`, counters, and their relatives.
use bytes::Bytes;

use super::expiry::TimeScale;
use super::shape::too_long;
use super::{AnswerShape, ValueCall, ValuePlan, decimal};
use crate::protocol::value::{
    Condition, Lifespan, VALUE_BYTES_MAX, ValueEdit, ValueKey, ValueStep,
};
use crate::redis::errors::{SYNTAX, wrong_arity};
use crate::redis::resp::Resp;

type Planned = Result<ValuePlan, Resp>;

fn telling(key: ValueKey) -> ValueStep {
    ValueStep::new(key, ValueEdit::Nothing).telling()
}

pub(in crate::redis) fn get(call: &ValueCall<'_>) -> Planned {
    Ok(ValuePlan::step(telling(call.key(1)?), AnswerShape::Value))
}

pub(in crate::redis) fn mget(call: &ValueCall<'_>) -> Planned {
    call.on_each_key(telling, AnswerShape::Values)
}

pub(in crate::redis) fn strlen(call: &ValueCall<'_>) -> Planned {
    Ok(ValuePlan::step(telling(call.key(1)?), AnswerShape::Length))
}

pub(in crate::redis) fn getrange(call: &ValueCall<'_>) -> Planned {
    let range = AnswerShape::Range(call.number(2)?, call.number(3)?);
    Ok(ValuePlan::step(telling(call.key(1)?), range))
}

/// The options of `SET` and `GETEX`. Each may stand twice, but not beside one that contradicts it.
#[derive(Default)]
struct SetOptions<'a> {
    when: Option<Condition>,
    tells: bool,
    end: Option<EndOption>,
    time: &'a [u8],
}

#[derive(Clone, Copy, PartialEq)]
enum EndOption {
    Timed(TimeScale),
    Fixed(Lifespan),
}

impl<'a> SetOptions<'a> {
    fn read(words: &[&'a [u8]], of_set: bool) -> Result<Self, Resp> {
        fn choose<T: PartialEq>(option: &mut Option<T>, choice: T) -> Result<(), Resp> {
            (option.replace(choice).is_none_or(|earlier| Some(earlier) == *option))
                .then_some(())
                .ok_or(SYNTAX)
        }
        let (mut options, mut words) = (Self::default(), words.iter());
        while let Some(word) = words.next() {
            let is = |name: &str| word.eq_ignore_ascii_case(name.as_bytes());
            if let Some(scale) = TimeScale::named(word) {
                choose(&mut options.end, EndOption::Timed(scale))?;
                options.time = words.next().ok_or(SYNTAX)?;
            } else if of_set && is("nx") {
                choose(&mut options.when, Condition::Absent)?;
            } else if of_set && is("xx") {
                choose(&mut options.when, Condition::Present)?;
            } else if of_set && is("get") {
                options.tells = true;
            } else if of_set && is("keepttl") {
                choose(&mut options.end, EndOption::Fixed(Lifespan::Unchanged))?;
            } else if !of_set && is("persist") {
                choose(&mut options.end, EndOption::Fixed(Lifespan::Endless))?;
            } else {
                return Err(SYNTAX);
            }
        }
        Ok(options)
    }

    fn lifespan(&self, call: &ValueCall<'_>) -> Result<Lifespan, Resp> {
        match self.end {
            None => Ok(Lifespan::Endless),
            Some(EndOption::Fixed(lifespan)) => Ok(lifespan),
            Some(EndOption::Timed(scale)) => scale.of_positive(self.time, call),
        }
    }
}

pub(in crate::redis) fn set(call: &ValueCall<'_>) -> Planned {
    let options = SetOptions::read(&call.words[3..], true)?;
    let edit = ValueEdit::Set(call.value(2)?, options.lifespan(call)?);
    let SetOptions { when, tells, .. } = options;
    let step = ValueStep { key: call.key(1)?, when: when.unwrap_or_default(), edit, tells };
    Ok(ValuePlan::step(step, if tells { AnswerShape::Value } else { AnswerShape::Done }))
}

pub(in crate::redis) fn setex(call: &ValueCall<'_>, scale: TimeScale) -> Planned {
    let edit = ValueEdit::Set(call.value(3)?, scale.of_positive(call.words[2], call)?);
    Ok(ValuePlan::step(call.step(edit)?, AnswerShape::Done))
}

/// Sets the key at a place to the word behind it.
fn setting(call: &ValueCall<'_>, at: usize) -> Result<ValueStep, Resp> {
    Ok(ValueStep::new(call.key(at)?, ValueEdit::Set(call.value(at + 1)?, Lifespan::Endless)))
}

pub(in crate::redis) fn setnx(call: &ValueCall<'_>) -> Planned {
    Ok(ValuePlan::step(setting(call, 1)?.only_if(Condition::Absent), AnswerShape::CountOfDone))
}

pub(in crate::redis) fn getset(call: &ValueCall<'_>) -> Planned {
    Ok(ValuePlan::step(setting(call, 1)?.telling(), AnswerShape::Value))
}

pub(in crate::redis) fn getdel(call: &ValueCall<'_>) -> Planned {
    Ok(ValuePlan::step(call.step(ValueEdit::Delete)?.telling(), AnswerShape::Value))
}

pub(in crate::redis) fn getex(call: &ValueCall<'_>) -> Planned {
    let (options, key) = (SetOptions::read(&call.words[2..], false)?, call.key(1)?);
    let step = match options.lifespan(call) {
        Ok(_) if options.end.is_none() => return get(call),
        Ok(Lifespan::Endless) => super::expiry::persisting(key),
        Ok(lifespan) => ValueStep::new(key, ValueEdit::End(lifespan)),
        // Redis looks at the time only if there is a value.
        Err(error) => {
            return Ok(ValuePlan::computed(vec![key.clone()], move |values| {
                values.value(&key).map_or(Ok(Resp::Nil), |_| Err(error.clone()))
            }));
        }
    };
    Ok(ValuePlan::step(step.telling(), AnswerShape::Value))
}

fn settings(call: &ValueCall<'_>, command: &str) -> Result<Vec<ValueStep>, Resp> {
    if call.words.len().is_multiple_of(2) {
        return Err(wrong_arity(command));
    }
    (1..call.words.len()).step_by(2).map(|at| setting(call, at)).collect()
}

pub(in crate::redis) fn mset(call: &ValueCall<'_>) -> Planned {
    Ok(ValuePlan::Steps(settings(call, "mset")?.into(), AnswerShape::Done))
}

pub(in crate::redis) fn msetnx(call: &ValueCall<'_>) -> Planned {
    let steps = settings(call, "msetnx")?;
    Ok(ValuePlan::computed(steps.iter().map(|step| step.key.clone()).collect(), move |values| {
        let all_new = steps.iter().all(|step| values.value(&step.key).is_none());
        for step in steps.iter().filter(|_| all_new) {
            values.run(step);
        }
        Ok(Resp::count(all_new))
    }))
}

pub(in crate::redis) fn add(call: &ValueCall<'_>, more: i64) -> Planned {
    Ok(ValuePlan::step(call.step(ValueEdit::Add(more))?, AnswerShape::Number))
}

pub(in crate::redis) fn incrby(call: &ValueCall<'_>) -> Planned {
    add(call, call.number(2)?)
}

pub(in crate::redis) fn decrby(call: &ValueCall<'_>) -> Planned {
    let more = call.number(2)?.checked_neg();
    add(call, more.ok_or(Resp::fixed_error("ERR decrement would overflow"))?)
}

pub(in crate::redis) fn incrbyfloat(call: &ValueCall<'_>) -> Planned {
    let (key, more) = (call.key(1)?, call.value(2)?);
    Ok(ValuePlan::computed(vec![key.clone()], move |values| {
        let before = values.value(&key).map_or(&b"0"[..], |value| &value.bytes);
        let sum = Bytes::from(decimal::sum(before, &more)?);
        values.run(&ValueStep::new(key.clone(), ValueEdit::Set(sum.clone(), Lifespan::Unchanged)));
        Ok(Resp::Bulk(sum))
    }))
}

pub(in crate::redis) fn append(call: &ValueCall<'_>) -> Planned {
    Ok(ValuePlan::step(call.step(ValueEdit::Append(call.value(2)?))?, AnswerShape::Number))
}

pub(in crate::redis) fn setrange(call: &ValueCall<'_>) -> Planned {
    let from = usize::try_from(call.number(2)?)
        .map_err(|_| Resp::fixed_error("ERR offset is out of range"))?;
    let (key, part) = (call.key(1)?, call.value(3)?);
    let to = from.saturating_add(part.len());
    if part.is_empty() {
        return strlen(call);
    } else if to > VALUE_BYTES_MAX {
        return Err(too_long());
    }
    Ok(ValuePlan::computed(vec![key.clone()], move |values| {
        let before = values.value(&key).map_or(&[][..], |value| &value.bytes);
        let mut bytes = vec![0; before.len().max(to)];
        bytes[..before.len()].copy_from_slice(before);
        bytes[from..to].copy_from_slice(&part);
        let length = Resp::count(bytes.len());
        values.run(&ValueStep::new(key.clone(), ValueEdit::Set(bytes.into(), Lifespan::Unchanged)));
        Ok(length)
    }))
}
