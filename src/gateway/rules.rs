//! The configuration, limits and times that all connections of a node share. Made at the start, and again when
//! the configuration is loaded anew.
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use thiserror::Error;

use crate::config::ClientLimits;
use crate::config::channels::{Channels, Namespace};
use crate::config::network::Network;
use crate::config::permissions::{Grantees, Permissions};
use crate::config::web_origin::OriginPattern;
use crate::hooks::Hooks;
use crate::memory::MemoryBudget;
use crate::protocol::channel::Channel;
use crate::protocol::ids::NodeName;
use crate::protocol::time::{self, WallClock};
use crate::traces::Tracer;

use super::dialect::DialectAcceptor;
use super::hosts::AllowedHosts;
use super::limits::{QuotaTracker, Quotas};
use super::refusals::Refusals;
use super::session::Context;
use super::token::{Key, LEEWAY_SECONDS, TokenVerifier};

/// Channels of one connection, server-side ones included, unless the configuration says otherwise.
pub const CHANNELS_MAX: usize = ClientLimits::DEFAULT.channels_max as usize;
/// Longest command of a client, in bytes, unless the configuration says otherwise. A publication has its data
/// in it.
pub const COMMAND_BYTES_MAX: usize = ClientLimits::DEFAULT.message_max.0 as usize;
/// Requests of one connection that wait for the cores, unless the configuration says otherwise; more get
/// temporary error 111.
pub const REQUESTS_MAX: usize = ClientLimits::DEFAULT.requests_max as usize;
/// Publications in one reply to `history`, unless the configuration says otherwise.
pub const HISTORY_MAX: u32 = ClientLimits::DEFAULT.history_max;
/// Payload bytes in one reply to `history`; clients page on from the last publication they got.
pub const HISTORY_BYTES_MAX: usize = 512 * 1024;

/// The version, told to clients.
pub(super) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Least and most places for HTTP connections. A few requests a second need few.
const HTTP_CONNECTIONS_MIN: usize = 32;
const HTTP_CONNECTIONS_MAX: usize = 8192;
/// Memory that an HTTP connection may take: the head of a request, and an answer that isn't read.
const HTTP_CONNECTION_BYTES: u64 = 64 * 1024;
/// Clients that can be turned away at the same time. Each needs a file meanwhile.
pub(super) const REJECTIONS_MAX: usize = 16;

/// Longer than the balancers of the large clouds keep idle connections, which is 600 s at most by default.
const KEEP_ALIVE: Duration = Duration::from_secs(620);
/// Clients that one thread gets before the next one gets any. A busy thread gets fewer.
const CLIENTS_PER_SHARD: usize = 1_000;

/// The configuration of a gateway.
#[derive(Debug, Clone)]
pub struct GatewayConfig {
    /// The node's name, told to clients.
    pub node: NodeName,
    /// The channels and the rights of clients in them. With `dev`, user ids are also accepted without a
    /// token.
    pub channels: Channels,
    /// The secret that connect tokens are signed with; `None` = no token is accepted.
    pub token_secret: Option<Vec<u8>>,
    /// Further keys of tokens, and what tokens must claim. Default none.
    pub tokens: TokenVerifier,
    /// The things that clients may do only if the operator says so. Default none.
    pub permissions: ClientPermissions,
    /// The web pages that may connect.
    pub origins: Origins,
    /// The names by which clients may reach this node. Default all.
    pub hosts: AllowedHosts,
    /// Proxies that are trusted to name a client's address. Default none.
    pub proxies: Vec<Network>,
    /// How many clients may be connected.
    pub limits: ConnectionLimits,
    /// How much one client may ask for.
    pub bounds: ClientLimits,
    /// The limits of one user and one address. Default no limit.
    pub quotas: Quotas,
    /// The times after which silence ends a connection.
    pub timeouts: Timeouts,
    /// Whether clients may be told to go to other nodes, if this one has too many. Default yes.
    pub rebalance: bool,
    /// The clock by which credentials are checked and publications are stamped.
    pub wall_clock: WallClock,
    /// How threads share the clients.
    pub threading: Threading,
    /// The node's memory budget, which counts what clients haven't read.
    pub memory: MemoryBudget,
    /// The shortest message that is packed for clients that take packed ones. Default none.
    pub compression_threshold: Option<u32>,
    /// The backends that are asked about clients. Default none.
    pub hooks: Hooks,
    /// Receives clients that speak another protocol. Default none.
    pub dialect_acceptor: Option<Arc<dyn DialectAcceptor>>,
    /// Follows some publications. Default none.
    pub tracer: Tracer,
}

/// The things that clients may do only if the operator says so.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ClientPermissions {
    /// Come in without a token, with an empty user id.
    pub anonymous: bool,
    /// Keep attributes of their own user.
    pub sessions: bool,
}

/// How the threads of a gateway share its clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Threading {
    /// Clients that one thread gets before the next one gets any. A message that stays on one thread wakes no
    /// other.
    pub clients_per_shard: usize,
    /// How long a busy shard with a thread of its own waits to handle messages together; see
    /// [`crate::linger`].
    pub linger: Duration,
}

/// A gateway's configuration contradicts itself.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum GatewayConfigError {
    /// SDKs count pings in whole seconds and expect the next one in time.
    #[error(
        "pong_timeout ({pong:?}) must be shorter than ping_interval ({ping:?}), which must be whole seconds"
    )]
    PingTiming {
        /// Configured.
        pong: Duration,
        /// Configured.
        ping: Duration,
    },
    /// An empty secret would accept tokens of anybody.
    #[error("the token secret is empty: leave it out to accept no tokens")]
    EmptySecret,
}

impl GatewayConfig {
    /// Safe defaults: no token is accepted, nobody is anonymous.
    pub fn new(node: NodeName, channels: Channels) -> Self {
        Self {
            node,
            channels,
            token_secret: None,
            tokens: TokenVerifier::default(),
            permissions: ClientPermissions::default(),
            origins: Origins::default(),
            hosts: AllowedHosts::default(),
            proxies: Vec::new(),
            limits: ConnectionLimits::default(),
            bounds: ClientLimits::default(),
            quotas: Quotas::default(),
            timeouts: Timeouts::default(),
            rebalance: true,
            wall_clock: time::wall_time,
            threading: Threading { clients_per_shard: CLIENTS_PER_SHARD, linger: Duration::ZERO },
            memory: MemoryBudget::default(),
            compression_threshold: None,
            hooks: Hooks::default(),
            dialect_acceptor: None,
            tracer: Tracer::default(),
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

    /// Puts the secret among the keys.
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

/// The web pages that may connect, by the `Origin` header of their handshake. Programs send none and are let
/// in.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Origins {
    /// Pages of the host that the handshake itself names.
    #[default]
    SameHost,
    /// These, beside pages of the same host.
    Listed(Vec<OriginPattern>),
    /// All pages.
    Any,
}

/// How many clients may be connected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConnectionLimits {
    /// Connections of the node; more get HTTP status 503.
    pub connections_max: usize,
    /// HTTP connections that aren't WebSockets (yet).
    pub http_max: usize,
    /// Whether more files would allow more connections.
    pub limited_by_files: bool,
}

impl ConnectionLimits {
    /// The limits for a node whose clients may have `files` files in all. Each connection needs one. An
    /// eighth of the files is for HTTP, so that a node full of clients still answers health checks and its
    /// API.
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

/// Places for HTTP connections on a node with so much memory: they may take an eighth of it.
pub(super) fn http_connections_max(limits: &ConnectionLimits, memory: &MemoryBudget) -> usize {
    let by_memory = usize::try_from(memory.max() / 8 / HTTP_CONNECTION_BYTES).unwrap_or(usize::MAX);
    limits.http_max.min(by_memory.max(HTTP_CONNECTIONS_MIN))
}

impl Default for ConnectionLimits {
    fn default() -> Self {
        Self::for_file_limit(usize::MAX, 200_000)
    }
}

/// The times after which silence ends a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timeouts {
    /// Time between two pings, in whole seconds.
    pub ping_interval: Duration,
    /// Time for the answer to a ping; shorter than the interval.
    pub pong_timeout: Duration,
    /// Time to authenticate, from the handshake on.
    pub connect_timeout: Duration,
    /// Time for which a connection outlives its token, in whole seconds.
    pub expiry_grace: Duration,
    /// The same for a subscription.
    pub subscription_expiry_grace: Duration,
    /// How long an HTTP connection is kept for its next request. This should be longer than callers and
    /// proxies keep theirs; otherwise one could send a request just when the gateway closes.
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

/// The checked configuration, and all that is counted by it.
#[derive(Debug)]
pub(super) struct Rules {
    config: GatewayConfig,
    /// Notes why clients are refused.
    pub(super) refusals: Arc<Refusals>,
    /// Counts what users, addresses and namespaces have and send.
    pub(super) quota_tracker: Arc<QuotaTracker>,
}

impl Deref for Rules {
    type Target = GatewayConfig;

    fn deref(&self) -> &GatewayConfig {
        &self.config
    }
}

impl Rules {
    /// These rules with everything from `config` that may change while clients are connected: channels,
    /// rights, tokens, origins, proxies, bounds and quotas. All that is counted goes on.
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
            ..config
        };
        Ok(Self {
            config,
            refusals: self.refusals.clone(),
            quota_tracker: self.quota_tracker.clone(),
        })
    }

    /// Wall-clock milliseconds, for credentials and for display.
    pub(super) fn unix_ms(&self) -> u64 {
        self.unix_us() / 1_000
    }

    /// The same in microseconds, to measure how long messages take.
    pub(super) fn unix_us(&self) -> u64 {
        let time = (self.wall_clock)();
        time.as_secs().saturating_mul(1_000_000).saturating_add(time.subsec_micros().into())
    }

    /// These rules and the time, for one call to a session.
    pub(super) fn context(&self) -> Context<'_> {
        let unix_us = self.unix_us();
        Context { rules: self, unix_ms: unix_us / 1_000, unix_us }
    }

    /// The namespace of a channel, with everything allowed in development.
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
