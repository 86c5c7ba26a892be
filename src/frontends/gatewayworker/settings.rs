//! The settings that the node passes to this frontend.
use std::net::{SocketAddr, SocketAddrV4};
use std::time::Duration;

use bytes::Bytes;

use orbweb_gateway::ws;

/// Settings of the GatewayWorker frontend.
#[derive(Debug, Clone)]
pub struct GatewayWorkerSettings {
    /// The address at which PHP processes reach this node. It is part of each `client_id`.
    pub node_address: SocketAddrV4,
    /// The port for clients.
    pub port: u16,
    /// The secret key that PHP processes must present; empty = none.
    pub secret: String,
    /// Whether clients get messages in binary frames.
    pub binary: bool,
    /// Pings and timeouts for idle clients.
    pub pings: Pings,
    /// PHP Registers with which this node also registers.
    pub registers: Vec<SocketAddr>,
    /// How long the thread may wait to batch work. Values below a millisecond count as one millisecond.
    pub linger: Duration,
}

impl GatewayWorkerSettings {
    /// Encodes a message as a WebSocket frame for clients.
    pub(super) fn encode_frame(&self, message: &[u8]) -> Bytes {
        if self.binary { ws::binary(message) } else { ws::text(message) }
    }
}

/// Pings and timeouts for idle clients. Each field corresponds to a GatewayWorker option.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Pings {
    /// `pingInterval`; zero = clients may be idle forever.
    pub interval: Duration,
    /// `pingNotResponseLimit`: for how many intervals a client may be idle; 0 = forever.
    pub unanswered_max: u32,
    /// `pingData`: the message; empty = none.
    pub message: String,
}
