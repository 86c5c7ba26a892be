//! The reasons for which the node closes a connection.
use thiserror::Error;

/// Why the node closes a connection.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ConnectionError {
    /// The client reads too slowly.
    #[error("closed because the client reads too slowly: see `unread_max` and `memory_max`")]
    SlowConsumer,
    /// The node has no memory for a request or reply, and the protocol has no error reply.
    #[error(
        "closed because the node has no memory for a request or reply this large: raise `memory_max`"
    )]
    OutOfMemory,
    /// A reload has removed the client's password, or has changed its rights.
    #[error("closed because its password was removed or has other rights now")]
    Revoked,
    /// The client hasn't logged in before the timeout, or before a new client needed its place.
    #[error("closed because the client didn't log in")]
    NoLogin,
    /// A protocol-specific reason.
    #[error("closed: {detail}")]
    Refused {
        /// The metric label.
        reason: &'static str,
        /// The description for the log.
        detail: String,
    },
}

impl ConnectionError {
    pub(super) fn reason(&self) -> &'static str {
        match self {
            Self::SlowConsumer => "unread",
            Self::OutOfMemory => "no_memory",
            Self::Revoked => "revoked",
            Self::NoLogin => "no_login",
            Self::Refused { reason, .. } => reason,
        }
    }
}
