//! The configuration of a node: every setting, where its value came from, and how it is checked.
//! The command line reads it and gives it to the node, and does so again on SIGHUP.
//!
//! [`settings::settings`] lists every key once: file, environment, flags, `config show` and error messages
//! all go by that list.
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::num::NonZero;
use std::path::PathBuf;
use std::thread::available_parallelism;
use std::time::Duration;

use crate::protocol::ids::{NodeName, SLOTS_DEFAULT};

pub mod address;
mod aliases;
pub mod api_key;
pub mod channels;
mod check;
mod env_vars;
pub mod error;
mod events;
mod gatewayworker;
mod hints;
pub mod hook;
pub mod import;
pub mod layers;
pub mod limits;
pub mod log_level;
pub mod network;
mod outbox;
pub mod permissions;
mod ports;
mod private_channels;
mod pusher;
pub mod quota;
pub mod secret;
mod secret_files;
pub mod settings;
mod show;
mod similarity;
pub mod size;
#[cfg(test)]
mod tests;
pub mod token_key;
mod traces;
pub mod value;
mod weak_secrets;
pub mod web_origin;

pub use address::{HostPort, MESH_PORT_DEFAULT};
pub use api_key::{ApiKey, ApiKeys, ApiRight};
pub use channels::{Channels, Namespace, SlowConsumerPolicy};
pub use error::{ConfigError, Problem, SettingOrigin};
pub use events::EventsConfig;
pub use gatewayworker::GatewayWorkerConfig;
pub use hook::{Hook, HookList, HookName, OnFailure};
pub use layers::{Layers, ProcessEnv};
pub use limits::ClientLimits;
pub use log_level::LogLevel;
pub use network::Network;
pub use outbox::OutboxConfig;
pub use ports::{PortAddress, PortLimits, PortProtocol, PortsConfig, RedisConfig, WorkermanConfig};
pub use pusher::{PusherApp, PusherApps, PusherConfig};
pub use quota::Quota;
pub use secret::SecretString;
pub use size::ByteSize;
pub use token_key::TokenKey;
pub use traces::TracesConfig;
pub use value::MeshListen;

/// Maximum number of copies of a publication. The ring gives each slot one spare node beyond them.
pub const COPIES_MAX: u8 = 5;
/// The greatest share of the ring, in units of 256 virtual entries.
pub const WEIGHT_MAX: u16 = 64;

/// Everything that can be set, with defaults, files and checks applied.
#[derive(Clone, PartialEq, Debug)]
pub struct Config {
    /// This node's name.
    pub name: NodeName,
    /// The cluster's name.
    pub cluster: String,
    /// The address for clients and HTTP.
    pub listen: SocketAddr,
    /// The address for the server API, metrics and health checks, if not `listen`.
    pub admin_listen: Option<SocketAddr>,
    /// How long an HTTP connection is kept for its next request.
    pub keep_alive: Duration,
    /// How others reach what `listen` serves; see [`Config::client_url`].
    pub client_url: Option<String>,
    /// The address for peers (UDP); see [`Config::mesh_address`].
    pub mesh_listen: Option<MeshListen>,
    /// How peers reach `mesh_listen`.
    pub mesh_advertise: Option<HostPort>,
    /// Peers to ask for the way into the cluster.
    pub join: Vec<HostPort>,
    /// The cluster's secret.
    pub secret: Option<SecretString>,
    /// A file with the cluster's secret.
    pub secret_file: Option<PathBuf>,
    /// The previous secret, accepted from peers while it is being replaced.
    pub previous_secret: Option<SecretString>,
    /// A file with the previous secret.
    pub previous_secret_file: Option<PathBuf>,
    /// Certificates for the links, from an operator's own authority.
    pub tls: LinkTls,
    /// Number of slots in the cluster.
    pub slots: u16,
    /// How many nodes hold a publication to a channel with history before it is acknowledged.
    pub copies: u8,
    /// How a node behaves that sees fewer than `copies` nodes.
    pub degraded: DegradedMode,
    /// Which parts of a cluster that was cut apart serve.
    pub partition: Partition,
    /// This node's share of the ring.
    pub weight: u16,
    /// Pause between two rounds of gossip.
    pub gossip_interval: Duration,
    /// How long a busy thread waits to take messages together; see [`crate::linger`].
    pub linger: Duration,
    /// How much memory this node may use.
    pub memory_max: Option<ByteSize>,
    /// How long a leaving node still takes clients and calls, so that balancers notice first.
    pub drain_notice: Duration,
    /// How long a node may take to leave.
    pub drain_timeout: Duration,
    /// The folder in which this node keeps what it holds, in case all nodes are down; `None` = nothing is kept.
    pub data_dir: Option<PathBuf>,
    /// How often what is held is written there.
    pub data_sync: Duration,
    /// How long a node with such data waits for the other nodes at its start.
    pub data_wait: Duration,
    /// Development mode.
    pub dev: bool,
    /// Development mode on addresses outside loopback.
    pub dev_anywhere: bool,
    /// Client connections.
    pub client: ClientConfig,
    /// How much one client may ask for.
    pub bounds: ClientLimits,
    /// Limits of one user.
    pub per_user: Quota,
    /// Limits of one client address.
    pub per_address: Quota,
    /// How long users without a connection are remembered.
    pub session: SessionConfig,
    /// Connect tokens.
    pub token: TokenConfig,
    /// The server API.
    pub api: ApiConfig,
    /// Addresses at which a backend is asked about clients.
    pub hooks: HookList,
    /// Clients and workers of GatewayWorker.
    pub gatewayworker: GatewayWorkerConfig,
    /// Apps whose clients and services speak Pusher.
    pub pusher: PusherConfig,
    /// The ports for an application's own processes.
    pub ports: PortsConfig,
    /// The events that a backend is told.
    pub events: EventsConfig,
    /// A table whose rows become publications.
    pub outbox: OutboxConfig,
    /// How publications are followed through the cluster.
    pub traces: TracesConfig,
    /// Logs.
    pub log: LogConfig,
    /// Options of channels, namespaces and inboxes.
    pub channels: Channels,
    /// The origin of each value that isn't a default, by key.
    pub origins: BTreeMap<String, SettingOrigin>,
}

/// Certificate files (PEM) for links, from an operator's own authority.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LinkTls {
    /// The authority that peers' certificates must come from.
    pub ca: Option<PathBuf>,
    /// This node's certificate.
    pub cert: Option<PathBuf>,
    /// Its key.
    pub key: Option<PathBuf>,
}

/// Certificate files (PEM) for clients.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ClientTls {
    /// The certificate that clients see, with those behind it that vouch for it. `None` = no TLS.
    pub cert: Option<PathBuf>,
    /// Its key.
    pub key: Option<PathBuf>,
}

/// How a node behaves that sees fewer than `copies` nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum DegradedMode {
    /// Serve if it sees at least half of the stable membership.
    #[default]
    Half,
    /// Refuse operations, with a temporary error.
    Refuse,
    /// Serve with the nodes that it sees.
    Accept,
}

/// Which parts of a cluster that was cut apart serve.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Partition {
    /// Every part that has `copies` nodes.
    #[default]
    Serve,
    /// Only the part that has more than half of the stable membership.
    Majority,
}

/// How long users without a connection are remembered.
#[derive(Clone, PartialEq, Debug)]
pub struct SessionConfig {
    /// How long a user may be without a connection before they are called offline.
    pub offline_after: Duration,
    /// How long a user's data outlives their last connection.
    pub ttl: Duration,
}

/// Limits and rights of client connections.
#[derive(Clone, PartialEq, Debug)]
pub struct ClientConfig {
    /// Whether clients may connect without a token.
    pub allow_anonymous: bool,
    /// Whether clients may keep attributes of their own user.
    pub allow_sessions: bool,
    /// Whether clients may be told whether a user is connected.
    pub allow_status: bool,
    /// Web origins besides the node's own that may connect.
    pub allowed_origins: Vec<String>,
    /// Maximum number of connections of this node.
    pub connections_max: u32,
    /// New connections of this node a second; 0 = as many as it can take.
    pub connects_per_second: u32,
    /// Proxies that are believed when they name a client's address.
    pub trusted_proxies: Vec<Network>,
    /// How long a connection may stay without credentials.
    pub auth_timeout: Duration,
    /// Pause between pings.
    pub ping_interval: Duration,
    /// How long a pong may take.
    pub pong_timeout: Duration,
    /// How long a connection outlives its token.
    pub expired_close_delay: Duration,
    /// How long a subscription outlives its token.
    pub expired_sub_close_delay: Duration,
    /// Whether a node with far more than its share of the clients moves some to other nodes.
    pub even_out: bool,
    /// Threads that serve connections; 0 = one for each core. See [`ClientConfig::threads`].
    pub shards: u16,
    /// Whether clients may pack messages, and get packed ones.
    pub compression: bool,
    /// The shortest message that the node packs, in bytes.
    pub compression_min: u32,
    /// TLS on `listen`.
    pub tls: ClientTls,
    /// The hook for clients that connect without a token.
    pub connect_hook: HookName,
    /// The hook for connections whose time is over.
    pub refresh_hook: HookName,
    /// The hook for calls of methods that the node doesn't have.
    pub rpc_hook: HookName,
    /// The hook for messages without an answer.
    pub send_hook: HookName,
}

impl ClientConfig {
    /// Threads that serve connections, at least 1. With 1 all of the node runs on that thread.
    pub fn threads(&self) -> u16 {
        match self.shards {
            0 => available_parallelism().map_or(1, NonZero::get).try_into().unwrap_or(u16::MAX - 1),
            n => n,
        }
    }
}

/// Tokens (JWT).
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TokenConfig {
    /// The key of HS256.
    pub hmac_secret: Option<SecretString>,
    /// A file with that key.
    pub hmac_secret_file: Option<PathBuf>,
    /// Further keys.
    pub keys: Vec<TokenKey>,
    /// The address of keys that another server publishes.
    pub jwks_url: Option<String>,
    /// A value that the claim `aud` must have.
    pub audience: Option<String>,
    /// The value that the claim `iss` must have.
    pub issuer: Option<String>,
    /// Clients need a subscription token for channels whose names begin so.
    pub private_prefix: Option<String>,
}

/// The server API.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ApiConfig {
    /// Keys that open it; none = closed.
    pub keys: ApiKeys,
    /// A file with keys that have no name.
    pub keys_file: Option<PathBuf>,
}

/// The logs, which go to standard error.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LogConfig {
    /// Which messages are logged.
    pub level: LogLevel,
    /// How it looks.
    pub format: LogFormat,
}

/// The format of log lines.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum LogFormat {
    /// Text for people.
    #[default]
    Text,
    /// One JSON object for each line.
    Json,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            name: "orbweb".parse().expect("a literal of letters is a node name"),
            cluster: "orbweb".to_owned(),
            listen: SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 8000),
            admin_listen: None,
            keep_alive: Duration::from_secs(620),
            client_url: None,
            mesh_listen: None,
            mesh_advertise: None,
            join: Vec::new(),
            secret: None,
            secret_file: None,
            previous_secret: None,
            previous_secret_file: None,
            tls: LinkTls::default(),
            slots: SLOTS_DEFAULT,
            copies: 2,
            degraded: DegradedMode::default(),
            partition: Partition::default(),
            weight: 1,
            gossip_interval: Duration::from_millis(100),
            linger: Duration::ZERO,
            memory_max: None,
            drain_notice: Duration::from_secs(3),
            drain_timeout: Duration::from_secs(30),
            data_dir: None,
            data_sync: Duration::from_millis(100),
            data_wait: Duration::from_secs(30),
            dev: false,
            dev_anywhere: false,
            client: ClientConfig::default(),
            bounds: ClientLimits::default(),
            per_user: Quota::default(),
            per_address: Quota::default(),
            session: SessionConfig::default(),
            token: TokenConfig::default(),
            api: ApiConfig::default(),
            hooks: HookList::default(),
            gatewayworker: GatewayWorkerConfig::default(),
            pusher: PusherConfig::default(),
            ports: PortsConfig::default(),
            events: EventsConfig::default(),
            outbox: OutboxConfig::default(),
            traces: TracesConfig::default(),
            log: LogConfig::default(),
            channels: Channels {
                private_prefix: private_channels::DEFAULT_PREFIX.to_owned(),
                ..Channels::default()
            },
            origins: BTreeMap::new(),
        }
    }
}

impl Default for SessionConfig {
    fn default() -> Self {
        Self { offline_after: Duration::from_secs(10), ttl: Duration::from_secs(120) }
    }
}

impl Default for ClientConfig {
    fn default() -> Self {
        Self {
            allow_anonymous: false,
            allow_sessions: false,
            allow_status: false,
            allowed_origins: Vec::new(),
            connections_max: 100_000,
            connects_per_second: 0,
            trusted_proxies: Vec::new(),
            auth_timeout: Duration::from_secs(10),
            ping_interval: Duration::from_secs(25),
            pong_timeout: Duration::from_secs(8),
            expired_close_delay: Duration::from_secs(30),
            expired_sub_close_delay: Duration::from_secs(30),
            even_out: true,
            shards: 0,
            compression: false,
            compression_min: 512,
            tls: ClientTls::default(),
            connect_hook: HookName::default(),
            refresh_hook: HookName::default(),
            rpc_hook: HookName::default(),
            send_hook: HookName::default(),
        }
    }
}

impl Config {
    /// Whether peers are wanted: an address for them, a seed, or a secret is configured.
    pub fn mesh_enabled(&self) -> bool {
        self.has_mesh_addresses() || self.has_secret()
    }

    /// The address to listen on for peers (UDP); `None` for a node alone.
    pub fn mesh_address(&self) -> Option<SocketAddr> {
        let any = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), MESH_PORT_DEFAULT);
        let configured = self.mesh_listen.map(|listen| listen.0);
        configured.or_else(|| self.mesh_enabled().then_some(any))
    }

    /// The URL of this node's HTTP side that others are told. `bound` is the address that it listens on. An
    /// unspecified address (0.0.0.0) is replaced by the host that peers are told, if there is one.
    pub fn client_url(&self, bound: SocketAddr) -> String {
        if let Some(url) = &self.client_url {
            return url.trim_end_matches('/').to_owned();
        }
        let scheme = if self.client.tls.cert.is_some() { "https" } else { "http" };
        if !bound.ip().is_unspecified() {
            return format!("{scheme}://{bound}");
        }
        let host = self.mesh_advertise.as_ref().map_or("127.0.0.1", |mesh| mesh.host.as_str());
        format!("{scheme}://{}", HostPort { host: host.to_owned(), port: bound.port() })
    }

    /// The origin of a key's value.
    pub fn origin(&self, key: &str) -> SettingOrigin {
        self.origins.get(key).cloned().unwrap_or_default()
    }

    /// Applies to channels what other settings mean for them. Development mode allows everything,
    /// and adds a namespace `chat` unless there is one.
    fn derive_channel_options(&mut self) {
        self.channels.dev = self.dev;
        self.channels.private_prefix = self.private_prefix().unwrap_or_default().to_owned();
        self.channels.status.allow_subscribe = self.client.allow_status;
        if self.dev {
            self.channels.namespaces.entry("chat".to_owned()).or_insert_with(Channels::dev_chat);
        }
    }

    /// Whether a key for connect tokens is configured, here or in a file.
    fn has_token_keys(&self) -> bool {
        let TokenConfig { hmac_secret, hmac_secret_file, keys, jwks_url, .. } = &self.token;
        let secret = hmac_secret.is_some() || hmac_secret_file.is_some();
        secret || !keys.is_empty() || jwks_url.is_some()
    }

    /// Whether a seed or an address for peers is configured.
    fn has_mesh_addresses(&self) -> bool {
        !self.join.is_empty() || self.mesh_listen.is_some() || self.mesh_advertise.is_some()
    }

    /// Whether a secret is configured, here or in a file.
    fn has_secret(&self) -> bool {
        self.secret.is_some() || self.secret_file.is_some()
    }
}
