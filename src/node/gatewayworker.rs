//! Binds the sockets for GatewayWorker applications, and connects the GatewayWorker frontend to the rest of the node.
use std::collections::BTreeSet;
use std::future::pending;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};
use std::sync::Arc;

use anyhow::{Context as _, bail};
use tokio::sync::{mpsc, watch};

use super::certificates::clients::CertificateFiles;
use super::environment::listen;
use super::forwarder::Forwarder;
use super::handover;
use super::shards::{Shard, ShardMailboxes};
use super::shared::SharedHandles;
use orbweb_config::{self as config, Config, HostPort, ListenerConfig, ListenerProtocol, Resume};
use orbweb_gateway::socket::Listener;
use orbweb_gateway::socket::tls::Certificate;
use orbweb_gatewayworker::bridge::{BridgeConfig, BridgeContext};
use orbweb_gatewayworker::{
    Cluster, Dependencies, Framing, GatewayWorker, GatewayWorkerSettings, ListenerSettings,
    MemorySockets, Pings, ServingNode, Sockets, SuspendedConnection,
};
use orbweb_membership::snapshot::LiveMember;
use orbweb_membership::{MemberState, Snapshot};
use orbweb_protocol::ids::{Incarnation, NodeName};
use orbweb_runtime::faults::{Fault, Faults};
use orbweb_transport::{DirectLink, DirectLinkConfig};

/// The maximum number of new direct links that wait to be picked up.
const PENDING_DIRECT_LINKS_MAX: usize = 64;

/// Names the connections of PHP processes in a handover. Other releases rely on it.
const HANDOVER_PROTOCOL: &str = "gatewayworker";

/// The bound sockets and the settings of the GatewayWorker frontend.
pub(super) struct GatewayWorkerSetup {
    sockets: BoundSockets,
    settings: GatewayWorkerSettings,
    /// The bridge to the state machines, if a setting needs it.
    bridge: Option<BridgeContext>,
    direct_links: DirectLinkChannels,
    /// The certificates of the listeners with TLS.
    certificates: Certificates,
}

type Certificates = Vec<(CertificateFiles, Arc<Certificate>)>;

enum BoundSockets {
    Tcp(Sockets),
    Memory(MemorySockets),
}

impl GatewayWorkerSetup {
    /// Returns `None` if GatewayWorker is disabled. `mesh` is the address advertised to other nodes. The bridge
    /// gets its own shard.
    pub(super) fn bind(
        shared: &SharedHandles,
        mesh: Option<SocketAddr>,
        in_memory: Option<MemorySockets>,
        shards: &mut ShardMailboxes,
    ) -> anyhow::Result<Option<(Self, DirectLinkConfig)>> {
        let SharedHandles { config, id, clocks, engine, .. } = shared;
        if config.gatewayworker.listen.is_none() {
            return Ok(None);
        }
        let (config, linger, bridge_settings) =
            (&config.gatewayworker, config.linger, bridge_config(config));
        let (sockets, bound, certificates) = match in_memory {
            Some(sockets) => (BoundSockets::Memory(sockets), config.workers_listen, Vec::new()),
            None => {
                let (sockets, certificates) = bind_sockets(config)?;
                let bound = sockets.workers.local_addr()?;
                (BoundSockets::Tcp(sockets), bound, certificates)
            }
        };
        let settings = GatewayWorkerSettings {
            node_address: advertised_workers_address(config, bound, mesh)?,
            secret: config.secret.as_ref().map_or("", |secret| secret.expose()).to_owned(),
            node_down_close: config.on_close_if_node_down,
            resume: config.resume,
            session_ttl: shared.config.session.ttl,
            registers: config.registers.clone(),
            linger,
        };
        if let BoundSockets::Tcp(sockets) = &sockets {
            for (socket, _) in &sockets.clients {
                let clients = socket.local_addr()?;
                tracing::info!(%clients, workers = %settings.node_address, "gatewayworker.listening");
            }
        }
        let bridge = bridge_settings.map(|bridge_settings| {
            let Shard { id: shard, mailbox } = shards.add();
            BridgeContext {
                shard,
                state_machines: engine.clone(),
                mailbox,
                node: id.clone(),
                wall_clock: clocks.wall,
                stores_messages: config.resume != Resume::Off,
                config: bridge_settings,
            }
        });
        let (link_requests, direct_links) = direct_link_channels();
        Ok(Some((Self { sockets, settings, bridge, direct_links, certificates }, link_requests)))
    }

    /// The address at which workers reach this node.
    pub(super) fn address(&self) -> SocketAddrV4 {
        self.settings.node_address
    }

    /// Starts serving, together with the other nodes that have GatewayWorker enabled.
    pub(super) fn serve<L: Listener>(
        self,
        shared: &SharedHandles,
        node: &mut super::Node<L>,
        forwarder: Arc<Forwarder>,
    ) -> anyhow::Result<GatewayWorker> {
        let (local_node, address, (peer_gateways, direct_links)) =
            (shared.id.incarnation, self.address(), self.direct_links);
        let (cluster, gateways) = match &node.membership {
            Some(membership) => {
                let (nodes, cluster) = watch::channel(Cluster::default());
                let sync_task = sync_cluster(
                    membership.snapshots(),
                    nodes,
                    address,
                    peer_gateways,
                    shared.faults.clone(),
                );
                node.tasks.spawn_critical("gatewayworker nodes", sync_task);
                (cluster, membership.gateways_sender())
            }
            None => (
                watch::channel(standalone_cluster(local_node, address)).1,
                watch::Sender::default(),
            ),
        };
        for (files, certificate) in self.certificates {
            node.tasks.spawn_critical(
                "gatewayworker certificate",
                files.watch(certificate, shared.faults.clone(), pending),
            );
        }
        let (admission_control, memory) = (node.gateway.admission_control(), shared.memory.clone());
        let bridge = self.bridge;
        let dependencies = Dependencies {
            local_node,
            admission: admission_control,
            memory,
            stats: shared.gatewayworker_stats.clone(),
            transport: forwarder,
            cluster,
            gateways,
            direct_links,
            bridge_context: bridge,
        };
        let started = match self.sockets {
            BoundSockets::Tcp(sockets) => {
                GatewayWorker::start(self.settings, sockets, dependencies)
            }
            BoundSockets::Memory(sockets) => {
                Ok(GatewayWorker::start_in_memory(self.settings, sockets, dependencies))
            }
        };
        started.context("cannot serve GatewayWorker applications")
    }
}

fn bind_sockets(config: &config::GatewayWorkerConfig) -> anyhow::Result<(Sockets, Certificates)> {
    let bind = |key: &str, address| {
        listen(address).with_context(|| format!("`{key}`: cannot listen on {address}"))
    };
    let (mut clients, mut certificates) = (Vec::new(), Vec::new());
    for (table, listener) in config.all_listeners() {
        let socket = bind(&format!("{table}.listen"), listener.listen)?;
        let files = CertificateFiles::new(&format!("{table}.tls"), &listener.tls);
        let certificate = files.as_ref().map(CertificateFiles::load).transpose()?;
        certificates.extend(files.zip(certificate.clone()));
        let settings = listener_settings(listener, socket.local_addr()?.port(), certificate);
        clients.push((socket, settings));
    }
    let sockets = Sockets {
        clients,
        workers: bind("gatewayworker.workers_listen", config.workers_listen)?,
        inherited: inherited_connections(config.workers_listen),
    };
    Ok((sockets, certificates))
}

/// The connections that the previous process has suspended, unless workers must now use another address.
fn inherited_connections(address: SocketAddr) -> Vec<SuspendedConnection> {
    let handover = handover::current();
    if handover.is_inherited(&config::PortAddress::Tcp(address)) {
        handover.take_streams(HANDOVER_PROTOCOL)
    } else {
        Vec::new()
    }
}

/// Closes the port for PHP processes. If the node restarts, their connections stay open.
pub(super) async fn close_workers_port(gatewayworker: &GatewayWorker) {
    let handover = handover::current();
    for (stream, input) in gatewayworker.close_workers_port(handover.keeps_listeners()).await {
        handover.suspend_stream(HANDOVER_PROTOCOL, stream, input);
    }
}

fn listener_settings(
    config: ListenerConfig,
    port: u16,
    certificate: Option<Arc<Certificate>>,
) -> ListenerSettings {
    let framing = match config.protocol {
        ListenerProtocol::WebSocket if config.binary => Framing::WebSocketBinary,
        ListenerProtocol::WebSocket => Framing::WebSocketText,
        ListenerProtocol::Tcp => Framing::None,
        ListenerProtocol::Text => Framing::Lines,
        ListenerProtocol::Frame => Framing::LengthPrefix,
    };
    let pings = Pings {
        interval: config.ping_interval,
        unanswered_max: config.pings_unanswered_max,
        message: config.ping_message,
    };
    ListenerSettings { port, framing, pings, certificate }
}

/// Returns the configuration of the bridge, if groups are channels or messages wait in inboxes.
pub(super) fn bridge_config(config: &Config) -> Option<BridgeConfig> {
    let config::GatewayWorkerConfig { namespace, resume, .. } = &config.gatewayworker;
    (namespace.is_some() || *resume != Resume::Off).then(|| BridgeConfig {
        namespace: namespace.clone(),
        channels: config.channels.clone(),
        message_bytes_max: config.client_limits.message_bytes(),
    })
}

/// Checks that an address can be advertised to workers, without opening a socket or querying DNS. A mesh address that
/// can't be determined without them is assumed to be IPv4.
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
    advertised_workers_address(gatewayworker, gatewayworker.workers_listen, mesh).map(drop)
}

/// Returns the address that is advertised to workers.
fn advertised_workers_address(
    config: &config::GatewayWorkerConfig,
    bound: SocketAddr,
    mesh: Option<SocketAddr>,
) -> anyhow::Result<SocketAddrV4> {
    let own = (!bound.ip().is_unspecified()).then_some(bound.ip());
    match (config.workers_advertise, own.or(mesh.map(|mesh| mesh.ip()))) {
        (Some(address), _) => Ok(address),
        (None, Some(IpAddr::V4(ip))) => Ok(SocketAddrV4::new(ip, bound.port())),
        _ => bail!(
            "`gatewayworker.workers_advertise` is required: workers need an IPv4 address, and `gatewayworker.workers_listen` is {bound}"
        ),
    }
}

/// Returns the node list of a standalone node.
fn standalone_cluster(node: Incarnation, address: SocketAddrV4) -> Cluster {
    let nodes = [(node, ServingNode { address, is_draining: false })].into();
    Cluster { nodes, joined: true, ..Cluster::default() }
}

/// A sender for the set of nodes to which direct links are wanted, and a receiver for the established links.
type DirectLinkChannels = (watch::Sender<BTreeSet<Incarnation>>, mpsc::Receiver<DirectLink>);

/// Creates both sides of the [`DirectLinkChannels`].
fn direct_link_channels() -> (DirectLinkConfig, DirectLinkChannels) {
    let (peer_gateways, wanted_peers) = watch::channel(BTreeSet::new());
    let (established, direct_links) = mpsc::channel(PENDING_DIRECT_LINKS_MAX);
    (DirectLinkConfig { peers: wanted_peers, established }, (peer_gateways, direct_links))
}

/// Maintains the list of nodes that serve GatewayWorker applications, and the subset that shares this node's `address`.
async fn sync_cluster(
    mut snapshots: watch::Receiver<Arc<Snapshot>>,
    cluster: watch::Sender<Cluster>,
    address: SocketAddrV4,
    peer_gateways: watch::Sender<BTreeSet<Incarnation>>,
    faults: Faults,
) {
    let mut unreachable = BTreeSet::new();
    loop {
        let snapshot = snapshots.borrow_and_update().clone();
        // While this node's own view is stale, no node is considered dead.
        if !snapshot.is_stale {
            let current = cluster_of(&snapshot);
            let same_address = current.nodes_at(address);
            let now_unreachable = unreachable_gateways(&snapshot);
            for (peer, address) in now_unreachable.difference(&unreachable) {
                tracing::warn!(%peer, %address, "gatewayworker.gateway_hidden");
            }
            unreachable = now_unreachable;
            let hidden = unreachable.first().map(|(peer, address)| format!("{address} at {peer}"));
            faults.update(Fault::GatewayHidden, hidden);
            cluster.send_if_modified(|cluster| replace_if_changed(cluster, current));
            peer_gateways
                .send_if_modified(|peer_gateways| replace_if_changed(peer_gateways, same_address));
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

/// Returns the PHP gateways that are registered at other nodes, each with its node.
fn remote_php_gateways(snapshot: &Snapshot) -> impl Iterator<Item = (&LiveMember, SocketAddrV4)> {
    let others = snapshot.members.iter().filter(|member| member.id != snapshot.me);
    others.flat_map(|member| member.metadata.gateways.iter().map(|gateway| (&**member, *gateway)))
}

/// Whether only workers on another machine can reach this gateway, because its address is a loopback address such as
/// 127.0.0.1.
fn is_unreachable(snapshot: &Snapshot, member: &LiveMember, gateway: SocketAddrV4) -> bool {
    let is_same_machine = snapshot.me().is_some_and(|me| me.address.ip() == member.address.ip());
    gateway.ip().is_loopback() && !is_same_machine
}

fn unreachable_gateways(snapshot: &Snapshot) -> BTreeSet<(NodeName, SocketAddrV4)> {
    let unreachable = remote_php_gateways(snapshot)
        .filter(|&(member, gateway)| is_unreachable(snapshot, member, gateway));
    unreachable.map(|(member, gateway)| (member.id.name.clone(), gateway)).collect()
}

fn cluster_of(snapshot: &Snapshot) -> Cluster {
    let reachable = remote_php_gateways(snapshot)
        .filter(|&(member, gateway)| !is_unreachable(snapshot, member, gateway));
    let node = |member: &Arc<LiveMember>| {
        let is_leaving = member.metadata.state == MemberState::Leaving;
        Some((
            member.id.incarnation,
            ServingNode { address: member.metadata.gatewayworker?, is_draining: is_leaving },
        ))
    };
    let is_up = snapshot.me().is_some_and(|me| me.metadata.state >= MemberState::Up);
    let unmet = snapshot.absent.iter().filter(|(_, it)| it.incarnation.is_none() && it.is_dialed);
    Cluster {
        nodes: snapshot.members.iter().filter_map(node).collect(),
        dead: snapshot.dead.iter().map(|node| node.incarnation).collect(),
        names: snapshot.members.iter().map(|it| (it.id.incarnation, it.id.name.clone())).collect(),
        unmet: unmet.map(|(name, _)| name.clone()).collect(),
        gateways: reachable.map(|(member, gateway)| (gateway, member.id.incarnation)).collect(),
        in_minority: !snapshot.quorum.satisfies_partition(),
        joined: is_up || (snapshot.members.len() > 1 && !snapshot.is_incomplete()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweb_gatewayworker::GATEWAYS_MAX;
    use orbweb_membership::fixtures::{live_member, snapshot_of};
    use orbweb_membership::metadata::encode_gateways;

    #[test]
    fn all_gateways_that_may_register_fit_into_gossip() {
        let gateway = |port| SocketAddrV4::new([255, 255, 255, 255].into(), 64_000 + port);
        let all: Vec<_> = (0..GATEWAYS_MAX as u16).map(gateway).collect();
        // Values over 64 KiB would break the codec, and a gossip message also contains other values.
        assert!(encode_gateways(&all).len() < 32 * 1024);
    }

    #[test]
    fn workers_get_only_the_php_gateways_that_they_can_reach() {
        let member = |name: &str, incarnation, address: &str, gateways: &[&str]| {
            let mut member = live_member(name, incarnation);
            member.address = address.parse().expect("an address");
            member.metadata.gateways =
                gateways.iter().map(|it| it.parse().expect("an address")).collect();
            Arc::new(member)
        };
        let snapshot = snapshot_of(vec![
            member("a", 1, "10.0.0.1:7400", &["10.0.0.1:1"]),
            member("b", 2, "10.0.0.1:7401", &["127.0.0.1:2", "10.0.0.1:2"]),
            member("c", 3, "10.0.0.3:7400", &["127.0.0.1:3", "10.0.0.3:3"]),
        ]);
        let advertised = cluster_of(&snapshot).gateways;
        let advertised: Vec<String> = advertised.keys().map(ToString::to_string).collect();
        assert_eq!(
            advertised,
            ["10.0.0.1:2", "10.0.0.3:3", "127.0.0.1:2"],
            "local gateways are already known"
        );
        let unreachable = unreachable_gateways(&snapshot).into_iter();
        let unreachable: Vec<_> =
            unreachable.map(|(node, gateway)| format!("{node} {gateway}")).collect();
        assert_eq!(unreachable, ["c 127.0.0.1:3"]);
    }

    #[test]
    fn workers_get_an_address_that_they_can_dial() {
        let address = |text: &str| text.parse().expect("an address");
        let config = config::GatewayWorkerConfig::default();
        let advertised_for = |bound, mesh| {
            advertised_workers_address(&config, address(bound), mesh).map(|it| it.to_string())
        };
        assert_eq!(advertised_for("10.0.0.1:5", None).expect("the bound address"), "10.0.0.1:5");
        let mesh = Some(address("10.0.0.2:7400"));
        assert_eq!(advertised_for("0.0.0.0:5", mesh).expect("the mesh address"), "10.0.0.2:5");
        for mesh in [None, Some(address("[fd00::1]:7400"))] {
            let error = advertised_for("0.0.0.0:5", mesh).expect_err("no address").to_string();
            assert!(error.contains("workers_advertise"), "{error}");
        }
        let config = config::GatewayWorkerConfig {
            workers_advertise: Some("10.0.0.3:9".parse().expect("an address")),
            ..config
        };
        assert_eq!(
            advertised_workers_address(&config, address("0.0.0.0:5"), None)
                .expect("set")
                .to_string(),
            "10.0.0.3:9"
        );
    }
}
