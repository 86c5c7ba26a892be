//! Keys of the node itself: its name and addresses, the cluster, its limits, its logs.
use std::time::Duration;

use super::{Setting, settings_of};
use crate::config::{COPIES_MAX, Config, WEIGHT_MAX};

/// Longest time to drain a node: after that, an operator wants it to end.
const DRAIN_TIMEOUT_MAX: Duration = Duration::from_secs(3600);

/// Keys outside tables, and `[tls]`.
pub(super) const NODE: &[Setting<Config>] = &settings_of! { Config;
    name:
        "This node's name, unique in the cluster. Places on the ring follow it, so keep it over restarts. Default: the host's name, with the port of `listen` behind it unless that is 8000.";
    cluster:
        "The cluster's name. Nodes of another one are refused.",
        "1 to 64 letters, digits, dots, dashes and underscores", |name| name.parse::<crate::protocol::ids::NodeName>().is_ok();
    listen:
        "Address and TCP port for clients and HTTP: WebSocket, server API, health, metrics. Outside loopback, set `client.tls.cert`, or put TLS in front of it.";
    admin_listen:
        "Address and TCP port of a listener of its own for server API, metrics and health checks. `listen` then serves only clients, so a proxy can pass everything on to it. Default: none, `listen` serves all.";
    keep_alive:
        "How long an HTTP connection is kept for its next request. Longer than the proxy or balancer in front keeps its own; otherwise some requests fail, because the node closes just then.",
        "a duration from 1s to 1h", |t| (Duration::from_secs(1)..=Duration::from_secs(3600)).contains(t);
    client_url:
        "How others reach what `listen` serves, such as https://eu1.example.org; told to other nodes and shown by `orbweb status`. Default: made of `listen`.",
        "a URL that begins with http:// or https://", |url| url.as_ref().is_none_or(|url| is_http_url(url));
    mesh_listen:
        "Address and UDP port for peers; TCP on the same number is optional. With it, nodes notice dead processes sooner, and PHP with one address for all nodes needs less CPU. Needs a secret. Default: 0.0.0.0:7400 if there is a secret, else none.";
    mesh_advertise:
        "The address at which peers reach this node, if it isn't that of `mesh_listen`: behind address translation, or in a container. Needs a secret.";
    join:
        "Nodes through which this node joins the cluster; one that runs is enough. Names are looked up every 10 s, and every second while one of them never had an answer. Without any, the node starts its own cluster. Needs a secret.",
        "a list of HOST:PORT or HOST (port 7400)", |_| true;
    secret:
        "The cluster's secret, the same on all nodes, as `orbweb secret` makes it. Prefer `secret_file`: a file can be kept from other users.";
    secret_file:
        "A file with the cluster's secret. Excludes `secret`.";
    previous_secret:
        "The previous secret. The node still accepts it from peers, so that you can replace the secret node by node.";
    previous_secret_file:
        "A file with the previous secret. Excludes `previous_secret`.";
    slots:
        "Number of slots into which the cluster divides its keys; the same on all nodes, never changed in a running cluster. More slots spread the load more evenly over many nodes, but cost some memory.",
        "a whole number from 16 to 65535", |slots| *slots >= 16;
    copies:
        "How many nodes hold a publication to a channel with history before it is acknowledged. If nodes differ, the least number holds for all, so that you can change it node by node. With 3 copies, 2 nodes may die at once without a loss. More copies cost traffic and memory; 1 = only the owner holds it.",
        "a whole number from 1 to 5", |copies| (1..=COPIES_MAX).contains(copies);
    degraded:
        "What a node does while it sees fewer nodes than `copies`. half: after 3 s it serves with fewer copies, if it sees at least half of the stable membership. refuse: it doesn't serve. accept: after 3 s it always serves with fewer copies, so both sides of a split take publications separately.";
    partition:
        "Which parts serve when the network cuts the cluster apart. serve: each part that has `copies` nodes; streams that parted are united later. majority: only a part with more than half of the stable membership, so the smaller parts refuse.";
    weight:
        "This node's share of the ring relative to others.",
        "a whole number from 1 to 64", |weight| (1..=WEIGHT_MAX).contains(weight);
    gossip_interval:
        "Pause between two rounds of gossip. Shorter notices silent nodes sooner and costs traffic; for 100 nodes, 1s is right. A silent link ends after ten rounds, but after 1s at least and 8s at most.",
        "a duration from 20ms to 5s", |duration| (Duration::from_millis(20)..=Duration::from_secs(5)).contains(duration);
    linger:
        "How long a busy client thread waits for more messages, to handle them together. With 700us, a message costs up to a third less CPU, but each node on its way may delay it by this time. 0s = never.",
        "a duration from 0s to 5ms", |duration| *duration <= Duration::from_millis(5);
    memory_max:
        "How much memory this node may use. Near it, the node refuses what would need more, and keeps what it has acknowledged: data, new clients and what clients have it keep for them. Messages of clients that haven't connected yet have a small share of their own. Default: three quarters of what the container or machine has.",
        "a size from 128MiB, such as \"2GiB\" or \"512MB\", or a number of bytes", |size| size.is_none_or(|size| size.0 >= 128 << 20);
    message_max at bounds.message_max:
        "How long a publication by the server API and a command of a client may be; a client's publication is part of a command. Longer ones get error 106. Much that waits for clients and other nodes is limited in bytes, so with longer publications, fewer of them have room; a client that comes back recovers at most 22 MiB.",
        "a size from 1KiB to 256KiB, or a number of bytes", |size| (1 << 10..=256 << 10).contains(&size.0);
    drain_notice:
        "How long a node that was told to stop still takes clients and calls while `/readyz` answers 503, so that balancers notice before it closes. Part of `drain_timeout`. 0s for none.",
        "a duration from 0s to 10m", |t| *t <= Duration::from_secs(600);
    drain_timeout:
        "How long a node that was told to stop may hand over slots and close connections before it exits anyway. Give the service manager more than this.",
        "a duration from 0s to 1h", |limit| *limit <= DRAIN_TIMEOUT_MAX;
    data_dir:
        "A folder of this node alone. If [all nodes are down](data.md) at once and started again, what they held is there again. Payloads lie in it as plain text. Default: none.";
    data_sync:
        "How often a node writes to `data_dir` what is new. If all nodes lose power at once, what was acknowledged within this time may be lost. A longer time saves work of the disk. 0s: [nothing is acknowledged before it is on disks](data.md#acknowledge-only-what-is-on-disks).",
        "0s, or a duration from 10ms to 1m", |t| t.is_zero() || (Duration::from_millis(10)..=Duration::from_secs(60)).contains(t);
    data_wait:
        "How long a node that finds data in `data_dir` waits at its start for the other nodes of the cluster, whose data may be newer.",
        "a duration from 0s to 10m", |t| *t <= Duration::from_secs(600);
    dev:
        "Development mode: the node believes any user name, allows clients everything, serves `/demo` and adds a namespace `chat`. Only on loopback, unless `dev_anywhere` is set.";
    dev_anywhere:
        "Allows `dev` on an address outside loopback, for trusted networks.";
    hooks:
        "Addresses at which the node asks your backend about clients. Each is a table `[[hooks]]` with `name` and `url`, and [what else it needs](hooks.md#settings). `client.connect_hook` and other settings refer to the name.";
    tls.ca:
        "Authority (PEM) that peers' certificates must come from, in place of one derived from the secret. With `tls.cert` and `tls.key`.";
    tls.cert:
        "This node's certificate (PEM) for peers. With `tls.ca` and `tls.key`.";
    tls.key:
        "The key (PEM) of `tls.cert`.";
};

/// The keys of `[log]`.
pub(super) const LOG: &[Setting<Config>] = &settings_of! { Config;
    log.level:
        "What is logged: error, warn, info, debug, trace, or by module, such as \"info,orbweb::peers=debug\".";
    log.format:
        "The format of log lines.";
};

fn is_http_url(url: &str) -> bool {
    let rest = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://"));
    rest.is_some_and(|rest| !rest.is_empty() && !rest.starts_with('/') && !has_space(rest))
}

fn has_space(text: &str) -> bool {
    text.chars().any(|c| c.is_whitespace() || c.is_control())
}
