//! Settings for GatewayWorker applications.
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};
use std::time::Duration;

use super::client::ClientTls;
use super::declaration::declare_settings;
use super::hook::HookName;
use super::secret::SecretString;
use super::value::keywords;

mod listeners;

pub(super) use listeners::hint;
pub use listeners::{ListenerConfig, ListenerList, ListenerProtocol};

/// The workers that may get `onClose` for the clients of a node that stops or fails.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum NodeDownClose {
    /// Only the worker that served the client. After a failure, the client must have a uid.
    #[default]
    SameWorker,
    /// That worker if it is available, otherwise another one.
    AnyWorker,
    /// None, as when a PHP gateway stops.
    Never,
}

/// The data that a client gets when a worker binds its uid. Each level includes the previous one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Resume {
    /// Nothing, as with GatewayWorker.
    #[default]
    Off,
    /// The messages for its uid that it has missed, if it continues a client that was lost with its node.
    Connections,
    /// The messages for its uid that no device has received.
    Messages,
    /// The groups and the `$_SESSION` of the lost client.
    Sessions,
}

keywords! {
    Resume: "off, connections, messages or sessions" {
        "off" = Off, "connections" = Connections, "messages" = Messages, "sessions" = Sessions
    }
    NodeDownClose: "same_worker, any_worker or never" {
        "same_worker" = SameWorker, "any_worker" = AnyWorker, "never" = Never
    }
}

declare_settings! {
    /// The `[gatewayworker]` settings. This node replaces the application's Register and Gateway processes.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct GatewayWorkerConfig in "gatewayworker." {
        /// Address and TCP port for clients of PHP applications built on [GatewayWorker](../recipes/from-gatewayworker.md).
        /// Default: none, which disables all of `[gatewayworker]`.
        pub listen: Option<SocketAddr>;
        /// The [protocol](gatewayworker.md#listeners-and-protocols) of the clients at `gatewayworker.listen`.
        pub protocol: ListenerProtocol;
        /// Address and TCP port for BusinessWorkers and GatewayClients: their `registerAddress`. By default they use
        /// [their local node](gatewayworker.md#shared-address-or-per-node-addresses). Their protocol is
        /// unencrypted and gives full control over all clients, so make this address reachable only for them.
        pub workers_listen: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 1236);
        /// The address at which BusinessWorkers and GatewayClients reach this node. Client ids contain it. Nodes that
        /// share one address appear to PHP as one `Gateway`. Default: `gatewayworker.workers_listen`; if that is
        /// 0.0.0.0, its port on the address advertised to other nodes.
        pub workers_advertise: Option<SocketAddrV4> =>
            allowed("an IPv4 address with a port, such as 10.0.0.1:1236"),
            check(|address| address.is_none_or(|address| !address.ip().is_unspecified()));
        /// The secret that BusinessWorkers and GatewayClients must present: their `secretKey`. Must be the same on all
        /// nodes. Required, with at least 16 characters, if `gatewayworker.workers_listen` isn't on loopback.
        pub secret: Option<SecretString> =>
            // GatewayWorker inserts the secret into JSON without escaping it.
            allowed("a string without quotes or backslashes"),
            check(|secret| secret.as_ref().is_none_or(|it| !it.expose().contains(['"', '\\']))),
            secret, keeps_quotes;
        /// PHP Register processes with which this node registers as a `Gateway`, so that their workers also serve its
        /// clients. Only needed [during a migration](../recipes/from-gatewayworker.md#rolling-migration-without-downtime).
        pub registers: Vec<SocketAddr> =>
            allowed("a list of IP addresses with ports, such as 10.0.0.9:1236");
        /// The [hook](hooks.md) that the node calls before it admits a client, on any listener. It [replaces
        /// `onWebSocketConnect` in `start_gateway.php`](gatewayworker.md#authentication-and-allowed-origins).
        pub connect_hook: HookName => reloadable;
        /// Whether clients receive messages in binary frames, as with `websocketType` set to `BINARY_TYPE_ARRAYBUFFER`.
        pub binary: bool = false;
        /// GatewayWorker's `pingInterval`: the node pings clients that have sent nothing for this long. 0s = never.
        pub ping_interval: Duration = Duration::ZERO =>
            allowed("a duration of at least 1s, or 0s"),
            check(|interval| interval.is_zero() || *interval >= Duration::from_secs(1));
        /// GatewayWorker's `pingData`: the message sent as a ping. With "", idle clients receive no ping, but can still
        /// be disconnected.
        pub ping_message: String;
        /// GatewayWorker's `pingNotResponseLimit`: the node disconnects a client that has sent nothing for about this
        /// number of intervals plus one. 0 = never.
        pub pings_unanswered_max: u32 = 0;
        /// Further [listeners](gatewayworker.md#listeners-and-protocols), one for each further `Gateway`. Each has
        /// its own `listen`, `protocol`, `binary`, `tls` and ping settings.
        pub listeners: ListenerList;
        /// The workers in which `onClose` [may run](gatewayworker.md#onclose-when-a-node-is-down) for the clients of
        /// a node that stops or fails. Must be the same on all nodes.
        pub on_close_if_node_down: NodeDownClose;
        /// The data that a client [gets](gatewayworker.md#messages-and-sessions-that-survive-a-node) at `bindUid`. With
        /// `"connections"`, a client that was lost with its node gets the messages for its uid that it has missed. With
        /// `"messages"`, these also wait for offline users. `"sessions"` also restores a lost client's groups and
        /// `$_SESSION`. Must be the same on all nodes.
        pub resume: Resume => cluster_wide;
        /// Bridges GatewayWorker clients and all other clients: a group is the channel of the same name in this
        /// namespace, and a client with a uid has that user's inbox. See [shared
        /// rooms](gatewayworker.md#bridging-gatewayworker-and-centrifuge-clients) for details. Must be the same on
        /// all nodes. Default: none, and the two kinds of clients are isolated from each other.
        pub namespace: Option<String> =>
            allowed("the name of a namespace, such as chat"),
            check(|name| name.as_ref().is_none_or(|name| !name.is_empty()));
        /// TLS on `gatewayworker.listen`.
        pub tls: ClientTls => table(ClientTls::gatewayworker());
    }
}

declare_settings! {
    /// The certificate files in `[gatewayworker.tls]`.
    fn gatewayworker() for ClientTls in "gatewayworker.tls." {
        /// The server certificate (PEM) of `gatewayworker.listen`, followed by its intermediate certificates. If set, the
        /// port accepts only TLS, such as wss://. The node reloads the file when it changes. Requires
        /// `gatewayworker.tls.key`. Default: none, clients connect without TLS.
        cert;
        /// The unencrypted private key (PEM) for `gatewayworker.tls.cert`.
        key;
    }
}
