//! String commands: `GET`, `SET`, counters and their variants.
use bytes::Bytes;

use super::expiry::TimeFormat;
use super::reply::string_too_long;
use super::{PlanResult, ReplyKind, ValueCall, ValuePlan, decimal};
use crate::errors::{SYNTAX, wrong_arity};
use crate::resp::Resp;
use orbweb_protocol::value::{Condition, Patch, Ttl, ValueEdit, ValueKey, ValueStep};

/// `MSETNX` checks and writes all its keys in one step, so their number is limited.
const MSETNX_KEYS_MAX: usize = 20_000;

fn read_step(key: ValueKey) -> ValueStep {
    ValueStep::new(key, ValueEdit::ReadOnly).returning_previous()
}

pub(crate) fn get(call: &ValueCall<'_>) -> PlanResult {
    Ok(ValuePlan::step(read_step(call.key(1)?), ReplyKind::Value))
}

pub(crate) fn mget(call: &ValueCall<'_>) -> PlanResult {
    call.plan_per_key(read_step, ReplyKind::Values)
}

pub(crate) fn strlen(call: &ValueCall<'_>) -> PlanResult {
    Ok(ValuePlan::step(call.step(ValueEdit::Length)?, ReplyKind::Length))
}

pub(crate) fn getrange(call: &ValueCall<'_>) -> PlanResult {
    let range = ReplyKind::Range(call.integer(2)?, call.integer(3)?);
    Ok(ValuePlan::step(read_step(call.key(1)?), range))
}

/// The options of `SET` and `GETEX`. An option may be repeated, but not combined with a conflicting one.
#[derive(Default)]
struct SetOptions<'a> {
    condition: Option<Condition>,
    returns_old_value: bool,
    expiry: Option<ExpiryOption>,
    time: &'a [u8],
}

#[derive(Clone, Copy, PartialEq)]
enum ExpiryOption {
    Timed(TimeFormat),
    Fixed(Ttl),
}

impl<'a> SetOptions<'a> {
    fn parse(args: &[&'a [u8]], is_set_command: bool) -> Result<Self, Resp> {
        fn choose<T: PartialEq>(option: &mut Option<T>, choice: T) -> Result<(), Resp> {
            (option.replace(choice).is_none_or(|earlier| Some(earlier) == *option))
                .then_some(())
                .ok_or(SYNTAX)
        }
        let (mut options, mut args) = (Self::default(), args.iter());
        while let Some(arg) = args.next() {
            let is = |name: &str| arg.eq_ignore_ascii_case(name.as_bytes());
            if let Some(format) = TimeFormat::from_option(arg) {
                choose(&mut options.expiry, ExpiryOption::Timed(format))?;
                options.time = args.next().ok_or(SYNTAX)?;
            } else if is_set_command && is("nx") {
                choose(&mut options.condition, Condition::Absent)?;
            } else if is_set_command && is("xx") {
                choose(&mut options.condition, Condition::Present)?;
            } else if is_set_command && is("get") {
                options.returns_old_value = true;
            } else if is_set_command && is("keepttl") {
                choose(&mut options.expiry, ExpiryOption::Fixed(Ttl::Unchanged))?;
            } else if !is_set_command && is("persist") {
                choose(&mut options.expiry, ExpiryOption::Fixed(Ttl::Infinite))?;
            } else {
                return Err(SYNTAX);
            }
        }
        Ok(options)
    }

    fn ttl(&self, call: &ValueCall<'_>) -> Result<Ttl, Resp> {
        match self.expiry {
            None => Ok(Ttl::Infinite),
            Some(ExpiryOption::Fixed(ttl)) => Ok(ttl),
            Some(ExpiryOption::Timed(format)) => format.parse_positive_ttl(self.time, call),
        }
    }
}

pub(crate) fn set(call: &ValueCall<'_>) -> PlanResult {
    let options = SetOptions::parse(&call.args[3..], true)?;
    let edit = ValueEdit::Set(call.value(2)?, options.ttl(call)?);
    let SetOptions { condition, returns_old_value, .. } = options;
    let step = ValueStep {
        key: call.key(1)?,
        condition: condition.unwrap_or_default(),
        edit,
        return_previous: returns_old_value,
    };
    Ok(ValuePlan::step(step, if returns_old_value { ReplyKind::Value } else { ReplyKind::OkOrNil }))
}

pub(crate) fn setex(call: &ValueCall<'_>, format: TimeFormat) -> PlanResult {
    let edit = ValueEdit::Set(call.value(3)?, format.parse_positive_ttl(call.args[2], call)?);
    Ok(ValuePlan::step(call.step(edit)?, ReplyKind::OkOrNil))
}

/// Builds a step that sets the key at an argument index to the following argument.
fn set_step(call: &ValueCall<'_>, index: usize) -> Result<ValueStep, Resp> {
    Ok(ValueStep::new(call.key(index)?, ValueEdit::Set(call.value(index + 1)?, Ttl::Infinite)))
}

pub(crate) fn setnx(call: &ValueCall<'_>) -> PlanResult {
    Ok(ValuePlan::step(set_step(call, 1)?.only_if(Condition::Absent), ReplyKind::WriteCount))
}

pub(crate) fn getset(call: &ValueCall<'_>) -> PlanResult {
    Ok(ValuePlan::step(set_step(call, 1)?.returning_previous(), ReplyKind::Value))
}

pub(crate) fn getdel(call: &ValueCall<'_>) -> PlanResult {
    Ok(ValuePlan::step(call.step(ValueEdit::Delete)?.returning_previous(), ReplyKind::Value))
}

pub(crate) fn getex(call: &ValueCall<'_>) -> PlanResult {
    let (options, key) = (SetOptions::parse(&call.args[2..], false)?, call.key(1)?);
    let step = match options.ttl(call) {
        Ok(_) if options.expiry.is_none() => return get(call),
        Ok(Ttl::Infinite) => super::expiry::persist_step(key),
        Ok(ttl) => ValueStep::new(key, ValueEdit::SetTtl(ttl)),
        // Redis validates the expiry time only if the key exists.
        Err(error) => {
            return Ok(ValuePlan::read_modify_write(vec![key.clone()], move |values| {
                values.string(&key)?.map_or(Ok(Resp::Nil), |_| Err(error.clone()))
            }));
        }
    };
    Ok(ValuePlan::step(step.returning_previous(), ReplyKind::Value))
}

fn set_steps(call: &ValueCall<'_>, command: &str) -> Result<Vec<ValueStep>, Resp> {
    if call.args.len().is_multiple_of(2) {
        return Err(wrong_arity(command));
    }
    (1..call.args.len()).step_by(2).map(|index| set_step(call, index)).collect()
}

pub(crate) fn mset(call: &ValueCall<'_>) -> PlanResult {
    Ok(ValuePlan::Steps(set_steps(call, "mset")?.into(), ReplyKind::OkOrNil))
}

pub(crate) fn msetnx(call: &ValueCall<'_>) -> PlanResult {
    if call.args.len() / 2 > MSETNX_KEYS_MAX {
        return Err(Resp::error(format!("ERR MSETNX may have at most {MSETNX_KEYS_MAX} keys")));
    }
    let steps = set_steps(call, "msetnx")?;
    Ok(ValuePlan::read_modify_write(
        steps.iter().map(|step| step.key.clone()).collect(),
        move |values| {
            let all_new = steps.iter().all(|step| values.value(&step.key).is_none());
            for step in steps.iter().filter(|_| all_new) {
                values.run(step);
            }
            Ok(Resp::count(all_new))
        },
    ))
}

pub(crate) fn add(call: &ValueCall<'_>, increment: i64) -> PlanResult {
    Ok(ValuePlan::step(call.step(ValueEdit::Add(increment))?, ReplyKind::Number))
}

pub(crate) fn incrby(call: &ValueCall<'_>) -> PlanResult {
    add(call, call.integer(2)?)
}

pub(crate) fn decrby(call: &ValueCall<'_>) -> PlanResult {
    let increment = call.integer(2)?.checked_neg();
    add(call, increment.ok_or(Resp::static_error("ERR decrement would overflow"))?)
}

pub(crate) fn incrbyfloat(call: &ValueCall<'_>) -> PlanResult {
    let (key, increment) = (call.key(1)?, call.value(2)?);
    Ok(ValuePlan::read_modify_write(vec![key.clone()], move |values| {
        let before = values.string(&key)?.unwrap_or(b"0");
        let sum = Bytes::from(decimal::sum(before, &increment)?);
        values.run(&ValueStep::new(key.clone(), ValueEdit::Set(sum.clone(), Ttl::Unchanged)));
        Ok(Resp::Bulk(sum))
    }))
}

pub(crate) fn append(call: &ValueCall<'_>) -> PlanResult {
    Ok(ValuePlan::step(call.step(ValueEdit::Append(call.value(2)?))?, ReplyKind::Number))
}

pub(crate) fn setrange(call: &ValueCall<'_>) -> PlanResult {
    let offset = usize::try_from(call.integer(2)?)
        .map_err(|_| Resp::static_error("ERR offset is out of range"))?;
    let patch = Patch { offset, bytes: call.value(3)? };
    if patch.bytes.is_empty() {
        return strlen(call);
    } else if !patch.fits() {
        return Err(string_too_long());
    }

    // A short patch can fill a large gap. A job counts those bytes, and a batch of plain steps doesn't.
    let step = call.step(ValueEdit::Patch(patch))?;
    Ok(ValuePlan::read_modify_write(vec![step.key.clone()], move |values| {
        Ok(ReplyKind::Number.build(std::iter::once(values.run(&step))))
    }))
}
