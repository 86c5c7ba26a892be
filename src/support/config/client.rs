//! Client settings: `[client]` and `[session]`. The limits per connection in `[client]` are declared in `limits`.
use std::num::NonZero;
use std::path::PathBuf;
use std::thread::available_parallelism;
use std::time::Duration;

use super::attribute_keys::AttributeKeys;
use super::declaration::declare_settings;
use super::hook::HookName;
use super::network::Network;

mod defaults;

declare_settings! {
    /// Limits and permissions of client connections.
    #[derive(Clone, PartialEq, Debug)]
    pub struct ClientConfig in "client." {
        /// Whether clients may connect without a token, as an anonymous user (with an empty user id).
        pub allow_anonymous: bool = false => reloadable, cluster_wide;
        /// Whether non-anonymous clients may store attributes for their own user, with the RPC methods `session_set`,
        /// `session_get` and `session_delete`. The server API always may. Enabled by `dev`.
        pub allow_sessions: bool = false => reloadable, cluster_wide;
        /// The attributes that clients may read; only the server API sees the others. An entry that ends with `*`
        /// matches all keys with that prefix. The default also has the entries of `client.writable_attributes`.
        pub readable_attributes: Vec<String> = AttributeKeys::of_pages() =>
            allowed("a list of keys, or of prefixes followed by *"),
            check(|keys| AttributeKeys::are_valid(keys)),
            reloadable,
            cluster_wide;
        /// The readable attributes that clients may also set and delete. Leave out those that your backend relies on,
        /// such as a user's plan or role. With `dev`, the default is all.
        pub writable_attributes: Vec<String> = AttributeKeys::of_pages() =>
            allowed("a list of keys, or of prefixes followed by *"),
            check(|keys| AttributeKeys::are_valid(keys)),
            reloadable,
            cluster_wide;
        /// Whether clients may subscribe to `@USER`, which reports whether that user is connected. Enabled by `dev`.
        pub allow_status: bool = false => reloadable, cluster_wide;
        /// Whether `client.allow_status` also applies to anonymous clients.
        pub allow_status_for_anonymous: bool = true => reloadable, cluster_wide;
        /// Web origins whose pages may connect, in addition to the node's own. In an origin, `*` is a wildcard and
        /// `{a,b}` matches either alternative; "*" alone allows all origins. Letter case, default ports and the
        /// encoding of international domain names are ignored. Local files have the origin "file://", sandboxed pages
        /// "null". Requests without an Origin header don't come from browsers and are allowed. For [GatewayWorker
        /// clients](gatewayworker.md#authentication-and-allowed-origins), an empty list allows all origins, but
        /// withholds the cookies of other hosts' pages if there is a `gatewayworker.connect_hook`.
        pub allowed_origins: Vec<String> =>
            // An entry that can never match causes a warning.
            allowed("a list of origins such as https://example.org or https://*.example.org, \"null\", or \"*\""),
            reloadable, cluster_wide;
        /// Maximum number of connections on this node; excess connections get HTTP status 503 with `Retry-After`. Each
        /// needs a file descriptor: the node raises its own limit as far as the system allows, and reports at startup
        /// if that isn't enough.
        pub connections_max: u32 = 100_000 => allowed("a whole number from 1"), check(|n| *n >= 1);
        /// New connections that this node accepts per second; excess connections get HTTP status 503 with
        /// `Retry-After`. 0 = as many as it can handle: when all clients reconnect at once, it refuses some until it
        /// has caught up.
        pub connects_per_second: u32 = 0 => reloadable;
        /// Proxies and load balancers in front of this node. For a request from one of them, the client's address is
        /// the last address in `X-Forwarded-For` or `Forwarded` that isn't a trusted proxy. Behind a proxy, per-address
        /// limits and hooks that receive the client's address require this setting.
        pub trusted_proxies: Vec<Network> =>
            allowed("a list of IP addresses and networks such as 10.0.0.0/8"), reloadable;
        /// How long a client may take to authenticate after opening the WebSocket (close code 3101).
        pub auth_timeout: Duration = Duration::from_secs(10) =>
            allowed("a duration from 100ms to 5m"),
            check(|t| (Duration::from_millis(100)..=Duration::from_secs(300)).contains(t));
        /// Interval between pings. A longer interval costs less, but proxies close connections that are idle for too
        /// long. Must be longer than `client.pong_timeout`.
        pub ping_interval: Duration = Duration::from_secs(25) =>
            // Clients receive the interval in whole seconds.
            allowed("a duration from 1s to 10m in whole seconds"),
            check(|t| {
                (Duration::from_secs(1)..=Duration::from_secs(600)).contains(t) && t.subsec_nanos() == 0
            });
        /// How long the node waits for a pong (close code 3012).
        pub pong_timeout: Duration = Duration::from_secs(8) =>
            allowed("a duration from 100ms to 5m"),
            check(|t| (Duration::from_millis(100)..=Duration::from_secs(300)).contains(t));
        /// How long a connection stays open after its token expires (close code 3005). The client refreshes the token
        /// during this grace period; SDKs request a new one when the old one expires.
        pub expired_close_delay: Duration = Duration::from_secs(30) =>
            allowed("a duration from 1s to 30s"),
            check(|t| (Duration::from_secs(1)..=Duration::from_secs(30)).contains(t));
        /// The same grace period for a subscription that has its own token (code 2501).
        pub expired_sub_close_delay: Duration = Duration::from_secs(30) =>
            allowed("a duration from 1s to 30s"),
            check(|t| (Duration::from_secs(1)..=Duration::from_secs(30)).contains(t));
        /// Whether a node with far more than its share of the clients gradually rebalances some to other nodes, using a
        /// close code that makes SDKs reconnect. It moves only clients that can recover all their channels.
        pub even_out: bool = true => reloadable;
        /// Whether `client.even_out` also moves clients that miss what is published while they reconnect: Pusher clients,
        /// unidirectional clients other than `EventSource`, and subscribers of channels without `recovery`.
        pub even_out_all: bool = false => reloadable;
        /// Number of threads that serve connections; 0 = one per core. With 1, the whole node runs on this thread and
        /// uses at most one core. With one worker thread, the rest of the node runs on the first of these threads.
        /// The first 1,000 clients share one thread unless it is busy, because that minimizes the CPU time per message.
        pub shards: u16 = 0 => allowed("a whole number from 0 to 1024"), check(|n| *n <= 1024);
        /// Whether clients may negotiate compression (`permessage-deflate`), for both directions. Saves bandwidth when
        /// messages are large or repetitive, and costs CPU: a node compresses each message once for all its clients.
        pub compression: bool = false => reloadable;
        /// Minimum size of a message that the node compresses, in bytes. Small messages barely shrink.
        pub compression_min: u32 = 512 => reloadable;
        /// TLS on `listen`.
        pub tls: ClientTls => table(ClientTls::settings());
        /// The [hook](hooks.md) that authenticates clients that connect without a token.
        pub connect_hook: HookName => reloadable, cluster_wide;
        /// When a connection expires, the node asks this hook, instead of the client, whether to extend it.
        pub refresh_hook: HookName => reloadable, cluster_wide;
        /// The hook that decides whether a client may subscribe to `@USER`, instead of `client.allow_status`. It is
        /// called like a `subscribe_hook`.
        pub status_hook: HookName => reloadable, cluster_wide;
        /// The hook that handles RPC calls from clients, except for the node's built-in methods.
        pub rpc_hook: HookName => reloadable, cluster_wide;
        /// The hook that receives one-way messages (`send`). Without it, such a message closes the connection with code
        /// 3508.
        pub send_hook: HookName => reloadable, cluster_wide;
    }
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

declare_settings! {
    /// Certificate files (PEM) for the client listener.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct ClientTls in "client.tls." {
        /// The server certificate (PEM) for clients, followed by its intermediate certificates. If set, `listen`
        /// accepts only TLS: https:// and wss://; `admin_listen` never uses TLS. The node reloads the file when it
        /// changes. Requires `client.tls.key`. Default: none, clients connect without TLS.
        pub cert: Option<PathBuf>;
        /// The unencrypted private key (PEM) for `client.tls.cert`.
        pub key: Option<PathBuf>;
    }
}

declare_settings! {
    /// The state of a user that outlives connections.
    #[derive(Clone, PartialEq, Debug)]
    pub struct SessionConfig in "session." {
        /// How long a user may be disconnected before they count as offline; must be the same on all nodes. A longer
        /// delay hides brief reconnects; a shorter one reports sooner that a user has left.
        pub offline_after: Duration = Duration::from_secs(10) =>
            allowed("a duration from 1s to 10m"),
            check(|t| (Duration::from_secs(1)..=Duration::from_secs(600)).contains(t)),
            cluster_wide;
        /// How long the cluster retains a user's attributes, and subscriptions made through the server API, after the
        /// user's last connection and the last change; must be the same on all nodes. Must be longer than
        /// `session.offline_after`.
        pub ttl: Duration = Duration::from_secs(3600) =>
            allowed("a duration from 10s to 7days"),
            check(|t| (Duration::from_secs(10)..=Duration::from_secs(7 * 24 * 3600)).contains(t)),
            cluster_wide;
        /// Whether a new connection gets the messages in its user's inbox that no device has received. They wait for as
        /// long as `inbox.history_ttl` and `inbox.history_size` allow. Each batch of received messages costs a ping and
        /// a replicated write. Requires `inbox.recovery`. It is off by default [where messages can't
        /// wait](sessions.md#the-inbox).
        pub offline_messages: bool = true => reloadable, cluster_wide;
        /// Whether a user's connections get the readable attributes when they connect and after each change, as a
        /// publication in the inbox; must be the same on all nodes.
        pub push_attributes: bool = false => cluster_wide;
    }
}
