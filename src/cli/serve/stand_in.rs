//! A stand-in: a temporary second node on the same machine. It holds the data of a single node that has no data
//! directory, while that node restarts to get one. docs/deploy/restart-node starts and stops it.
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};

use crate::cli::target::{ApiClient, reachable_locally};
use orbweb_config::{ClientTls, Config, HostPort, LogConfig, MeshListen, PortsConfig};
use orbweb_storage::owner;

/// No service manager limits the time in which the stand-in hands its data back.
const HANDOVER_TIMEOUT: Duration = Duration::from_mins(30);

/// The configuration of the stand-in for the running node that has this one. `None` if a restart changes nothing for the
/// node's data: it has a directory or peers, or is meant to keep nothing.
pub(super) fn configuration(node: Config) -> anyhow::Result<Option<Config>> {
    let is_persisted = |dir: &Path| dir.is_dir() && !owner::is_unused(dir);
    if node.data_dir.as_deref().is_none_or(is_persisted)
        || has_peers(&ApiClient::local(&node, None).metrics()?)
    {
        return Ok(None);
    }

    let mesh = node
        .mesh_address()
        .context("no other node can join the running one, because it has no `secret`")?;
    ensure!(
        mesh.port() != 0,
        "no other node can join the running one, because `mesh_listen` has the port 0"
    );
    let mesh = reachable_locally(mesh);

    // It serves no application. It keeps the hooks, because it sends the events of the slots that it owns.
    let mut config = Config {
        name: format!("stand-in-{}", std::process::id()).parse().expect("a valid name"),
        data_dir: None,
        listen: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
        admin_listen: None,
        client_url: None,
        mesh_listen: Some(MeshListen(SocketAddr::new(mesh.ip(), 0))),
        mesh_advertise: None,
        join: vec![HostPort { host: mesh.ip().to_string(), port: mesh.port() }],
        drain_notice: Duration::ZERO,
        drain_timeout: HANDOVER_TIMEOUT,
        ports: PortsConfig {
            shared_namespace: node.ports.shared_namespace.clone(),
            ..PortsConfig::default()
        },
        // The script reads the addresses from the log.
        log: LogConfig::default(),
        ..node
    };
    config.client.tls = ClientTls::default();
    config.client.even_out = false;
    config.gatewayworker.listen = None;
    config.outbox.database = None;
    Ok(Some(config))
}

/// Whether the node with these metrics has a link to another one.
fn has_peers(metrics: &str) -> bool {
    let links = metrics.lines().find_map(|line| line.strip_prefix("orbweb_link_up "));
    links.is_some_and(|links| links.trim() != "0")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_open_links_count_as_peers() {
        assert!(has_peers("# HELP orbweb_link_up open links\norbweb_link_up 2\n"));
        assert!(!has_peers("# HELP orbweb_link_up open links\norbweb_link_up 0\n"));
        assert!(!has_peers("orbweb_gateway_connections 3\n"), "it has no mesh");
    }
}
