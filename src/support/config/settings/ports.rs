//! Settings of the ports for application processes.
use super::{Setting, settings_of};
use crate::Config;

const CONNECTIONS_ALLOWED: &str = "a whole number from 1";

/// The settings in `[redis]`, `[workerman]` and `[processes]`.
pub(super) const PORTS: &[Setting<Config>] = &settings_of! { Config;
    redis.listen at ports.redis.listen:
        "Listen address of the Redis-compatible port for your processes, such as 6379. An address that other machines can reach requires `redis.password` or `redis.api_keys`. A Unix socket is accessible to the node's user and group. Default: none, the port is closed.";
    redis.advertise at ports.redis.advertise:
        "The address that is advertised to clients that query a node as their Sentinel. Default: `redis.listen`; if that is 0.0.0.0, its port on the address advertised to other nodes.";
    redis.password at ports.redis.password:
        "The password for the Redis port; it grants all rights. At least 16 characters if other machines can reach the port. It is sent unencrypted. Default: none.",
        "a non-empty string", |password| password.as_ref().is_none_or(|it| !it.expose().is_empty());
    redis.password_file at ports.redis.password_file:
        "A file that contains this password, instead of `redis.password`.";
    redis.api_keys at ports.redis.api_keys:
        "Whether each key in `api.keys` is also a password for the Redis port. The right `publish` allows publishing, `read` allows subscribing and reading values, and `manage` allows writing values.";
    redis.sentinel_name at ports.redis.sentinel_name:
        "The master name that clients query a Sentinel for. Must be the same on all nodes.",
        "a string without spaces", |name| !name.is_empty() && !name.contains(char::is_whitespace);
    redis.connections_max at ports.redis.limits.connections_max:
        "Maximum number of connections on the Redis port. Each counts as 20 KiB towards `memory_max`.",
        CONNECTIONS_ALLOWED, |count| *count > 0;
    redis.unread_max at ports.redis.limits.unread_max:
        "Maximum bytes queued for a process that reads slowly. Beyond that, its connection is closed.",
        "a size from 1MiB to 1GiB, or a number of bytes", |size| (1 << 20..=1 << 30).contains(&size.0);
    workerman.channel_listen at ports.workerman.channel_listen:
        "Listen address at which this node acts as a Workerman Channel server for PHP processes, such as 2206. Default: none, the port is closed.";
    workerman.global_data_listen at ports.workerman.global_data_listen:
        "Listen address at which this node acts as a GlobalData server, such as 2207. Default: none, the port is closed.";
    workerman.listen_anywhere at ports.workerman.listen_anywhere:
        "Allows the Channel and GlobalData ports on addresses that other machines can reach. Their protocols have no authentication, and PHP unserializes what it receives, so make them reachable only from your own machines.";
    workerman.connections_max at ports.workerman.limits.connections_max:
        "Maximum number of connections on each of the Channel and GlobalData ports.",
        CONNECTIONS_ALLOWED, |count| *count > 0;
    processes.shared_namespace at ports.shared_namespace:
        "A namespace whose channels your processes share with clients. A message that a process publishes to `NAMESPACE:x` on these ports also reaches the clients of that channel, and the channel's publications reach the processes that are subscribed to its name. Must be the same on all nodes. Default: none.";
};
