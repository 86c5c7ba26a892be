//! Serves applications built on GatewayWorker, a PHP framework, and replaces its Register and Gateway processes.
//! Clients connect to its listeners; workers (its BusinessWorker processes) and GatewayClients (other PHP code that sends
//! commands) connect to a second address. In this crate, a *gateway* is a GatewayWorker gateway: a `Gateway` process,
//! or the nodes that replace one.
//!
//! - Without I/O: [`frame`] and `request` (the protocol that PHP speaks), [`directory`] (users, groups, and the
//!   recipients of a message), `router` (which worker gets a client's events), `register` (the addresses of all
//!   gateways), `handshake` and `query_string` (what workers learn about an HTTP request), `connect_hook` (whether the
//!   backend admits a client), [`backup`] (`onClose` for the clients of a dead node), `peer_gateways` (the nodes that
//!   PHP sees as one gateway), `unauthenticated` (limits for new connections), `error_log` (rate-limited logging of
//!   errors of PHP processes), `framing` (the protocols of clients), `roster` (which missing nodes have failed),
//!   `remote_gateways` (PHP gateways at other nodes), `worker_probes` (whether a worker has caught up).
//! - [`bridge`] connects these clients with all others: groups are channels, and users have their inboxes.
//!   `inbox_reader` gives a client the messages that have waited there, and `resume` decides which lost client a
//!   login continues.
//! - [`event_loop`] owns the sockets. `stream` adds TLS, `write_buffer` holds pending writes, and `batching` decides when to wait for more
//!   input. `announce` registers this node with PHP Registers.
//!
//! Everything runs on one thread, so commands take effect in arrival order. It uses the WebSocket codec and the limits
//! of [`orbweb_gateway`].
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod announce;
pub mod backup;
mod batching;
pub mod bridge;
mod connect_hook;
pub mod directory;
mod envelope;
mod error_log;
pub mod event_loop;
pub mod frame;
mod framing;
mod handshake;
mod inbox_reader;
mod json_arrays;
pub mod mutant;
mod peer_gateways;
mod query_string;
mod register;
mod remote_gateways;
mod request;
mod resume;
mod roster;
mod router;
mod settings;
mod stats;
mod stream;
#[cfg(test)]
mod tests;
mod unauthenticated;
mod worker_probes;
mod write_buffer;

use std::io;
use std::net::{SocketAddr, SocketAddrV4};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use bytes::Bytes;
use tokio::net::TcpListener;
use tokio::runtime::LocalRuntime;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::{AbortHandle, LocalSet};
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use announce::announce;
use bridge::{Bridge, BridgeConfig, BridgeContext};
use event_loop::{
    EventLoop, EventLoopRef, Services, drain, flush_after_turns, handover, peers_synced,
    receive_from_state_machines, run_turn, send_backup_updates, serve_client, serve_direct_link,
    serve_php_connection, watch_for_dead_nodes, watch_missing_nodes,
};
use orbweb_config::{NodeDownClose, Resume};
use orbweb_gateway::AdmissionControl;
use orbweb_gateway::socket::Listener as _;
use orbweb_gateway::socket::memory::MemoryListener;
use orbweb_protocol::ids::Incarnation;
use orbweb_runtime::linger;
use orbweb_runtime::memory::MemoryBudget;
use orbweb_runtime::tasks;
use orbweb_transport::DirectLink;

use register::GatewayAddresses;
use stream::Stream;

pub use backup::{Cluster, ServingNode};
pub use envelope::NodeTransport;
pub use event_loop::handover::SuspendedConnection;
pub use framing::Framing;
pub use peer_gateways::model::UserRouting;
pub use register::GATEWAYS_MAX;
pub use roster::{Roster, Standing};
pub use settings::{GatewayWorkerSettings, ListenerSettings, Pings};
pub use stats::GatewayWorkerStats;
pub use unauthenticated::{AUTH_TIMEOUT, UNAUTHENTICATED_MAX};

/// Capacity of the queue of commands from the node.
const COMMANDS_MAX: usize = 64;
/// Capacity of the queue of envelopes from other nodes. If it is full, envelopes are dropped and their senders
/// retransmit.
const ENVELOPES_MAX: usize = 4096;
/// Maximum number of envelopes handled in one turn.
const ENVELOPE_BATCH_LEN: usize = 64;
/// Interval between checks of worker availability, handshake timeouts, and unacknowledged messages to peer gateways.
const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(50);
/// Interval between passes over all lost clients.
const LOST_CLIENTS_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between heartbeats to workers.
const WORKER_PING_INTERVAL: Duration = Duration::from_secs(25);
/// Backoff after a failed accept. An immediate retry would only take CPU time from the connections that could free file
/// descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);
/// How long PHP processes wait at most if they connect before this node has joined the cluster.
const JOIN_TIMEOUT: Duration = Duration::from_secs(3);
/// Interval between retries of subscriptions that the state machines have rejected.
const SUBSCRIBE_RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// The sockets that a node listens on.
#[derive(Debug)]
pub struct Sockets {
    /// For clients, each with its settings.
    pub clients: Vec<(std::net::TcpListener, ListenerSettings)>,
    /// For PHP processes.
    pub workers: std::net::TcpListener,
    /// The connections of PHP processes that the node's previous process has suspended.
    pub inherited: Vec<SuspendedConnection>,
}

/// The listeners of a simulated node.
#[derive(Debug)]
pub struct MemorySockets {
    /// For WebSocket clients.
    pub clients: MemoryListener,
    /// For PHP processes.
    pub workers: MemoryListener,
}

/// The components of the node that this frontend uses.
pub struct Dependencies {
    /// Identifies this node to the others that serve GatewayWorker applications.
    pub local_node: Incarnation,
    /// Admission control for clients.
    pub admission: AdmissionControl,
    /// The node's memory budget.
    pub memory: MemoryBudget,
    /// The metrics that this frontend updates.
    pub stats: Arc<GatewayWorkerStats>,
    /// Sends envelopes to other nodes.
    pub transport: Arc<dyn NodeTransport>,
    /// The nodes that serve GatewayWorker applications.
    pub cluster: watch::Receiver<Cluster>,
    /// Advertises to the other nodes which PHP gateways are registered here.
    pub gateways: watch::Sender<Vec<SocketAddrV4>>,
    /// New direct links to the nodes that share this node's address.
    pub direct_links: mpsc::Receiver<DirectLink>,
    /// Access to the state machines, if groups are channels or messages wait in inboxes.
    pub bridge_context: Option<BridgeContext>,
}

/// The handle of the frontend's thread. The thread runs until this is dropped.
#[derive(Debug)]
pub struct GatewayWorker {
    commands: mpsc::Sender<ThreadCommand>,
    envelopes: mpsc::Sender<(Incarnation, Bytes)>,
}

/// A command from the node to the thread.
enum ThreadCommand {
    /// Closes all clients within the given time, and signals when that is done.
    Drain(Duration, oneshot::Sender<()>),
    /// Stops accepting PHP processes, and signals when their last commands are done.
    CloseWorkersPort { restarts: bool, done: oneshot::Sender<Vec<SuspendedConnection>> },
    /// Applies new bridge settings.
    Reconfigure(Box<BridgeConfig>),
}

/// Receives the envelopes that other nodes send through [`NodeTransport`].
pub type EnvelopeHandler = Arc<dyn Fn(Incarnation, Bytes) + Send + Sync>;

impl GatewayWorker {
    /// Starts the thread.
    pub fn start(
        settings: GatewayWorkerSettings,
        sockets: Sockets,
        dependencies: Dependencies,
    ) -> io::Result<Self> {
        let (commands, command_rx) = mpsc::channel(COMMANDS_MAX);
        let (envelopes, envelope_rx) = mpsc::channel(ENVELOPES_MAX);
        let (started_tx, started) = sync_channel(1);
        tasks::spawn_critical_thread("gatewayworker".to_owned(), move || {
            let (started, result) = match build_runtime(sockets, settings.linger) {
                Ok(started) => (Some(started), Ok(())),
                Err(error) => (None, Err(error)),
            };
            let _sent = started_tx.send(result);
            if let Some((runtime, listeners)) = started {
                runtime.block_on(serve(settings, listeners, dependencies, command_rx, envelope_rx));
            }
        })?;
        started
            .recv()
            .map_err(|_| io::Error::other("the GatewayWorker thread exited during startup"))??;
        Ok(Self { commands, envelopes })
    }

    /// Runs the event loop on the caller's thread, and so under its clock.
    pub fn start_in_memory(
        settings: GatewayWorkerSettings,
        sockets: MemorySockets,
        dependencies: Dependencies,
    ) -> Self {
        let (commands, command_rx) = mpsc::channel(COMMANDS_MAX);
        let (envelopes, envelope_rx) = mpsc::channel(ENVELOPES_MAX);
        let websocket = ListenerSettings {
            port: 0,
            framing: Framing::WebSocketText,
            pings: Pings::default(),
            certificate: None,
        };
        let listeners = Listeners {
            clients: vec![(Listener::Memory(sockets.clients), websocket)],
            workers: Listener::Memory(sockets.workers),
            inherited: Vec::new(),
        };

        // All tasks end with their set, as they would with the thread.
        let served = serve(settings, listeners, dependencies, command_rx, envelope_rx);
        tasks::local::spawn_critical("gatewayworker", async {
            LocalSet::new().run_until(served).await
        });
        Self { commands, envelopes }
    }

    /// Stops accepting clients, closes all connections, spread evenly over `period`, and returns when all are closed.
    pub async fn drain(&self, period: Duration) {
        let (done, drained) = oneshot::channel();
        // An error means that the thread has exited, which closed all connections.
        let _closed = self.commands.send(ThreadCommand::Drain(period, done)).await;
        let _closed = drained.await;
    }

    /// Stops accepting PHP processes, and returns when the commands of the connected ones have reached their nodes.
    /// If the node `restarts`, returns their connections for its next process.
    pub async fn close_workers_port(&self, restarts: bool) -> Vec<SuspendedConnection> {
        let (done, closed) = oneshot::channel();
        // An error means that the thread has exited.
        let _closed = self.commands.send(ThreadCommand::CloseWorkersPort { restarts, done }).await;
        closed.await.unwrap_or_default()
    }

    /// Applies new settings for the channels that groups map to. Has no effect if the bridge was off at startup.
    pub async fn reconfigure(&self, config: BridgeConfig) {
        // An error means that the thread has exited.
        let _closed = self.commands.send(ThreadCommand::Reconfigure(Box::new(config))).await;
    }

    /// Returns the callback for envelopes from other nodes.
    pub fn envelope_handler(&self) -> EnvelopeHandler {
        // A weak sender, because the thread exits when all senders are dropped.
        let envelopes = self.envelopes.downgrade();
        Arc::new(move |from, envelope| {
            if let Some(envelopes) = envelopes.upgrade() {
                // If the queue is full, the envelope is dropped and the other node retransmits.
                let _lost = envelopes.try_send((from, envelope));
            }
        })
    }
}

/// The [`Sockets`], registered with the thread's runtime.
struct Listeners {
    clients: Vec<(Listener, ListenerSettings)>,
    workers: Listener,
    inherited: Vec<SuspendedConnection>,
}

enum Listener {
    Tcp(TcpListener),
    Memory(MemoryListener),
}

impl Listener {
    async fn accept(&mut self) -> io::Result<(Stream, SocketAddr)> {
        match self {
            Self::Tcp(tcp) => {
                TcpListener::accept(tcp).await.map(|(it, from)| (Stream::Plain(it), from))
            }
            Self::Memory(memory) => {
                memory.accept().await.map(|(it, from)| (Stream::Memory(it), from))
            }
        }
    }
}

/// Builds the thread's runtime, and registers the listeners for clients and PHP processes with it.
fn build_runtime(sockets: Sockets, linger: Duration) -> io::Result<(LocalRuntime, Listeners)> {
    let runtime = linger::runtime(linger.max(batching::LINGER))?;
    let runtime_guard = runtime.enter();
    let listen = |socket: std::net::TcpListener| {
        socket.set_nonblocking(true)?;
        TcpListener::from_std(socket).map(Listener::Tcp)
    };
    let clients =
        sockets.clients.into_iter().map(|(socket, settings)| Ok((listen(socket)?, settings)));
    let listeners = Listeners {
        clients: clients.collect::<io::Result<_>>()?,
        workers: listen(sockets.workers)?,
        inherited: sockets.inherited,
    };
    drop(runtime_guard);
    Ok((runtime, listeners))
}

async fn serve(
    settings: GatewayWorkerSettings,
    Listeners { clients, workers, inherited }: Listeners,
    Dependencies {
        local_node,
        admission,
        memory,
        stats,
        transport,
        mut cluster,
        gateways,
        mut direct_links,
        bridge_context,
    }: Dependencies,
    mut commands: mpsc::Receiver<ThreadCommand>,
    mut envelope_rx: mpsc::Receiver<(Incarnation, Bytes)>,
) {
    let resumes = settings.resume != Resume::Off;
    let needs_backup = resumes || settings.node_down_close != NodeDownClose::Never;
    for register in &settings.registers {
        let announcer = announce(*register, settings.node_address, settings.secret.clone());
        tasks::local::spawn_critical("GatewayWorker registration", announcer);
    }
    let (bridge, mailbox) = bridge_context
        .map(|bridge_context| Bridge::new(bridge_context, settings.node_address, admission.clone()))
        .unzip();
    let addresses = GatewayAddresses::new(settings.node_address, gateways);
    let services = Services { admission, memory, transport, stats };
    let event_loop = EventLoop::new(settings, addresses, services, bridge, local_node);
    let spawn_periodic = |name, period, work: fn(&mut EventLoop)| {
        tasks::local::spawn_critical(name, run_periodically(period, event_loop.clone(), work));
    };
    tasks::local::spawn_critical("GatewayWorker flush", flush_after_turns(event_loop.clone()));
    if let Some(mailbox) = mailbox {
        tasks::local::spawn_critical(
            "GatewayWorker bridge",
            receive_from_state_machines(event_loop.clone(), mailbox),
        );
        spawn_periodic(
            "GatewayWorker subscription retries",
            SUBSCRIBE_RETRY_INTERVAL,
            EventLoop::retry_subscriptions,
        );
    }
    let client_listeners: Vec<AbortHandle> = clients
        .into_iter()
        .map(|(socket, settings)| listen_for_clients(&event_loop, socket, settings))
        .collect();
    let worker_listener = accept_workers(workers, inherited, event_loop.clone());
    let worker_listener =
        tasks::local::spawn_background("GatewayWorker worker listener", worker_listener)
            .abort_handle();
    spawn_periodic("GatewayWorker worker pings", WORKER_PING_INTERVAL, EventLoop::ping_workers);
    // Each turn also sends the envelopes that are due.
    spawn_periodic("GatewayWorker maintenance", MAINTENANCE_INTERVAL, EventLoop::check_workers);
    spawn_periodic("GatewayWorker timers", MAINTENANCE_INTERVAL, EventLoop::run_timers);
    if resumes {
        spawn_periodic(
            "GatewayWorker lost clients",
            LOST_CLIENTS_INTERVAL,
            EventLoop::maintain_lost_clients,
        );
    }
    if needs_backup {
        let updates = send_backup_updates(event_loop.clone(), local_node, cluster.clone());
        tasks::local::spawn_critical("GatewayWorker backup reports", updates);
    }
    tasks::local::spawn_critical(
        "GatewayWorker dead node detection",
        watch_for_dead_nodes(event_loop.clone()),
    );
    tasks::local::spawn_critical(
        "GatewayWorker missing nodes",
        watch_missing_nodes(event_loop.clone()),
    );
    cluster.mark_changed();
    let mut envelopes = Vec::with_capacity(ENVELOPE_BATCH_LEN);
    // Every arm is cancel-safe: nothing is taken from a source whose arm isn't chosen.
    loop {
        tokio::select! {
            Ok(()) = cluster.changed() => {
                let current = cluster.borrow_and_update().clone();
                run_turn(&event_loop, |event_loop| event_loop.set_cluster(current));
            }
            1.. = envelope_rx.recv_many(&mut envelopes, ENVELOPE_BATCH_LEN) => run_turn(&event_loop, |event_loop| {
                for (from, envelope) in envelopes.drain(..) { event_loop.handle_envelope(from, &envelope); }
            }),
            Some(direct_link) = direct_links.recv() => serve_direct_link(&event_loop, direct_link),
            command = commands.recv() => match command {
                Some(ThreadCommand::Reconfigure(config)) => {
                    if let Some(bridge) = &mut event_loop.borrow_mut().bridge {
                        bridge.set_config(*config);
                    }
                }
                Some(ThreadCommand::Drain(period, done)) => {
                    for task in &client_listeners {
                        task.abort();
                    }
                    tasks::local::spawn_background("GatewayWorker drain", drain::close_all(event_loop.clone(), period, done));
                }
                Some(ThreadCommand::CloseWorkersPort { restarts, done }) => {
                    worker_listener.abort();
                    tasks::local::spawn_background("GatewayWorker last commands", drain::finish_commands(event_loop.clone(), restarts, done));
                }
                None => return,
            },
        }
    }
}

/// Starts to accept and ping the clients of a listener. Aborting the returned task closes the listener.
fn listen_for_clients(
    event_loop: &EventLoopRef,
    socket: Listener,
    settings: ListenerSettings,
) -> AbortHandle {
    let listener = Rc::new(settings);
    if let Some(period) = listener.pings.check_interval() {
        let listener = listener.clone();
        let check = move |event_loop: &mut EventLoop| event_loop.check_idle_clients(&listener);
        tasks::local::spawn_critical(
            "GatewayWorker client pings",
            run_periodically(period, event_loop.clone(), check),
        );
    }
    let serve = move |event_loop: &EventLoopRef, socket, from| {
        serve_client(event_loop, &listener, socket, from)
    };
    tasks::local::spawn_background(
        "GatewayWorker client listener",
        accept(socket, event_loop.clone(), serve),
    )
    .abort_handle()
}

async fn accept(
    mut listener: Listener,
    event_loop: EventLoopRef,
    serve: impl Fn(&EventLoopRef, Stream, SocketAddr),
) {
    loop {
        match listener.accept().await {
            Ok((socket, from)) => serve(&event_loop, socket, from),
            Err(error) => {
                tracing::debug!(%error, "gatewayworker.accept_failed");
                sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
}

/// Runs `work` once every `period`.
async fn run_periodically(
    period: Duration,
    event_loop: EventLoopRef,
    work: impl Fn(&mut EventLoop),
) {
    let mut ticks = interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // The first tick completes immediately.
    ticks.tick().await;
    loop {
        ticks.tick().await;
        run_turn(&event_loop, &work);
    }
}

/// Accepts PHP processes once this node knows its peers. Before that, their commands would reach only local clients.
async fn accept_workers(
    listener: Listener,
    inherited: Vec<SuspendedConnection>,
    event_loop: EventLoopRef,
) {
    let _timed_out = timeout(JOIN_TIMEOUT, peers_synced(&event_loop)).await;
    for connection in inherited {
        // An error means that the PHP process has disconnected meanwhile.
        let _closed = handover::resume(&event_loop, connection);
    }
    accept(listener, event_loop, serve_php_connection).await;
}
