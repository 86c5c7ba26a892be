//! Quotas for users, client addresses and namespaces, across all their sockets. They limit the connections of a user or
//! address, and the commands and publications per second of a user, address or namespace. Each node counts only its own
//! traffic.
//!
//! Each connection has a [`ConnectionQuota`]. The handshake creates it ([`QuotaTracker::admit`]), and the session keeps
//! it until the connection closes. The gateway checks it at three points:
//!
//! - [`ConnectionQuota::acquire_for_user`], when a connect command has identified the user. If the user has too many
//!   connections, this one is closed with 3504, and SDKs don't reconnect. If the user connects too often, it is closed
//!   with 3013, and SDKs reconnect later.
//! - [`ConnectionQuota::count_command`], for each command, in addition to the connection's own token bucket. On
//!   [`LimitExceeded`], the connection is closed with 3013.
//! - [`ConnectionQuota::count_request`], before a command is executed. It counts publications, and requests that
//!   concern a namespace. On [`LimitExceeded`], the reply is error 111, and SDKs may retry.
//!
//! A [`LimitExceeded`] is counted and logged before it is returned. Its message is for the client.
use std::collections::HashMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};

use arc_swap::ArcSwap;
use tokio::time::Instant;

use super::refusals::Refusals;
use orbweb_centrifuge::command::Method;
use orbweb_config::channels::Channels;
use orbweb_config::quota::Quota;
use orbweb_protocol::channel::Channel;
use orbweb_runtime::address::client_network;
use orbweb_runtime::rate_limit::{Rate, SharedTokenBucket};
use orbweb_runtime::tasks::lock;

mod exceeded;
mod namespaces;

pub use exceeded::LimitExceeded;
use exceeded::{LimitKind, LimitScope};
use namespaces::NamespaceLimits;

/// Idle entries aren't swept while the table is smaller than this.
const SWEEP_LEN_MIN: usize = 1024;

/// The limits of users and addresses. The limits of namespaces are in their own options.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Quotas {
    /// The limits of one user.
    pub user: Quota,
    /// The limits of one client address. An IPv6 /64 network counts as one address.
    pub address: Quota,
    /// New connections per second on the node; 0 = no limit.
    pub connects_per_second: u32,
}

/// Tracks the usage of each user, address and namespace on this node.
#[derive(Debug)]
pub struct QuotaTracker {
    limits: ArcSwap<ActiveLimits>,
    started: Instant,
    connects: SharedTokenBucket,
    refusals: Arc<Refusals>,
    usage: Mutex<UsageTable>,
}

/// The limits that currently apply.
#[derive(Debug)]
struct ActiveLimits {
    quotas: Quotas,
    namespaces: NamespaceLimits,
}

/// The usage of users and addresses. It has at most one entry per connection of the last few seconds, plus as many idle
/// ones.
#[derive(Debug, Default)]
struct UsageTable {
    entries: HashMap<QuotaKey, Arc<Usage>>,
    /// The number of entries at which idle ones are next removed.
    sweep_len: usize,
}

/// The connection count and the rates of one user or address. It outlives the connections until its rate limiters have
/// refilled; otherwise reconnecting would reset them.
#[derive(Debug)]
struct Usage {
    key: QuotaKey,
    connections: AtomicU32,
    connects: SharedTokenBucket,
    rates: TrafficLimiters,
}

/// The rate limiters for incoming commands and publications.
#[derive(Debug, Default)]
struct TrafficLimiters {
    commands: SharedTokenBucket,
    publications: SharedTokenBucket,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum QuotaKey {
    User(Arc<str>),
    Address(IpAddr),
    /// An application whose clients use a dialect, such as a Pusher app.
    App(Arc<str>),
}

/// One connection's share in the quotas of its address and its user. Empty if no limits are configured.
#[derive(Debug, Default)]
pub struct ConnectionQuota(Option<Box<UsageHandles>>);

#[derive(Debug)]
struct UsageHandles {
    tracker: Arc<QuotaTracker>,
    address: Option<Arc<Usage>>,
    user: Option<Arc<Usage>>,
    app: Option<Arc<Usage>>,
}

impl QuotaTracker {
    pub(super) fn new(quotas: Quotas, channels: &Channels, refusals: Arc<Refusals>) -> Self {
        let limits = ActiveLimits { quotas, namespaces: NamespaceLimits::new(channels) };
        Self {
            limits: ArcSwap::from_pointee(limits),
            started: Instant::now(),
            connects: SharedTokenBucket::default(),
            refusals,
            usage: Mutex::default(),
        }
    }

    /// Replaces the limits. The current usage of users and addresses still counts. A connection that was opened while
    /// there were no limits isn't counted.
    pub(super) fn set_limits(&self, quotas: Quotas, channels: &Channels) {
        self.limits
            .store(Arc::new(ActiveLimits { quotas, namespaces: NamespaceLimits::new(channels) }));
    }

    /// Admits a connection from an address.
    pub fn admit(self: &Arc<Self>, from: IpAddr) -> Result<ConnectionQuota, LimitExceeded> {
        let limits = self.limits.load();
        let Quotas { user, address, connects_per_second: max } = &limits.quotas;
        if !self.connects.try_take(self.now(), Rate::per_second(*max)) {
            let exceeded =
                LimitExceeded { scope: LimitScope::Node, kind: LimitKind::Connects, max: *max };
            return Err(self.refuse(exceeded, &"all clients"));
        }
        if !user.has_limits() && !address.has_limits() && !limits.namespaces.has_limits() {
            return Ok(ConnectionQuota::default());
        }
        let address = match address.has_limits() {
            true => Some(self.acquire(QuotaKey::Address(client_network(from)), address)?),
            false => None,
        };
        Ok(ConnectionQuota(Some(Box::new(UsageHandles {
            tracker: self.clone(),
            address,
            user: None,
            app: None,
        }))))
    }

    /// Counts a connection against an app's `connections_max`; 0 = no limit.
    pub(super) fn acquire_for_app(
        self: &Arc<Self>,
        connection_quota: &mut ConnectionQuota,
        app: &str,
        connections_max: u32,
    ) -> Result<(), LimitExceeded> {
        if connections_max > 0 {
            let quota = Quota { connections_max, ..Quota::default() };
            let usage = self.acquire(QuotaKey::App(app.into()), &quota)?;
            let empty = || {
                Box::new(UsageHandles {
                    tracker: self.clone(),
                    address: None,
                    user: None,
                    app: None,
                })
            };
            connection_quota.0.get_or_insert_with(empty).app = Some(usage);
        }
        Ok(())
    }

    /// Counts a new connection of a user, address or app.
    fn acquire(&self, key: QuotaKey, quota: &Quota) -> Result<Arc<Usage>, LimitExceeded> {
        let now = self.now();
        let usage = lock(&self.usage).get_or_insert(key, now);
        if !usage.connects.try_take(now, Rate::per_second(quota.connects_per_second)) {
            return Err(self.exceeded(&usage, LimitKind::Connects, quota.connects_per_second));
        }
        let max = Some(quota.connections_max).filter(|max| *max > 0);
        let increment = |count: u32| max.is_none_or(|max| count < max).then(|| count + 1);
        match usage.connections.fetch_update(Ordering::Relaxed, Ordering::Relaxed, increment) {
            Ok(_) => Ok(usage),
            Err(_) => Err(self.exceeded(&usage, LimitKind::Connections, quota.connections_max)),
        }
    }

    /// Releases a closed connection.
    fn release(&self, usage: Arc<Usage>) {
        usage.connections.fetch_sub(1, Ordering::Relaxed);
        let key = usage.key.clone();
        drop(usage);
        lock(&self.usage).remove_if_idle(&key, self.now());
    }

    fn count_in_namespace(&self, channel: &str, is_publication: bool) -> Result<(), LimitExceeded> {
        let limits = self.limits.load();
        if !limits.namespaces.has_limits() {
            return Ok(());
        }
        // An invalid channel name is refused later, for that reason.
        let Ok(channel) = Channel::parse(channel) else { return Ok(()) };
        let result = limits.namespaces.count(&channel, is_publication, self.now());
        result.map_err(|(table, kind, max)| {
            let exceeded = LimitExceeded { scope: LimitScope::Namespace, kind, max };
            self.refuse(exceeded, &format_args!("[{table}]"))
        })
    }

    fn exceeded(&self, usage: &Usage, kind: LimitKind, max: u32) -> LimitExceeded {
        let scope = match usage.key {
            QuotaKey::User(_) => LimitScope::User,
            QuotaKey::Address(_) => LimitScope::Address,
            QuotaKey::App(_) => LimitScope::App,
        };
        self.refuse(LimitExceeded { scope, kind, max }, &usage.key)
    }

    fn refuse(&self, exceeded: LimitExceeded, key: &dyn fmt::Display) -> LimitExceeded {
        self.refusals.record(exceeded.cause(), || format!("{key}: {exceeded}"));
        exceeded
    }

    /// Nanoseconds since the start; 64 bits last for centuries.
    fn now(&self) -> u64 {
        self.started.elapsed().as_nanos() as u64
    }
}

impl UsageTable {
    fn get_or_insert(&mut self, key: QuotaKey, now: u64) -> Arc<Usage> {
        if self.entries.len() >= self.sweep_len.max(SWEEP_LEN_MIN) {
            self.entries.retain(|_, usage| !is_idle(usage, now));
            self.sweep_len = 2 * self.entries.len();
            self.entries.shrink_to(self.sweep_len);
        }
        let usage = self.entries.entry(key);
        usage.or_insert_with_key(|key| Arc::new(Usage::new(key.clone()))).clone()
    }

    fn remove_if_idle(&mut self, key: &QuotaKey, now: u64) {
        if self.entries.get(key).is_some_and(|usage| is_idle(usage, now)) {
            self.entries.remove(key);
        }
    }
}

/// Whether no connection uses the entry, and its rate limiters have fully refilled.
fn is_idle(usage: &Arc<Usage>, now: u64) -> bool {
    let rates = [&usage.connects, &usage.rates.commands, &usage.rates.publications];
    Arc::strong_count(usage) == 1 && rates.iter().all(|rate| rate.is_full(now))
}

impl Usage {
    fn new(key: QuotaKey) -> Self {
        let (connects, rates) = (SharedTokenBucket::default(), TrafficLimiters::default());
        Self { key, connections: AtomicU32::new(0), connects, rates }
    }
}

impl fmt::Display for QuotaKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::User(user) => write!(f, "user {user}"),
            Self::Address(address) => write!(f, "address {address}"),
            Self::App(app) => write!(f, "app {app}"),
        }
    }
}

impl ConnectionQuota {
    /// Counts the connection against its user's quota. Anonymous clients don't count as one user: only the limits of
    /// their address apply.
    pub fn acquire_for_user(&mut self, user: &Arc<str>) -> Result<(), LimitExceeded> {
        let Some(handles) = &mut self.0 else { return Ok(()) };
        let quota = handles.tracker.limits.load().quotas.user;
        if quota.has_limits() && !user.is_empty() && handles.user.is_none() {
            handles.user = Some(handles.tracker.acquire(QuotaKey::User(user.clone()), &quota)?);
        }
        Ok(())
    }

    /// Stops counting the connection for its user, whose connect has failed.
    pub(crate) fn release_user(&mut self) {
        if let Some(handles) = &mut self.0
            && let Some(usage) = handles.user.take()
        {
            handles.tracker.release(usage);
        }
    }

    /// Counts a command against the limits of the client's user and address.
    pub fn count_command(&self) -> Result<(), LimitExceeded> {
        let Some(handles) = &self.0 else { return Ok(()) };
        handles.count(
            LimitKind::Commands,
            |rates| &rates.commands,
            |quota| quota.commands_per_second,
        )
    }

    /// Counts a publication, or another request that concerns a namespace.
    pub fn count_request(&self, method: &Method<'_>) -> Result<(), LimitExceeded> {
        let Some(handles) = &self.0 else { return Ok(()) };
        let channel = match method {
            Method::Publish(publish) => return self.count_publication(&publish.channel),
            Method::Subscribe(subscribe) => &subscribe.channel,
            Method::Presence(presence) | Method::PresenceStats(presence) => &presence.channel,
            Method::History(history) => &history.channel,
            // The other commands unsubscribe, or concern no channel.
            _ => return Ok(()),
        };
        handles.tracker.count_in_namespace(channel, false)
    }

    /// Counts a publication against the limits of the client's user and address, and of the channel's namespace.
    pub fn count_publication(&self, channel: &str) -> Result<(), LimitExceeded> {
        let Some(handles) = &self.0 else { return Ok(()) };
        let per_second = |quota: &Quota| quota.publications_per_second;
        handles.count(LimitKind::Publications, |rates| &rates.publications, per_second)?;
        handles.tracker.count_in_namespace(channel, true)
    }

    /// Counts a subscription that a client requests without a separate subscribe command.
    pub fn count_subscription(&self, channel: &str) -> Result<(), LimitExceeded> {
        let Some(handles) = &self.0 else { return Ok(()) };
        handles.tracker.count_in_namespace(channel, false)
    }
}

impl UsageHandles {
    fn count(
        &self,
        kind: LimitKind,
        rate: fn(&TrafficLimiters) -> &SharedTokenBucket,
        per_second: fn(&Quota) -> u32,
    ) -> Result<(), LimitExceeded> {
        let Quotas { user, address, .. } = self.tracker.limits.load().quotas;
        for (usage, quota) in [(&self.address, &address), (&self.user, &user)] {
            let (Some(usage), max) = (usage, per_second(quota)) else { continue };
            if max > 0 && !rate(&usage.rates).try_take(self.tracker.now(), Rate::per_second(max)) {
                return Err(self.tracker.exceeded(usage, kind, max));
            }
        }
        Ok(())
    }
}

impl Drop for UsageHandles {
    fn drop(&mut self) {
        for usage in [self.address.take(), self.user.take(), self.app.take()].into_iter().flatten()
        {
            self.tracker.release(usage);
        }
    }
}

#[cfg(test)]
mod tests;
