//! The event loop: owns all sockets of clients and PHP processes, on one thread. It reads input, passes it to the
//! I/O-free modules, and writes their output. It never blocks.
//!
//! Work happens in turns: a turn handles the input from one socket. After all ready tasks have had their turns, the
//! loop answers queries and writes to each socket once.
use std::cell::RefCell;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;

use super::backup::CloseReports;
use super::bridge::Bridge;
use super::directory::Directory;
use super::envelope::NodeTransport;
use super::peer_gateways::PeerGateways;
use super::register::GatewayAddresses;
use super::remote_gateways::RemoteGateways;
use super::roster::Roster;
use super::settings::GatewayWorkerSettings;
use super::stats::GatewayWorkerStats;
use super::stream::Stream;
use super::worker_probes::WorkerProbes;
use orbweb_gateway::AdmissionControl;
use orbweb_gateway::socket::Socket as _;
use orbweb_protocol::ids::Incarnation;
use orbweb_runtime::memory::MemoryBudget;
use orbweb_runtime::tasks;

mod backup;
mod bridge;
mod client_events;
mod client_input;
mod clients;
mod close_reports;
mod commands;
mod direct_links;
pub(super) mod drain;
pub(super) mod handover;
mod handshake;
mod inboxes;
mod last_receipts;
mod logins;
mod lost_clients;
mod membership;
mod peer_gateways;
mod php_connection;
mod php_connections;
mod pings;
mod queries;
mod readiness;
mod restore;
mod rpc;
mod worker_outage;
mod writes;

use backup::{BackupUpdates, Backups};
pub(super) use backup::{send_backup_updates, watch_for_dead_nodes};
pub(super) use bridge::receive_from_state_machines;
pub(super) use client_events::serve as serve_client;
pub use clients::CLIENT_BACKLOG_MAX;
use clients::Clients;
pub(super) use commands::serve as serve_php_connection;
use direct_links::DirectLinks;
pub(super) use direct_links::serve as serve_direct_link;
use lost_clients::Resumption;
pub(super) use membership::watch_missing_nodes;
pub(super) use peer_gateways::peers_synced;
pub use php_connections::PHP_CONNECTIONS_MAX;
use php_connections::PhpConnections;
use queries::PendingQueries;
use rpc::NodeRpc;
use worker_outage::WorkerOutage;
use writes::PendingWrites;

/// Size of the read buffer.
const READ_BYTES: usize = 64 * 1024;
/// With more bytes pending, a turn flushes them itself. Otherwise they could exceed the backlog limit of a client that
/// reads fast enough.
const FLUSH_THRESHOLD_BYTES: usize = 256 * 1024;
/// Idle time after which TCP keep-alive probes start.
const KEEPALIVE_TIME: Duration = Duration::from_secs(60);

/// The state that all tasks of the thread share.
pub(super) struct EventLoop {
    this: Weak<RefCell<Self>>,
    settings: GatewayWorkerSettings,
    local_node: Incarnation,
    admission: AdmissionControl,
    /// Limits the TLS handshakes that advance at once.
    signing_permits: Rc<Semaphore>,
    roster: Roster,
    remote_gateways: RemoteGateways,
    directory: Directory,
    clients: Clients,
    php_connections: PhpConnections,
    /// The peer gateways: the other nodes that share this node's address.
    peers: PeerGateways,
    /// The direct links to some of the peer gateways.
    direct_links: DirectLinks,
    /// Sends envelopes to any other node.
    rpc: NodeRpc,
    /// Local queries that wait for peer gateways, and deferred queries from peer gateways.
    queries: PendingQueries,
    /// Sends updates about the local clients to this node's backup node.
    backup_updates: BackupUpdates,
    backups: Backups,
    resumption: Resumption,
    reports: CloseReports,
    probes: WorkerProbes,
    /// Tracks periods without workers, and buffers `onClose` events during them.
    outage: WorkerOutage,
    /// Notified when a worker connects or catches up with its backlog, when another node sends something, and when the
    /// last client disconnects.
    state_changed: Rc<Notify>,
    /// Whether this node has joined the cluster.
    joined: bool,
    /// Whether this node is draining. Peer gateways then prefer workers at other nodes.
    is_draining: bool,
    /// Connects these clients with all other clients, if configured.
    pub(super) bridge: Option<Bridge>,
    writes: PendingWrites,
    read_buffer: Vec<u8>,
    /// The size of the backlogs for peer gateways, as last accounted.
    peer_backlog_bytes: usize,
}

pub(super) type EventLoopRef = Rc<RefCell<EventLoop>>;

/// The remote endpoint of a socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Endpoint {
    Client(u32),
    Php(u64),
    Peer(Incarnation),
}

/// The components of the node that the event loop keeps.
pub(super) struct Services {
    pub(super) admission: AdmissionControl,
    pub(super) memory: MemoryBudget,
    pub(super) transport: Arc<dyn NodeTransport>,
    pub(super) stats: Arc<GatewayWorkerStats>,
}

impl EventLoop {
    pub(super) fn new(
        settings: GatewayWorkerSettings,
        addresses: GatewayAddresses,
        Services { admission, memory, transport, stats }: Services,
        bridge: Option<Bridge>,
        local_node: Incarnation,
    ) -> EventLoopRef {
        let mut directory = Directory::default();
        if bridge.is_some() {
            directory.track_members();
        }
        let state_changed = Rc::<Notify>::default();
        Rc::new_cyclic(|this| {
            RefCell::new(Self {
                this: this.clone(),
                php_connections: PhpConnections::new(
                    settings.secret.clone(),
                    addresses,
                    state_changed.clone(),
                ),
                reports: CloseReports::new(local_node, settings.node_down_close),
                probes: WorkerProbes::default(),
                settings,
                local_node,
                signing_permits: Rc::new(Semaphore::new(handshake::CONCURRENT_SIGNATURES_MAX)),
                roster: Roster::default(),
                remote_gateways: RemoteGateways::default(),
                writes: PendingWrites::new(memory, admission.clone()),
                admission,
                directory,
                clients: Clients::new(stats),
                peers: PeerGateways::new(local_node),
                direct_links: DirectLinks::default(),
                rpc: NodeRpc::new(transport),
                queries: PendingQueries::default(),
                backup_updates: BackupUpdates::default(),
                backups: Backups::default(),
                resumption: Resumption::default(),
                outage: WorkerOutage::default(),
                state_changed,
                joined: false,
                is_draining: false,
                bridge,
                read_buffer: vec![0; READ_BYTES],
                peer_backlog_bytes: 0,
            })
        })
    }

    /// A reference for a task that a turn starts.
    fn shared(&self) -> EventLoopRef {
        self.this.upgrade().expect("the caller has borrowed it")
    }

    /// Writes the pending output of one socket.
    fn flush(&mut self, endpoint: Endpoint) {
        match endpoint {
            Endpoint::Client(client) => {
                let session = self.directory.session(client);
                if self.clients.flush(client, session, &mut self.writes) {
                    self.drop_client(client);
                }
            }
            Endpoint::Php(connection) => self.php_connections.flush(connection, &mut self.writes),
            Endpoint::Peer(node) => self.direct_links.flush(node, &mut self.writes),
        }
    }

    /// Runs the timeouts of handshakes, queries and close reports. Call it periodically.
    pub(super) fn run_timers(&mut self) {
        let now = Instant::now();
        self.expire_unauthenticated(now);
        self.expire_queries(now);
        self.probes.expire(|it| self.php_connections.by_id.contains_key(&it), now);
        self.advance_reports(None);
        self.send_withdrawals();
        self.send_handovers();
    }

    /// Closes the connections that didn't authenticate or finish their handshake in time.
    fn expire_unauthenticated(&mut self, now: Instant) {
        if self.is_waiting_for_workers() {
            // Clients aren't read while they wait for a worker, so their timeouts restart.
            self.clients.unauthenticated.restart_timeouts(now);
        }
        while let Some(expired) = self.clients.unauthenticated.next_expired(now) {
            self.drop_client(expired);
        }
        self.php_connections.expire_unauthenticated(now, &mut self.writes);
        self.php_connections.errors.flush();
    }
}

/// Runs `work` as one turn of the event loop, and schedules a flush.
pub(super) fn run_turn<T>(event_loop: &EventLoopRef, work: impl FnOnce(&mut EventLoop) -> T) -> T {
    let (result, pending_bytes) = {
        let mut event_loop = event_loop.borrow_mut();
        let result = work(&mut event_loop);
        event_loop.sync_subscriptions();
        event_loop.writes.flush_needed.notify_one();
        (result, event_loop.writes.scheduled_bytes)
    };
    if pending_bytes > FLUSH_THRESHOLD_BYTES {
        flush_all(event_loop);
    }
    result
}

/// Waits until a condition holds. It is checked again whenever the event loop signals a state change.
async fn wait_until(event_loop: &EventLoopRef, condition: impl Fn(&EventLoop) -> bool) {
    let state_changed = event_loop.borrow().state_changed.clone();
    loop {
        let changed = state_changed.notified();
        if condition(&event_loop.borrow()) {
            return;
        }
        changed.await;
    }
}

/// Flushes after all ready tasks have had their turns: the first turn wakes this task, which is then queued behind
/// them.
pub(super) async fn flush_after_turns(event_loop: EventLoopRef) {
    let flush_needed = event_loop.borrow().writes.flush_needed.clone();
    loop {
        flush_needed.notified().await;
        flush_all(&event_loop);
    }
}

/// Answers the pending queries, and writes all output of the turns so far.
pub(super) fn flush_all(shared: &EventLoopRef) {
    let event_loop = &mut *shared.borrow_mut();
    event_loop.writes.scheduled_bytes = 0;
    loop {
        event_loop.process_queries();
        event_loop.send_to_peers();
        if event_loop.writes.scheduled.is_empty() {
            break;
        }
        // The list is popped from the end, so peer gateways are written first. They learn of a change before a client
        // can notify one of their clients.
        event_loop.writes.scheduled.sort_by_key(|endpoint| matches!(endpoint, Endpoint::Peer(_)));
        while let Some(endpoint) = event_loop.writes.scheduled.pop() {
            event_loop.flush(endpoint);
        }
    }
    event_loop.sync_subscriptions();
    for (endpoint, socket) in event_loop.writes.blocked.drain(..) {
        tasks::local::spawn_isolated(resume_when_writable(shared.clone(), endpoint, socket));
    }
}

/// Resumes writing when the socket becomes writable.
async fn resume_when_writable(event_loop: EventLoopRef, endpoint: Endpoint, socket: Rc<Stream>) {
    // An error means that the connection is closed, which the next write detects.
    let _closed = socket.writable().await;
    drop(socket);
    run_turn(&event_loop, |event_loop| {
        let buffer = match endpoint {
            Endpoint::Client(client) => {
                event_loop.clients.by_id.get_mut(&client).map(|it| &mut it.output)
            }
            Endpoint::Php(connection) => {
                event_loop.php_connections.by_id.get_mut(&connection).map(|it| &mut it.output)
            }
            Endpoint::Peer(node) => {
                event_loop.direct_links.by_node.get_mut(&node).map(|it| &mut it.output)
            }
        };
        if let Some(buffer) = buffer {
            buffer.unblock();
            event_loop.writes.schedule(endpoint, buffer);
        }
    });
}

/// Sets `TCP_NODELAY`, and enables keep-alive to detect a failed host on an idle connection.
fn configure_socket(socket: &Stream) {
    let Some(socket) = socket.tcp() else { return };
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE_TIME).with_interval(KEEPALIVE_TIME / 4);
    // An error means that the connection is closed, which the next read detects.
    let _result = SockRef::from(socket).set_tcp_keepalive(&keepalive);
    let _result = socket.set_nodelay(true);
}
