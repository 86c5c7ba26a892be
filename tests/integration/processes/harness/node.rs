//! Nodes and clusters. A node binds port 0, and the test reads the addresses from its log.
use std::net::SocketAddr;

use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;

use super::{Process, eventually_while};
use crate::processes::clients::http;

pub(crate) const API_KEY: &str = "api-key-of-the-process-tests";
pub(crate) const TOKEN_SECRET: &str = "token-secret-of-the-process-tests-0123456789";

/// The settings that give a node a mesh. With slow gossip, a CPU-starved node is rarely declared dead.
pub(crate) const MESH: &str = r#"
secret = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8="
mesh_listen = "127.0.0.1:0"
gossip_interval = "500ms"
"#;

/// The settings of every node. Tests use dotted keys, so that configurations can be concatenated.
const BASE: &str = r#"
drain_notice = "0s"
token.private_prefix = "$"
client.auth_timeout = "5m"
client.ping_interval = "10m"
client.connections_max = 100
client.shards = 2
namespaces.chat.allow_subscribe = true
namespaces.chat.allow_publish = true
namespaces.chat.history_size = 1000
namespaces.chat.history_ttl = "1h"
namespaces.chat.recovery = true
"#;

/// A running `orbweb serve`.
pub(crate) struct Node {
    pub(crate) process: Process,
    /// The address for clients.
    pub(crate) address: SocketAddr,
    /// The address for the server API and health checks.
    pub(crate) admin: SocketAddr,
}

/// Starts the nodes `n1`, `n2`, … and waits until all are ready.
pub(crate) fn cluster<const N: usize>(settings: &str) -> Result<[Node; N]> {
    cluster_with(|_| settings.to_owned())
}

/// Like [`cluster`], with the settings for each node's number.
pub(crate) fn cluster_with<const N: usize>(
    settings_of: impl Fn(usize) -> String,
) -> Result<[Node; N]> {
    let settings = |number| format!("{MESH}{}", settings_of(number));
    let mut nodes = vec![Node::spawn("--name n1", &settings(1))?];
    let seed = nodes[0].logged_address("mesh.listening", "bound")?;
    for number in 2..=N {
        nodes.push(Node::spawn(&format!("--name n{number} --join {seed}"), &settings(number))?);
    }
    nodes.iter().try_for_each(Node::wait_until_ready)?;
    nodes.try_into().ok().context("a cluster has at least one node")
}

impl Node {
    /// Starts one node and waits until it is ready.
    pub(crate) fn start(flags: &str, settings: &str) -> Result<Self> {
        let node = Self::spawn(&format!("--name n1 {flags}"), settings)?;
        node.wait_until_ready()?;
        Ok(node)
    }

    /// The configuration file of a node with these settings, without `listen`.
    pub(crate) fn config(settings: &str) -> String {
        format!("api.keys = [{API_KEY:?}]\ntoken.hmac_secret = {TOKEN_SECRET:?}{BASE}{settings}")
    }

    fn spawn(flags: &str, settings: &str) -> Result<Self> {
        // With `--stop-with-stdin`, the node also exits if the test process is killed.
        let serve = "serve --config orbweb.toml --listen 127.0.0.1:0 --stop-with-stdin";
        let process = Process::spawn(&format!("{serve} {flags}"), &Self::config(settings))?;
        let address = logged_address(&process, "node.listening", "clients")?;
        let admin = match settings.contains("admin_listen") {
            true => logged_address(&process, "admin.listening", "address")?,
            false => address,
        };
        Ok(Self { process, address, admin })
    }

    fn wait_until_ready(&self) -> Result<()> {
        let readyz = || http::get(self.admin, "/readyz").map(drop);
        eventually_while(|| self.process.ensure_running(), readyz).context("a node isn't ready")
    }

    /// The address in a field of a log event.
    pub(crate) fn logged_address(&self, event: &str, field: &str) -> Result<SocketAddr> {
        logged_address(&self.process, event, field)
    }

    /// The address for `redis`, `channel` or `global_data`.
    pub(crate) fn port(&self, protocol: &str) -> Result<SocketAddr> {
        self.logged_address(&format!("port.listening protocol={protocol}"), "address")
    }

    /// Sends SIGTERM. Fails unless the node ran until now and exits with 0.
    pub(crate) fn stop(self) -> Result<()> {
        let status = self.process.stop_with(Signal::TERM)?;
        ensure!(status.success(), "after SIGTERM, the node exited with {status}");
        Ok(())
    }
}

fn logged_address(process: &Process, event: &str, field: &str) -> Result<SocketAddr> {
    let line = process.wait_for_line(event)?;
    let value = line.split(' ').find_map(|pair| pair.strip_prefix(field)?.strip_prefix('='));
    Ok(value.with_context(|| format!("no `{field}` in {line:?}"))?.parse()?)
}
