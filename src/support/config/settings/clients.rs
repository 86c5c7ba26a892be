//! Client settings: permissions, limits, and how long the cluster remembers users.
use std::time::Duration;

use super::{Setting, settings_of};
use crate::Config;

/// The settings in `[client]`, `[per_user]`, `[per_address]` and `[session]`.
pub(super) const CLIENTS: &[Setting<Config>] = &settings_of! { Config;
    client.allow_anonymous:
        "Whether clients may connect without a token, as an anonymous user (with an empty user id).";
    client.allow_sessions:
        "Whether non-anonymous clients may store attributes for their own user, with the RPC methods `session_set`, `session_get` and `session_delete`. The server API always may. Enabled by `dev`.";
    client.allow_status:
        "Whether clients may subscribe to `@USER`, which reports whether that user is connected. Enabled by `dev`.";
    client.allowed_origins:
        "Web origins whose pages may connect, in addition to the node's own. In an origin, `*` is a wildcard and `{a,b}` matches either alternative; \"*\" alone allows all origins. Letter case, default ports and the encoding of international domain names are ignored. Local files have the origin \"file://\", sandboxed pages \"null\". Requests without an Origin header don't come from browsers and are allowed. For [GatewayWorker clients](from-gatewayworker.md#authentication-and-allowed-origins), an empty list allows all origins.",
        // An entry that can never match causes a warning.
        "a list of origins such as https://example.org or https://*.example.org, \"null\", or \"*\"", |_| true;
    client.connections_max:
        "Maximum number of connections on this node; excess connections get HTTP status 503 with `Retry-After`. Each needs a file descriptor: the node raises its own limit as far as the system allows, and reports at startup if that isn't enough.",
        "a whole number from 1", |n| *n >= 1;
    client.connects_per_second:
        "New connections that this node accepts per second; excess connections get HTTP status 503 with `Retry-After`. 0 = as many as it can handle: when all clients reconnect at once, it refuses some until it has caught up.";
    client.channels_max at bounds.channels_max:
        "Maximum number of subscriptions per connection, including the user's inbox; excess subscriptions get error 106. A client resubscribes to all its channels whenever it connects, so thousands of clients with hundreds of channels take long to reconnect.",
        "a whole number from 2 to 1000", |n| (2..=1000).contains(n);
    client.requests_max at bounds.requests_max:
        "Maximum number of in-flight requests per connection, but at least `client.channels_max`; the node executes further requests when earlier ones complete. All clients of a node share a total of 65536, so with a high limit a few busy clients can starve the others.",
        "a whole number from 16 to 4096", |n| (16..=4096).contains(n);
    client.commands_per_second at bounds.commands_per_second:
        "Commands per second that the node executes for one connection; excess commands wait. The burst size is twice this rate, and at least 2000. A thread handles about 100,000 commands per second.",
        "a whole number from 1 to 100000", |n| (1..=100_000).contains(n);
    client.user_bytes_max at bounds.user_bytes_max:
        "Maximum length of a user id in bytes; a client with a longer id is disconnected with close code 3500. An id of more than 254 bytes doesn't fit into a channel name, so such a user has no inbox: no status, no attributes, and no subscriptions through the server API.",
        "a whole number from 1 to 1024", |n| (1..=1024).contains(n);
    client.history_max at bounds.history_max:
        "Maximum number of publications in one history reply to a client; the client fetches the next page with `since`.",
        "a whole number from 1 to 300", |n| (1..=300).contains(n);
    client.recovery_max at bounds.recovery_max:
        "Maximum number of missed publications per channel that a reconnecting client can recover. If it missed more, it receives none and `recovered: false`, and reloads its state.",
        "a whole number from 1 to 300", |n| (1..=300).contains(n);
    client.unread_max at bounds.unread_max:
        "Maximum bytes of publications queued for a slow consumer, but at least twice `message_max`; the channel option `slow_reader` decides what happens beyond that. A lower limit saves memory when many clients are slow, but disconnects briefly stalled clients sooner. A change applies only to new connections.",
        "a size from 64KiB to 1MiB", |size| (64 << 10..=1 << 20).contains(&size.0);
    client.trusted_proxies:
        "Proxies and load balancers in front of this node. For a request from one of them, the client's address is the last address in `X-Forwarded-For` or `Forwarded` that isn't a trusted proxy. Behind a proxy, per-address limits and hooks that receive the client's address require this setting.",
        "a list of IP addresses and networks such as 10.0.0.0/8", |_| true;
    client.auth_timeout:
        "How long a client may take to authenticate after opening the WebSocket (close code 3101).",
        "a duration from 100ms to 5m", |t| (Duration::from_millis(100)..=Duration::from_secs(300)).contains(t);
    client.ping_interval:
        "Interval between pings. A longer interval costs less, but proxies close connections that are idle for too long. Must be longer than `client.pong_timeout`.",
        // Clients receive the interval in whole seconds.
        "a duration from 1s to 10m in whole seconds", |t| {
            (Duration::from_secs(1)..=Duration::from_secs(600)).contains(t) && t.subsec_nanos() == 0
        };
    client.pong_timeout:
        "How long the node waits for a pong (close code 3012).",
        "a duration from 100ms to 5m", |t| (Duration::from_millis(100)..=Duration::from_secs(300)).contains(t);
    client.expired_close_delay:
        "How long a connection stays open after its token expires (close code 3005). The client refreshes the token during this grace period; SDKs request a new one when the old one expires.",
        "a duration from 1s to 30s", |t| (Duration::from_secs(1)..=Duration::from_secs(30)).contains(t);
    client.expired_sub_close_delay:
        "The same grace period for a subscription that has its own token (code 2501).",
        "a duration from 1s to 30s", |t| (Duration::from_secs(1)..=Duration::from_secs(30)).contains(t);
    client.even_out:
        "Whether a node with far more than its share of the clients gradually rebalances some to other nodes, using a close code that makes SDKs reconnect.";
    client.shards:
        "Number of threads that serve connections; 0 = one per core. With 1, the whole node runs on this thread and uses at most one core. With fewer than 4 cores, the rest of the node runs on the first of these threads. The first 1,000 clients share one thread unless it is busy, because that minimizes the CPU time per message.",
        "a whole number from 0 to 1024", |n| *n <= 1024;
    client.compression:
        "Whether clients may negotiate compression (`permessage-deflate`), for both directions. Saves bandwidth when messages are large or repetitive, and costs CPU: a node compresses each message once for all its clients.";
    client.compression_min:
        "Minimum size of a message that the node compresses, in bytes. Small messages barely shrink.";
    client.tls.cert:
        "The server certificate (PEM) for clients, followed by its intermediate certificates. If set, `listen` accepts only TLS: https:// and wss://; `admin_listen` never uses TLS. The node reloads the file when it changes. Requires `client.tls.key`. Default: none, clients connect without TLS.";
    client.tls.key:
        "The unencrypted private key (PEM) for `client.tls.cert`.";
    client.connect_hook:
        "The [hook](hooks.md) that authenticates clients that connect without a token.";
    client.refresh_hook:
        "When a connection expires, the node asks this hook, instead of the client, whether to extend it.";
    client.rpc_hook:
        "The hook that handles RPC calls from clients, except for the node's built-in methods.";
    client.send_hook:
        "The hook that receives one-way messages (`send`). Without it, such a message closes the connection with code 3508.";
    per_user.connections_max:
        "Maximum number of connections per user on one node; 0 = no limit. Excess connections are closed with code 3504, and SDKs don't reconnect. Doesn't apply to anonymous clients.";
    per_user.connects_per_second:
        "New connections per second that one user may open to a node; 0 = no limit. Excess connections are closed with code 3013. The burst size is twice the rate, also for the rate limits below.";
    per_user.commands_per_second:
        "Commands per second that all connections of one user may send to a node; 0 = no limit. A connection that exceeds the limit is closed with code 3013.";
    per_user.publications_per_second:
        "Publications per second that all connections of one user may send to a node; 0 = no limit. Excess publications get error 111; the client may retry them.";
    per_address.connections_max:
        "Maximum number of connections per client address on one node; 0 = no limit. Excess connections get HTTP status 503 with `Retry-After`. An IPv6 /64 network counts as one address. Behind a proxy, also set `client.trusted_proxies`; otherwise all clients have the proxy's address.";
    per_address.connects_per_second:
        "New connections per second that one address may open to a node; 0 = no limit. Excess connections get HTTP status 503 with `Retry-After`.";
    per_address.commands_per_second:
        "Commands per second that all connections from one address may send to a node; 0 = no limit. A connection that exceeds the limit is closed with code 3013.";
    per_address.publications_per_second:
        "Publications per second that all connections from one address may send to a node; 0 = no limit. Excess publications get error 111; the client may retry them.";
    session.offline_after:
        "How long a user may be disconnected before they count as offline; must be the same on all nodes. A longer delay hides brief reconnects; a shorter one reports sooner that a user has left.",
        "a duration from 1s to 10m", |t| (Duration::from_secs(1)..=Duration::from_secs(600)).contains(t);
    session.ttl:
        "How long the cluster retains a user's attributes, and subscriptions made through the server API, after the user's last connection and the last change; must be the same on all nodes. Must be longer than `session.offline_after`.",
        "a duration from 10s to 7days", |t| (Duration::from_secs(10)..=Duration::from_secs(7 * 24 * 3600)).contains(t);
};
