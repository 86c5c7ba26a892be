//! The ways in which a call to a backend can fail.
use std::time::Duration;

use thiserror::Error;

use super::transport::RESPONSE_BYTES_MAX;

/// Why a backend gave no verdict.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum HookError {
    /// Too much waits for it already. Nothing was sent.
    #[error("too many bytes of calls wait for it already")]
    QueueFull,
    /// It failed several times in a row, and is left alone for a moment. Nothing was sent.
    #[error("it is left alone for some seconds, because it failed several times in a row")]
    CircuitOpen,
    /// The time was over before the call's turn came. Nothing was sent.
    #[error("it answers fewer questions than clients ask: some had no turn within {0:?}")]
    QueueTimeout(Duration),
    /// It took too long.
    #[error("it didn't answer within {0:?}")]
    Timeout(Duration),
    /// There is no connection.
    #[error("it can't be reached: {0}")]
    Unreachable(String),
    /// The connection ended before the answer.
    #[error("it gave no answer: {0}")]
    ConnectionLost(String),
    /// It answered with another status than 200.
    #[error("it answered with status {0}; 200 is expected, and no redirect")]
    Status(u16),
    /// The answer isn't whole.
    #[error("its answer was cut off, or has more than {RESPONSE_BYTES_MAX} bytes")]
    Truncated,
    /// The answer isn't one.
    #[error("its answer can't be used: {0}")]
    InvalidResponse(String),
}

impl HookError {
    /// Whether other questions of the same kind would probably fail, too.
    pub(super) fn is_outage(&self) -> bool {
        match self {
            Self::Timeout(_) | Self::Unreachable(_) | Self::ConnectionLost(_) => true,
            Self::Status(status) => matches!(status, 502..=504),
            _ => false,
        }
    }

    /// Whether the backend may have too much to do.
    pub(super) fn is_overload(&self) -> bool {
        self.is_outage() || *self == Self::Status(429)
    }
}
