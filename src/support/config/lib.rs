//! Node configuration: all settings, the origin of each value, and validation. The CLI loads it at startup and again on
//! SIGHUP, and passes it to the node.
//!
//! [`settings::settings`] defines every key once. The file, environment variables, flags, `config show` and error messages
//! all use that list.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::num::NonZero;
use std::path::PathBuf;
use std::thread::available_parallelism;
use std::time::Duration;

use orbweb_protocol::ids::{NodeName, SLOTS_DEFAULT};
pub use orbweb_runtime::log::LogFormat;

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

/// Maximum replication factor. The ring assigns each slot one substitute follower in addition to its replicas.
pub const COPIES_MAX: u8 = 5;
/// Maximum weight of a node on the ring, in units of 256 virtual nodes.
pub const WEIGHT_MAX: u16 = 64;

/// All settings of a node, validated and with defaults applied.
#[derive(Clone, PartialEq, Debug)]
pub struct Config {
    /// This node's name.
    pub name: NodeName,
    /// The cluster's name.
    pub cluster: String,
    /// The address for clients and HTTP.
    pub listen: SocketAddr,
    /// The address for the server API, metrics and health checks, if it differs from `listen`.
    pub admin_listen: Option<SocketAddr>,
    /// Idle timeout of keep-alive HTTP connections.
    pub keep_alive: Duration,
    /// The advertised URL of `listen`; see [`Config::client_url`].
    pub client_url: Option<String>,
    /// The UDP address for peers; see [`Config::mesh_address`].
    pub mesh_listen: Option<MeshListen>,
    /// The address at which peers reach `mesh_listen`.
    pub mesh_advertise: Option<HostPort>,
    /// Seed nodes to contact in order to join the cluster.
    pub join: Vec<HostPort>,
    /// The cluster secret.
    pub secret: Option<SecretString>,
    /// A file that contains the cluster secret.
    pub secret_file: Option<PathBuf>,
    /// The previous cluster secret, still accepted from peers during a rotation.
    pub previous_secret: Option<SecretString>,
    /// A file that contains the previous secret.
    pub previous_secret_file: Option<PathBuf>,
    /// Certificates for peer links, issued by the operator's own CA.
    pub tls: LinkTls,
    /// Number of slots in the cluster.
    pub slots: u16,
    /// Replication factor: how many nodes store a publication to a channel with history before it is acknowledged.
    pub copies: u8,
    /// A node's behavior when it sees fewer than `copies` nodes.
    pub degraded: DegradedMode,
    /// Which sides of a network partition keep serving.
    pub partition: Partition,
    /// This node's relative share of the ring.
    pub weight: u16,
    /// Interval between gossip rounds.
    pub gossip_interval: Duration,
    /// How long a busy thread waits in order to batch messages; see [`orbweb_runtime::linger`].
    pub linger: Duration,
    /// Memory limit of this node.
    pub memory_max: Option<ByteSize>,
    /// How long a draining node still accepts clients and API calls, so that load balancers notice first.
    pub drain_notice: Duration,
    /// Maximum duration of a drain.
    pub drain_timeout: Duration,
    /// The directory in which this node persists its data, in case all nodes go down; `None` = no persistence.
    pub data_dir: Option<PathBuf>,
    /// Interval between writes to the data directory.
    pub data_sync: Duration,
    /// How long a node with persisted data waits for the other nodes at startup.
    pub data_wait: Duration,
    /// Development mode.
    pub dev: bool,
    /// Allows development mode on non-loopback addresses.
    pub dev_anywhere: bool,
    /// Client connections.
    pub client: ClientConfig,
    /// Limits per connection and per publication.
    pub bounds: ClientLimits,
    /// Limits per user.
    pub per_user: Quota,
    /// Limits per client address.
    pub per_address: Quota,
    /// How long the cluster remembers disconnected users.
    pub session: SessionConfig,
    /// Connect tokens.
    pub token: TokenConfig,
    /// The server API.
    pub api: ApiConfig,
    /// Backend endpoints that the node calls about clients.
    pub hooks: HookList,
    /// GatewayWorker clients and workers.
    pub gatewayworker: GatewayWorkerConfig,
    /// Apps whose clients and backends use the Pusher protocol.
    pub pusher: PusherConfig,
    /// The ports for application processes.
    pub ports: PortsConfig,
    /// Webhook events for the backend.
    pub events: EventsConfig,
    /// The outbox table, whose rows become publications.
    pub outbox: OutboxConfig,
    /// Distributed tracing of publications.
    pub traces: TracesConfig,
    /// Logging.
    pub log: LogConfig,
    /// Options of channels, namespaces and inboxes.
    pub channels: Channels,
    /// The origin of each non-default value, by key.
    pub origins: BTreeMap<String, SettingOrigin>,
}

/// Certificate files (PEM) for peer links, issued by the operator's own CA.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LinkTls {
    /// The CA that must have issued the peers' certificates.
    pub ca: Option<PathBuf>,
    /// This node's certificate.
    pub cert: Option<PathBuf>,
    /// The certificate's private key.
    pub key: Option<PathBuf>,
}

/// Certificate files (PEM) for the client listener.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ClientTls {
    /// The server certificate, followed by its intermediate certificates. `None` = no TLS.
    pub cert: Option<PathBuf>,
    /// The certificate's private key.
    pub key: Option<PathBuf>,
}

/// A node's behavior when it sees fewer than `copies` nodes.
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

/// Which sides of a network partition keep serving.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Partition {
    /// Every side that has at least `copies` nodes.
    #[default]
    Serve,
    /// Only the side that has more than half of the stable membership.
    Majority,
}

/// How long the cluster remembers disconnected users.
#[derive(Clone, PartialEq, Debug)]
pub struct SessionConfig {
    /// How long a user may be disconnected before they count as offline.
    pub offline_after: Duration,
    /// How long a user's data outlives their last connection.
    pub ttl: Duration,
}

/// Limits and permissions of client connections.
#[derive(Clone, PartialEq, Debug)]
pub struct ClientConfig {
    /// Whether clients may connect without a token.
    pub allow_anonymous: bool,
    /// Whether clients may store attributes for their own user.
    pub allow_sessions: bool,
    /// Whether clients may subscribe to a user's online status.
    pub allow_status: bool,
    /// Web origins that may connect, in addition to the node's own.
    pub allowed_origins: Vec<String>,
    /// Maximum number of connections on this node.
    pub connections_max: u32,
    /// Maximum rate of new connections on this node; 0 = as many as it can handle.
    pub connects_per_second: u32,
    /// Proxies that are trusted to report a client's address.
    pub trusted_proxies: Vec<Network>,
    /// How long a connection may stay unauthenticated.
    pub auth_timeout: Duration,
    /// Interval between pings.
    pub ping_interval: Duration,
    /// How long the node waits for a pong.
    pub pong_timeout: Duration,
    /// Grace period of a connection after its token expires.
    pub expired_close_delay: Duration,
    /// Grace period of a subscription after its token expires.
    pub expired_sub_close_delay: Duration,
    /// Whether a node with far more than its share of the clients rebalances some to other nodes.
    pub even_out: bool,
    /// Number of threads that serve connections; 0 = one per core. See [`ClientConfig::threads`].
    pub shards: u16,
    /// Whether clients may send and receive compressed messages.
    pub compression: bool,
    /// Minimum size of a message that the node compresses, in bytes.
    pub compression_min: u32,
    /// TLS on `listen`.
    pub tls: ClientTls,
    /// The hook for clients that connect without a token.
    pub connect_hook: HookName,
    /// The hook for expired connections.
    pub refresh_hook: HookName,
    /// The hook for RPC methods that aren't built in.
    pub rpc_hook: HookName,
    /// The hook for one-way messages.
    pub send_hook: HookName,
}

impl ClientConfig {
    /// Number of threads that serve connections, at least 1. With 1, the whole node runs on that thread.
    pub fn threads(&self) -> u16 {
        match self.shards {
            0 => available_parallelism().map_or(1, NonZero::get).try_into().unwrap_or(u16::MAX - 1),
            n => n,
        }
    }
}

/// Token (JWT) verification.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TokenConfig {
    /// The HS256 secret.
    pub hmac_secret: Option<SecretString>,
    /// A file that contains the HS256 secret.
    pub hmac_secret_file: Option<PathBuf>,
    /// Additional keys.
    pub keys: Vec<TokenKey>,
    /// The URL of a JWKS endpoint.
    pub jwks_url: Option<String>,
    /// A value that the `aud` claim must contain.
    pub audience: Option<String>,
    /// The required value of the `iss` claim.
    pub issuer: Option<String>,
    /// Clients need a subscription token for channels whose names have this prefix.
    pub private_prefix: Option<String>,
}

/// The server API.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ApiConfig {
    /// The API keys. Without any, the API is disabled.
    pub keys: ApiKeys,
    /// A file that contains unnamed keys.
    pub keys_file: Option<PathBuf>,
}

/// Logging. Logs go to standard error.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LogConfig {
    /// Which messages are logged.
    pub level: LogLevel,
    /// The format of log lines.
    pub format: LogFormat,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            name: "orbweb".parse().expect("the literal is a valid node name"),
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
    /// Whether the node talks to peers: a mesh address, a seed or a secret is configured.
    pub fn mesh_enabled(&self) -> bool {
        self.has_mesh_addresses() || self.has_secret()
    }

    /// The UDP address to listen on for peers; `None` for a standalone node.
    pub fn mesh_address(&self) -> Option<SocketAddr> {
        let any = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), MESH_PORT_DEFAULT);
        let configured = self.mesh_listen.map(|listen| listen.0);
        configured.or_else(|| self.mesh_enabled().then_some(any))
    }

    /// The advertised URL of this node's HTTP listener. `bound` is the listener's address. An unspecified address
    /// (0.0.0.0) is replaced by the host that is advertised to peers, if there is one.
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

    /// Derives channel options from other settings. Development mode allows everything, and adds a `chat` namespace
    /// unless one exists.
    fn derive_channel_options(&mut self) {
        self.channels.dev = self.dev;
        self.channels.private_prefix = self.private_prefix().unwrap_or_default().to_owned();
        self.channels.status.allow_subscribe = self.client.allow_status;
        if self.dev {
            self.channels.namespaces.entry("chat".to_owned()).or_insert_with(Channels::dev_chat);
        }
    }

    /// Whether a key for connect tokens is configured, inline or in a file.
    fn has_token_keys(&self) -> bool {
        let TokenConfig { hmac_secret, hmac_secret_file, keys, jwks_url, .. } = &self.token;
        let secret = hmac_secret.is_some() || hmac_secret_file.is_some();
        secret || !keys.is_empty() || jwks_url.is_some()
    }

    /// Whether a seed or a mesh address is configured.
    fn has_mesh_addresses(&self) -> bool {
        !self.join.is_empty() || self.mesh_listen.is_some() || self.mesh_advertise.is_some()
    }

    /// Whether a cluster secret is configured, inline or in a file.
    fn has_secret(&self) -> bool {
        self.secret.is_some() || self.secret_file.is_some()
    }
}
