//! The parameters that a client's handshake passes to its connection.
use bytes::Bytes;

use crate::dialect::DialectHandshake;
use crate::limits::ConnectionQuota;
use crate::permits::ConnectionPermit;
use crate::sse_cursor::SseCursor;
use crate::wire::WireFormat;
use orbweb_hooks::ClientHeaders;

/// The parameters of an admitted client, from its handshake.
#[derive(Debug)]
pub(crate) struct ClientSetup {
    pub(crate) wire: WireFormat,
    /// The commands in the HTTP request; empty if they arrive over the socket.
    pub(crate) commands: Bytes,
    /// The user id in the query string; used only in development mode.
    pub(crate) query_user: Option<Box<str>>,
    /// Whether pings are WebSocket frames instead of protocol messages.
    pub(crate) frame_pings: bool,
    pub(crate) permit: ConnectionPermit,
    /// The client's limits, for its session.
    pub(crate) quota: ConnectionQuota,
    /// The request headers to forward to backends.
    pub(crate) headers: Option<Box<ClientHeaders>>,
    /// Set for an `EventSource`.
    pub(crate) sse_cursor: Option<Box<SseCursor>>,
    /// Set if the client uses another protocol.
    pub(crate) dialect_handshake: Option<Box<DialectHandshake>>,
}

impl ClientSetup {
    /// Creates the setup for a request without optional parameters.
    pub(crate) fn new(wire: WireFormat, permit: ConnectionPermit, quota: ConnectionQuota) -> Self {
        Self {
            wire,
            commands: Bytes::new(),
            query_user: None,
            frame_pings: false,
            permit,
            quota,
            headers: None,
            sse_cursor: None,
            dialect_handshake: None,
        }
    }
}
