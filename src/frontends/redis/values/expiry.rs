//! Expiry commands: `TTL`, `EXPIRE`, `PERSIST` and their variants. The cluster stores only the remaining TTL, so this
//! node's clock converts absolute times.
use super::{ReplyKind, ValueCall, ValuePlan};
use crate::errors::{integer_arg, quoted};
use crate::resp::Resp;
use orbweb_protocol::value::{Condition, Ttl, ValueEdit, ValueKey, ValueStep};

/// The TTL that [`Condition::TtlWithin`] assumes for a value without expiry.
const NO_EXPIRY_MS: u64 = u64::MAX;

/// The unit and origin of a time argument.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct TimeFormat {
    unit_ms: i64,
    /// Whether the time is a Unix timestamp rather than a duration.
    is_absolute: bool,
}

pub(crate) const EX: TimeFormat = TimeFormat { unit_ms: 1_000, is_absolute: false };
pub(crate) const PX: TimeFormat = TimeFormat { unit_ms: 1, is_absolute: false };
pub(crate) const EXAT: TimeFormat = TimeFormat { unit_ms: 1_000, is_absolute: true };
pub(crate) const PXAT: TimeFormat = TimeFormat { unit_ms: 1, is_absolute: true };

impl TimeFormat {
    /// Returns the format that a `SET` option names.
    pub(super) fn from_option(arg: &[u8]) -> Option<Self> {
        let formats = [("ex", EX), ("px", PX), ("exat", EXAT), ("pxat", PXAT)];
        let found = formats.iter().find(|(name, _)| arg.eq_ignore_ascii_case(name.as_bytes()));
        found.map(|(_, format)| *format)
    }

    /// Parses a time argument, which must be positive, into a TTL.
    pub(super) fn parse_positive_ttl(self, arg: &[u8], call: &ValueCall<'_>) -> Result<Ttl, Resp> {
        match integer_arg(arg)? {
            ..=0 => Err(invalid_time(call)),
            time => self.ms_until(time, call).map(Ttl::Ms),
        }
    }

    /// Returns 0 if the time is in the past.
    fn ms_until(self, time: i64, call: &ValueCall<'_>) -> Result<u64, Resp> {
        let base_ms = if self.is_absolute { 0 } else { call.now_ms };
        let expires_at_ms = time.checked_mul(self.unit_ms).and_then(|ms| ms.checked_add(base_ms));
        let expires_at_ms = expires_at_ms.ok_or_else(|| invalid_time(call))?;
        Ok(u64::try_from(expires_at_ms.saturating_sub(call.now_ms)).unwrap_or(0))
    }
}

fn invalid_time(call: &ValueCall<'_>) -> Resp {
    let command = quoted(call.args[0]).to_ascii_lowercase();
    Resp::error(format!("ERR invalid expire time in '{command}' command"))
}

pub(crate) fn ttl(call: &ValueCall<'_>, format: TimeFormat) -> Result<ValuePlan, Resp> {
    let now_ms = if format.is_absolute { call.now_ms } else { 0 };
    let reply_kind = ReplyKind::Expiry { unit_ms: format.unit_ms, now_ms };
    Ok(ValuePlan::step(call.step(ValueEdit::ReadOnly)?, reply_kind))
}

pub(crate) fn expire(call: &ValueCall<'_>, format: TimeFormat) -> Result<ValuePlan, Resp> {
    let mut given = [false; 4];
    for arg in &call.args[3..] {
        let index =
            [b"nx", b"xx", b"gt", b"lt"].iter().position(|it| arg.eq_ignore_ascii_case(*it));
        let index =
            index.ok_or_else(|| Resp::error(format!("ERR Unsupported option {}", quoted(arg))))?;
        given[index] = true;
    }
    let [nx, xx, gt, lt] = given;
    let conflict = |options| format!("ERR {options} options at the same time are not compatible");
    if nx && (xx || gt || lt) {
        return Err(Resp::error(conflict("NX and XX, GT or LT")));
    } else if gt && lt {
        return Err(Resp::error(conflict("GT and LT")));
    }
    let ms = format.ms_until(call.integer(2)?, call)?;
    // An existing value has a TTL of at least 1 ms.
    let min_ms = if nx {
        NO_EXPIRY_MS
    } else if lt {
        ms + 1
    } else {
        1
    };
    let max_ms = if gt { ms.saturating_sub(1) } else { NO_EXPIRY_MS - u64::from(xx) };
    let step = call.step(ValueEdit::SetTtl(Ttl::Ms(ms)))?;
    let step = step.only_if(Condition::TtlWithin { min_ms, max_ms });
    Ok(ValuePlan::step(step, ReplyKind::WriteCount))
}

pub(crate) fn persist(call: &ValueCall<'_>) -> Result<ValuePlan, Resp> {
    Ok(ValuePlan::step(persist_step(call.key(1)?), ReplyKind::WriteCount))
}

/// Builds a step that removes the TTL of a value, if it has one.
pub(super) fn persist_step(key: ValueKey) -> ValueStep {
    let has_ttl = Condition::TtlWithin { min_ms: 0, max_ms: NO_EXPIRY_MS - 1 };
    ValueStep::new(key, ValueEdit::SetTtl(Ttl::Infinite)).only_if(has_ttl)
}
