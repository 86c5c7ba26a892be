//! Error replies shared by several commands. Errors that also exist in Redis use its exact text, because client
//! libraries compare it.
use super::resp::{Resp, parse_integer};
use orbweb_client::bus::BusError;
use orbweb_client::store::StoreError;
use orbweb_protocol::value::ValueLimitError;

/// Maximum size of the values or keys in the reply to a read. The reply to a write is limited before the commit.
pub(super) const REPLY_BYTES_MAX: usize = 30 << 20;
/// An error quotes at most this many bytes of a client's argument.
pub(super) const QUOTED_BYTES_MAX: usize = 128;

const REPLY_TOO_LARGE: &str = "ERR the reply would exceed";

pub(super) const SYNTAX: Resp = Resp::static_error("ERR syntax error");
pub(super) const NOT_AN_INTEGER: Resp =
    Resp::static_error("ERR value is not an integer or out of range");
pub(super) const NOT_A_FLOAT: Resp = Resp::static_error("ERR value is not a valid float");
pub(super) const OVERFLOW: Resp = Resp::static_error("ERR increment or decrement would overflow");
pub(super) const WRONG_TYPE: Resp =
    Resp::static_error("WRONGTYPE Operation against a key holding the wrong kind of value");
pub(super) const OOM: Resp =
    Resp::static_error("OOM command not allowed when used memory > 'maxmemory'.");
pub(super) const NO_MEMORY_FOR_REQUEST: Resp = Resp::static_error(
    "OOM the node has no memory for a request this large; send less at once, or raise `memory_max`",
);
pub(super) const NO_MEMORY_FOR_REPLY: Resp = Resp::static_error(
    "OOM the node has no memory for a reply this large; request less data, or raise `memory_max`",
);
pub(super) const AFTER_REFUSED_READ: Resp = Resp::static_error(
    "ERR not run, because the reply to an earlier command of the pipeline was too large",
);
pub(super) const NOAUTH: Resp = Resp::static_error("NOAUTH Authentication required.");

/// Parses an argument that must be an integer.
pub(super) fn integer_arg(arg: &[u8]) -> Result<i64, Resp> {
    parse_integer(arg).ok_or(NOT_AN_INTEGER)
}

/// Truncates a client's argument for use in an error.
pub(super) fn quoted(arg: &[u8]) -> String {
    String::from_utf8_lossy(&arg[..arg.len().min(QUOTED_BYTES_MAX)]).into_owned()
}

pub(super) fn wrong_arity(command: &str) -> Resp {
    Resp::error(format!("ERR wrong number of arguments for '{command}' command"))
}

pub(super) fn reply_too_large(bytes_max: usize) -> Resp {
    Resp::error(format!("{REPLY_TOO_LARGE} {bytes_max} bytes; request less data"))
}

/// Whether a reply says that the node has withheld what the command has read.
pub(super) fn is_reply_refused(reply: &Resp) -> bool {
    matches!(reply, Resp::Error(text) if text.starts_with(REPLY_TOO_LARGE))
        || *reply == NO_MEMORY_FOR_REPLY
}

/// The error of a command that has had an `effect` nevertheless. It starts with `ERR`, because client libraries retry a
/// command after `TRYAGAIN`.
pub(super) fn partial_error(error: Resp, effect: &str) -> Resp {
    let Resp::Error(text) = &error else { return error };
    let cause = text.strip_prefix("ERR ").unwrap_or(text);
    Resp::error(format!("ERR {cause} ({effect})"))
}

/// Whether a reply says that the command didn't run and may be retried.
pub(super) fn is_try_again(reply: &Resp) -> bool {
    matches!(reply, Resp::Error(text) if text.starts_with("TRYAGAIN "))
}

/// Whether a reply says that the command didn't run, because its keys must be placed again.
pub(super) fn is_layout_changed(reply: &Resp) -> bool {
    is_try_again(reply) && *reply == StoreError::LayoutChanged.into()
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
            | StoreError::LayoutChanged
            | StoreError::Converting
            | StoreError::ReadTimeout => Self::error(format!("TRYAGAIN {error}")),
            StoreError::NoDisk => Self::error(format!("MISCONF {error}")),
            // Not `TRYAGAIN`: some client libraries would retry the command automatically.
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
