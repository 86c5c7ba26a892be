//! One host for each node: a network namespace with one address, attached to a bridge that this process is on, too.
//! `nft` drops traffic between nodes on the receiving host. Clients run in this process, and can always reach every
//! node.
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Stdio;

use anyhow::{Context as _, ensure};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::process::Command;

use crate::harness::conditions::{Conditions, DirectedLink, Direction};
use crate::value_clients::{Dialing, Stream};

const CLIENT_PORT: u16 = 8_000;
const MESH_PORT: u16 = 7_400;
pub(super) const REDIS_PORT: u16 = 6_379;
/// The last octet of this process's address.
const OWN_LAST_OCTET: u8 = 254;

/// The hosts of all nodes, and the network conditions between them.
pub(super) struct Hosts {
    count: usize,
    conditions: Conditions,
}

impl Hosts {
    /// Creates the hosts. This process must be in its own, still empty network namespace.
    pub(super) async fn create(count: usize) -> anyhow::Result<Self> {
        // Namespace names are files. This mount makes them private to the run.
        run("mkdir -p /run/netns").await?;
        run("mount -t tmpfs chaos /run/netns").await?;
        run("ip link set lo up").await?;
        run("ip link add switch type bridge").await?;
        run(&format!("ip address add {}/24 dev switch", own_address())).await?;
        run("ip link set switch up").await?;
        for node in 0..count {
            let (host, address) = (name(node), address(node));
            run(&format!("ip netns add {host}")).await?;
            run(&format!("ip link add port{node} type veth peer name eth0 netns {host}")).await?;
            run(&format!("ip link set port{node} master switch up")).await?;
            run(&format!("ip -n {host} address add {address}/24 dev eth0")).await?;
            run(&format!("ip -n {host} link set eth0 up")).await?;
            run(&format!("ip -n {host} link set lo up")).await?;
        }
        Ok(Self { count, conditions: Conditions::default() })
    }

    /// Partitions a set of nodes from the rest.
    pub(super) async fn partition(
        &mut self,
        side: &[usize],
        direction: Direction,
    ) -> anyhow::Result<()> {
        self.conditions.partition(side, self.count, direction);
        self.apply().await
    }

    /// Blocks the link between two nodes.
    pub(super) async fn block_link(&mut self, one: usize, other: usize) -> anyhow::Result<()> {
        self.conditions.block_link(one, other);
        self.apply().await
    }

    /// Drops this percentage of the packets between nodes.
    pub(super) async fn set_packet_loss(&mut self, percent: u64) -> anyhow::Result<()> {
        self.conditions.quality.loss = 100 * percent as u32;
        self.apply().await
    }

    /// Clears all partitions and packet loss.
    pub(super) async fn heal(&mut self) -> anyhow::Result<()> {
        self.conditions = Conditions::default();
        self.apply().await
    }

    async fn apply(&self) -> anyhow::Result<()> {
        for node in 0..self.count {
            let rules = self.rules(node);
            let mut nft = Command::new("ip")
                .args(["netns", "exec", &name(node), "nft", "-f", "-"])
                .stdin(Stdio::piped())
                .stdout(Stdio::null())
                .stderr(Stdio::piped())
                .kill_on_drop(true)
                .spawn()?;
            let mut stdin = nft.stdin.take().context("nft has no stdin pipe")?;
            stdin.write_all(rules.as_bytes()).await?;
            drop(stdin);
            let output = nft.wait_with_output().await?;
            let stderr = String::from_utf8_lossy(&output.stderr);
            ensure!(output.status.success(), "nft failed: {stderr} with these rules:\n{rules}");
        }
        Ok(())
    }

    /// The nftables input rules of a host. They replace the previous rules atomically.
    fn rules(&self, node: usize) -> String {
        let others = (0..self.count).filter(|other| *other != node);
        let mut lines: Vec<String> = others
            .clone()
            .filter(|other| {
                self.conditions.blocked.contains(&DirectedLink { from: *other, to: node })
            })
            .map(|other| format!("ip saddr {} drop", address(other)))
            .collect();
        let loss = self.conditions.quality.loss;
        if loss > 0 {
            let random_drop = format!("numgen random mod 10000 < {loss} drop");
            lines.extend(others.map(|other| format!("ip saddr {} {random_drop}", address(other))));
        }
        let hook = "type filter hook input priority 0; policy accept;";
        format!(
            "add table inet chaos\ndelete table inet chaos\n\
             table inet chaos {{\nchain input {{\n{hook}\n{}\n}}\n}}\n",
            lines.join("\n")
        )
    }
}

/// A host has the name of its node.
fn name(node: usize) -> String {
    crate::harness::setup::node_name(node)
}

/// A command prefix that runs a program on a node's host.
pub(super) fn command_on(node: usize) -> Command {
    let mut command = Command::new("ip");
    command.args(["netns", "exec", &name(node)]);
    command
}

fn address(node: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, node as u8 + 1)
}

/// The address of this process on the bridge.
pub(super) fn own_address() -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, OWN_LAST_OCTET)
}

pub(super) fn client_address(node: usize) -> SocketAddr {
    (address(node), CLIENT_PORT).into()
}

pub(super) fn mesh_address(node: usize) -> SocketAddr {
    (address(node), MESH_PORT).into()
}

fn redis_address(node: usize) -> SocketAddr {
    (address(node), REDIS_PORT).into()
}

/// Connects to the Redis port of a node.
pub(super) fn dial_redis(node: usize) -> Dialing {
    Box::pin(async move {
        let stream = TcpStream::connect(redis_address(node)).await?;
        stream.set_nodelay(true)?;
        Ok(Box::new(stream) as Box<dyn Stream>)
    })
}

/// Runs a command line that is split at spaces. Fails if the command does.
async fn run(command_line: &str) -> anyhow::Result<()> {
    let mut command = command_line.split(' ');
    let program = command.next().unwrap_or_default();
    let output = Command::new(program)
        .args(command)
        .stdin(Stdio::null())
        .output()
        .await
        .with_context(|| format!("{command_line}: failed to start {program}"))?;
    ensure!(output.status.success(), "{command_line}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
