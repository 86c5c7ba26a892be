//! The place of a node in its cluster: how it joins the others, and what it does to serve beside them, or alone.
use std::net::SocketAddrV4;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use tokio::sync::{mpsc, watch};

use super::Node;
use super::credentials::credentials;
use super::environment::MeshSockets;
use super::settings::degraded;
use super::started::Started;
use super::wiring::Ground;
use crate::config::Config;
use crate::delivery::event::Event;
use crate::gateway::socket::Listener;
use crate::membership::{Lookout, Membership, MembershipConfig};
use crate::ownership::outlook::Outlook;
use crate::ownership::placement::Placement;
use crate::ownership::serving::{Serving, ServingGate};
use crate::ownership::view::{Member, View};
use crate::peers::{GossipQueues, PeerEvent, Peers, PeersConfig, WantedShortcuts};
use crate::protocol::ids::NodeId;
use crate::upkeep::data::Left;
use crate::upkeep::even_out::EvenOut;
use crate::upkeep::join::turn_up;
use crate::upkeep::outlook_feed::{OutlookTask, log_serving};
use crate::upkeep::recovery::learn_age;

/// A silent link is lost after so many rounds of gossip: about when gossip takes a silent node for dead. So where gossip
/// is set to be rare, as in large clusters, signs of life are rare, too.
const IDLE_ROUNDS: u32 = 10;
/// Bounds of that time.
const IDLE_MIN: Duration = Duration::from_secs(1);
const IDLE_MAX: Duration = Duration::from_secs(8);

/// Maximum number of batches of frames that wait for the engine. If it is reached, a link waits,
/// which slows the peer that sends.
const PEER_EVENTS_LEN: usize = 1_024;

/// The facts that a node tells others of itself, beside its configuration.
pub(super) struct Me {
    /// The address at which PHP workers of GatewayWorker reach it, if it serves them.
    pub(super) gatewayworker: Option<SocketAddrV4>,
    /// The shortcuts for that.
    pub(super) wanted: Option<WantedShortcuts>,
    /// `HOST:PORT` at which clients of Redis reach it, if it serves them.
    pub(super) redis: Option<String>,
    /// Whether it has data of an earlier start.
    pub(super) recovers: bool,
}

/// The links to the other nodes, and the list of them.
type JoinedMesh = (Peers, Membership);

/// Links this node with others, if there is a mesh, and returns what they send to its cores.
pub(super) fn join(
    ground: &Ground,
    me: Me,
    mesh: Option<MeshSockets>,
    tasks: &mut Started,
) -> anyhow::Result<(Option<JoinedMesh>, mpsc::Receiver<PeerEvent>)> {
    let (events, events_in) = mpsc::channel(PEER_EVENTS_LEN);
    let Some(mesh) = mesh else { return Ok((None, events_in)) };
    let Ground { config, id, client_url, .. } = ground;
    let peers_config = PeersConfig {
        node: id.clone(),
        cluster: config.cluster.clone(),
        slots: config.slots,
        copies: config.copies,
        versions: mesh.versions.clone(),
        advertise: mesh.advertise,
        url: Some(client_url.clone()),
        credentials: credentials(config)?,
        idle_timeout: (IDLE_ROUNDS * config.gossip_interval).clamp(IDLE_MIN, IDLE_MAX),
    };
    let bound = mesh.socket.local_addr()?;
    let (peers, GossipQueues { outgoing, incoming }) =
        Peers::start(peers_config, mesh.socket, mesh.runtime, events)?;
    let renewed = super::certificates::renew(config.tls.clone(), peers.clone());
    tasks.errand("certificate", renewed);
    // Time since 1970: a later start of the same name has a later time.
    let generation = (ground.clocks.wall)().as_micros() as u64;
    let mut membership = MembershipConfig::new(id.clone(), generation, mesh.advertise);
    membership.cluster = config.cluster.clone();
    membership.client_url = client_url.clone();
    membership.own_addresses = vec![bound];
    membership.seeds = config.join.iter().map(ToString::to_string).collect();
    membership.protocol = u32::from(*mesh.versions.end());
    membership.copies = config.copies;
    membership.slots = config.slots;
    membership.weight = config.weight;
    membership.partition = config.partition;
    membership.gatewayworker = me.gatewayworker;
    membership.redis = me.redis;
    membership.recovers = me.recovers;
    membership.detector.gossip_interval = config.gossip_interval;
    membership.answered_at.0 = Arc::new(peers.answered_at());
    membership.tasks = tasks.by.clone();
    let (linked, linked_in) = watch::channel(Vec::new());
    tasks.part("list of links", pass_links(peers.linked(), linked));
    let findings = match mesh.lifelines {
        Some(listener) => peers.keep_lifelines(listener, me.wanted)?,
        None => mpsc::channel(1).1,
    };
    let membership = Membership::start(membership, outgoing, incoming, linked_in, findings)?;
    super::bus::connect(&ground.bus, &peers, &membership, tasks);
    Ok((Some((peers, membership)), events_in))
}

async fn pass_links(mut from: watch::Receiver<Arc<[NodeId]>>, to: watch::Sender<Vec<NodeId>>) {
    loop {
        let linked = from.borrow_and_update().to_vec();
        to.send_replace(linked);
        if from.changed().await.is_err() {
            return;
        }
    }
}

/// Lets the cores own slots, as the others do. Before, the node takes back what its disk kept.
pub(super) async fn take<L: Listener>(
    ground: &Ground,
    node: &mut Node<L>,
    left: Option<Left>,
) -> anyhow::Result<()> {
    let (data, facts) = (node.data.clone(), node.facts.clone());
    let Some((membership, peers)) = node.membership.as_ref().zip(node.peers.clone()) else {
        return serve_alone(ground, node, left).await;
    };
    match data.clone().zip(left) {
        Some((data, left)) => {
            let (set_state, snapshots) = (membership.state_setter(), membership.snapshots());
            let facts = facts.clone();
            node.tasks.part("data", async move {
                set_state(data.restore(left, facts.clone()).await);
                data.journal(facts, Some(snapshots)).await;
            });
        }
        None => node.tasks.errand("age", learn_age(facts.clone(), ground.lived.clone())),
    }
    let Ground { config, core, news, status, outlook, stable, .. } = ground;
    let lookout = Lookout::new(config.slots, ServingGate::new(degraded(config)));
    let task = OutlookTask::new(
        (lookout, stable.clone()),
        core.clone(),
        peers,
        (outlook.clone(), status.clone()),
        news.clone(),
        ground.clocks.cores,
    );
    node.tasks.part("outlook", task.run(membership.snapshots(), ground.outage.clone()));
    let (stats, moves) = (node.gateway.stats(), node.gateway.moves());
    let even_out = EvenOut::new(facts.clone(), stats, moves, membership.snapshots());
    node.tasks.part("even out", even_out.run());
    let able = async move {
        if let Some(disk) = data {
            disk.may_turn_up(facts).await;
        }
    };
    let (state, progress) = (membership.state(), node.progress.clone());
    node.tasks.errand("turn up", turn_up(state, progress, able, membership.state_setter()));
    Ok(())
}

async fn serve_alone<L: Listener>(
    ground: &Ground,
    node: &mut Node<L>,
    left: Option<Left>,
) -> anyhow::Result<()> {
    if let Some((data, left)) = node.data.clone().zip(left) {
        data.restore(left, node.facts.clone()).await;
        node.tasks.part("data", data.journal(node.facts.clone(), None));
    }
    let alone = Arc::new(alone(&ground.id, &ground.config));
    log_serving(alone.serving);
    ground.outlook.store(alone.clone());
    ground.core.push(Event::Outlook(alone)).await.context("the engine has just started")
}

/// The outlook of a node without a mesh.
fn alone(id: &NodeId, config: &Config) -> Outlook {
    let view = View::new([Member { id: id.clone(), weight: config.weight }]);
    let placement = Arc::new(Placement::compute(&view, config.slots));
    let planned = placement.clone();
    let serving = if config.copies > 1 { Serving::Standalone } else { Serving::Full };
    let live = [id.incarnation].into();
    let copies = config.copies;
    Outlook {
        view,
        placement,
        planned,
        joining: vec![],
        live,
        copies,
        serving,
        has_older_nodes: false,
        names: [(id.incarnation, id.name.clone())].into(),
        dead: vec![],
        memberships: None,
        absent: Vec::new(),
    }
}
