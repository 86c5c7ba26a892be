//! Settings for GatewayWorker applications.
use std::time::Duration;

use super::{Setting, settings_of};
use crate::Config;

/// The settings in `[gatewayworker]`.
pub(super) const GATEWAYWORKER: &[Setting<Config>] = &settings_of! { Config;
    gatewayworker.listen:
        "Address and TCP port for clients of PHP applications built on [GatewayWorker](from-gatewayworker.md). Default: none, which disables all of `[gatewayworker]`.";
    gatewayworker.workers_listen:
        "Address and TCP port for BusinessWorkers and GatewayClients: their `registerAddress`. By default they use [their local node](from-gatewayworker.md#shared-address-or-per-node-addresses). Their protocol is unencrypted and gives full control over all clients, so make this address reachable only for them.";
    gatewayworker.workers_advertise:
        "The address at which BusinessWorkers and GatewayClients reach this node. Client ids contain it. Nodes that share one address appear to PHP as one gateway. Default: `gatewayworker.workers_listen`; if that is 0.0.0.0, its port on the address advertised to other nodes.",
        "an IPv4 address with a port, such as 10.0.0.1:1236", |address| address.is_none_or(|address| !address.ip().is_unspecified());
    gatewayworker.secret:
        "The secret that BusinessWorkers and GatewayClients must present: their `secretKey`. Must be the same on all nodes.",
        // GatewayWorker inserts the secret into JSON without escaping it.
        "a string without quotes or backslashes", |secret| secret.as_ref().is_none_or(|it| !it.expose().contains(['"', '\\']));
    gatewayworker.registers:
        "PHP Register processes with which this node registers as a gateway, so that their workers also serve its clients. Only needed [during a migration](from-gatewayworker.md#rolling-migration-without-downtime).",
        "a list of IP addresses with ports, such as 10.0.0.9:1236", |_| true;
    gatewayworker.connect_hook:
        "The [hook](hooks.md) that the node calls before it answers a client's handshake. It [replaces `onWebSocketConnect` in `start_gateway.php`](from-gatewayworker.md#authentication-and-allowed-origins).";
    gatewayworker.binary:
        "Whether clients receive messages in binary frames, as with `websocketType` set to `BINARY_TYPE_ARRAYBUFFER`.";
    gatewayworker.ping_interval:
        "GatewayWorker's `pingInterval`: the node pings clients that have sent nothing for this long. 0s = never.",
        "a duration of at least 1s, or 0s", |interval| interval.is_zero() || *interval >= Duration::from_secs(1);
    gatewayworker.ping_message:
        "GatewayWorker's `pingData`: the message sent as a ping. With \"\", idle clients receive no ping, but can still be disconnected.";
    gatewayworker.pings_unanswered_max:
        "GatewayWorker's `pingNotResponseLimit`: the node disconnects a client that has sent nothing for about this number of intervals plus one. 0 = never.";
    gatewayworker.namespace:
        "Bridges GatewayWorker clients and all other clients: a group is the channel of the same name in this namespace, and a client with a uid has that user's inbox. See [shared rooms](from-gatewayworker.md#bridging-gatewayworker-and-sdk-clients) for details. Must be the same on all nodes. Default: none, and the two kinds of clients are isolated from each other.",
        "the name of a namespace, such as chat", |name| name.as_ref().is_none_or(|name| !name.is_empty());
};
