//! Quotas per user and per client address.
use super::declaration::declare_settings;

/// The limits of one user or address on this node; 0 = no limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Quota {
    /// Concurrent connections.
    pub connections_max: u32,
    /// New connections per second.
    pub connects_per_second: u32,
    /// Commands per second, across all connections.
    pub commands_per_second: u32,
    /// Publications per second, across all connections.
    pub publications_per_second: u32,
}

impl Quota {
    /// Whether any limit is set.
    pub fn has_limits(&self) -> bool {
        *self != Self::default()
    }
}

declare_settings! {
    /// The settings in `[per_user]`.
    fn per_user() for Quota in "per_user." {
        /// Maximum number of connections per user on one node; 0 = no limit. Excess connections are closed with code
        /// 3504, and SDKs don't reconnect. Doesn't apply to anonymous clients.
        connections_max => reloadable;
        /// New connections per second that one user may open to a node; 0 = no limit. Excess connections are closed
        /// with code 3013. The burst size is twice the rate, also for the rate limits below.
        connects_per_second => reloadable;
        /// Commands per second that all connections of one user may send to a node; 0 = no limit. A connection that
        /// exceeds the limit is closed with code 3013.
        commands_per_second => reloadable;
        /// Publications per second that all connections of one user may send to a node; 0 = no limit. Excess
        /// publications get error 111; the client may retry them.
        publications_per_second => reloadable;
    }
}

declare_settings! {
    /// The settings in `[per_address]`.
    fn per_address() for Quota in "per_address." {
        /// Maximum number of connections per client address on one node; 0 = no limit. Excess connections get HTTP
        /// status 503 with `Retry-After`. An IPv6 /64 network counts as one address. Behind a proxy, also set
        /// `client.trusted_proxies`; otherwise all clients have the proxy's address.
        connections_max => reloadable;
        /// New connections per second that one address may open to a node; 0 = no limit. Excess connections get HTTP
        /// status 503 with `Retry-After`.
        connects_per_second => reloadable;
        /// Commands per second that all connections from one address may send to a node; 0 = no limit. A connection
        /// that exceeds the limit is closed with code 3013.
        commands_per_second => reloadable;
        /// Publications per second that all connections from one address may send to a node; 0 = no limit. Excess
        /// publications get error 111; the client may retry them.
        publications_per_second => reloadable;
    }
}
