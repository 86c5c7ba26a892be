//! Keys of the ports for an application's own processes.
use super::{Setting, settings_of};
use crate::config::Config;

const CONNECTIONS_ALLOWED: &str = "a whole number from 1";

/// The keys of `[redis]`, `[workerman]` and `[processes]`.
pub(super) const PORTS: &[Setting<Config>] = &settings_of! { Config;
    redis.listen at ports.redis.listen:
        "Where your processes reach this node as their Redis, such as 6379. An address that other machines reach needs `redis.password` or `redis.api_keys`. A Unix socket is open to the node's user and group. Default: none, the port is closed.";
    redis.advertise at ports.redis.advertise:
        "The address that clients are told when they ask a node as their Sentinel. Default: that of `redis.listen`, or if that is 0.0.0.0, its port at the address that other nodes are told.";
    redis.password at ports.redis.password:
        "The password of that port, with all rights. At least 16 characters if other machines reach it. It travels as plain text. Default: none.",
        "text that isn't empty", |password| password.as_ref().is_none_or(|it| !it.expose().is_empty());
    redis.password_file at ports.redis.password_file:
        "A file with that password, in place of `redis.password`.";
    redis.api_keys at ports.redis.api_keys:
        "Whether each of `api.keys` is a password of that port. Its right `publish` allows to publish, `read` to subscribe and read values, `manage` to change values.";
    redis.sentinel_name at ports.redis.sentinel_name:
        "The name of the master that clients ask a Sentinel for. The same on all nodes.",
        "text without spaces", |name| !name.is_empty() && !name.contains(char::is_whitespace);
    redis.connections_max at ports.redis.limits.connections_max:
        "Maximum number of connections at that port. Each counts as 20 KiB of `memory_max`.",
        CONNECTIONS_ALLOWED, |count| *count > 0;
    redis.unread_max at ports.redis.limits.unread_max:
        "How many bytes may wait for a process that reads slowly. Beyond them, its connection is closed.",
        "a size from 1MiB to 1GiB, or a number of bytes", |size| (1 << 20..=1 << 30).contains(&size.0);
    workerman.channel_listen at ports.workerman.channel_listen:
        "Where PHP processes reach this node as the server of Workerman's Channel, such as 2206. Default: none, the port is closed.";
    workerman.global_data_listen at ports.workerman.global_data_listen:
        "Where they reach it as the server of GlobalData, such as 2207. Default: none, the port is closed.";
    workerman.listen_anywhere at ports.workerman.listen_anywhere:
        "Allows these two ports on addresses that other machines reach. Their protocols have no password, and PHP unserializes what comes, so let only your own machines reach them.";
    workerman.connections_max at ports.workerman.limits.connections_max:
        "Maximum number of connections at each of the two.",
        CONNECTIONS_ALLOWED, |count| *count > 0;
    processes.shared_namespace at ports.shared_namespace:
        "A namespace whose channels your processes share with clients. What a process publishes to `NAMESPACE:x` at these ports also reaches the clients of that channel, and the channel's publications reach the processes that have subscribed to its name. The same on all nodes. Default: none.";
};
