//! Decides which clients wait while this node can't serve. Sentinel and cluster clients know other nodes, so they get an
//! error instead. They look up nodes on one connection and send commands on others, so only their host identifies them.
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Mutex;

use super::commands::{CommandKind, RedisCommand};
use orbweb_runtime::tasks::lock;

/// Maximum number of remembered hosts. At the limit they are forgotten, and open connections keep their mode.
const HOSTS_MAX: usize = 65_536;

/// The hosts from which a client has asked for the master or the slots.
#[derive(Debug, Default)]
pub(super) struct FailoverHosts(Mutex<BTreeSet<IpAddr>>);

impl FailoverHosts {
    pub(super) fn insert(&self, client_address: &str) {
        let mut hosts = lock(&self.0);
        if hosts.len() >= HOSTS_MAX {
            hosts.clear();
        }
        hosts.extend(host(client_address));
    }

    pub(super) fn contains(&self, client_address: &str) -> bool {
        host(client_address).is_some_and(|host| lock(&self.0).contains(&host))
    }
}

/// `None` for a Unix socket.
fn host(address: &str) -> Option<IpAddr> {
    address.parse::<SocketAddr>().ok().map(|address| address.ip())
}

/// Whether a client finds its node with this command.
pub(super) fn is_discovery(command: &RedisCommand) -> bool {
    matches!(
        command.name,
        "sentinel|get-master-addr-by-name"
            | "sentinel|master"
            | "sentinel|masters"
            | "cluster|slots"
            | "cluster|shards"
            | "cluster|nodes"
    )
}

/// Whether a command may read or write values.
pub(super) fn needs_store(command: &RedisCommand) -> bool {
    match command.kind {
        CommandKind::Read(_) | CommandKind::Write(_) | CommandKind::Script => true,
        CommandKind::ClusterWide(_) => !command.name.starts_with("pubsub"),
        CommandKind::Transaction(_) => matches!(command.name, "exec" | "watch"),
        _ => false,
    }
}
