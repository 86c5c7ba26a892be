//! The settings that the node passes to this frontend.
use std::net::{SocketAddr, SocketAddrV4};
use std::sync::Arc;
use std::time::Duration;

use crate::framing::Framing;
use orbweb_config::{NodeDownClose, Resume};
use orbweb_gateway::socket::tls::Certificate;

/// Settings of the GatewayWorker frontend.
#[derive(Debug, Clone)]
pub struct GatewayWorkerSettings {
    /// The address at which PHP processes reach this node. It is part of each `client_id`.
    pub node_address: SocketAddrV4,
    /// The secret key that PHP processes must present; empty = none.
    pub secret: String,
    /// The workers that may get `onClose` when a node stops or fails.
    pub node_down_close: NodeDownClose,
    /// The data that a client gets when a worker binds its uid.
    pub resume: Resume,
    /// How long the state of a lost client waits for its user's next login.
    pub session_ttl: Duration,
    /// PHP Registers with which this node also registers.
    pub registers: Vec<SocketAddr>,
    /// How long the thread may wait to batch work. Values below a millisecond count as one millisecond.
    pub linger: Duration,
}

/// Settings of one listener for clients. It corresponds to one `Gateway` in PHP.
#[derive(Debug, Clone)]
pub struct ListenerSettings {
    /// Workers see it as `GATEWAY_PORT`.
    pub port: u16,
    /// The protocol of its clients.
    pub framing: Framing,
    /// Pings and timeouts for idle clients.
    pub pings: Pings,
    /// With a certificate, it accepts only TLS.
    pub certificate: Option<Arc<Certificate>>,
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
