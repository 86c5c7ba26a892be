//! Servers that speak Centrifuge's protocol, such as Centrifugo. The user starts them, and they keep running between
//! the runs. `docs/reference/performance.md` lists the settings that they need.
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use rustls::ClientConfig;

use super::centrifuge::CentrifugeClients;
use super::{Step, System};
use crate::options::ExternalOptions;
use crate::scenario::{Member, Scenario};
use crate::tls;

pub(super) struct External {
    addresses: Vec<SocketAddr>,
    pids: Vec<u32>,
    tls: Option<Arc<ClientConfig>>,
    clients: CentrifugeClients,
}

/// Checks that the options name running servers.
pub(super) fn check(options: &ExternalOptions) -> Result<()> {
    ensure!(
        options.address.len() >= 2,
        "--address needs at least two addresses; repeat one to measure a single server"
    );
    ensure!(!options.pid.is_empty(), "--pid is missing: list the processes of the servers");
    ensure!(options.token_secret.is_some(), "--token-secret is missing");
    for (index, pid) in options.pid.iter().enumerate() {
        ensure!(Path::new(&format!("/proc/{pid}")).exists(), "--pid: there is no process {pid}");
        ensure!(!options.pid[..index].contains(pid), "--pid: {pid} is listed twice");
    }
    for address in &options.address {
        TcpStream::connect(address).with_context(|| format!("--address {address}"))?;
    }
    options.tls_ca.as_deref().map(tls::client_config).transpose().context("--tls-ca")?;
    Ok(())
}

pub(super) fn supports(scenario: &Scenario, options: &ExternalOptions) -> bool {
    let servers = scenario.servers;
    servers.nodes <= options.address.len()
        && servers.tls == options.tls_ca.is_some()
        && servers.keys == 0
}

impl External {
    pub(super) fn new(scenario: &Scenario, options: &ExternalOptions) -> Result<Self> {
        let clients = CentrifugeClients {
            token_secret: options.token_secret.clone().context("--token-secret is missing")?,
            channel_prefix: if scenario.has_history() { "history:room-" } else { "room-" },
        };
        let tls = options.tls_ca.as_deref().map(tls::client_config).transpose()?;
        Ok(Self { addresses: options.address.clone(), pids: options.pid.clone(), tls, clients })
    }
}

impl System for External {
    fn pids(&self) -> Vec<u32> {
        self.pids.clone()
    }

    fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    fn tls(&self) -> Option<Arc<ClientConfig>> {
        self.tls.clone()
    }

    fn handshake(&self, member: &Member) -> Result<Vec<Step>> {
        self.clients.handshake(member, None)
    }

    fn publish_frame(&self, member: &Member, sequence: usize, data: &[u8]) -> Vec<u8> {
        self.clients.publish_frame(member, sequence, data)
    }

    fn centrifuge(&self) -> Option<&CentrifugeClients> {
        Some(&self.clients)
    }
}
