//! The hall: all sockets of clients and PHP processes, on one thread. It reads what comes, lets the parts without
//! sockets decide, and writes what they say. It never waits.
//!
//! Everything happens in turns: a turn handles what one socket brought. When all tasks that were ready have had their
//! turns, it answers questions, and writes to each socket once.
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::bridge::Bridge;
use super::directory::Directory;
use super::peer_gateways::PeerGateways;
use super::register::GatewayAddresses;
use super::{GatewayWorkerSettings, NodeTransport};
use crate::gateway::AdmissionControl;
use crate::memory::MemoryBudget;
use crate::protocol::ids::Incarnation;
use crate::tasks;

mod backup;
mod bridge;
mod client_events;
mod clients;
mod commands;
mod direct_links;
mod handshake;
mod peer_gateways;
mod php_connection;
mod php_connections;
mod pings;
mod queries;
mod readiness;
mod rpc;
mod worker_outage;
mod writes;

use backup::{BackupReports, Backups};
pub(super) use backup::{backup_synced, report_to_backup, watch_for_dead_nodes};
pub(super) use bridge::receive_from_state_machines;
pub(super) use client_events::{all_clients_closed, serve as serve_client};
pub use clients::CLIENT_BACKLOG_MAX;
use clients::Clients;
pub(super) use commands::serve as serve_link;
use direct_links::DirectLinks;
pub(super) use direct_links::serve as serve_shortcut;
pub(super) use peer_gateways::peers_synced;
pub use php_connections::PHP_CONNECTIONS_MAX;
use php_connections::PhpConnections;
pub use pings::Pings;
use queries::PendingQueries;
use rpc::NodeRpc;
use worker_outage::WorkerOutage;
use writes::PendingWrites;

/// Bytes that are read at once.
const READ_BYTES: usize = 64 * 1024;
/// With more bytes to write, a turn writes them itself. Otherwise they could be too many for a client, though it reads.
const FLUSH_THRESHOLD_BYTES: usize = 256 * 1024;
/// After so long without a word, the system asks whether the other host is still there.
const KEEPALIVE_TIME: Duration = Duration::from_secs(60);

/// See the module.
pub(super) struct EventLoop {
    settings: GatewayWorkerSettings,
    admission: AdmissionControl,
    directory: Directory,
    clients: Clients,
    php_connections: PhpConnections,
    /// The other nodes at this one's address.
    peers: PeerGateways,
    /// The shortcuts to some of these nodes.
    direct_links: DirectLinks,
    /// Letters to all other nodes.
    rpc: NodeRpc,
    /// Questions of workers here that siblings answer, too, and those of siblings.
    queries: PendingQueries,
    /// Tells this node's keeper about its clients.
    backup_reports: BackupReports,
    backups: Backups,
    /// Clients and events that wait for a worker.
    outage: WorkerOutage,
    /// Tells that a worker has come or has read much of what waited for it, that another node has told something, or that
    /// the last client has gone.
    state_changed: Rc<Notify>,
    /// Whether this node has found the others.
    joined: bool,
    /// Whether this node leaves. Then siblings choose workers elsewhere, if there are some.
    is_draining: bool,
    /// Joins these clients with all others, if the operator wants that.
    pub(super) bridge: Option<Bridge>,
    writes: PendingWrites,
    read_buffer: Vec<u8>,
    /// The memory that what waits for siblings was last seen to take.
    peer_backlog_bytes: usize,
}

pub(super) type EventLoopRef = Rc<RefCell<EventLoop>>;

/// The other end of a socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Endpoint {
    Client(u32),
    Php(u64),
    Peer(Incarnation),
}

impl EventLoop {
    pub(super) fn new(
        settings: GatewayWorkerSettings,
        addresses: GatewayAddresses,
        admission: AdmissionControl,
        memory: MemoryBudget,
        bridge: Option<Bridge>,
        (local_node, transport): (Incarnation, Arc<dyn NodeTransport>),
    ) -> EventLoopRef {
        let mut directory = Directory::default();
        if bridge.is_some() {
            directory.track_members();
        }
        let state_changed = Rc::<Notify>::default();
        Rc::new(RefCell::new(Self {
            php_connections: PhpConnections::new(
                settings.secret.clone(),
                addresses,
                state_changed.clone(),
            ),
            settings,
            writes: PendingWrites::new(memory, admission.clone()),
            admission,
            directory,
            clients: Clients::default(),
            peers: PeerGateways::new(local_node),
            direct_links: DirectLinks::default(),
            rpc: NodeRpc::new(transport),
            queries: PendingQueries::default(),
            backup_reports: BackupReports::default(),
            backups: Backups::default(),
            outage: WorkerOutage::default(),
            state_changed,
            joined: false,
            is_draining: false,
            bridge,
            read_buffer: vec![0; READ_BYTES],
            peer_backlog_bytes: 0,
        }))
    }

    /// Writes to a socket now.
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

    /// Ends the connections of those who didn't say in time who they are. To be called every now and then.
    pub(super) fn expire_unauthenticated(&mut self) {
        let now = Instant::now();
        if self.is_waiting_for_workers() {
            // Clients aren't read meanwhile.
            self.clients.unauthenticated.restart_timeouts(now);
        }
        while let Some(expired) = self.clients.unauthenticated.next_expired(now) {
            self.drop_client(expired);
        }
        self.php_connections.expire_unauthenticated(now, &mut self.writes);
        self.php_connections.errors.flush();
    }
}

/// Handles something that happened.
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

/// Settles after the turns of all tasks that were ready: the first turn wakes this one, which then stands behind them.
pub(super) async fn flush_after_turns(event_loop: EventLoopRef) {
    let flush_needed = event_loop.borrow().writes.flush_needed.clone();
    loop {
        flush_needed.notified().await;
        flush_all(&event_loop);
    }
}

/// Answers and writes what follows from the turns so far.
pub(super) fn flush_all(shared: &EventLoopRef) {
    let event_loop = &mut *shared.borrow_mut();
    event_loop.writes.scheduled_bytes = 0;
    loop {
        event_loop.process_queries();
        event_loop.send_to_peers();
        if event_loop.writes.scheduled.is_empty() {
            break;
        }
        // The last in the list comes first. So siblings hear of a change before a client can tell somebody there.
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

/// Writes on when the socket has room.
async fn resume_when_writable(event_loop: EventLoopRef, endpoint: Endpoint, socket: Rc<TcpStream>) {
    // An error means that the other side is gone, which the next write finds out.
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

/// Notices a host that has vanished, though nothing is sent to it.
fn configure_socket(socket: &TcpStream) {
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE_TIME).with_interval(KEEPALIVE_TIME / 4);
    // Errors mean that the other side is gone, and reading will tell.
    let _result = SockRef::from(socket).set_tcp_keepalive(&keepalive);
    let _result = socket.set_nodelay(true);
}
