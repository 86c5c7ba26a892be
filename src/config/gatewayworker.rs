//! Settings for applications of GatewayWorker.
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};
use std::time::Duration;

use super::{HookName, SecretString};

/// Applications of GatewayWorker, whose Register and Gateway processes this node replaces.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GatewayWorkerConfig {
    /// The address for clients; `None` = it is off.
    pub listen: Option<SocketAddr>,
    /// The address for workers and GatewayClients.
    pub workers_listen: SocketAddr,
    /// How they reach `workers_listen`, if it isn't its own address.
    pub workers_advertise: Option<SocketAddrV4>,
    /// The secret key that they must know.
    pub secret: Option<SecretString>,
    /// Registers in PHP at which this node announces itself.
    pub registers: Vec<SocketAddr>,
    /// The hook that is asked whether a client may come in.
    pub connect_hook: HookName,
    /// Whether clients get messages in binary frames.
    pub binary: bool,
    /// How often silent clients are pinged; zero = never.
    pub ping_interval: Duration,
    /// The message that pings them.
    pub ping_message: String,
    /// After how many intervals a silent client is closed; 0 = never.
    pub pings_unanswered_max: u32,
    /// The namespace whose channels are groups; `None` = these clients are among themselves.
    pub namespace: Option<String>,
}

impl Default for GatewayWorkerConfig {
    fn default() -> Self {
        Self {
            listen: None,
            workers_listen: SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 1236),
            workers_advertise: None,
            secret: None,
            registers: Vec::new(),
            connect_hook: HookName::default(),
            binary: false,
            ping_interval: Duration::ZERO,
            ping_message: String::new(),
            pings_unanswered_max: 0,
            namespace: None,
        }
    }
}
