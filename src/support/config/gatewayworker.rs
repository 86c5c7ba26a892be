//! Settings for GatewayWorker applications.
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};
use std::time::Duration;

use super::{HookName, SecretString};

/// The `[gatewayworker]` settings. This node replaces the application's Register and Gateway processes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GatewayWorkerConfig {
    /// The listen address for clients; `None` = disabled.
    pub listen: Option<SocketAddr>,
    /// The listen address for workers and GatewayClients.
    pub workers_listen: SocketAddr,
    /// The address at which workers reach `workers_listen`, if it differs.
    pub workers_advertise: Option<SocketAddrV4>,
    /// The secret that workers and GatewayClients must present.
    pub secret: Option<SecretString>,
    /// PHP Register processes with which this node registers.
    pub registers: Vec<SocketAddr>,
    /// The hook that authorizes client connections.
    pub connect_hook: HookName,
    /// Whether clients receive messages in binary frames.
    pub binary: bool,
    /// Interval at which idle clients are pinged; zero = never.
    pub ping_interval: Duration,
    /// The ping message.
    pub ping_message: String,
    /// Number of intervals after which an idle client is disconnected; 0 = never.
    pub pings_unanswered_max: u32,
    /// The namespace whose channels serve as groups; `None` = these clients are isolated from all others.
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
