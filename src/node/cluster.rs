//! Joins a node to its cluster and starts serving, either together with its peers or standalone.
use std::net::SocketAddrV4;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use tokio::sync::{mpsc, watch};

use super::Node;
use super::credentials::load_credentials;
use super::environment::MeshSockets;
use super::maintenance::layout_gossip;
use super::settings::serving_policy;
use super::shared::SharedHandles;
use super::task_set::TaskSet;
use crate::node::maintenance::cluster_state_task::{ClusterStateTask, log_serving};
use crate::node::maintenance::evacuation::evacuate_while_cut_off;
use crate::node::maintenance::join::go_up;
use crate::node::maintenance::local_health;
use crate::node::maintenance::persistence::{LoadedData, MembershipHandle};
use crate::node::maintenance::rebalance::RebalanceTask;
use crate::node::maintenance::recovery::sync_cluster_time;
use orbweb_config::Config;
use orbweb_config::CongestionControl;
use orbweb_delivery::event::Event;
use orbweb_gateway::socket::Listener;
use orbweb_members::placement::Placement;
use orbweb_members::serving::Serving;
use orbweb_members::state::ClusterState;
use orbweb_members::view::{Member, View};
use orbweb_members::zones::Zones;
use orbweb_membership::{ClusterStateBuilder, Membership, MembershipConfig, StoredMembers};
use orbweb_protocol::identity::Provenance;
use orbweb_protocol::ids::NodeId;
use orbweb_protocol::link::PROTOCOL_MAX;
use orbweb_transport::{DirectLinkConfig, GossipQueues, PeerEvent, Peers, PeersConfig};

/// The idle timeout of a link in gossip rounds: about when gossip declares a silent node dead. So with a long gossip
/// interval, as in large clusters, keep-alives are rare too.
const IDLE_ROUNDS: u32 = 10;
/// The bounds of the idle timeout.
const IDLE_MIN: Duration = Duration::from_secs(1);
const IDLE_MAX: Duration = Duration::from_secs(8);

/// The maximum number of frame batches queued for the engine. When the queue is full, a link waits, which applies
/// backpressure to the sending peer.
const PEER_EVENTS_LEN: usize = 1_024;

/// The metadata that a node advertises in addition to its configuration.
pub(super) struct LocalMember {
    /// The address at which GatewayWorker's PHP workers reach this node, if it serves them.
    pub(super) gatewayworker: Option<SocketAddrV4>,
    /// The channels for GatewayWorker's direct links.
    pub(super) direct_links: Option<DirectLinkConfig>,
    /// The `HOST:PORT` at which Redis clients reach this node, if it serves them.
    pub(super) redis: Option<String>,
    /// Whether the node has data from an earlier run.
    pub(super) is_recovering: bool,
    /// The members on its disk, if it has one.
    pub(super) stored: Option<StoredMembers>,
}

/// The links to the other nodes, and the membership.
type JoinedMesh = (Peers, Membership);

/// Starts the links and the membership, if there is a mesh (sockets for peers). Also returns the receiver of peer
/// events for the state machines.
pub(super) fn join(
    shared: &SharedHandles,
    local_member: LocalMember,
    mesh: Option<MeshSockets>,
    tasks: &mut TaskSet,
) -> anyhow::Result<(Option<JoinedMesh>, mpsc::Receiver<PeerEvent>)> {
    let (events, events_rx) = mpsc::channel(PEER_EVENTS_LEN);
    let Some(mesh) = mesh else { return Ok((None, events_rx)) };
    let SharedHandles { config, id, client_url, .. } = shared;
    let stored = local_member.stored.as_ref();
    let provenance = Provenance {
        identity: stored.map(|stored| stored.members.identity).unwrap_or_default(),
        is_renamed: stored.is_some_and(|stored| stored.former_name.is_some()),
        is_unattached: config.join.is_empty(),
        has_reused_address: false,
    };
    let peers_config = PeersConfig {
        provenance,
        node: id.clone(),
        cluster: config.cluster.clone(),
        slots: config.slots,
        copies: config.copies,
        versions: mesh.versions.clone(),
        advertise: mesh.advertise,
        url: Some(client_url.clone()),
        credentials: load_credentials(config)?,
        idle_timeout: (IDLE_ROUNDS * config.gossip_interval).clamp(IDLE_MIN, IDLE_MAX),
        uses_bbr: config.congestion_control == CongestionControl::Bbr,
    };
    let bound = mesh.socket.local_addr()?;
    let (peers, GossipQueues { outgoing, incoming }) =
        Peers::start(peers_config, mesh.socket, mesh.runtime, events)?;
    let certificate_watcher =
        super::certificates::watch_files(config.tls.clone(), peers.clone(), shared.faults.clone());
    tasks.spawn_background("certificate", certificate_watcher);
    // Unix time, so that a later incarnation with the same name has a higher generation.
    let generation = (shared.clocks.wall)().as_micros() as u64;
    let mut membership = MembershipConfig::new(id.clone(), generation, mesh.advertise);
    membership.cluster = config.cluster.clone();
    membership.client_url = client_url.clone();
    membership.own_addresses = vec![bound];
    membership.seeds = config.join.iter().map(ToString::to_string).collect();
    membership.protocol = u32::from(*mesh.versions.end());
    membership.protocol_min = *mesh.versions.start();
    membership.copies = config.copies;
    membership.slots = config.slots;
    membership.weight = config.weight;
    membership.zone = config.zone.as_deref().map(Arc::from);
    membership.policy = serving_policy(config);
    membership.stored = local_member.stored;
    membership.gatewayworker = local_member.gatewayworker;
    membership.redis = local_member.redis;
    membership.starts_recovering = local_member.is_recovering;
    membership.detector.gossip_interval = config.gossip_interval;
    membership.address_lookup.0 = Arc::new(peers.address_lookup());
    membership.spawner = tasks.spawner.clone();
    membership.timer = shared.timer;
    let (linked, linked_rx) = watch::channel(Vec::new());
    tasks.spawn_critical("linked peers", forward_linked_peers(peers.linked(), linked));
    let probe_results = match mesh.liveness_listener {
        Some(listener) => peers.start_liveness(listener, local_member.direct_links)?,
        None => mpsc::channel(1).1,
    };
    let membership = Membership::start(membership, outgoing, incoming, linked_rx, probe_results)?;
    super::bus::connect(&shared.bus, &peers, &membership, tasks);
    Ok((Some((peers, membership)), events_rx))
}

async fn forward_linked_peers(
    mut from: watch::Receiver<Arc<[NodeId]>>,
    to: watch::Sender<Vec<NodeId>>,
) {
    loop {
        let linked = from.borrow_and_update().to_vec();
        to.send_replace(linked);
        if from.changed().await.is_err() {
            return;
        }
    }
}

/// Lets the state machines own slots. The node first restores the data from its disk.
pub(super) async fn start_serving<L: Listener>(
    shared: &SharedHandles,
    node: &mut Node<L>,
    loaded_data: Option<LoadedData>,
) -> anyhow::Result<()> {
    let (data, node_context) = (node.data.clone(), node.context.clone());
    let Some((membership, peers)) = node.membership.as_ref().zip(node.peers.clone()) else {
        return serve_standalone(shared, node, loaded_data).await;
    };
    match data.clone().zip(loaded_data) {
        Some((data, loaded_data)) => {
            let (set_state, snapshots) = (membership.state_setter(), membership.snapshots());
            let (node_context, commands) = (node_context.clone(), membership.commands());
            let peers = peers.clone();
            node.tasks.spawn_critical("data", async move {
                set_state(
                    data.restore(loaded_data, node_context.clone(), Some(snapshots.clone())).await,
                );
                data.journal(node_context, Some(MembershipHandle { snapshots, commands, peers }))
                    .await;
            });
        }
        None => node.tasks.spawn_background(
            "cluster age",
            sync_cluster_time(node_context.clone(), shared.cluster_clock.clone()),
        ),
    }
    let SharedHandles { config, status, .. } = shared;
    let builder = ClusterStateBuilder::new(config.slots);
    let task = ClusterStateTask::new(builder, peers, shared);
    node.tasks.spawn_critical(
        "cluster state",
        task.run(membership.snapshots(), shared.conditions.clone()),
    );
    let (conditions, commands) = (shared.conditions.clone(), membership.commands());
    let layouts = layout_gossip::run(conditions, membership.snapshots(), commands);
    node.tasks.spawn_background("layout", layouts);
    let (stats, client_rebalancer) = (node.gateway.stats(), node.gateway.rebalancer());
    let evacuation = evacuate_while_cut_off(membership.snapshots(), client_rebalancer.clone());
    node.tasks.spawn_critical("evacuation", evacuation);
    let rebalancer =
        RebalanceTask::new(node_context.clone(), stats, client_rebalancer, membership.snapshots());
    node.tasks.spawn_critical("rebalancer", rebalancer.run());
    let disk = data.as_ref().map(|data| data.health.clone());
    let health =
        local_health::report(disk, status.clone(), membership.local_health_sender(), shared.timer);
    node.tasks.spawn_critical("local health", health);
    let disk_ready = async move {
        if let Some(disk) = data {
            disk.wait_until_may_go_up(node_context).await;
        }
    };
    let (state, progress) = (membership.state(), node.progress.clone());
    let joined = go_up(state, progress, node.status.clone(), disk_ready, membership.state_setter());
    node.tasks.spawn_background("join", joined);
    Ok(())
}

async fn serve_standalone<L: Listener>(
    shared: &SharedHandles,
    node: &mut Node<L>,
    loaded_data: Option<LoadedData>,
) -> anyhow::Result<()> {
    if let Some((data, loaded_data)) = node.data.clone().zip(loaded_data) {
        data.restore(loaded_data, node.context.clone(), None).await;
        node.tasks.spawn_critical("data", data.journal(node.context.clone(), None));
    }
    let cluster_state = Arc::new(standalone_cluster_state(&shared.id, &shared.config));
    log_serving(cluster_state.serving);
    shared.conditions.observe(shared.id.incarnation, &cluster_state, (shared.clocks.monotonic)());
    shared.cluster_state.store(cluster_state.clone());
    shared
        .engine
        .push(Event::ClusterState(cluster_state))
        .await
        .context("the engine has just started")
}

/// Returns the cluster state of a standalone node.
fn standalone_cluster_state(id: &NodeId, config: &Config) -> ClusterState {
    let view = View::new([Member { id: id.clone(), weight: config.weight }]);
    let placement = Arc::new(Placement::compute(&view, config.slots));
    let planned = placement.clone();
    let serving = if config.copies > 1 { Serving::Standalone } else { Serving::Full };
    let live = [id.incarnation].into();
    let copies = config.copies;
    ClusterState {
        view,
        placement,
        planned,
        joining: vec![],
        live,
        copies,
        serving,
        names: [(id.incarnation, id.name.clone())].into(),
        zones: Zones::default(),
        memberships: Default::default(),
        has_quorum: true,
        with_disk: Default::default(),
        is_minority: false,
        protocol_version: PROTOCOL_MAX,
        absent: Vec::new(),
        has_unseen_member: false,
        is_discovering: false,
    }
}
