//! The errors that several commands answer with. Where Redis has the same error, the text is that of Redis, because
//! libraries compare it.
use super::resp::{Resp, parse_integer};
use crate::bus::BusError;
use crate::protocol::value::ValueLimitError;
use crate::store::StoreError;

/// Bytes of the values or keys in one answer.
pub(super) const REPLY_BYTES_MAX: usize = 30 << 20;
/// An error repeats at most so many bytes of a client's word.
pub(super) const QUOTED_BYTES_MAX: usize = 128;

pub(super) const SYNTAX: Resp = Resp::static_error("ERR syntax error");
pub(super) const NOT_AN_INTEGER: Resp =
    Resp::static_error("ERR value is not an integer or out of range");
pub(super) const OOM: Resp =
    Resp::static_error("OOM command not allowed when used memory > 'maxmemory'.");
pub(super) const NOAUTH: Resp = Resp::static_error("NOAUTH Authentication required.");

/// An argument that must be a number.
pub(super) fn integer_arg(arg: &[u8]) -> Result<i64, Resp> {
    parse_integer(arg).ok_or(NOT_AN_INTEGER)
}

/// A word of a client, for an error.
pub(super) fn quoted(arg: &[u8]) -> String {
    String::from_utf8_lossy(&arg[..arg.len().min(QUOTED_BYTES_MAX)]).into_owned()
}

pub(super) fn wrong_arity(command: &str) -> Resp {
    Resp::error(format!("ERR wrong number of arguments for '{command}' command"))
}

pub(super) fn reply_too_large() -> Resp {
    Resp::error(format!(
        "ERR the answer would have more than {REPLY_BYTES_MAX} bytes; ask for less"
    ))
}

/// Whether an answer says that its command didn't run, and may be repeated.
pub(super) fn is_try_again(reply: &Resp) -> bool {
    matches!(reply, Resp::Error(text) if text.starts_with("TRYAGAIN "))
}

impl From<ValueLimitError> for Resp {
    fn from(limit: ValueLimitError) -> Self {
        Self::error(format!("ERR {limit}"))
    }
}

impl From<StoreError> for Resp {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::NoMemory => OOM,
            StoreError::Busy
            | StoreError::NoReplica
            | StoreError::NotServing
            | StoreError::ReadTimeout => Self::error(format!("TRYAGAIN {error}")),
            StoreError::NoDisk => Self::error(format!("MISCONF {error}")),
            // Not `TRYAGAIN`: some libraries would repeat the command by themselves.
            StoreError::OutcomeUnknown => {
                Self::error(format!("ERR the outcome is unknown: {error}"))
            }
            _ => Self::error(format!("ERR {error}")),
        }
    }
}

impl From<BusError> for Resp {
    fn from(error: BusError) -> Self {
        match error {
            BusError::Full => OOM,
            _ => Self::error(format!("ERR {error}")),
        }
    }
}
