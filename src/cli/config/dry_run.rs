//! A dry run: starts a node briefly to check that it starts. It runs the same code as `orbweb serve`, so it finds the
//! same errors. The node is isolated: it listens on free loopback ports, opens no outbound connections and writes
//! nothing. The configured addresses are checked first without binding their ports, which a running node may be using.
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};

use crate::node::{Environment, Node, check_workers_address};
use orbweb_config::{Config, HookName, MeshListen, PortAddress};
use orbweb_ports::PortListener;
use orbweb_runtime::linger;
use orbweb_storage::dry_run::DryRunStorage;

/// The timeout for stopping the node.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

pub(in crate::cli) fn dry_run(mut config: Config) -> anyhow::Result<()> {
    check_addresses(&config)?;
    listen_on_free_ports(&mut config);
    remove_outbound_connections(&mut config);
    config.client.shards = 1;
    let runtime = linger::runtime(Duration::ZERO).context("cannot start")?;
    runtime.block_on(async {
        let mut environment = Environment::bind(&config)?;
        environment.storage = Arc::new(DryRunStorage);
        Node::start(config, environment).await?.stop(STOP_TIMEOUT).await;
        Ok(())
    })
}

/// Checks that the addresses belong to this machine, and that one can be advertised to peers and PHP workers.
fn check_addresses(config: &Config) -> anyhow::Result<()> {
    let gatewayworker = &config.gatewayworker;
    for (key, address) in [
        ("listen", Some(config.listen)),
        ("admin_listen", config.admin_listen),
        ("mesh_listen", config.mesh_address()),
        ("gatewayworker.listen", gatewayworker.listen),
        (
            "gatewayworker.workers_listen",
            gatewayworker.listen.and(Some(gatewayworker.workers_listen)),
        ),
    ] {
        address.map_or(Ok(()), |address| check_ip(key, address))?;
    }
    for listener in &gatewayworker.listeners.0 {
        check_ip("gatewayworker.listeners.listen", listener.listen)?;
    }
    for (protocol, address) in config.ports.enabled() {
        let key = protocol.listen_key();
        match address {
            PortAddress::Tcp(address) => check_ip(key, *address)?,
            PortAddress::Unix(path) => PortListener::check_path(path)
                .with_context(|| format!("`{key}`: cannot serve processes on {address}"))?,
        }
    }
    Environment::check_advertised(config)?;
    check_workers_address(config)
}

fn check_ip(key: &str, mut address: SocketAddr) -> anyhow::Result<()> {
    address.set_port(0);
    let bound = UdpSocket::bind(address);
    ensure!(bound.is_ok(), "`{key}`: this machine doesn't have the address {}", address.ip());
    Ok(())
}

/// Moves every listener to a free loopback port.
fn listen_on_free_ports(config: &mut Config) {
    let free = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    config.mesh_listen = config.mesh_address().map(|_| MeshListen(free));
    config.mesh_advertise = None;
    config.listen = free;
    config.admin_listen = config.admin_listen.map(|_| free);
    config.gatewayworker.listen = config.gatewayworker.listen.map(|_| free);
    for listener in &mut config.gatewayworker.listeners.0 {
        listener.listen = free;
    }
    config.gatewayworker.workers_listen = free;
    let ports = &mut config.ports;
    for listen in [
        &mut ports.redis.listen,
        &mut ports.workerman.channel_listen,
        &mut ports.workerman.global_data_listen,
    ] {
        // A Unix socket is protected by file permissions. A TCP port in its place would be open to all local users.
        *listen = matches!(listen, Some(PortAddress::Tcp(_))).then_some(PortAddress::Tcp(free));
    }
}

/// Removes every server that a node contacts on its own initiative. `credentials::check` has already checked the outbox
/// settings. `hooks` stays, so that its TLS setup is tested.
fn remove_outbound_connections(config: &mut Config) {
    config.join.clear();
    config.token.jwks_url = None;
    config.outbox.database = None;
    config.traces.url = None;
    config.gatewayworker.registers.clear();
    // `data_dir` may contain events that the backend hasn't received yet.
    config.events.hook = HookName::default();
    for app in &mut config.pusher.apps.0 {
        (app.webhooks, app.user_webhooks) = Default::default();
    }
}
