//! Binds the sockets for applications of GatewayWorker, and tells the part that serves them what it needs of the node.
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};
use std::sync::Arc;

use anyhow::{Context as _, bail};
use tokio::sync::{mpsc, watch};

use super::environment::listen;
use super::post::Post;
use super::shards::ShardMailboxes;
use super::wiring::Ground;
use crate::config::{self, Config, HostPort};
use crate::gateway::socket::Listener;
use crate::gatewayworker::bridge::{Rooms, Way};
use crate::gatewayworker::{
    Cluster, GatewayWorker, GatewayWorkerSettings, Parts, Pings, ServingNode, Sockets,
};
use crate::membership::snapshot::LiveMember;
use crate::membership::{MemberState, Snapshot};
use crate::peers::{Shortcut, WantedShortcuts};
use crate::protocol::ids::{Incarnation, NodeName};

/// New shortcuts that may wait.
const SHORTCUTS_MAX: usize = 64;

/// The bound sockets, and the settings.
#[derive(Debug)]
pub(super) struct GatewayWorkerSetup {
    sockets: Sockets,
    settings: GatewayWorkerSettings,
    /// The way to the cores, if groups are channels.
    way: Option<Way>,
    shortcuts: Shortcuts,
}

impl GatewayWorkerSetup {
    /// `None` if it is off. `mesh`: the address that other nodes are told. If groups are channels, the way to the cores
    /// has a shard of its own.
    pub(super) fn bind(
        ground: &Ground,
        mesh: Option<SocketAddr>,
        shards: &mut ShardMailboxes,
    ) -> anyhow::Result<Option<(Self, WantedShortcuts)>> {
        let Ground { config, id, clocks, core, .. } = ground;
        let Some(clients) = config.gatewayworker.listen else { return Ok(None) };
        let (config, linger, rooms) = (&config.gatewayworker, config.linger, rooms(config));
        let bind = |key: &str, address| {
            listen(address)
                .with_context(|| format!("`gatewayworker.{key}`: cannot listen on {address}"))
        };
        let sockets = Sockets {
            clients: bind("listen", clients)?,
            workers: bind("workers_listen", config.workers_listen)?,
        };
        let clients = sockets.clients.local_addr()?;
        let settings = GatewayWorkerSettings {
            node: told(config, sockets.workers.local_addr()?, mesh)?,
            port: clients.port(),
            secret: config.secret.as_ref().map_or("", |secret| secret.expose()).to_owned(),
            binary: config.binary,
            pings: Pings {
                interval: config.ping_interval,
                unanswered_max: config.pings_unanswered_max,
                message: config.ping_message.clone(),
            },
            registers: config.registers.clone(),
            linger,
        };
        tracing::info!(%clients, workers = %settings.node, "gatewayworker.listening");
        let way = rooms.map(|rooms| {
            let (shard, mailbox) = shards.add();
            Way { shard, core: core.clone(), mailbox, node: id.clone(), wall: clocks.wall, rooms }
        });
        let (wanted, shortcuts) = shortcuts();
        Ok(Some((Self { sockets, settings, way, shortcuts }, wanted)))
    }

    /// The address at which workers reach this node.
    pub(super) fn address(&self) -> SocketAddrV4 {
        self.settings.node
    }

    /// Serves beside the other nodes that do.
    pub(super) fn serve<L: Listener>(
        self,
        ground: &Ground,
        node: &mut super::Node<L>,
        mail: Arc<Post>,
    ) -> anyhow::Result<GatewayWorker> {
        let (here, address, (siblings, shortcuts)) =
            (ground.id.incarnation, self.address(), self.shortcuts);
        let (cluster, gateways) = match &node.membership {
            Some(membership) => {
                let (nodes, cluster) = watch::channel(Cluster::default());
                let followed = follow(membership.snapshots(), nodes, (address, siblings));
                node.tasks.part("nodes of gatewayworker", followed);
                (cluster, membership.gateways_setter())
            }
            None => (watch::channel(alone(here, address)).1, watch::Sender::default()),
        };
        let (turnstile, memory) = (node.gateway.turnstile(), ground.memory.clone());
        let way = self.way;
        let parts = Parts { here, turnstile, memory, mail, cluster, gateways, shortcuts, way };
        let served = GatewayWorker::start(self.settings, self.sockets, parts);
        served.context("applications of GatewayWorker can't be served")
    }
}

/// The channels that are groups, if the operator wants that.
pub(super) fn rooms(config: &Config) -> Option<Rooms> {
    let namespace = config.gatewayworker.namespace.clone()?;
    let message_bytes_max = config.bounds.message_bytes();
    Some(Rooms { namespace, channels: config.channels.clone(), message_bytes_max })
}

/// Checks that workers can be told an address, without a socket or a DNS lookup. A mesh address that only these
/// would reveal is assumed to be IPv4.
pub fn check_workers_address(config: &Config) -> anyhow::Result<()> {
    let gatewayworker = &config.gatewayworker;
    if gatewayworker.listen.is_none() {
        return Ok(());
    }
    let mesh = config.mesh_address().map(|bound| {
        let advertised = config.mesh_advertise.as_ref().map_or(Some(bound), HostPort::literal);
        let known = advertised.filter(|address| !address.ip().is_unspecified());
        known.unwrap_or((Ipv4Addr::LOCALHOST, 0).into())
    });
    told(gatewayworker, gatewayworker.workers_listen, mesh).map(drop)
}

/// The address that workers are told.
fn told(
    config: &config::GatewayWorkerConfig,
    bound: SocketAddr,
    mesh: Option<SocketAddr>,
) -> anyhow::Result<SocketAddrV4> {
    let own = (!bound.ip().is_unspecified()).then_some(bound.ip());
    match (config.workers_advertise, own.or(mesh.map(|mesh| mesh.ip()))) {
        (Some(address), _) => Ok(address),
        (None, Some(IpAddr::V4(ip))) => Ok(SocketAddrV4::new(ip, bound.port())),
        _ => bail!(
            "`gatewayworker.workers_advertise` is needed: workers must be told an IPv4 address, and `gatewayworker.workers_listen` is {bound}"
        ),
    }
}

/// The list of a node without a mesh.
fn alone(node: Incarnation, address: SocketAddrV4) -> Cluster {
    let nodes = [(node, ServingNode { address, leaves: false })].into();
    Cluster { nodes, joined: true, ..Cluster::default() }
}

/// Tells with which nodes there should be shortcuts, and brings these.
type Shortcuts = (watch::Sender<BTreeSet<Incarnation>>, mpsc::Receiver<Shortcut>);

/// The two ends of that.
fn shortcuts() -> (WantedShortcuts, Shortcuts) {
    let (siblings, with) = watch::channel(BTreeSet::new());
    let (made, shortcuts) = mpsc::channel(SHORTCUTS_MAX);
    (WantedShortcuts { with, made }, (siblings, shortcuts))
}

/// Keeps the list of the nodes that serve applications of GatewayWorker, and of those among them that have the
/// `address` of this one.
async fn follow(
    mut snapshots: watch::Receiver<Arc<Snapshot>>,
    cluster: watch::Sender<Cluster>,
    (address, siblings): (SocketAddrV4, watch::Sender<BTreeSet<Incarnation>>),
) {
    let mut hidden = BTreeSet::new();
    loop {
        let snapshot = snapshots.borrow_and_update().clone();
        // While this node's own view is old, nobody is taken for dead.
        if snapshot.healthy && !snapshot.stalled {
            let seen = cluster_of(&snapshot);
            let beside = seen.siblings(address);
            let now_hidden = hidden_gateways(&snapshot);
            for (peer, address) in now_hidden.difference(&hidden) {
                tracing::warn!(%peer, %address, "gatewayworker.gateway_hidden");
            }
            hidden = now_hidden;
            cluster.send_if_modified(|cluster| replace_if_changed(cluster, seen));
            siblings.send_if_modified(|siblings| replace_if_changed(siblings, beside));
        }
        if snapshots.changed().await.is_err() {
            return;
        }
    }
}

fn replace_if_changed<T: PartialEq>(old: &mut T, new: T) -> bool {
    let changed = *old != new;
    *old = new;
    changed
}

/// The gateways in PHP that are registered at other nodes, with these.
fn gateways(snapshot: &Snapshot) -> impl Iterator<Item = (&LiveMember, SocketAddrV4)> {
    let others = snapshot.members.iter().filter(|member| member.id != snapshot.me);
    others.flat_map(|member| member.facts.gateways.iter().map(|gateway| (&**member, *gateway)))
}

/// Whether only workers on another machine reach this gateway: it names an address such as 127.0.0.1.
fn is_hidden(snapshot: &Snapshot, (member, gateway): &(&LiveMember, SocketAddrV4)) -> bool {
    let is_beside = snapshot.me().is_some_and(|me| me.address.ip() == member.address.ip());
    gateway.ip().is_loopback() && !is_beside
}

fn hidden_gateways(snapshot: &Snapshot) -> BTreeSet<(NodeName, SocketAddrV4)> {
    let hidden = gateways(snapshot).filter(|it| is_hidden(snapshot, it));
    hidden.map(|(member, gateway)| (member.id.name.clone(), gateway)).collect()
}

fn cluster_of(snapshot: &Snapshot) -> Cluster {
    let reached = gateways(snapshot).filter(|it| !is_hidden(snapshot, it));
    let node = |member: &Arc<LiveMember>| {
        let leaves = member.facts.state == MemberState::Leaving;
        Some((member.id.incarnation, ServingNode { address: member.facts.gatewayworker?, leaves }))
    };
    let is_up = snapshot.me().is_some_and(|me| me.facts.state >= MemberState::Up);
    Cluster {
        nodes: snapshot.members.iter().filter_map(node).collect(),
        dead: snapshot.dead.iter().map(|node| node.incarnation).collect(),
        gateways: reached.map(|(_, gateway)| gateway).collect(),
        joined: is_up || snapshot.members.len() > 1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gatewayworker::GATEWAYS_MAX;
    use crate::membership::facts::gateways_text;
    use crate::membership::tests::{live_member, snapshot_of};

    #[test]
    fn all_gateways_that_may_register_fit_into_gossip() {
        let gateway = |port| SocketAddrV4::new([255, 255, 255, 255].into(), 64_000 + port);
        let all: Vec<_> = (0..GATEWAYS_MAX as u16).map(gateway).collect();
        // Longer values than 64 KiB would break the codec, and a message has others beside them.
        assert!(gateways_text(&all).len() < 32 * 1024);
    }

    #[test]
    fn workers_are_told_of_gateways_in_php_that_they_can_reach() {
        let member = |name: &str, incarnation, address: &str, gateways: &[&str]| {
            let mut member = live_member(name, incarnation);
            member.address = address.parse().expect("an address");
            member.facts.gateways = gateways.iter().map(|it| it.parse().expect("it")).collect();
            Arc::new(member)
        };
        let snapshot = snapshot_of(vec![
            member("a", 1, "10.0.0.1:7400", &["10.0.0.1:1"]),
            member("b", 2, "10.0.0.1:7401", &["127.0.0.1:2", "10.0.0.1:2"]),
            member("c", 3, "10.0.0.3:7400", &["127.0.0.1:3", "10.0.0.3:3"]),
        ]);
        let told = cluster_of(&snapshot).addresses("10.0.0.1:1236".parse().expect("an address"));
        let told: Vec<String> = told.iter().map(ToString::to_string).collect();
        assert_eq!(told, ["10.0.0.1:2", "10.0.0.3:3", "127.0.0.1:2"], "its own are known already");
        let hidden = hidden_gateways(&snapshot).into_iter();
        let hidden: Vec<_> = hidden.map(|(node, gateway)| format!("{node} {gateway}")).collect();
        assert_eq!(hidden, ["c 127.0.0.1:3"]);
    }

    #[test]
    fn workers_are_told_an_address_that_they_can_dial() {
        let address = |text: &str| text.parse().expect("an address");
        let config = config::GatewayWorkerConfig::default();
        let told_for = |bound, mesh| told(&config, address(bound), mesh).map(|it| it.to_string());
        assert_eq!(told_for("10.0.0.1:5", None).expect("its own"), "10.0.0.1:5");
        let mesh = Some(address("10.0.0.2:7400"));
        assert_eq!(told_for("0.0.0.0:5", mesh).expect("that of the mesh"), "10.0.0.2:5");
        for mesh in [None, Some(address("[fd00::1]:7400"))] {
            let error = told_for("0.0.0.0:5", mesh).expect_err("no address").to_string();
            assert!(error.contains("workers_advertise"), "{error}");
        }
        let config = config::GatewayWorkerConfig {
            workers_advertise: Some("10.0.0.3:9".parse().expect("an address")),
            ..config
        };
        assert_eq!(
            told(&config, address("0.0.0.0:5"), None).expect("set").to_string(),
            "10.0.0.3:9"
        );
    }
}
