//! The interface between the ports and the protocols that they serve.
use std::sync::Arc;
use std::time::Duration;

use thiserror::Error;

use super::{BufferedSocket, ConnectionEntry, ConnectionError, SavedSession};

/// The server side of one protocol.
pub trait PortService: Send + Sync + 'static {
    /// How long a connection may wait for a starting node to become ready.
    const READY_TIMEOUT: Duration = Duration::from_secs(3);

    /// The state with which a connection of the node's previous process continues. A new connection has the default.
    type Resumed: Default + Send;

    /// Restores the state that the protocol passed to [`BufferedSocket::suspend`]. `None` closes the connection.
    fn resume(&self, saved: &SavedSession, entry: &ConnectionEntry) -> Option<Self::Resumed>;

    /// Adds the subscriptions that the protocol passed to [`BufferedSocket::suspend_subscriber`]. `None` closes the
    /// connection.
    fn resume_subscriber(
        &self,
        _resumed: Self::Resumed,
        _subscriber: &SavedSession,
        _entry: &ConnectionEntry,
    ) -> Option<Self::Resumed> {
        None
    }

    /// Serves one connection, which is closed when this returns. The caller counts and logs an error.
    fn serve(
        self: Arc<Self>,
        connection: PortConnection,
        resumed: Self::Resumed,
    ) -> impl Future<Output = Result<(), ConnectionError>> + Send;

    /// Returns the bytes to send to a rejected connection before it is closed.
    fn rejection_reply(&self, _reason: RejectReason) -> &'static [u8] {
        b""
    }
}

/// A connection from an application process.
#[derive(Debug)]
pub struct PortConnection {
    /// The socket with its read and write buffers.
    pub socket: BufferedSocket,
    /// The entry in the connection list.
    pub entry: ConnectionEntry,
}

/// Why a connection is rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum RejectReason {
    /// The port has reached its connection limit.
    #[error("the port has reached its `connections_max`")]
    TooManyConnections,
    /// The node has no memory for another connection.
    #[error("the node has no memory for another connection: raise `memory_max`")]
    OutOfMemory,
    /// The node has not become ready since it started.
    #[error("the node isn't ready yet: `/readyz` says why")]
    NotReady,
}

impl RejectReason {
    pub(super) fn label(self) -> &'static str {
        match self {
            Self::TooManyConnections => "too_many",
            Self::OutOfMemory => "no_memory",
            Self::NotReady => "not_ready",
        }
    }
}
