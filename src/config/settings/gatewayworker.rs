//! Keys of applications of GatewayWorker.
use std::time::Duration;

use super::{Setting, settings_of};
use crate::config::Config;

/// The keys of `[gatewayworker]`.
pub(super) const GATEWAYWORKER: &[Setting<Config>] = &settings_of! { Config;
    gatewayworker.listen:
        "Address and TCP port for clients of PHP applications that are made with [GatewayWorker](from-gatewayworker.md). Default: none, and then nothing of this table is used.";
    gatewayworker.workers_listen:
        "Address and TCP port for BusinessWorkers and GatewayClients: their `registerAddress`. By default they use [the node beside them](from-gatewayworker.md#one-address-or-one-for-each-node). They speak plain text and may do everything with all clients, so let no others reach it.";
    gatewayworker.workers_advertise:
        "The address at which they reach this node. Ids of clients contain it. If several nodes have the same one, they are one gateway for PHP. Default: that of `gatewayworker.workers_listen`, or if that is 0.0.0.0, its port at the address that other nodes are told.",
        "an IPv4 address with a port, such as 10.0.0.1:1236", |address| address.is_none_or(|address| !address.ip().is_unspecified());
    gatewayworker.secret:
        "The secret key that they must know: their `secretKey`. The same on all nodes.",
        // GatewayWorker writes it into JSON as it is.
        "text without quotes and backslashes", |secret| secret.as_ref().is_none_or(|it| !it.expose().contains(['"', '\\']));
    gatewayworker.registers:
        "Registers in PHP at which this node announces itself as a gateway, so that their workers serve its clients, too. Only [while you move](from-gatewayworker.md#one-machine-at-a-time).",
        "a list of IP addresses with ports, such as 10.0.0.9:1236", |_| true;
    gatewayworker.connect_hook:
        "The [hook](hooks.md) that is asked before a client's handshake is answered: [what `onWebSocketConnect` in `start_gateway.php` did](from-gatewayworker.md#who-may-connect).";
    gatewayworker.binary:
        "Whether clients get messages in binary frames, as with `websocketType` set to `BINARY_TYPE_ARRAYBUFFER`.";
    gatewayworker.ping_interval:
        "The `pingInterval` of GatewayWorker: clients that have sent nothing for so long are pinged. 0s = never.",
        "a duration of at least 1s, or 0s", |interval| interval.is_zero() || *interval >= Duration::from_secs(1);
    gatewayworker.ping_message:
        "The `pingData` of GatewayWorker: the message that pings a client. With \"\", silent clients get none and can still be closed.";
    gatewayworker.pings_unanswered_max:
        "The `pingNotResponseLimit` of GatewayWorker: a client that has sent nothing for about this number of intervals, and one more, is closed. 0 = never.";
    gatewayworker.namespace:
        "Joins these clients with all others: a group is the channel of that name in this namespace, and a client with a uid has that user's inbox. [Rooms for both](from-gatewayworker.md#old-and-new-clients-in-one-room) has the details. The same on all nodes. Default: none, and then they see nothing of each other.",
        "the name of a namespace, such as chat", |name| name.as_ref().is_none_or(|name| !name.is_empty());
};
