//! Starts the parts of a node in order and connects them.
use std::net::SocketAddr;
use std::sync::Arc;

use arc_swap::ArcSwap;
use axum::extract::Request;
use axum::middleware::map_request;
use tokio::sync::{Mutex, Notify, mpsc, watch};

use super::certificates::clients::{self, SecondsLeft};
use super::clock::Clocks;
use super::environment::{Environment, MeshSockets};
use super::facts::{Inspections, LocalFacts};
use super::gatewayworker::GatewayWorkerSetup;
use super::informant::Informant;
use super::neighbours::Neighbours;
use super::outbox::{OutboxReader, outbox_settings};
use super::place::{self, Me, join};
use super::ports::{PortParts, PortSockets, redis_addresses};
use super::post::{Letterboxes, Post};
use super::self_check::SelfCheck;
use super::settings::{BackendContacts, gateway_config, pusher_apps, recipients, settings};
use super::shards::ShardMailboxes;
use super::started::Started;
use super::traces;
use super::{Node, fatal};
use crate::api::admin::{CallerAddress, page_router};
use crate::api::{Api, ApiCores, ApiMetrics, NodeFacts, admin_router, client_router};
use crate::bus::{Bus, BusMetrics};
use crate::config::Config;
use crate::data_dir::health::HealthMetrics;
use crate::data_dir::lived::Lived;
use crate::delivery::core::Core;
use crate::delivery::event::{CoreStatus, Event};
use crate::engine::{Engine, LinkNews, Progress, Visitor};
use crate::gateway::socket::Listener;
use crate::gateway::socket::tls::Certificate;
use crate::gateway::{ClientAddress, Gateway, GatewayConfig, PostedCommands, Routes};
use crate::gatewayworker::GatewayWorker;
use crate::hooks::news::{self, BATCHES_MAX, Reports};
use crate::hooks::{HookStats, Hooks};
use crate::mailbox::{CoreSender, ShardReceiver, SharedCore};
use crate::membership::Membership;
use crate::memory::Memory;
use crate::outbox_table;
use crate::ownership::outlook::Outlook;
use crate::peers::{PeerEvent, Peers};
use crate::ports::{PortRules, Ports};
use crate::protocol::backend::EventBatch;
use crate::protocol::ids::{Incarnation, NodeId};
use crate::protocol::peer::PeerFrame;
use crate::protocol::time::Millis;
use crate::pusher::{self, Apps};
use crate::store::{Outage, OwnValues, Store};
use crate::traces::Tracer;
use crate::upkeep::chronicle::{self, Chronicle};
use crate::upkeep::data::Data;
use crate::upkeep::enough::Stable;
use crate::upkeep::memory_watch::MemoryWatch;
use crate::upkeep::surveyor::Surveyor;
use crate::upkeep::token_keys::PublishedKeys;

/// Maximum number of questions and news from links that wait for the node. Most are commands of clients, which
/// the node hands on at once.
const NEWS_LEN: usize = 8_192;

/// Work on the cores that isn't an event.
type Visits = mpsc::Receiver<Box<dyn FnOnce(&mut Core, Millis) + Send>>;

/// The values that many parts of a node need.
pub(super) struct Ground {
    pub(super) config: Config,
    pub(super) id: NodeId,
    /// The URL for clients that others are told.
    pub(super) client_url: String,
    pub(super) clocks: Clocks,
    pub(super) memory: Memory,
    pub(super) core: CoreSender,
    /// Carries messages between processes.
    pub(super) bus: Bus,
    /// Takes what links bring that isn't for the cores.
    pub(super) news: mpsc::Sender<LinkNews>,
    pub(super) status: Arc<ArcSwap<CoreStatus>>,
    pub(super) outlook: Arc<ArcSwap<Outlook>>,
    pub(super) outage: Arc<Outage>,
    /// The age of the cluster.
    pub(super) lived: Arc<Lived>,
    pub(super) stable: Arc<Stable>,
    /// Wakes the task that writes to the disk.
    disk: Arc<Notify>,
    pub(super) tracer: Tracer,
}

pub(super) async fn start<L: Listener>(
    config: Config,
    environment: Environment<L>,
) -> anyhow::Result<Node<L>> {
    let Environment { listener, admin, bound, mesh, files, clocks, threads, tasks, storage } =
        environment;
    let mut tasks = Started::by(tasks);
    let (core, mailbox) = CoreSender::channel();
    let (news, news_in) = mpsc::channel(NEWS_LEN);
    let id = NodeId { name: config.name.clone(), incarnation: Incarnation(rand::random()) };
    let (tracer, spans) = traces::start(&config, &id, clocks.wall);
    if let Some(sending) = spans {
        tasks.part("traces", sending);
    }
    let memory = Memory::of_process(config.memory_max.map(|size| size.0));
    let ground = Ground {
        id,
        client_url: client_url(&config, bound, mesh.as_ref()),
        clocks,
        bus: if mesh.is_some() { Bus::in_mesh(memory.clone()) } else { Bus::alone(memory.clone()) },
        memory,
        core,
        news,
        status: Arc::default(),
        outlook: Arc::default(),
        outage: Arc::default(),
        lived: Arc::default(),
        stable: Arc::default(),
        disk: Arc::default(),
        tracer,
        config,
    };
    let Ground { config, id, memory, core, status, outlook, lived, stable, .. } = &ground;
    let (visitor, visits) = Visitor::new();
    let (to_cores, age) = ((core.clone(), visitor.clone()), (lived.clone(), stable.clone()));
    let (data, left) = Data::open((config, storage), to_cores, ground.disk.clone(), age)?.unzip();
    let data = data.map(Arc::new);

    let (mut shards, of_clients) = ShardMailboxes::of_clients(config.client.threads());
    let (api_shard, answers) = shards.add();
    let (store_shard, replies) = shards.add();
    let cores = new_cores(&ground);
    let own = OwnValues { cores: cores.clone(), clock: clocks.cores };
    let store =
        Store::new(core.clone(), Some(own), ground.outage.clone(), store_shard, config.slots);
    tasks.part("replies of the store", store.clone().read_replies(replies));
    let sharing = shards.add();
    let site =
        GatewayWorkerSetup::bind(&ground, mesh.as_ref().map(|mesh| mesh.advertise), &mut shards)?;
    let (site, wanted) = site.unzip();
    let port_sockets = PortSockets::bind(config)?;
    let redis = port_sockets.redis_address(config, mesh.as_ref().map(|it| it.advertise.ip()));
    let me = Me {
        gatewayworker: site.as_ref().map(GatewayWorkerSetup::address),
        wanted,
        redis: redis.as_ref().map(ToString::to_string),
        recovers: left.as_ref().is_some_and(|left| !left.kept.is_empty()),
    };
    let (joined, peer_events) = join(&ground, me, mesh, &mut tasks)?;
    let (peers, membership) = joined.unzip();

    let links = (peers.clone(), peer_events);
    let (progress, events) =
        run_cores(&ground, cores, (mailbox, visits), links, shards, &mut tasks);

    let inspections = Arc::new(Inspections::default());
    let certificate = listener.certificate();
    let self_check = SelfCheck::new(config, files, certificate.clone(), clocks.wall);
    let self_check = Arc::new(self_check);
    let snapshots = membership.as_ref().map(Membership::snapshots);
    let others = peers.clone().zip(snapshots);
    let health = data.as_ref().map(|data| data.health.clone());
    let facts = LocalFacts::new(&ground, others, inspections.clone(), health, self_check.clone());
    let facts = Arc::new(facts);
    let (metrics, hook_stats) =
        register(&facts, &ground.bus, certificate.as_ref(), data.as_deref())?;
    if let Some(certificate) = &certificate {
        let renewed = clients::renew(config.client.tls.clone(), certificate.clone());
        tasks.part("certificate of clients", renewed);
    }

    let ways = (ApiCores { cores: core.clone(), shard: api_shard, store: store.clone() }, answers);
    let reports = Reports::default();
    let telling = BackendContacts { hooks: &hook_stats, reports: &reports };
    let api = serve_backends(&ground, &facts, metrics, telling, ways, events, &mut tasks)?;
    super::bus::share(&ground, api.clone(), sharing, &mut tasks);

    let post = Arc::new(Post::new(id.incarnation, peers.clone(), outlook.clone()));
    let nodes: Arc<dyn NodeFacts> = facts.clone();
    let published = Arc::new(PublishedKeys::default());
    published.set_nodes(&nodes);
    published.set(published.next(config));
    let keys = published.keys();
    let rules = gateway_config(config, id, clocks, files, keys, telling)?;
    let gateway = Gateway::start(
        GatewayConfig { memory: memory.clone(), tracer: ground.tracer.clone(), ..rules },
        (listener, admin),
        routes(config, &api.load_full()),
        (core.clone(), post.clone()),
        of_clients,
        threads,
    )?;
    let ports = Ports::new(PortRules::of(config), memory.clone());
    let parts = PortParts {
        config,
        ports: ports.clone(),
        facts: nodes.clone(),
        memory: memory.clone(),
        store,
        bus: ground.bus.clone(),
        wall: clocks.wall,
        redis: redis_addresses(redis, membership.as_ref()),
    };
    port_sockets.serve(&parts, &mut *facts.registry_mut()?, &mut tasks);
    let (failures, failures_in) = mpsc::channel(4);
    let mut node = Node {
        core: core.clone(),
        gateway,
        gatewayworker: None,
        ports,
        bus: ground.bus.clone(),
        certificate,
        api,
        membership,
        peers,
        progress,
        failures: failures_in,
        status: status.clone(),
        facts: nodes,
        published,
        data,
        hook_stats,
        reports,
        self_check,
        tasks,
    };
    inform(&ground, &mut node, &facts, visitor);
    if let Some(site) = site {
        node.gatewayworker = Some(site.serve(&ground, &mut node, post.clone())?);
    }
    let room = node.membership.as_ref().map(Membership::room_setter);
    let watch = MemoryWatch::new(memory.clone(), node.gateway.stats(), room);
    node.tasks.part("memory", watch.run());
    let letterboxes = Letterboxes {
        gateway: node.gateway.letterbox(),
        gatewayworker: node.gatewayworker.as_ref().map(GatewayWorker::mailbox),
        bus: ground.bus.clone(),
    };
    let heard = hear(news_in, facts, inspections, (post, letterboxes), failures);
    node.tasks.part("news of links", heard);
    place::take(&ground, &mut node, left).await?;
    tracing::info!(node = %id, clients = %bound, "node.listening");
    Ok(node)
}

/// The URL that others are told. On all addresses, they reach the clients' side where they reach the mesh.
fn client_url(config: &Config, bound: SocketAddr, mesh: Option<&MeshSockets>) -> String {
    config.client_url(match mesh {
        Some(mesh) if bound.ip().is_unspecified() && config.mesh_advertise.is_none() => {
            SocketAddr::new(mesh.advertise.ip(), bound.port())
        }
        _ => bound,
    })
}

fn new_cores(Ground { config, id, .. }: &Ground) -> SharedCore {
    let mut core = Core::new(id.incarnation, settings(config), rand::random());
    if config.data_dir.is_some() && config.data_sync.is_zero() {
        core.disk().wait();
    }
    core.set_shards(config.client.threads());
    core.want_events(config.wanted_events());
    SharedCore::new(core.into())
}

/// Runs the cores. Returns how far they come, and the events that the operator's backend wants.
fn run_cores(
    ground: &Ground,
    core: SharedCore,
    (mailbox, visits): (mpsc::Receiver<Event>, Visits),
    (peers, peer_events): (Option<Peers>, mpsc::Receiver<PeerEvent>),
    shards: ShardMailboxes,
    tasks: &mut Started,
) -> (watch::Receiver<Progress>, mpsc::Receiver<EventBatch>) {
    let config = &ground.config;
    let (progress, progress_in) = watch::channel(Progress::default());
    let (backend, events) = mpsc::channel(BATCHES_MAX);
    let engine = Engine {
        core,
        mailbox,
        visits,
        peers,
        peer_events,
        shards: shards.in_order(),
        news: ground.news.clone(),
        backend: config.tells_backends().then_some(backend),
        disk: ground.disk.clone(),
        progress,
        status: ground.status.clone(),
        clock: ground.clocks.cores,
        memory: ground.memory.clone(),
        tracer: ground.tracer.clone(),
    };
    tasks.part("engine", engine.run());
    (progress_in, events)
}

/// Registers the metrics of parts that count by themselves.
fn register(
    facts: &LocalFacts,
    bus: &Bus,
    certificate: Option<&Arc<Certificate>>,
    data: Option<&Data>,
) -> anyhow::Result<(ApiMetrics, HookStats)> {
    let mut registry = facts.registry_mut()?;
    registry.register_collector(Box::new(BusMetrics(bus.clone())));
    if let Some(certificate) = certificate {
        registry.register_collector(Box::new(SecondsLeft(certificate.clone())));
    }
    if let Some(data) = data {
        registry.register_collector(Box::new(HealthMetrics(data.health.clone())));
    }
    Ok((ApiMetrics::register(&mut registry), HookStats::register(&mut registry)))
}

/// Answers calls of the API, makes those that a table has, and brings the operator's backend the events that it wants.
fn serve_backends(
    ground: &Ground,
    facts: &Arc<LocalFacts>,
    metrics: ApiMetrics,
    BackendContacts { hooks: hook_stats, reports }: BackendContacts<'_>,
    (cores, answers): (ApiCores, ShardReceiver),
    events: mpsc::Receiver<EventBatch>,
    tasks: &mut Started,
) -> anyhow::Result<Arc<ArcSwap<Api>>> {
    let Ground { config, id, core, clocks, .. } = ground;
    let hooks = Hooks::new(config, hook_stats)?;
    let recipients = recipients(config, &hooks);
    if !recipients.is_empty() {
        let (reports, core) = (reports.clone(), core.clone());
        tasks.part("events", news::tell(events, recipients, reports, core, clocks.wall));
    }
    let memory = ground.memory.clone();
    let api = Api::new(config, cores, hooks, facts.clone(), metrics, memory, clocks.wall);
    tasks.part("answers of the API", api.read_replies(answers));
    let api = Arc::new(ArcSwap::new(api));
    if let Some(settings) = outbox_settings(config)? {
        let reader = OutboxReader::new(id.clone(), &settings, facts.clone(), api.clone());
        tasks.part("outbox", outbox_table::run(settings, Arc::new(reader)));
    }
    Ok(api)
}

/// Lets people ask what happens on this node, and writes the chronicle of it.
fn inform<L: Listener>(ground: &Ground, node: &mut Node<L>, facts: &LocalFacts, visitor: Visitor) {
    let (name, memory, gateway) = (&ground.id.name, &ground.memory, node.gateway.stats());
    let snapshots = node.membership.as_ref().map(Membership::snapshots);
    let chronicle = Arc::<Chronicle>::default();
    facts.set_gateway(gateway.clone(), memory.clone(), chronicle.clone());
    let surveyor = Surveyor {
        node: name.clone(),
        visitor: visitor.clone(),
        search: node.gateway.search(),
        gateway: gateway.clone(),
        chronicle: chronicle.clone(),
        ports: node.ports.clone(),
        last: Mutex::default(),
    };
    facts.set_informant(Informant {
        node: name.clone(),
        core: ground.core.clone(),
        visitor,
        gateway: gateway.clone(),
        attendance: node.gateway.attendance(),
        neighbours: Neighbours(node.peers.clone().zip(snapshots.clone())),
        surveyor: Arc::new(surveyor),
        chronicle: chronicle.clone(),
        departure: facts.departure(),
        memory: memory.clone(),
        ports: node.ports.clone(),
        published: node.published.clone(),
    });
    let sources = chronicle::Sources {
        node: name.clone(),
        snapshots,
        status: ground.status.clone(),
        outlook: ground.outlook.clone(),
        gateway,
        memory: memory.clone(),
        wall: ground.clocks.wall,
    };
    node.tasks.part("chronicle", chronicle::write(chronicle, sources));
}

/// The routes of an API, for the gateway.
pub(super) fn routes(config: &Config, api: &Arc<Api>) -> Routes {
    let page = page_router(api.clone()).layer(map_request(name_caller));
    let admin = admin_router(api.clone()).merge(page);
    let clients = client_router(api.clone());
    let apps = Apps::new(pusher_apps(config, &Reports::default()));
    let services = apps.map(|apps| pusher::routes(apps, api.clone()));
    Routes { clients: clients.merge(services.unwrap_or_default()), admin }
}

/// Tells the API where a request comes from.
async fn name_caller(mut request: Request) -> Request {
    if let Some(ClientAddress(from)) = request.extensions().get().copied() {
        request.extensions_mut().insert(CallerAddress(from));
    }
    request
}

/// Answers the questions of other nodes, and takes their answers to ours.
async fn hear(
    mut news: mpsc::Receiver<LinkNews>,
    facts: Arc<LocalFacts>,
    inspections: Arc<Inspections>,
    (post, letterboxes): (Arc<Post>, Letterboxes),
    failures: mpsc::Sender<anyhow::Error>,
) {
    while let Some(news) = news.recv().await {
        match news {
            LinkNews::Refused(reason) => {
                if let Err(error) = fatal(reason) {
                    // If there is no room, the node has other reasons to end already.
                    let _known = failures.try_send(error);
                }
            }
            LinkNews::Frame { from, frame } => match *frame {
                PeerFrame::Inspect { number } => facts.answer(from, number, None),
                PeerFrame::Question { number, question } => {
                    facts.answer(from, number, Some(question));
                }
                PeerFrame::Inspected { number, report } => {
                    inspections.complete(from, number, report);
                }
                PeerFrame::Carry { number, client, session, commands } => {
                    post.hand_in(
                        from,
                        number,
                        PostedCommands { client, session, commands },
                        &letterboxes,
                    );
                }
                PeerFrame::Carried { number, taken } => post.answered(from, number, taken),
                PeerFrame::GatewayWorker { letter } => {
                    if let Some(mailbox) = &letterboxes.gatewayworker {
                        mailbox(from, letter);
                    }
                }
                PeerFrame::Bus { letter } => letterboxes.bus.hear(from, &letter),
                other => debug_assert!(false, "{other:?} is for the cores"),
            },
        }
    }
}

#[cfg(test)]
mod tests;
