//! The configuration, limits and timeouts that all connections of a node share. They are built at startup, and again on
//! each reload.
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use thiserror::Error;

use orbweb_client::traces::Tracer;
use orbweb_config::channels::{Channels, Namespace};
use orbweb_config::network::Network;
use orbweb_config::permissions::{Grantees, Permissions};
use orbweb_config::{AttributeKeys, ClientLimits, SessionConfig};
use orbweb_hooks::Hooks;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::NodeName;
use orbweb_protocol::time::{self, WallClock};
use orbweb_runtime::memory::MemoryBudget;
use orbweb_runtime::timer::Timer;

use super::dialect::DialectAcceptor;
use super::hosts::AllowedHosts;
use super::limits::{QuotaTracker, Quotas};
use super::origin::Origins;
use super::refusals::Refusals;
use super::token::{Key, LEEWAY_SECONDS, TokenVerifier};

/// The default limit of the channels that a connection subscribes to itself, including its inbox.
pub const CHANNELS_MAX: usize = ClientLimits::DEFAULT.channels_max as usize;
/// The default maximum size of a client command, in bytes. This includes the data of a publication.
pub const COMMAND_BYTES_MAX: usize = ClientLimits::DEFAULT.message_max.0 as usize;
/// The default limit of a connection's in-flight requests to the state machines. Further requests get temporary error
/// 111.
pub const REQUESTS_MAX: usize = ClientLimits::DEFAULT.requests_max as usize;
/// The default limit of publications in one reply to `history`.
pub const HISTORY_MAX: u32 = ClientLimits::DEFAULT.history_max;
/// Maximum payload bytes in one reply to `history`; clients paginate from the last publication that they received.
pub const HISTORY_BYTES_MAX: usize = 512 * 1024;

/// The version that is reported to clients.
pub(super) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The range for the limit of HTTP connections. A low request rate needs few.
const HTTP_CONNECTIONS_MIN: usize = 32;
const HTTP_CONNECTIONS_MAX: usize = 8192;
/// The memory that an HTTP connection may use: a request head and an unread response.
const HTTP_CONNECTION_BYTES: u64 = 64 * 1024;
/// Maximum clients that are being rejected concurrently. Each needs a file descriptor meanwhile.
pub(super) const REJECTIONS_MAX: usize = 16;

/// Longer than the idle timeouts of the major cloud load balancers, which are at most 600 s by default.
const KEEP_ALIVE: Duration = Duration::from_secs(620);
/// Clients that one thread gets before the next one gets any. A busy thread gets fewer.
const CLIENTS_PER_SHARD: usize = 1_000;

/// The configuration of a gateway.
#[derive(Debug, Clone)]
pub struct GatewayConfig {
    /// The node's name, which is reported to clients.
    pub node: NodeName,
    /// The channels and the clients' permissions in them. With `dev`, user ids are also accepted without a token.
    pub channels: Channels,
    /// The secret that connect tokens are signed with; `None` = no token is accepted.
    pub token_secret: Option<Vec<u8>>,
    /// Additional token keys, and the required claims. Default none.
    pub tokens: TokenVerifier,
    /// Permissions that the operator must grant explicitly. Default none.
    pub permissions: ClientPermissions,
    /// The attributes that clients may read. Default all.
    pub readable_attributes: AttributeKeys,
    /// The readable attributes that clients may write. Default all.
    pub writable_attributes: AttributeKeys,
    /// Whether new connections get the messages in their inbox that no device has received. Default false.
    pub offline_messages: bool,
    /// The allowed origins.
    pub origins: Origins,
    /// The host names under which clients may reach this node. Default all.
    pub hosts: AllowedHosts,
    /// Proxies that are trusted to report a client's address. Default none.
    pub proxies: Vec<Network>,
    /// How many clients may be connected.
    pub limits: ConnectionLimits,
    /// The limits of one connection.
    pub client_limits: ClientLimits,
    /// The limits of one user and one address. Default no limit.
    pub quotas: Quotas,
    /// The ping interval and the connection timeouts.
    pub timeouts: Timeouts,
    /// Whether clients may be rebalanced to other nodes if this one has too many. Default true.
    pub rebalance: bool,
    /// Whether that includes clients that can't recover what they miss meanwhile. Default false.
    pub rebalance_all: bool,
    /// The clock for checking credentials and for the timestamps of publications.
    pub wall_clock: WallClock,
    /// How clients are distributed over threads.
    pub threading: Threading,
    /// The node's memory budget, to which unread output is charged.
    pub memory: MemoryBudget,
    /// The minimum size of a message to compress, for clients that support compression. Default none: no compression.
    pub compression_threshold: Option<u32>,
    /// The backend hooks that are called for clients. Default none.
    pub hooks: Hooks,
    /// Accepts clients that use a dialect. Default none.
    pub dialect_acceptor: Option<Arc<dyn DialectAcceptor>>,
    /// Traces a sample of publications. Default none.
    pub tracer: Tracer,
    /// The source of the shards' ticks.
    pub timer: Timer,
}

/// Permissions that the operator must grant explicitly.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ClientPermissions {
    /// Clients may connect without a token, with an empty user id.
    pub anonymous: bool,
    /// Clients may store attributes of their own user.
    pub sessions: bool,
}

/// How a gateway distributes clients over its threads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Threading {
    /// Clients that one thread gets before the next one gets any. A message that stays on one thread wakes no
    /// other.
    pub clients_per_shard: usize,
    /// How long a busy shard with a dedicated thread waits to batch messages; see [`orbweb_runtime::linger`].
    pub linger: Duration,
}

/// A gateway's configuration is invalid.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum GatewayConfigError {
    /// SDKs receive the ping interval in whole seconds, and expect each ping on time.
    #[error(
        "pong_timeout ({pong:?}) must be shorter than ping_interval ({ping:?}), which must be whole seconds"
    )]
    PingTiming {
        /// The configured pong timeout.
        pong: Duration,
        /// The configured ping interval.
        ping: Duration,
    },
    /// With an empty secret, anyone could forge tokens.
    #[error("the token secret is empty: omit it to accept no tokens")]
    EmptySecret,
}

impl GatewayConfig {
    /// Safe defaults: no tokens and no anonymous clients are accepted.
    pub fn new(node: NodeName, channels: Channels) -> Self {
        Self {
            node,
            channels,
            token_secret: None,
            tokens: TokenVerifier::default(),
            permissions: ClientPermissions::default(),
            readable_attributes: AttributeKeys::default(),
            writable_attributes: AttributeKeys::default(),
            offline_messages: false,
            origins: Origins::default(),
            hosts: AllowedHosts::default(),
            proxies: Vec::new(),
            limits: ConnectionLimits::default(),
            client_limits: ClientLimits::default(),
            quotas: Quotas::default(),
            timeouts: Timeouts::default(),
            rebalance: true,
            rebalance_all: false,
            wall_clock: time::wall_time,
            threading: Threading { clients_per_shard: CLIENTS_PER_SHARD, linger: Duration::ZERO },
            memory: MemoryBudget::default(),
            compression_threshold: None,
            hooks: Hooks::default(),
            dialect_acceptor: None,
            tracer: Tracer::default(),
            timer: Timer::default(),
        }
    }

    pub(super) fn into_rules(mut self) -> Result<Rules, GatewayConfigError> {
        let Timeouts { ping_interval: ping, pong_timeout: pong, .. } = self.timeouts;
        if pong >= ping || ping.subsec_nanos() != 0 {
            return Err(GatewayConfigError::PingTiming { pong, ping });
        }
        self.move_secret_to_keys()?;
        let refusals = Arc::<Refusals>::default();
        let quota_tracker =
            Arc::new(QuotaTracker::new(self.quotas, &self.channels, refusals.clone()));
        Ok(Rules { config: self, refusals, quota_tracker })
    }

    /// Moves the secret into the list of token keys.
    fn move_secret_to_keys(&mut self) -> Result<(), GatewayConfigError> {
        match self.token_secret.take().as_deref() {
            Some([]) => return Err(GatewayConfigError::EmptySecret),
            // Most tokens are signed with it, so it is tried first.
            Some(secret) => self.tokens.keys.insert(0, Key::hs256(secret)),
            None => {}
        }
        Ok(())
    }
}

/// How many clients may be connected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConnectionLimits {
    /// Connections of the node; more get HTTP status 503.
    pub connections_max: usize,
    /// HTTP connections that aren't WebSockets (yet).
    pub http_max: usize,
    /// Whether the open file limit caps the connections.
    pub limited_by_files: bool,
}

impl ConnectionLimits {
    /// The limits for a node that has `files` file descriptors for clients. Each connection needs one. An eighth is
    /// reserved for HTTP, so that a full node still serves health checks and its API.
    pub fn for_file_limit(files: usize, connections_max: usize) -> Self {
        let http_max = (files / 8).clamp(HTTP_CONNECTIONS_MIN, HTTP_CONNECTIONS_MAX);
        let available = files.saturating_sub(http_max + REJECTIONS_MAX).max(1);
        Self {
            connections_max: connections_max.min(available),
            http_max,
            limited_by_files: available < connections_max,
        }
    }
}

/// The limit of HTTP connections, capped so that they use at most an eighth of the memory budget.
pub(super) fn http_connections_max(limits: &ConnectionLimits, memory: &MemoryBudget) -> usize {
    let by_memory = usize::try_from(memory.max() / 8 / HTTP_CONNECTION_BYTES).unwrap_or(usize::MAX);
    limits.http_max.min(by_memory.max(HTTP_CONNECTIONS_MIN))
}

impl Default for ConnectionLimits {
    fn default() -> Self {
        Self::for_file_limit(usize::MAX, 200_000)
    }
}

/// The ping interval and the connection timeouts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timeouts {
    /// The interval between pings, in whole seconds.
    pub ping_interval: Duration,
    /// The timeout for a pong; shorter than the interval.
    pub pong_timeout: Duration,
    /// The timeout for authentication, measured from the handshake.
    pub connect_timeout: Duration,
    /// How long a connection stays open after its token has expired, in whole seconds.
    pub expiry_grace: Duration,
    /// The same for a subscription.
    pub subscription_expiry_grace: Duration,
    /// How long an idle HTTP connection is kept open. This should exceed the idle timeouts of callers and proxies;
    /// otherwise one could send a request just as the gateway closes the connection.
    pub keep_alive: Duration,
}

impl Default for Timeouts {
    fn default() -> Self {
        Self {
            ping_interval: Duration::from_secs(25),
            pong_timeout: Duration::from_secs(8),
            connect_timeout: Duration::from_secs(10),
            expiry_grace: Duration::from_secs(LEEWAY_SECONDS),
            subscription_expiry_grace: Duration::from_secs(LEEWAY_SECONDS),
            keep_alive: KEEP_ALIVE,
        }
    }
}

/// The validated configuration, with the counters that enforce it.
#[derive(Debug)]
pub(super) struct Rules {
    config: GatewayConfig,
    /// Records why clients are refused.
    pub(super) refusals: Arc<Refusals>,
    /// Tracks the usage of users, addresses and namespaces.
    pub(super) quota_tracker: Arc<QuotaTracker>,
}

impl Deref for Rules {
    type Target = GatewayConfig;

    fn deref(&self) -> &GatewayConfig {
        &self.config
    }
}

impl Rules {
    /// Whether owners learn how far clients have received their inboxes. A long history needs that even without
    /// `offline_messages`: turning those on would otherwise replay and report all of it.
    pub(super) fn tracks_receipts(&self) -> bool {
        // An operator can wait out a short history, so it isn't worth the writes.
        self.offline_messages
            || self.channels.inbox.history_ttl > SessionConfig::RECONNECT_HISTORY_TTL
    }

    /// Returns these rules with the reloadable settings from `config`: channels, permissions, tokens, origins, proxies,
    /// per-connection limits and quotas. All counters are preserved.
    pub(super) fn reloaded(&self, mut config: GatewayConfig) -> Result<Self, GatewayConfigError> {
        config.move_secret_to_keys()?;
        self.quota_tracker.set_limits(config.quotas, &config.channels);
        let config = GatewayConfig {
            node: self.node.clone(),
            hosts: self.hosts,
            limits: self.limits,
            timeouts: self.timeouts,
            wall_clock: self.wall_clock,
            memory: self.memory.clone(),
            tracer: self.tracer.clone(),
            timer: self.timer,
            ..config
        };
        Ok(Self {
            config,
            refusals: self.refusals.clone(),
            quota_tracker: self.quota_tracker.clone(),
        })
    }

    /// Unix time in milliseconds, for credentials and for display.
    pub(super) fn unix_ms(&self) -> u64 {
        self.unix_us() / 1_000
    }

    /// Unix time in microseconds, for measuring message latency.
    pub(super) fn unix_us(&self) -> u64 {
        let time = (self.wall_clock)();
        time.as_secs().saturating_mul(1_000_000).saturating_add(time.subsec_micros().into())
    }

    /// The namespace of a channel. In development mode, it permits everything.
    pub(super) fn namespace(&self, channel: &Channel) -> Option<Namespace> {
        let mut namespace = self.channels.of(channel)?.clone();
        if self.channels.dev {
            let all = Grantees { clients: true, subscribers: true, anonymous: true };
            // Clients can't publish a status: the owner observes it.
            let publish = if channel.status_user().is_none() { all } else { Grantees::default() };
            let (subscribe, presence, history, named_users) = (all, all, all, true);
            namespace.rights = Permissions { subscribe, publish, presence, history, named_users };
            namespace.allow_tags_filter = true;
        }
        Some(namespace)
    }
}
