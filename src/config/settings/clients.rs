//! Keys of clients: what they may do, how much of it, and how long users are remembered.
use std::time::Duration;

use super::{Setting, settings_of};
use crate::config::Config;

/// The keys of `[client]`, `[per_user]`, `[per_address]` and `[session]`.
pub(super) const CLIENTS: &[Setting<Config>] = &settings_of! { Config;
    client.allow_anonymous:
        "Whether clients may connect without a token, as a user with an empty name.";
    client.allow_sessions:
        "Whether clients with a user name may keep attributes of their own user, by the RPC methods `session_set`, `session_get` and `session_delete`. The server API may always. On in `dev`.";
    client.allow_status:
        "Whether clients may subscribe to `@USER`, where they are told whether that user is connected. On in `dev`.";
    client.allowed_origins:
        "Web origins whose pages may connect, besides the node's own. `*` in an origin stands for anything, and `{a,b}` for either; \"*\" alone allows all origins. Letter case, default ports and the form of international names don't matter. Pages from files have the origin \"file://\", sandboxed pages \"null\". Requests without an Origin header don't come from browsers and are allowed. For [clients of GatewayWorker](from-gatewayworker.md#who-may-connect), an empty list allows all origins.",
        // An entry that can never match is named by a warning.
        "a list of origins such as https://example.org or https://*.example.org, \"null\", or \"*\"", |_| true;
    client.connections_max:
        "Connections of this node; further ones get HTTP status 503 with `Retry-After`. Each needs an open file: the node raises its own limit as far as the system lets it, and says at its start if that isn't enough.",
        "a whole number from 1", |n| *n >= 1;
    client.connects_per_second:
        "How many new connections this node accepts in a second; further ones get HTTP status 503 with `Retry-After`. 0 = as many as it can handle: when all clients come back at once, it refuses some until it has caught up.";
    client.channels_max at bounds.channels_max:
        "Channels to which one connection may be subscribed, the user's inbox included; further ones get error 106. All of them are subscribed again whenever the client connects, so thousands of clients with hundreds of channels take long to come back.",
        "a whole number from 2 to 1000", |n| (2..=1000).contains(n);
    client.requests_max at bounds.requests_max:
        "Requests of one connection that may wait for an answer, but no fewer than `client.channels_max`; the node carries further ones out when some have their answers. All clients of a node together may have 65536, so with a high number a few busy clients take the room of the others.",
        "a whole number from 16 to 4096", |n| (16..=4096).contains(n);
    client.commands_per_second at bounds.commands_per_second:
        "Commands of one connection that the node carries out in a second; further ones wait. A burst may have twice as many, and always 2000. A thread handles some 100,000 a second.",
        "a whole number from 1 to 100000", |n| (1..=100_000).contains(n);
    client.user_bytes_max at bounds.user_bytes_max:
        "Bytes of a user id; a client with a longer one is closed with code 3500. A user whose id has more than 254 bytes has no inbox, because the name of a channel has no room for it: no status, no attributes, and no subscriptions by the server API.",
        "a whole number from 1 to 1024", |n| (1..=1024).contains(n);
    client.history_max at bounds.history_max:
        "Publications in one answer to a client that asks for history; it pages on with `since`.",
        "a whole number from 1 to 300", |n| (1..=300).contains(n);
    client.recovery_max at bounds.recovery_max:
        "Publications that a client can have missed in a channel and still get when it is back. If there are more, it gets none and `recovered: false`, and loads its state anew.",
        "a whole number from 1 to 300", |n| (1..=300).contains(n);
    client.unread_max at bounds.unread_max:
        "Bytes of publications that may wait for a client that reads slowly, but no less than twice `message_max`; `slow_reader` of the channel says what happens then. Less saves memory where many clients are slow, and closes those sooner that are only slow for a moment. Counts for connections made from then on.",
        "a size from 64KiB to 1MiB", |size| (64 << 10..=1 << 20).contains(&size.0);
    client.trusted_proxies:
        "Proxies and load balancers in front of this node. If a request comes from one of them, the client's address is the last one in `X-Forwarded-For` or `Forwarded` that isn't a trusted proxy. Limits by address, and hooks that get the client's address, need this behind a proxy.",
        "a list of IP addresses and networks such as 10.0.0.0/8", |_| true;
    client.auth_timeout:
        "How long a client may take to connect after it has opened the WebSocket (close code 3101).",
        "a duration from 100ms to 5m", |t| (Duration::from_millis(100)..=Duration::from_secs(300)).contains(t);
    client.ping_interval:
        "Pause between pings. Longer costs less; proxies close connections that are silent for too long. Longer than `client.pong_timeout`.",
        // Clients get it as a whole number of seconds.
        "a duration from 1s to 10m in whole seconds", |t| {
            (Duration::from_secs(1)..=Duration::from_secs(600)).contains(t) && t.subsec_nanos() == 0
        };
    client.pong_timeout:
        "How long a pong may take (close code 3012).",
        "a duration from 100ms to 5m", |t| (Duration::from_millis(100)..=Duration::from_secs(300)).contains(t);
    client.expired_close_delay:
        "How long a connection goes on after the end of its token (close code 3005). The client gets a new token in that time; SDKs ask for it when the old one ends.",
        "a duration from 1s to 30s", |t| (Duration::from_secs(1)..=Duration::from_secs(30)).contains(t);
    client.expired_sub_close_delay:
        "The same for a subscription with a token of its own (code 2501).",
        "a duration from 1s to 30s", |t| (Duration::from_secs(1)..=Duration::from_secs(30)).contains(t);
    client.even_out:
        "Whether a node with far more than its share of the clients slowly moves some to other nodes, by a close code after which SDKs connect again.";
    client.shards:
        "How many threads serve connections; 0 = one for each core. With 1, the whole node runs on this thread and uses one core at most. With fewer than 4 cores, the rest of the node runs on the first of these threads. The first 1,000 clients share one thread unless it is busy, because a message then needs the least CPU.",
        "a whole number from 0 to 1024", |n| *n <= 1024;
    client.compression:
        "Whether clients that ask for it get packed messages, and may send some (`permessage-deflate`). Saves traffic where messages are long or much alike inside, and costs CPU: a node packs each message once for all its clients.";
    client.compression_min:
        "The shortest message that a node packs, in bytes. Short ones hardly become shorter.";
    client.tls.cert:
        "The certificate (PEM) that clients see, with its intermediate certificates behind it. With it, `listen` speaks only TLS: https:// and wss://; `admin_listen` never does. The node reads the file again when it changes. With `client.tls.key`. Default: none, clients connect without TLS.";
    client.tls.key:
        "The key (PEM) of `client.tls.cert`, without a password.";
    client.connect_hook:
        "The [hook](hooks.md) that says who a client is that connects without a token.";
    client.refresh_hook:
        "When the time of a connection is over, the node asks this hook, and not the client, whether it goes on.";
    client.rpc_hook:
        "The hook that answers the methods that clients call, except the node's own.";
    client.send_hook:
        "The hook that gets messages without an answer (`send`). Without it, such a message closes the connection with code 3508.";
    per_user.connections_max:
        "Connections that one user may have to a node; 0 = no limit. Further ones are closed with code 3504, and SDKs stay disconnected. Clients without a user name aren't limited by this.";
    per_user.connects_per_second:
        "How many new connections one user may make to a node in a second; 0 = no limit. Further ones are closed with code 3013. A burst may have twice as many; this also holds for the limits below.";
    per_user.commands_per_second:
        "Commands a second that all connections of one user may send to a node; 0 = no limit. Beyond it a connection is closed with code 3013.";
    per_user.publications_per_second:
        "Publications a second that all connections of one user may send to a node; 0 = no limit. Further ones get error 111; the client may try them again.";
    per_address.connections_max:
        "Connections that one client address may have to a node; 0 = no limit. Further ones get HTTP status 503 with `Retry-After`. An IPv6 network of 64 bits counts as one address. Behind a proxy, set `client.trusted_proxies`, too: else all clients have the proxy's address.";
    per_address.connects_per_second:
        "How often a second one address may connect to a node; 0 = no limit. Further ones get HTTP status 503 with `Retry-After`.";
    per_address.commands_per_second:
        "Commands a second that all connections of one address may send to a node; 0 = no limit. Beyond it a connection is closed with code 3013.";
    per_address.publications_per_second:
        "Publications a second that all connections of one address may send to a node; 0 = no limit. Further ones get error 111; the client may try them again.";
    session.offline_after:
        "How long a user may be without a connection before they count as offline; the same on all nodes. A longer time hides short reconnects; a shorter one tells sooner that a user is gone.",
        "a duration from 1s to 10m", |t| (Duration::from_secs(1)..=Duration::from_secs(600)).contains(t);
    session.ttl:
        "How long the cluster keeps a user's attributes, and subscriptions made by the server API, after the user's last connection and the last change; the same on all nodes. Must be longer than `session.offline_after`.",
        "a duration from 10s to 7days", |t| (Duration::from_secs(10)..=Duration::from_secs(7 * 24 * 3600)).contains(t);
};
