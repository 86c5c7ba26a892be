//! Starts the components of a node in order and connects them.
use std::net::SocketAddr;
use std::sync::Arc;

use arc_swap::ArcSwap;
use tokio::sync::{Mutex, mpsc, watch};

use super::certificates::clients;
use super::cluster::{self, LocalMember, join};
use super::context::LocalNodeContext;
use super::environment::{Environment, MeshSockets, core_count};
use super::forwarder::{Forwarder, InboundHandlers};
use super::gatewayworker::GatewayWorkerSetup;
use super::handover;
use super::members::MembershipControl;
use super::outbox::{OutboxReader, outbox_settings};
use super::port_probe::PortProbe;
use super::ports::{PortDependencies, PortSockets, redis_addresses};
use super::query_handler::QueryHandler;
use super::routes::routes;
use super::self_check::SelfCheck;
use super::settings::{gateway_config, state_machine_settings, webhook_recipients};
use super::shards::{Shard, ShardMailboxes};
use super::shared::SharedHandles;
use super::task_set::TaskSet;
use super::traces;
use super::{Backends, Node, cluster_refusal_error};
use crate::node::maintenance::engine_load::EngineLoadMonitor;
use crate::node::maintenance::event_log::{self, EventLog};
use crate::node::maintenance::fault_monitor::FaultMonitor;
use crate::node::maintenance::memory_monitor::MemoryMonitor;
use crate::node::maintenance::persistence::{
    LoadedData, Persistence, PersistenceHandles, sync_policy,
};
use crate::node::maintenance::stats_collector::StatsCollector;
use crate::node::maintenance::token_keys::JwksKeys;
use orbweb_api::{Api, ApiMetrics, EngineAccess, NodeContext};
use orbweb_client::bus::Bus;
use orbweb_client::mailbox::{EngineSender, ShardReceiver, SharedStateMachine};
use orbweb_client::store::{LocalReader, Store};
use orbweb_config::{Config, HostPort};
use orbweb_delivery::event::Event;
use orbweb_delivery::state_machine::StateMachine;
use orbweb_engine::{Engine, EngineHandle, Executor, LinkNotification, Outputs, Progress};
use orbweb_gateway::socket::Listener;
use orbweb_gateway::socket::tls::Certificate;
use orbweb_gateway::{ForwardedCommands, Gateway, GatewayConfig, Listeners, Threads};
use orbweb_gatewayworker::{GatewayWorker, MemorySockets};
use orbweb_hooks::webhooks::{self, BATCHES_MAX, LocalEvents};
use orbweb_hooks::{HookStats, Hooks};
use orbweb_membership::Membership;
use orbweb_ports::{PortListener, PortSettings, Ports, RedisAddresses};
use orbweb_postgres as outbox_table;
use orbweb_protocol::backend::EventBatch;
use orbweb_protocol::ids::{Incarnation, NodeId};
use orbweb_protocol::peer::PeerFrame;
use orbweb_protocol::time::Millis;
use orbweb_redis::{RemoteRunner, publish_expired_keys};
use orbweb_runtime::faults::{Fault, Faults};
use orbweb_runtime::memory::MemoryBudget;
use orbweb_runtime::metrics::register;
use orbweb_runtime::timer::Timer;
use orbweb_storage::DataDirError;
use orbweb_storage::storage::Storage;
use orbweb_transport::{PeerEvent, Peers};

/// The maximum number of queued requests and notifications from links. Most are forwarded client commands, which the
/// node passes on immediately.
const NOTIFICATIONS_LEN: usize = 8_192;

/// How many batches of expired keys may wait for their notifications. Further ones are dropped.
const EXPIRED_BATCHES_MAX: usize = 16_384;

/// Closures to run on the state machine, for work that isn't an event.
type EngineCalls = mpsc::Receiver<Box<dyn FnOnce(&mut StateMachine, Millis) + Send>>;

/// The receiving ends of the queues in [`SharedHandles`].
struct Receivers {
    mailbox: mpsc::Receiver<Event>,
    calls: EngineCalls,
    notifications: mpsc::Receiver<LinkNotification>,
}

/// The state machine, and the queues from which the engine feeds it.
struct EngineInputs {
    state_machine: SharedStateMachine,
    mailbox: mpsc::Receiver<Event>,
    calls: EngineCalls,
    peer_events: mpsc::Receiver<PeerEvent>,
}

/// The sockets for application processes. They are bound before the node joins, because it advertises their addresses.
struct ProcessSockets {
    gatewayworker: Option<GatewayWorkerSetup>,
    ports: PortSockets,
    /// The advertised address of the Redis port.
    redis: Option<HostPort>,
}

pub(super) async fn start<L: Listener>(
    config: Config,
    environment: Environment<L>,
) -> anyhow::Result<Node<L>> {
    let mut tasks = TaskSet::new(environment.tasks.clone());
    let (shared, Receivers { mailbox, calls, notifications }) =
        create_shared(config, &environment, &mut tasks);
    let Environment { listener, admin, local_address, mesh, ports, storage, .. } = environment;
    let (data, loaded_data) = open_data_dir(&shared, storage, &mut tasks)?.unzip();

    // The engine needs all shards and the links.
    let (mut shards, clients) = ShardMailboxes::for_clients(shared.config.client.threads());
    let (api_shard, store_shard, namespace_shard) = (shards.add(), shards.add(), shards.add());
    let state_machine = new_state_machine(&shared);
    let store = start_store(&shared, &state_machine, store_shard, &mut tasks);
    let (sockets, member) = bind(
        &shared,
        mesh.as_ref(),
        ports,
        environment.gatewayworker,
        loaded_data.as_ref(),
        &mut shards,
    )?;
    let (joined, peer_events) = join(&shared, member, mesh, &mut tasks)?;
    let (peers, membership) = joined.unzip();
    let inputs = EngineInputs { state_machine, mailbox, calls, peer_events };
    let (progress, events) = spawn_engine(&shared, inputs, &store, &peers, shards, &mut tasks)?;

    // The frontends need the engine, and the node context for their metrics.
    let certificate = listener.certificate();
    let context = create_context(&shared, &peers, &membership, &data, &certificate)?;
    watch_certificate(&shared, &certificate, &mut tasks);
    let backends = serve_backends(&shared, &context, &store, api_shard, events, &mut tasks)?;
    super::bus::share_namespace(&shared, backends.api.clone(), namespace_shard, &mut tasks);
    let forwarder = Arc::new(Forwarder::new(&shared, peers.clone()));
    let jwks = start_jwks(&shared, context.clone());
    let listeners = Listeners { clients: listener, admin };
    let gateway = start_gateway(&shared, listeners, &backends, &jwks, &forwarder, clients)?;
    let redis = redis_addresses(sockets.redis, membership.as_ref());
    let ports = serve_ports(&shared, sockets.ports, redis, &context, store.clone(), &mut tasks)?;

    let (fatal_errors, fatal_errors_rx) = mpsc::channel(4);
    let mut node = Node {
        engine: shared.engine.clone(),
        gateway,
        gatewayworker: None,
        ports,
        bus: shared.bus.clone(),
        store,
        cluster_state: shared.cluster_state.clone(),
        certificate,
        backends,
        membership,
        peers,
        progress,
        fatal_errors: fatal_errors_rx,
        status: shared.status.clone(),
        context: context.clone(),
        jwks,
        data,
        self_check: context.self_check(),
        tasks,
    };
    start_diagnostics(&shared, &mut node, &context);
    if let Some(setup) = sockets.gatewayworker {
        node.gatewayworker = Some(setup.serve(&shared, &mut node, forwarder.clone())?);
    }
    start_memory_monitor(&shared, &mut node);
    start_fault_monitor(&shared, &mut node);
    serve_peers(&mut node, notifications, context, forwarder, fatal_errors);
    cluster::start_serving(&shared, &mut node, loaded_data).await?;
    tracing::info!(node = %shared.id, clients = %local_address, "node.listening");
    Ok(node)
}

/// Chooses the node's incarnation, and creates what its components share.
fn create_shared<L>(
    config: Config,
    environment: &Environment<L>,
    tasks: &mut TaskSet,
) -> (SharedHandles, Receivers) {
    let &Environment { local_address, ref mesh, client_files_max, clocks, threads, .. } =
        environment;
    let (engine, mailbox) = EngineSender::channel();
    let (engine_handle, calls) = EngineHandle::new();
    let (notifications, notifications_rx) = mpsc::channel(NOTIFICATIONS_LEN);
    let id = NodeId { name: config.name.clone(), incarnation: Incarnation(rand::random()) };
    let faults = Faults::default();
    let (tracer, exporter) = traces::start(&config, &id, clocks.wall, faults.clone());
    if let Some(exporter) = exporter {
        tasks.spawn_critical("traces", exporter);
    }
    let memory = MemoryBudget::for_process(config.memory_max.map(|size| size.0));
    let shared = SharedHandles {
        id,
        client_url: client_url(&config, local_address, mesh.as_ref()),
        clocks,
        timer: Timer::default(),
        threads,
        client_files_max,
        bus: match mesh {
            Some(_) => Bus::clustered(memory.clone()),
            None => Bus::standalone(memory.clone()),
        },
        memory,
        engine,
        engine_handle,
        notifications,
        gatewayworker_stats: Arc::default(),
        local_redis: Default::default(),
        engine_busy_time: Arc::default(),
        status: Arc::default(),
        cluster_state: Arc::default(),
        conditions: Arc::default(),
        cluster_clock: Arc::default(),
        disk_wakeup: Arc::default(),
        faults,
        backup: Default::default(),
        tracer,
        config,
    };
    (shared, Receivers { mailbox, calls, notifications: notifications_rx })
}

/// Returns the advertised client URL. If the listener is bound to all addresses, the URL uses the advertised mesh IP.
fn client_url(config: &Config, local_address: SocketAddr, mesh: Option<&MeshSockets>) -> String {
    config.client_url(match mesh {
        Some(mesh) if local_address.ip().is_unspecified() && config.mesh_advertise.is_none() => {
            SocketAddr::new(mesh.advertise.ip(), local_address.port())
        }
        _ => local_address,
    })
}

/// Loads the data of the previous run. Returns `None` if the node has no data directory.
fn open_data_dir(
    shared: &SharedHandles,
    storage: Arc<dyn Storage>,
    tasks: &mut TaskSet,
) -> anyhow::Result<Option<(Arc<Persistence>, LoadedData)>> {
    let handles = PersistenceHandles {
        engine_sender: shared.engine.clone(),
        engine: shared.engine_handle.clone(),
        flush_requested: shared.disk_wakeup.clone(),
        cluster_clock: shared.cluster_clock.clone(),
        wall_clock: shared.clocks.wall,
        timer: shared.timer,
    };
    let opened = Persistence::open(&shared.config, storage, handles).map_err(with_remedy)?;

    if opened.as_ref().is_some_and(|(_, loaded_data)| loaded_data.has_lost_records) {
        // Nodes of 0.7 report this fault only with this subject.
        shared.faults.update_for(
            Fault::DataDamaged,
            "true",
            Some("the node has started without some records"),
        );
    }
    if let Some(data_dir) = &shared.config.data_dir {
        tasks.spawn_background("backup record", shared.backup.persist(data_dir));
    }
    Ok(opened.map(|(persistence, loaded_data)| (Arc::new(persistence), loaded_data)))
}

/// Adds what the operator can do about a data directory that the node can't use.
pub(crate) fn with_remedy(error: DataDirError) -> anyhow::Error {
    match error.remedy() {
        Some(remedy) => anyhow::Error::new(error).context(remedy),
        None => error.into(),
    }
}

fn new_state_machine(SharedHandles { config, id, .. }: &SharedHandles) -> SharedStateMachine {
    let mut state_machine =
        StateMachine::new(id.incarnation, state_machine_settings(config), rand::random());
    state_machine.disk().set_sync_policy(sync_policy(config));
    if config.has_durable_votes() {
        state_machine.disk().require_synced_votes();
    }
    state_machine.set_shards(config.client.threads());
    state_machine.set_value_settings(config.values.to_settings());
    state_machine.set_webhook_filter(config.webhook_event_filter());
    SharedStateMachine::new(state_machine)
}

fn start_store(
    shared: &SharedHandles,
    state_machine: &SharedStateMachine,
    shard: Shard,
    tasks: &mut TaskSet,
) -> Store {
    let SharedHandles { config, engine, conditions, clocks, .. } = shared;
    let reader = LocalReader { state_machine: state_machine.clone(), clock: clocks.monotonic };
    let store = Store::new(
        engine.clone(),
        Some(reader),
        conditions.clone(),
        shard.id,
        config.slots,
        config.values.layout(),
    );
    tasks.spawn_critical("store replies", store.clone().read_replies(shard.mailbox));
    store
}

/// Binds the sockets for application processes. Also returns what the node advertises when it joins.
fn bind(
    shared: &SharedHandles,
    mesh: Option<&MeshSockets>,
    ports: Vec<PortListener>,
    in_memory: Option<MemorySockets>,
    loaded_data: Option<&LoadedData>,
    shards: &mut ShardMailboxes,
) -> anyhow::Result<(ProcessSockets, LocalMember)> {
    let advertised = mesh.map(|mesh| mesh.advertise);
    let (gatewayworker, direct_links) =
        GatewayWorkerSetup::bind(shared, advertised, in_memory, shards)?.unzip();
    let ports = PortSockets::bind(&shared.config, ports)?;
    let redis = ports.redis_address(&shared.config, advertised.map(|address| address.ip()));
    let member = LocalMember {
        gatewayworker: gatewayworker.as_ref().map(GatewayWorkerSetup::address),
        direct_links,
        redis: redis.as_ref().map(ToString::to_string),
        is_recovering: loaded_data.is_some_and(|loaded_data| loaded_data.on_disk.has_state()),
        stored: loaded_data.map(LoadedData::stored_members),
    };
    Ok((ProcessSockets { gatewayworker, ports, redis }, member))
}

/// Spawns the engine, and the tasks that work for it. Returns receivers for its progress and for the webhook events.
fn spawn_engine(
    shared: &SharedHandles,
    EngineInputs { state_machine, mailbox, calls, peer_events }: EngineInputs,
    store: &Store,
    peers: &Option<Peers>,
    shards: ShardMailboxes,
    tasks: &mut TaskSet,
) -> std::io::Result<(watch::Receiver<Progress>, mpsc::Receiver<EventBatch>)> {
    let config = &shared.config;
    let (progress, progress_rx) = watch::channel(Progress::default());
    let (webhook_sender, events) = mpsc::channel(BATCHES_MAX);
    let (scripts, script_jobs) = mpsc::channel(2 * usize::from(config.slots));
    let runner =
        RemoteRunner::new(store.clone(), shared.bus.clone(), shared.clocks.wall, &shared.memory);
    tasks.spawn_critical("scripts", runner.run(script_jobs));
    let (expired_keys, expired) = mpsc::channel(EXPIRED_BATCHES_MAX);
    tasks.spawn_critical("expired keys", publish_expired_keys(expired, shared.bus.clone()));
    let outputs = Outputs {
        scripts,
        expired_keys,
        peers: peers.clone(),
        shards: shards.into_senders(),
        notifications: shared.notifications.clone(),
        webhooks: config.has_webhooks().then_some(webhook_sender),
        disk_writer: shared.disk_wakeup.clone(),
        progress,
    };
    let executor = match shared.threads {
        Threads::Dedicated => Executor::with_thread(outputs)?,
        Threads::Shared | Threads::FirstShared => Executor::inline(outputs),
    };
    let engine = Engine {
        state_machine,
        mailbox,
        overload: shared.engine.overload().clone(),
        calls,
        executor,
        peer_events,
        status: shared.status.clone(),
        busy_time: shared.engine_busy_time.clone(),
        clock: shared.clocks.monotonic,
        timer: shared.timer,
        memory: shared.memory.clone(),
        tracer: shared.tracer.clone(),
    };
    tasks.spawn_critical("engine", engine.run());
    let (busy_time, threads) = (shared.engine_busy_time.clone(), shared.threads);
    let monitor = EngineLoadMonitor {
        busy_time,
        threads,
        cores: core_count(),
        faults: shared.faults.clone(),
    };
    tasks.spawn_critical("engine load", monitor.run());
    Ok((progress_rx, events))
}

/// Creates the node context, and registers the metrics of the components that it has no handle to.
fn create_context(
    shared: &SharedHandles,
    peers: &Option<Peers>,
    membership: &Option<Membership>,
    data: &Option<Arc<Persistence>>,
    certificate: &Option<Arc<Certificate>>,
) -> anyhow::Result<Arc<LocalNodeContext>> {
    let self_check = SelfCheck::new(shared, certificate.clone());
    let mesh = peers.clone().zip(membership.as_ref().map(Membership::snapshots));
    let disk = data.as_ref().map(|data| data.health.clone());
    let context = LocalNodeContext::new(shared, mesh, disk, Arc::new(self_check));
    {
        let mut registry = context.registry_mut()?;
        register(&mut registry, shared.bus.clone());
        register(&mut registry, shared.conditions.stats.clone());
        register(&mut registry, shared.engine_busy_time.clone());
        register(&mut registry, shared.gatewayworker_stats.clone());
        register(&mut registry, certificate.clone());
    }
    Ok(Arc::new(context))
}

/// Reloads the certificate of the client listener when its files change.
fn watch_certificate(
    shared: &SharedHandles,
    certificate: &Option<Arc<Certificate>>,
    tasks: &mut TaskSet,
) {
    if let Some(certificate) = certificate {
        let watcher = clients::watch_files(
            shared.config.client.tls.clone(),
            certificate.clone(),
            shared.faults.clone(),
        );
        tasks.spawn_critical("client certificate", watcher);
    }
}

/// Starts the server API, the outbox reader and the webhook dispatch.
fn serve_backends(
    shared: &SharedHandles,
    node_context: &Arc<LocalNodeContext>,
    store: &Store,
    shard: Shard,
    events: mpsc::Receiver<EventBatch>,
    tasks: &mut TaskSet,
) -> anyhow::Result<Backends> {
    let SharedHandles { config, id, engine, clocks, .. } = shared;
    let metrics = ApiMetrics::register(&mut *node_context.registry_mut()?);
    let hook_stats =
        HookStats::register(&mut *node_context.registry_mut()?).with_faults(shared.faults.clone());
    let hooks = Hooks::new(config, &hook_stats)?;
    let local_events = LocalEvents::default();
    let endpoints = watch::Sender::new(webhook_recipients(config, &hooks));
    if config.has_webhooks() {
        let (local_events, engine) = (local_events.clone(), engine.clone());
        tasks.spawn_critical(
            "events",
            webhooks::dispatch(events, endpoints.subscribe(), local_events, engine, clocks.wall),
        );
    }
    let memory = shared.memory.clone();
    let access = EngineAccess { engine: engine.clone(), shard: shard.id, store: store.clone() };
    let api = Api::new(config, access, hooks, node_context.clone(), metrics, memory, clocks.wall);
    tasks.spawn_critical("API replies", api.read_replies(shard.mailbox));
    let api = Arc::new(ArcSwap::new(api));
    if let Some(settings) = outbox_settings(config)? {
        let reader = OutboxReader::new(id.clone(), &settings, node_context.clone(), api.clone());
        tasks.spawn_critical(
            "outbox",
            outbox_table::run(settings, Arc::new(reader), shared.faults.clone()),
        );
    }
    Ok(Backends { api, hook_stats, local_events, webhook_endpoints: endpoints })
}

/// Starts to fetch the keys of `token.jwks_url`, if that is set.
fn start_jwks(shared: &SharedHandles, context: Arc<dyn NodeContext>) -> Arc<JwksKeys> {
    let jwks = Arc::new(JwksKeys::default());
    jwks.set_peers(&context);
    jwks.set(jwks.prepare(&shared.config));
    jwks
}

fn start_gateway<L: Listener>(
    shared: &SharedHandles,
    listeners: Listeners<L>,
    backends: &Backends,
    jwks: &JwksKeys,
    forwarder: &Arc<Forwarder>,
    mailboxes: Vec<ShardReceiver>,
) -> anyhow::Result<Gateway<L>> {
    let SharedHandles { config, id, clocks, client_files_max, memory, tracer, .. } = shared;
    let base_config =
        gateway_config(config, id, *clocks, *client_files_max, jwks.keys(), backends.handles())?;
    let (memory, tracer, timer) = (memory.clone(), tracer.clone(), shared.timer);
    Ok(Gateway::start(
        GatewayConfig { memory, tracer, timer, ..base_config },
        listeners,
        routes(config, config, &backends.api.load_full()),
        shared.engine.clone(),
        forwarder.clone(),
        mailboxes,
        shared.threads,
    )?)
}

/// Serves the Redis and Workerman ports.
fn serve_ports(
    shared: &SharedHandles,
    sockets: PortSockets,
    redis: RedisAddresses,
    node_context: &Arc<LocalNodeContext>,
    store: Store,
    tasks: &mut TaskSet,
) -> anyhow::Result<Ports> {
    let SharedHandles { config, memory, .. } = shared;
    let dependencies = PortDependencies {
        config,
        ports: Ports::new(PortSettings::from_config(config), memory.clone(), handover::current()),
        node_context: node_context.clone(),
        cluster_state: shared.cluster_state.clone(),
        memory: memory.clone(),
        faults: shared.faults.clone(),
        store,
        bus: shared.bus.clone(),
        wall: shared.clocks.wall,
        redis,
        local_redis: shared.local_redis.clone(),
    };
    sockets.serve(&dependencies, &mut *node_context.registry_mut()?, tasks);
    Ok(dependencies.ports)
}

/// Starts the query handler and the event log, with which operators inspect this node.
fn start_diagnostics<L: Listener>(
    shared: &SharedHandles,
    node: &mut Node<L>,
    node_context: &LocalNodeContext,
) {
    let (name, memory, gateway) = (&shared.id.name, &shared.memory, node.gateway.stats());
    let snapshots = node.membership.as_ref().map(Membership::snapshots);
    let event_log = Arc::<EventLog>::default();
    node_context.set_gateway(gateway.clone(), memory.clone());
    let stats_collector = StatsCollector {
        node: name.clone(),
        engine: shared.engine_handle.clone(),
        search: node.gateway.slow_consumer_search(),
        gateway: gateway.clone(),
        event_log: event_log.clone(),
        ports: node.ports.clone(),
        cache: Mutex::default(),
    };
    node_context.set_query_handler(QueryHandler {
        node: name.clone(),
        engine: shared.engine.clone(),
        engine_handle: shared.engine_handle.clone(),
        gateway_stats: gateway.clone(),
        list_subscribers: node.gateway.subscriber_lister(),
        port_probe: PortProbe(node.peers.clone().zip(snapshots.clone())),
        stats_collector: Arc::new(stats_collector),
        event_log: event_log.clone(),
        drain_state: node_context.drain_state(),
        memory: memory.clone(),
        ports: node.ports.clone(),
        redis: shared.local_redis.clone(),
        jwks: node.jwks.clone(),
        faults: shared.faults.clone(),
        backup: shared.backup.clone(),
        wall_clock: shared.clocks.wall,
        membership: node.membership.as_ref().map(|it| MembershipControl {
            snapshots: it.snapshots(),
            commands: it.commands(),
            seed_settings: it.seed_settings(),
        }),
    });
    let sources = event_log::Sources {
        node: name.clone(),
        snapshots,
        status: shared.status.clone(),
        cluster_state: shared.cluster_state.clone(),
        gateway,
        gatewayworker: shared.gatewayworker_stats.clone(),
        memory: memory.clone(),
        wall_clock: shared.clocks.wall,
    };
    node.tasks.spawn_critical("event log", event_log::run(event_log, sources, shared.timer));
}

fn start_memory_monitor<L: Listener>(shared: &SharedHandles, node: &mut Node<L>) {
    let headroom_sender = node.membership.as_ref().map(Membership::headroom_sender);
    let monitor = MemoryMonitor::new(shared.memory.clone(), node.gateway.stats(), headroom_sender);
    node.tasks.spawn_critical("memory", monitor.run(shared.timer));
}

fn start_fault_monitor<L: Listener>(shared: &SharedHandles, node: &mut Node<L>) {
    let monitor = FaultMonitor {
        faults: shared.faults.clone(),
        memory: shared.memory.clone(),
        status: shared.status.clone(),
        gateway: node.gateway.stats(),
        ports: node.ports.clone(),
        store: node.store.clone(),
        conditions: shared.conditions.clone(),
        jwks: node.jwks.clone(),
    };
    node.tasks.spawn_critical("faults", monitor.run(shared.timer));
}

/// Starts to handle the link traffic that isn't for the state machines.
fn serve_peers<L: Listener>(
    node: &mut Node<L>,
    notifications: mpsc::Receiver<LinkNotification>,
    node_context: Arc<LocalNodeContext>,
    forwarder: Arc<Forwarder>,
    fatal_errors: mpsc::Sender<anyhow::Error>,
) {
    let handlers = InboundHandlers {
        gateway: node.gateway.command_sink(),
        gatewayworker: node.gatewayworker.as_ref().map(GatewayWorker::envelope_handler),
        bus: node.bus.clone(),
    };
    let task =
        handle_link_notifications(notifications, node_context, forwarder, handlers, fatal_errors);
    node.tasks.spawn_critical("link notifications", task);
}

/// Handles the requests of other nodes, and their responses to this node's requests.
async fn handle_link_notifications(
    mut notifications: mpsc::Receiver<LinkNotification>,
    node_context: Arc<LocalNodeContext>,
    forwarder: Arc<Forwarder>,
    handlers: InboundHandlers,
    fatal_errors: mpsc::Sender<anyhow::Error>,
) {
    while let Some(notification) = notifications.recv().await {
        match notification {
            LinkNotification::Refused(reason) => {
                if let Err(error) = cluster_refusal_error(reason) {
                    // If the queue is full, the node already has other fatal errors.
                    let _already_failing = fatal_errors.try_send(error);
                }
            }
            LinkNotification::Frame { from, frame } => match *frame {
                PeerFrame::Inspect { number } => node_context.handle_query(from, number, None),
                PeerFrame::AdminQuery { number, query } => {
                    node_context.handle_query(from, number, Some(query));
                }
                PeerFrame::Inspected { number, report } => {
                    node_context.handle_response(from, number, report);
                }
                PeerFrame::ForwardCommands { number, client, session, commands } => {
                    forwarder.handle_forwarded(
                        from,
                        number,
                        ForwardedCommands { client, session, commands },
                        &handlers,
                    );
                }
                PeerFrame::CommandsForwarded { number, accepted } => {
                    forwarder.handle_ack(from, number, accepted)
                }
                PeerFrame::GatewayWorker { packet: payload } => {
                    if let Some(mailbox) = &handlers.gatewayworker {
                        mailbox(from, payload);
                    }
                }
                PeerFrame::Bus { packet: payload } => handlers.bus.handle_packet(from, &payload),
                other => debug_assert!(false, "{other:?} is for the state machines"),
            },
        }
    }
}

#[cfg(test)]
mod tests;
