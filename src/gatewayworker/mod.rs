//! Serves applications of GatewayWorker, a framework for PHP, in place of its Register and Gateway processes. Its
//! clients connect over WebSocket; its workers and GatewayClients connect to one more address.
//!
//! - Without sockets: [`frame`] and `request` (what PHP sends), [`directory`] (who is in which group, and who gets a
//!   message), `router` (which worker gets a client's events), `register` (the addresses of all gateways), `handshake`
//!   and `query_string` (what workers are told about a request), `connect_hook` (whether the operator's backend lets a client in),
//!   `php` (values of PHP), [`backup`] (who tells workers of the clients of a dead node), `peer_gateways` (the nodes that PHP
//!   takes for one gateway), `unauthenticated` (who hasn't said who they are), `error_log` (what the log tells of PHP's mistakes).
//! - [`bridge`]: what joins these clients with all others: groups are channels, and users have their inboxes.
//! - [`event_loop`]: the sockets, with `write_buffer` for what waits to be written, and `batching`, which tells when to wait for more.
//!   `announce` is for Registers in PHP.
//!
//! One thread does all of it, so commands take effect in the order in which they came. It uses the WebSocket codec and
//! the limits of [`crate::gateway`].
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
mod handshake;
mod json_arrays;
mod peer_gateways;
mod php;
mod query_string;
mod register;
mod request;
mod router;
#[cfg(test)]
mod tests;
mod unauthenticated;
mod write_buffer;

use std::io;
use std::net::{SocketAddr, SocketAddrV4};
use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use bytes::Bytes;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::LocalRuntime;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use crate::gateway::{AdmissionControl, ws};
use crate::linger;
use crate::memory::MemoryBudget;
use crate::peers::DirectLink;
use crate::protocol::ids::Incarnation;
use crate::tasks;
use announce::announce;
use bridge::{Bridge, BridgeConfig, BridgeContext};
use event_loop::{
    EventLoop, EventLoopRef, all_clients_closed, backup_synced, flush_after_turns, flush_all,
    peers_synced, receive_from_state_machines, report_to_backup, run_turn, serve_client,
    serve_link, serve_shortcut, watch_for_dead_nodes,
};

use register::GatewayAddresses;

pub use backup::{Cluster, ServingNode};
pub use event_loop::Pings;
pub use register::GATEWAYS_MAX;
pub use unauthenticated::{AUTH_TIMEOUT, UNAUTHENTICATED_MAX};

/// Orders of the node that may wait.
const COMMANDS_MAX: usize = 64;
/// Letters of other nodes that may wait. Those that find no room are written again.
const ENVELOPES_MAX: usize = 4096;
/// Letters that are read in one turn.
const ENVELOPE_BATCH_LEN: usize = 64;
/// Pause between two looks at workers, at strangers, and at what siblings haven't confirmed.
const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(50);
/// Time between two signs of life to workers.
const WORKER_PING_INTERVAL: Duration = Duration::from_secs(25);
/// Pause after a failed accept. Trying again at once would only take processor time from the connections that could
/// close some files.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);
/// A leaving node closes some clients, and then waits for so long.
const CLOSE_INTERVAL: Duration = Duration::from_millis(50);
/// How long a leaving node waits for clients that read nothing.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long it waits until its keeper knows that they are gone: long enough to tell it twice.
const BACKUP_SYNC_TIMEOUT: Duration = Duration::from_secs(3);
/// PHP processes that come before this node knows the others wait for so long.
const JOIN_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause before the cores are asked again for what they have refused.
const SUBSCRIBE_RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// The settings.
#[derive(Debug, Clone)]
pub struct GatewayWorkerSettings {
    /// The address at which PHP processes reach this node. It is a part of each client's id.
    pub node_address: SocketAddrV4,
    /// The port for clients.
    pub port: u16,
    /// The secret key that PHP processes must know; empty = none.
    pub secret: String,
    /// Whether clients get messages in binary frames.
    pub binary: bool,
    /// How silent clients are treated.
    pub pings: Pings,
    /// Registers in PHP that list this node, too.
    pub registers: Vec<SocketAddr>,
    /// How long the thread may wait to handle more together. A shorter time than a millisecond counts as one.
    pub linger: Duration,
}

impl GatewayWorkerSettings {
    /// A message as clients get it.
    fn encode_frame(&self, message: &[u8]) -> Bytes {
        if self.binary { ws::binary(message) } else { ws::text(message) }
    }
}

/// The sockets that a node listens on.
#[derive(Debug)]
pub struct Sockets {
    /// For clients.
    pub clients: std::net::TcpListener,
    /// For PHP processes.
    pub workers: std::net::TcpListener,
}

/// The parts of the node that it uses.
pub struct Dependencies {
    /// This node.
    pub local_node: Incarnation,
    /// Lets clients in.
    pub admission: AdmissionControl,
    /// How much memory there is.
    pub memory: MemoryBudget,
    /// Brings letters to other nodes.
    pub transport: Arc<dyn NodeTransport>,
    /// The nodes that serve applications of GatewayWorker.
    pub cluster: watch::Receiver<Cluster>,
    /// Tells the other nodes of the gateways in PHP that are registered here.
    pub gateways: watch::Sender<Vec<SocketAddrV4>>,
    /// New shortcuts to those at this node's address.
    pub direct_links: mpsc::Receiver<DirectLink>,
    /// The way to the cores, if groups are channels.
    pub bridge_context: Option<BridgeContext>,
}

/// Serves in a thread of its own, until this is dropped.
#[derive(Debug)]
pub struct GatewayWorker {
    commands: mpsc::Sender<ThreadCommand>,
    envelopes: mpsc::Sender<(Incarnation, Bytes)>,
}

/// An order of the node to the thread.
enum ThreadCommand {
    /// To close all clients within a time, and to tell when that is done.
    Drain(Duration, oneshot::Sender<()>),
    /// To go by other settings of groups.
    Reconfigure(Box<BridgeConfig>),
}

/// Brings letters to other nodes. They may get lost.
pub trait NodeTransport: Send + Sync {
    /// Never waits. Returns whether the letter is on its way.
    fn send(&self, to: Incarnation, envelope: Bytes) -> bool;
}

/// Takes letters of other nodes, as [`NodeTransport`] brings them.
pub type EnvelopeHandler = Arc<dyn Fn(Incarnation, Bytes) + Send + Sync>;

impl GatewayWorker {
    /// Begins to serve.
    pub fn start(
        settings: GatewayWorkerSettings,
        sockets: Sockets,
        dependencies: Dependencies,
    ) -> io::Result<Self> {
        let (commands, command_rx) = mpsc::channel(COMMANDS_MAX);
        let (envelopes, envelope_rx) = mpsc::channel(ENVELOPES_MAX);
        let (started_tx, started) = sync_channel(1);
        tasks::spawn_critical_thread("gatewayworker".to_owned(), move || {
            let (started, error) = match build_runtime(sockets, settings.linger) {
                Ok(started) => (Some(started), Ok(())),
                Err(error) => (None, Err(error)),
            };
            let _sent = started_tx.send(error);
            if let Some((runtime, listeners)) = started {
                runtime.block_on(serve(
                    settings,
                    listeners,
                    dependencies,
                    (command_rx, envelope_rx),
                ));
            }
        })?;
        started
            .recv()
            .map_err(|_| io::Error::other("the thread for GatewayWorker has ended"))??;
        Ok(Self { commands, envelopes })
    }

    /// Stops accepting clients, closes all connections, spread evenly over `period`, and returns when all are gone.
    pub async fn drain(&self, period: Duration) {
        let (done, drained) = oneshot::channel();
        // Errors mean that the thread has ended, with all connections.
        let _closed = self.commands.send(ThreadCommand::Drain(period, done)).await;
        let _closed = drained.await;
    }

    /// Goes by other settings of the channels that are groups. Without effect if there were none at the start.
    pub async fn reconfigure(&self, config: BridgeConfig) {
        // An error means that the thread has ended.
        let _closed = self.commands.send(ThreadCommand::Reconfigure(Box::new(config))).await;
    }

    /// Takes letters of other nodes.
    pub fn envelope_handler(&self) -> EnvelopeHandler {
        // The thread ends when nobody can write to it any more.
        let envelopes = self.envelopes.downgrade();
        Arc::new(move |from, envelope| {
            if let Some(envelopes) = envelopes.upgrade() {
                // Without room it is lost, and the other node writes again.
                let _lost = envelopes.try_send((from, envelope));
            }
        })
    }
}

/// The listeners for clients and for PHP processes, and the runtime to which they belong.
fn build_runtime(
    sockets: Sockets,
    linger: Duration,
) -> io::Result<(LocalRuntime, [TcpListener; 2])> {
    let runtime = linger::runtime(linger.max(batching::LINGER))?;
    let runtime_guard = runtime.enter();
    let listen = |socket: std::net::TcpListener| {
        socket.set_nonblocking(true)?;
        TcpListener::from_std(socket)
    };
    let listeners = [listen(sockets.clients)?, listen(sockets.workers)?];
    drop(runtime_guard);
    Ok((runtime, listeners))
}

async fn serve(
    settings: GatewayWorkerSettings,
    [clients, workers]: [TcpListener; 2],
    Dependencies {
        local_node,
        admission,
        memory,
        transport,
        mut cluster,
        gateways,
        mut direct_links,
        bridge_context,
    }: Dependencies,
    (mut commands, mut envelope_rx): (
        mpsc::Receiver<ThreadCommand>,
        mpsc::Receiver<(Incarnation, Bytes)>,
    ),
) {
    let ping_check_interval = settings.pings.check_interval();
    for register in &settings.registers {
        let announcer = announce(*register, settings.node_address, settings.secret.clone());
        tasks::local::spawn_critical("register", announcer);
    }
    let (bridge, mailbox) = bridge_context
        .map(|bridge_context| Bridge::new(bridge_context, settings.node_address, admission.clone()))
        .unzip();
    let addresses = GatewayAddresses::new(settings.node_address, gateways);
    let event_loop =
        EventLoop::new(settings, addresses, admission, memory, bridge, (local_node, transport));
    let spawn_periodic = |name, period, work| {
        tasks::local::spawn_critical(
            name,
            run_periodically(Some(period), event_loop.clone(), work),
        );
    };
    tasks::local::spawn_critical("answers to PHP", flush_after_turns(event_loop.clone()));
    if let Some(mailbox) = mailbox {
        tasks::local::spawn_critical(
            "channels of PHP",
            receive_from_state_machines(event_loop.clone(), mailbox),
        );
        spawn_periodic(
            "questions of PHP",
            SUBSCRIBE_RETRY_INTERVAL,
            EventLoop::retry_subscriptions,
        );
    }
    let accept_task = tasks::local::spawn_background(
        "door of PHP clients",
        accept(clients, event_loop.clone(), serve_client),
    );
    tasks::local::spawn_critical(
        "door of PHP workers",
        accept_workers(workers, event_loop.clone()),
    );
    // Without pings it ends at once.
    tasks::local::spawn_background(
        "pings of PHP clients",
        run_periodically(ping_check_interval, event_loop.clone(), EventLoop::check_idle_clients),
    );
    spawn_periodic("pings of PHP workers", WORKER_PING_INTERVAL, EventLoop::ping_workers);
    // After each turn, letters are written, too.
    spawn_periodic("letters of PHP", MAINTENANCE_INTERVAL, EventLoop::check_workers);
    spawn_periodic("strangers of PHP", MAINTENANCE_INTERVAL, EventLoop::expire_unauthenticated);
    tasks::local::spawn_critical(
        "clients of PHP",
        report_to_backup(event_loop.clone(), local_node, cluster.clone()),
    );
    tasks::local::spawn_critical(
        "heirs of PHP",
        watch_for_dead_nodes(event_loop.clone(), local_node, cluster.clone()),
    );
    cluster.mark_changed();
    let mut envelopes = Vec::with_capacity(ENVELOPE_BATCH_LEN);
    // Every arm is cancel-safe: nothing is taken from a source whose arm isn't chosen.
    loop {
        tokio::select! {
            Ok(()) = cluster.changed() => {
                let current = cluster.borrow_and_update().clone();
                run_turn(&event_loop, |event_loop| event_loop.set_cluster(current, local_node));
            }
            1.. = envelope_rx.recv_many(&mut envelopes, ENVELOPE_BATCH_LEN) => run_turn(&event_loop, |event_loop| {
                envelopes.drain(..).for_each(|(from, envelope)| event_loop.handle_envelope(from, &envelope));
            }),
            Some(direct_link) = direct_links.recv() => serve_shortcut(&event_loop, direct_link),
            command = commands.recv() => match command {
                Some(ThreadCommand::Reconfigure(config)) => {
                    if let Some(bridge) = &mut event_loop.borrow_mut().bridge {
                        bridge.set_config(*config);
                    }
                }
                Some(ThreadCommand::Drain(period, done)) => {
                    accept_task.abort();
                    tasks::local::spawn_background("end of PHP clients", close_all(event_loop.clone(), period, done));
                }
                None => return,
            },
        }
    }
}

async fn accept(
    listener: TcpListener,
    event_loop: EventLoopRef,
    serve: fn(&EventLoopRef, TcpStream, SocketAddr),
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

/// Does something again and again.
async fn run_periodically(
    period: Option<Duration>,
    event_loop: EventLoopRef,
    work: fn(&mut EventLoop),
) {
    let Some(period) = period else { return };
    let mut ticks = interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // The first tick comes at once.
    ticks.tick().await;
    loop {
        ticks.tick().await;
        run_turn(&event_loop, work);
    }
}

/// Accepts PHP processes as soon as this node knows the others. Before that, their commands would reach only clients here.
async fn accept_workers(listener: TcpListener, event_loop: EventLoopRef) {
    let _timed_out = timeout(JOIN_TIMEOUT, peers_synced(&event_loop)).await;
    accept(listener, event_loop, serve_link).await;
}

/// Closes the connections of all clients.
async fn close_all(event_loop: EventLoopRef, period: Duration, done: oneshot::Sender<()>) {
    let steps = (period.as_millis() / CLOSE_INTERVAL.as_millis()).max(1) as usize;
    let count =
        run_turn(&event_loop, |event_loop| event_loop.close_batch(0)).div_ceil(steps).max(1);
    while run_turn(&event_loop, |event_loop| event_loop.close_batch(count)) > 0 {
        sleep(CLOSE_INTERVAL).await;
    }
    let _timed_out = timeout(CLOSE_TIMEOUT, all_clients_closed(&event_loop)).await;
    run_turn(&event_loop, |event_loop| {
        event_loop.drop_all_clients();
        event_loop.send_buffered_close_events();
    });
    // Workers hear of the last ones before the node may end, and so does the keeper. It would tell workers a second time.
    flush_all(&event_loop);
    let _timed_out = timeout(BACKUP_SYNC_TIMEOUT, backup_synced(&event_loop)).await;
    let _sent = done.send(());
}
