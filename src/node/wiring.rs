//! Starts the components of a node in order and connects them.
use std::net::SocketAddr;
use std::sync::Arc;

use arc_swap::ArcSwap;
use tokio::sync::{Mutex, mpsc, watch};

use super::certificates::clients;
use super::cluster::{self, LocalMember, join};
use super::context::LocalNodeContext;
use super::environment::{Environment, MeshSockets};
use super::forwarder::{Forwarder, InboundHandlers};
use super::gatewayworker::GatewayWorkerSetup;
use super::outbox::{OutboxReader, outbox_settings};
use super::port_probe::PortProbe;
use super::ports::{PortDependencies, PortSockets, redis_addresses};
use super::query_handler::QueryHandler;
use super::routes::routes;
use super::self_check::SelfCheck;
use super::settings::{BackendHandles, gateway_config, state_machine_settings, webhook_recipients};
use super::shards::ShardMailboxes;
use super::shared::SharedHandles;
use super::task_set::TaskSet;
use super::traces;
use super::{Node, cluster_refusal_error};
use crate::node::maintenance::event_log::{self, EventLog};
use crate::node::maintenance::memory_monitor::MemoryMonitor;
use crate::node::maintenance::persistence::Persistence;
use crate::node::maintenance::stats_collector::StatsCollector;
use crate::node::maintenance::token_keys::JwksKeys;
use orbweb_api::{Api, ApiMetrics, EngineAccess, NodeContext};
use orbweb_client::bus::Bus;
use orbweb_client::mailbox::{EngineSender, ShardReceiver, SharedStateMachine};
use orbweb_client::store::{LocalReader, Store};
use orbweb_config::Config;
use orbweb_delivery::event::Event;
use orbweb_delivery::state_machine::StateMachine;
use orbweb_engine::{Engine, EngineHandle, Executor, LinkNotification, Outputs, Progress};
use orbweb_gateway::socket::Listener;
use orbweb_gateway::socket::tls::Certificate;
use orbweb_gateway::{ForwardedCommands, Gateway, GatewayConfig, Threads};
use orbweb_gatewayworker::GatewayWorker;
use orbweb_hooks::webhooks::{self, BATCHES_MAX, LocalEvents, WebhookEndpoint};
use orbweb_hooks::{HookStats, Hooks};
use orbweb_membership::Membership;
use orbweb_ports::{PortSettings, Ports};
use orbweb_postgres as outbox_table;
use orbweb_protocol::backend::EventBatch;
use orbweb_protocol::ids::{Incarnation, NodeId};
use orbweb_protocol::peer::PeerFrame;
use orbweb_protocol::time::Millis;
use orbweb_redis::{RemoteRunner, publish_expired_keys};
use orbweb_runtime::memory::MemoryBudget;
use orbweb_runtime::metrics::register;
use orbweb_transport::{PeerEvent, Peers};

/// The maximum number of queued requests and notifications from links. Most are forwarded client commands, which the
/// node passes on immediately.
const NOTIFICATIONS_LEN: usize = 8_192;

/// How many batches of expired keys may wait for their notifications. Further ones are dropped.
const EXPIRED_BATCHES_MAX: usize = 16_384;

/// Closures to run on the state machine, for work that isn't an event.
type EngineCalls = mpsc::Receiver<Box<dyn FnOnce(&mut StateMachine, Millis) + Send>>;

pub(super) async fn start<L: Listener>(
    config: Config,
    environment: Environment<L>,
) -> anyhow::Result<Node<L>> {
    let Environment {
        listener,
        admin,
        local_address,
        mesh,
        client_files_max,
        clocks,
        threads,
        tasks,
        storage,
    } = environment;
    let mut tasks = TaskSet::new(tasks);
    let (engine, mailbox) = EngineSender::channel();
    let (notifications, notifications_rx) = mpsc::channel(NOTIFICATIONS_LEN);
    let id = NodeId { name: config.name.clone(), incarnation: Incarnation(rand::random()) };
    let (tracer, exporter) = traces::start(&config, &id, clocks.wall);
    if let Some(exporter) = exporter {
        tasks.spawn_critical("traces", exporter);
    }
    let memory = MemoryBudget::for_process(config.memory_max.map(|size| size.0));
    let shared = SharedHandles {
        id,
        client_url: client_url(&config, local_address, mesh.as_ref()),
        clocks,
        bus: if mesh.is_some() {
            Bus::clustered(memory.clone())
        } else {
            Bus::standalone(memory.clone())
        },
        memory,
        engine,
        notifications,
        engine_busy_time: Arc::default(),
        status: Arc::default(),
        cluster_state: Arc::default(),
        conditions: Arc::default(),
        cluster_clock: Arc::default(),
        stable_membership: Arc::default(),
        disk_wakeup: Arc::default(),
        tracer,
        config,
    };
    let SharedHandles {
        config,
        id,
        memory,
        engine,
        status,
        cluster_state,
        cluster_clock,
        stable_membership,
        ..
    } = &shared;
    let (engine_handle, calls) = EngineHandle::new();
    let (engine_access, cluster_handles) = (
        (engine.clone(), engine_handle.clone()),
        (cluster_clock.clone(), stable_membership.clone()),
    );
    let (persistence, loaded_data) = Persistence::open(
        (config, storage),
        engine_access,
        shared.disk_wakeup.clone(),
        cluster_handles,
    )?
    .unzip();
    let persistence = persistence.map(Arc::new);

    let (mut shards, client_mailboxes) = ShardMailboxes::for_clients(config.client.threads());
    let (api_shard, api_replies) = shards.add();
    let (store_shard, store_replies) = shards.add();
    let state_machine = new_state_machine(&shared);
    let local_reader =
        LocalReader { state_machine: state_machine.clone(), clock: clocks.monotonic };
    let store = Store::new(
        engine.clone(),
        Some(local_reader),
        shared.conditions.clone(),
        store_shard,
        config.slots,
        config.values.key_groups(),
    );
    tasks.spawn_critical("store replies", store.clone().read_replies(store_replies));
    let shared_namespace_shard = shards.add();
    let gatewayworker_setup =
        GatewayWorkerSetup::bind(&shared, mesh.as_ref().map(|mesh| mesh.advertise), &mut shards)?;
    let (gatewayworker_setup, direct_links) = gatewayworker_setup.unzip();
    let port_sockets = PortSockets::bind(config)?;
    let redis = port_sockets.redis_address(config, mesh.as_ref().map(|it| it.advertise.ip()));
    let local_member = LocalMember {
        gatewayworker: gatewayworker_setup.as_ref().map(GatewayWorkerSetup::address),
        direct_links,
        redis: redis.as_ref().map(ToString::to_string),
        is_recovering: loaded_data
            .as_ref()
            .is_some_and(|loaded_data| !loaded_data.on_disk.is_empty()),
    };
    let (joined, peer_events) = join(&shared, local_member, mesh, &mut tasks)?;
    let (peers, membership) = joined.unzip();

    let links = (peers.clone(), peer_events);
    let (progress, events) = spawn_engine(
        &shared,
        (state_machine, &store),
        (mailbox, calls),
        links,
        (shards, threads),
        &mut tasks,
    )?;

    let certificate = listener.certificate();
    let self_check = SelfCheck::new(config, client_files_max, certificate.clone(), clocks.wall);
    let self_check = Arc::new(self_check);
    let snapshots = membership.as_ref().map(Membership::snapshots);
    let mesh_handles = peers.clone().zip(snapshots);
    let health = persistence.as_ref().map(|persistence| persistence.health.clone());
    let node_context = LocalNodeContext::new(&shared, mesh_handles, health, self_check.clone());
    let node_context = Arc::new(node_context);
    let (metrics, hook_stats) = register_metrics(&node_context, &shared, certificate.clone())?;
    if let Some(certificate) = &certificate {
        let certificate_watcher =
            clients::watch_files(config.client.tls.clone(), certificate.clone());
        tasks.spawn_critical("client certificate", certificate_watcher);
    }

    let api_access = (
        EngineAccess { engine: engine.clone(), shard: api_shard, store: store.clone() },
        api_replies,
    );
    let local_events = LocalEvents::default();
    let webhook_endpoints = watch::Sender::default();
    let backend_handles = BackendHandles { hooks: &hook_stats, local_events: &local_events };
    let api = serve_backends(
        &shared,
        &node_context,
        metrics,
        backend_handles,
        api_access,
        (events, &webhook_endpoints),
        &mut tasks,
    )?;
    super::bus::share_namespace(&shared, api.clone(), shared_namespace_shard, &mut tasks);

    let forwarder = Arc::new(Forwarder::new(id.incarnation, peers.clone(), cluster_state.clone()));
    let dyn_context: Arc<dyn NodeContext> = node_context.clone();
    let jwks = Arc::new(JwksKeys::default());
    jwks.set_peers(&dyn_context);
    jwks.set(jwks.prepare(config));
    let keys = jwks.keys();
    let base_config = gateway_config(config, id, clocks, client_files_max, keys, backend_handles)?;
    let gateway = Gateway::start(
        GatewayConfig { memory: memory.clone(), tracer: shared.tracer.clone(), ..base_config },
        (listener, admin),
        routes(config, &api.load_full()),
        (engine.clone(), forwarder.clone()),
        client_mailboxes,
        threads,
    )?;
    let ports = Ports::new(PortSettings::from_config(config), memory.clone());
    let port_deps = PortDependencies {
        config,
        ports: ports.clone(),
        node_context: dyn_context.clone(),
        memory: memory.clone(),
        store,
        bus: shared.bus.clone(),
        wall: clocks.wall,
        redis: redis_addresses(redis, membership.as_ref()),
    };
    port_sockets.serve(&port_deps, &mut *node_context.registry_mut()?, &mut tasks);
    let (fatal_errors, fatal_errors_rx) = mpsc::channel(4);
    let mut node = Node {
        engine: engine.clone(),
        gateway,
        gatewayworker: None,
        ports,
        bus: shared.bus.clone(),
        certificate,
        api,
        membership,
        peers,
        progress,
        fatal_errors: fatal_errors_rx,
        status: status.clone(),
        context: dyn_context,
        jwks,
        data: persistence,
        hook_stats,
        local_events,
        webhook_endpoints,
        self_check,
        tasks,
    };
    start_diagnostics(&shared, &mut node, &node_context, engine_handle);
    if let Some(gatewayworker_setup) = gatewayworker_setup {
        node.gatewayworker =
            Some(gatewayworker_setup.serve(&shared, &mut node, forwarder.clone())?);
    }
    let headroom_sender = node.membership.as_ref().map(Membership::headroom_sender);
    let memory_monitor = MemoryMonitor::new(memory.clone(), node.gateway.stats(), headroom_sender);
    node.tasks.spawn_critical("memory", memory_monitor.run());
    let handlers = InboundHandlers {
        gateway: node.gateway.command_sink(),
        gatewayworker: node.gatewayworker.as_ref().map(GatewayWorker::envelope_handler),
        bus: shared.bus.clone(),
    };
    let handler_task = handle_link_notifications(
        notifications_rx,
        node_context,
        (forwarder, handlers),
        fatal_errors,
    );
    node.tasks.spawn_critical("link notifications", handler_task);
    cluster::start_serving(&shared, &mut node, loaded_data).await?;
    tracing::info!(node = %id, clients = %local_address, "node.listening");
    Ok(node)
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

fn new_state_machine(SharedHandles { config, id, .. }: &SharedHandles) -> SharedStateMachine {
    let mut state_machine =
        StateMachine::new(id.incarnation, state_machine_settings(config), rand::random());
    if config.data_dir.is_some() && config.data_sync.is_zero() {
        state_machine.disk().require_sync();
    }
    state_machine.set_shards(config.client.threads());
    state_machine.set_value_settings(config.values.to_settings());
    state_machine.set_webhook_filter(config.webhook_event_filter());
    SharedStateMachine::new(state_machine)
}

/// Spawns the engine, and the tasks that work for it. Returns receivers for its progress and for the webhook events.
fn spawn_engine(
    shared: &SharedHandles,
    (state_machine, store): (SharedStateMachine, &Store),
    (mailbox, calls): (mpsc::Receiver<Event>, EngineCalls),
    (peers, peer_events): (Option<Peers>, mpsc::Receiver<PeerEvent>),
    (shards, threads): (ShardMailboxes, Threads),
    tasks: &mut TaskSet,
) -> std::io::Result<(watch::Receiver<Progress>, mpsc::Receiver<EventBatch>)> {
    let config = &shared.config;
    let (progress, progress_rx) = watch::channel(Progress::default());
    let (webhook_sender, events) = mpsc::channel(BATCHES_MAX);
    let (scripts, script_jobs) = mpsc::channel(2 * usize::from(config.slots));
    let runner = RemoteRunner::new(store.clone(), shared.bus.clone(), shared.clocks.wall);
    tasks.spawn_critical("scripts", runner.run(script_jobs));
    let (expired_keys, expired) = mpsc::channel(EXPIRED_BATCHES_MAX);
    tasks.spawn_critical("expired keys", publish_expired_keys(expired, shared.bus.clone()));
    let outputs = Outputs {
        scripts,
        expired_keys,
        peers,
        shards: shards.into_senders(),
        notifications: shared.notifications.clone(),
        webhooks: config.has_webhooks().then_some(webhook_sender),
        disk_writer: shared.disk_wakeup.clone(),
        progress,
    };
    let executor = match threads {
        Threads::Dedicated => Executor::with_thread(outputs)?,
        Threads::Shared | Threads::FirstShared => Executor::inline(outputs),
    };
    let engine = Engine {
        state_machine,
        mailbox,
        calls,
        executor,
        peer_events,
        status: shared.status.clone(),
        busy_time: shared.engine_busy_time.clone(),
        clock: shared.clocks.monotonic,
        memory: shared.memory.clone(),
        tracer: shared.tracer.clone(),
    };
    tasks.spawn_critical("engine", engine.run());
    Ok((progress_rx, events))
}

/// Registers the metrics of the components that the node context has no handle to.
fn register_metrics(
    node_context: &LocalNodeContext,
    shared: &SharedHandles,
    certificate: Option<Arc<Certificate>>,
) -> anyhow::Result<(ApiMetrics, HookStats)> {
    let mut registry = node_context.registry_mut()?;
    register(&mut registry, shared.bus.clone());
    register(&mut registry, shared.engine_busy_time.clone());
    register(&mut registry, certificate);
    Ok((ApiMetrics::register(&mut registry), HookStats::register(&mut registry)))
}

/// Starts the server API, the outbox reader and the webhook dispatch.
fn serve_backends(
    shared: &SharedHandles,
    node_context: &Arc<LocalNodeContext>,
    metrics: ApiMetrics,
    BackendHandles { hooks: hook_stats, local_events }: BackendHandles<'_>,
    (api_handles, api_replies): (EngineAccess, ShardReceiver),
    (events, endpoints): (mpsc::Receiver<EventBatch>, &watch::Sender<Vec<WebhookEndpoint>>),
    tasks: &mut TaskSet,
) -> anyhow::Result<Arc<ArcSwap<Api>>> {
    let SharedHandles { config, id, engine, clocks, .. } = shared;
    let hooks = Hooks::new(config, hook_stats)?;
    endpoints.send_replace(webhook_recipients(config, &hooks));
    if config.has_webhooks() {
        let (local_events, engine) = (local_events.clone(), engine.clone());
        tasks.spawn_critical(
            "events",
            webhooks::dispatch(events, endpoints.subscribe(), local_events, engine, clocks.wall),
        );
    }
    let memory = shared.memory.clone();
    let api =
        Api::new(config, api_handles, hooks, node_context.clone(), metrics, memory, clocks.wall);
    tasks.spawn_critical("API replies", api.read_replies(api_replies));
    let api = Arc::new(ArcSwap::new(api));
    if let Some(settings) = outbox_settings(config)? {
        let reader = OutboxReader::new(id.clone(), &settings, node_context.clone(), api.clone());
        tasks.spawn_critical("outbox", outbox_table::run(settings, Arc::new(reader)));
    }
    Ok(api)
}

/// Starts the query handler and the event log, with which operators inspect this node.
fn start_diagnostics<L: Listener>(
    shared: &SharedHandles,
    node: &mut Node<L>,
    node_context: &LocalNodeContext,
    engine_handle: EngineHandle,
) {
    let (name, memory, gateway) = (&shared.id.name, &shared.memory, node.gateway.stats());
    let snapshots = node.membership.as_ref().map(Membership::snapshots);
    let event_log = Arc::<EventLog>::default();
    node_context.set_gateway(gateway.clone(), memory.clone(), event_log.clone());
    let stats_collector = StatsCollector {
        node: name.clone(),
        engine: engine_handle.clone(),
        search: node.gateway.slow_consumer_search(),
        gateway: gateway.clone(),
        event_log: event_log.clone(),
        ports: node.ports.clone(),
        cache: Mutex::default(),
    };
    node_context.set_query_handler(QueryHandler {
        node: name.clone(),
        engine: shared.engine.clone(),
        engine_handle,
        gateway_stats: gateway.clone(),
        list_subscribers: node.gateway.subscriber_lister(),
        port_probe: PortProbe(node.peers.clone().zip(snapshots.clone())),
        stats_collector: Arc::new(stats_collector),
        event_log: event_log.clone(),
        drain_state: node_context.drain_state(),
        memory: memory.clone(),
        ports: node.ports.clone(),
        jwks: node.jwks.clone(),
        membership: node.membership.as_ref().map(|it| (it.snapshots(), it.forget_sender())),
    });
    let sources = event_log::Sources {
        node: name.clone(),
        snapshots,
        status: shared.status.clone(),
        cluster_state: shared.cluster_state.clone(),
        gateway,
        memory: memory.clone(),
        wall_clock: shared.clocks.wall,
    };
    node.tasks.spawn_critical("event log", event_log::run(event_log, sources));
}

/// Handles the requests of other nodes, and their responses to this node's requests.
async fn handle_link_notifications(
    mut notifications: mpsc::Receiver<LinkNotification>,
    node_context: Arc<LocalNodeContext>,
    (forwarder, handlers): (Arc<Forwarder>, InboundHandlers),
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
