//! Errors of calls to a backend.
use std::time::Duration;

use thiserror::Error;

/// Maximum size of a response body in bytes. A response may contain data for each of a client's channels.
pub(super) const RESPONSE_BYTES_MAX: usize = 1024 * 1024;

/// Why a backend returned no decision.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum HookError {
    /// The pending calls have reached their memory limit. Nothing was sent.
    #[error("the queue of calls to the backend has reached its memory limit")]
    QueueFull,
    /// The circuit breaker is open after several consecutive failures. Nothing was sent.
    #[error("the circuit breaker is open for a few seconds, because several calls in a row failed")]
    CircuitOpen,
    /// The call timed out in the queue. Nothing was sent.
    #[error("the backend can't keep up with the clients: some calls were still queued after {0:?}")]
    QueueTimeout(Duration),
    /// The response timed out.
    #[error("the backend didn't respond within {0:?}")]
    Timeout(Duration),
    /// Connecting failed.
    #[error("the backend is unreachable: {0}")]
    Unreachable(String),
    /// The connection closed before the response arrived.
    #[error("the connection closed without a response: {0}")]
    ConnectionLost(String),
    /// The backend responded with a status other than 2xx.
    #[error("the backend responded with status {0}; expected 2xx (redirects aren't followed)")]
    Status(u16),
    /// The response is truncated or too large.
    #[error("the response is truncated or larger than {RESPONSE_BYTES_MAX} bytes")]
    Truncated,
    /// The response isn't valid.
    #[error("invalid response: {0}")]
    InvalidResponse(String),
}

impl HookError {
    /// Whether other requests of the same kind would probably fail, too.
    pub(super) fn is_outage(&self) -> bool {
        match self {
            Self::Timeout(_) | Self::Unreachable(_) | Self::ConnectionLost(_) => true,
            Self::Status(status) => matches!(status, 502..=504),
            _ => false,
        }
    }

    /// Whether the backend may be overloaded.
    pub(super) fn is_overload(&self) -> bool {
        self.is_outage() || *self == Self::Status(429)
    }
}
