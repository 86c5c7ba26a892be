//! The connections to PHP processes. Workers, GatewayClients and PHP gateways all connect to one address, and identify
//! themselves there.
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::RangeBounds;
use std::rc::Rc;
use std::time::Duration;

use bytes::{BufMut as _, Bytes, BytesMut};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::Endpoint;
use super::php_connection::{PhpConnection, WORKER_BACKLOG_MAX};
use super::readiness::Readiness;
use super::writes::PendingWrites;
use crate::error_log::{ErrorLog, PhpErrorKind};
use crate::peer_gateways::{PeerGateways, WorkerStatus};
use crate::register::{GatewayAddresses, RegisterError, RegisterLine, secret_matches};
use crate::request::PhpHello;
use crate::router::{Route, WorkerName, WorkerRouter};
use crate::stream::Stream;
use crate::unauthenticated::{AUTH_TIMEOUT, UNAUTHENTICATED_MAX, Unauthenticated};
use crate::write_buffer::WriteBuffer;
use orbweb_gateway::socket::Socket as _;
use orbweb_runtime::log::span;

/// Maximum number of authenticated connections from PHP processes.
pub const PHP_CONNECTIONS_MAX: usize = 4096;
/// A worker with a smaller backlog counts as idle, and can take bulk `onClose` events.
const IDLE_BACKLOG_BYTES: usize = 64 * 1024;
/// A worker whose machine takes no event for this long is gone. TCP would retry for 15 minutes, and new clients would be
/// assigned to that worker meanwhile.
const WORKER_WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// All connections from PHP processes.
#[derive(Default)]
pub(super) struct PhpConnections {
    /// The secret key that PHP processes must present; empty = none.
    secret: String,
    /// IDs are assigned in connection order.
    pub(super) by_id: BTreeMap<u64, PhpConnection>,
    next_id: u64,
    /// Connections that haven't presented the secret key yet.
    unauthenticated: Unauthenticated<u64>,
    /// Finds the readable connections.
    readiness: Readiness,
    /// Connections whose backlog has reached the limit.
    congested: BTreeSet<u64>,
    /// Connections whose next frame is a query.
    pub(super) with_query: Vec<u64>,
    /// Assigns clients to workers.
    pub(super) router: WorkerRouter,
    pub(super) addresses: GatewayAddresses,
    /// Logs errors of PHP processes.
    pub(super) errors: ErrorLog,
    /// Shared with [`super::EventLoop`], which lists when it is notified.
    pub(super) state_changed: Rc<Notify>,
}

impl PhpConnections {
    pub(super) fn new(
        secret: String,
        addresses: GatewayAddresses,
        state_changed: Rc<Notify>,
    ) -> Self {
        Self { secret, addresses, state_changed, ..Self::default() }
    }

    /// Adds a new connection. This may evict another unauthenticated one.
    pub(super) fn add(
        &mut self,
        socket: &Rc<Stream>,
        from: SocketAddr,
        writes: &mut PendingWrites,
    ) -> u64 {
        let id = self.next_id;
        self.next_id += 1;
        let authenticated = self.secret.is_empty();
        self.by_id
            .insert(id, PhpConnection::new(WriteBuffer::new(socket.clone()), from, authenticated));
        self.readiness.register(id, socket);
        self.unauthenticated.add(id, from.ip(), Instant::now());
        while let Some(evicted) = self.unauthenticated.next_to_evict() {
            let reason = || {
                format!(
                    "{UNAUTHENTICATED_MAX} connections are unauthenticated, and this host has the most of them"
                )
            };
            self.refuse(evicted, PhpErrorKind::ConnectionLimit, reason, writes);
        }
        id
    }

    /// Marks a connection as authenticated. Closes it and returns false if that exceeds the connection limit.
    pub(super) fn admit(&mut self, id: u64, writes: &mut PendingWrites) -> bool {
        let is_new = self.unauthenticated.remove(id);
        let within_limit =
            !is_new || self.by_id.len() - self.unauthenticated.count() <= PHP_CONNECTIONS_MAX;
        if !within_limit {
            let reason =
                || format!("{PHP_CONNECTIONS_MAX} PHP processes are connected, which is the limit");
            self.refuse(id, PhpErrorKind::ConnectionLimit, reason, writes);
        }
        within_limit
    }

    /// Handles the first frame of a worker or GatewayClient.
    pub(super) fn handle_hello(
        &mut self,
        id: u64,
        hello: &PhpHello,
        is_worker: bool,
        writes: &mut PendingWrites,
    ) {
        if !secret_matches(&hello.secret_key, &self.secret) {
            let reason = || RegisterError::WrongSecret.to_string();
            return self.refuse(id, PhpErrorKind::WrongSecret, reason, writes);
        }
        if !self.admit(id, writes) {
            return;
        }
        let Some(connection) = self.by_id.get_mut(&id) else { return };
        connection.authenticated = true;
        if !is_worker || connection.worker.is_some() {
            return;
        }
        let worker: WorkerName =
            format!("{}:{}", connection.from.ip().to_canonical(), hello.worker_key).into();
        connection.worker = Some(worker.clone());
        connection.output.socket.set_user_timeout(WORKER_WRITE_TIMEOUT);
        tracing::info!(parent: &span::connection(connection.from), %worker, "gatewayworker.worker_came");
        if let Some(replaced) = self.router.add_worker(&worker, id) {
            let reason = || format!("another worker named {worker} has connected");
            self.refuse(replaced, PhpErrorKind::DuplicateWorker, reason, writes);
        }
        // Clients may be waiting for the first worker.
        self.state_changed.notify_waiters();
    }

    /// Handles a line of the Register protocol.
    pub(super) fn handle_register_line(
        &mut self,
        id: u64,
        line: &[u8],
        writes: &mut PendingWrites,
    ) {
        let line = RegisterLine::parse(line, &self.secret);
        if matches!(line, Ok(RegisterLine::Worker | RegisterLine::Gateway(_)))
            && !self.admit(id, writes)
        {
            return;
        }
        match line {
            Ok(RegisterLine::Worker) => {
                writes.batching.record_query();
                if let Some(connection) = self.by_id.get_mut(&id) {
                    connection.wants_addresses = true;
                }
                self.send(id, self.addresses.broadcast_line().into(), writes);
            }
            Ok(RegisterLine::Gateway(address)) => match self.addresses.add(id, address) {
                Ok(()) => {
                    let _span = self.by_id.get(&id).map(|it| span::connection(it.from).entered());
                    tracing::info!(%address, "gatewayworker.gateway_came");
                    self.broadcast_addresses(writes);
                }
                Err(error) => {
                    self.refuse(id, PhpErrorKind::ConnectionLimit, || error.to_string(), writes);
                }
            },
            Ok(RegisterLine::Ping) => {}
            Err(error) => {
                let wrong_key = error == RegisterError::WrongSecret;
                let kind =
                    if wrong_key { PhpErrorKind::WrongSecret } else { PhpErrorKind::Malformed };
                self.refuse(id, kind, || error.to_string(), writes);
            }
        }
    }

    /// Sends the addresses of all gateways to the connections that have subscribed to them.
    pub(super) fn broadcast_addresses(&mut self, writes: &mut PendingWrites) {
        let line = Bytes::from(self.addresses.broadcast_line());
        self.send_to_matching(|connection| connection.wants_addresses, &line, writes);
    }

    /// Closes the connections that didn't authenticate in time.
    pub(super) fn expire_unauthenticated(&mut self, now: Instant, writes: &mut PendingWrites) {
        while let Some(expired) = self.unauthenticated.next_expired(now) {
            let reason = || {
                format!("the connection didn't identify itself within {} s", AUTH_TIMEOUT.as_secs())
            };
            self.refuse(expired, PhpErrorKind::AuthTimeout, reason, writes);
        }
    }

    /// The connections from one host, with IDs in this range, that may be readable.
    pub(super) fn readable_from_host(
        &mut self,
        from: SocketAddr,
        ids: impl RangeBounds<u64>,
    ) -> Vec<u64> {
        let ready = self.readiness.readable(self.by_id.len());
        let mut connections = ready.unwrap_or_else(|| self.by_id.keys().copied().collect());
        let has_host = |connection: &PhpConnection| connection.from.ip() == from.ip();
        connections.retain(|connection| {
            ids.contains(connection) && self.by_id.get(connection).is_some_and(has_host)
        });
        connections
    }

    /// Queues a frame for a PHP process. If its backlog overflows, the connection is closed and this returns false.
    pub(super) fn send(&mut self, to: u64, frame: Bytes, writes: &mut PendingWrites) -> bool {
        let Some(connection) = self.by_id.get_mut(&to) else { return false };
        if writes.push(Endpoint::Php(to), &mut connection.output, frame).is_err() {
            let _span = span::connection(connection.from).entered();
            tracing::warn!(waiting = connection.output.bytes(), "gatewayworker.worker_stuck");
            self.close(to, writes);
            return false;
        }
        if connection.is_congested() {
            self.congested.insert(to);
        }
        true
    }

    /// Queues a frame for each connection that matches `filter`.
    pub(super) fn send_to_matching(
        &mut self,
        filter: impl Fn(&PhpConnection) -> bool,
        frame: &Bytes,
        writes: &mut PendingWrites,
    ) {
        let matching = self.by_id.iter().filter(|(_, connection)| filter(connection));
        for id in matching.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.send(id, frame.clone(), writes);
        }
    }

    /// Sends the response to a query.
    pub(super) fn reply(&mut self, id: u64, value: &[u8], writes: &mut PendingWrites) {
        let mut response = BytesMut::with_capacity(4 + value.len());
        response.put_u32(value.len() as u32);
        response.put_slice(value);
        self.send(id, response.freeze(), writes);
    }

    /// Writes a connection's pending output.
    pub(super) fn flush(&mut self, id: u64, writes: &mut PendingWrites) {
        let Some(connection) = self.by_id.get_mut(&id) else { return };
        let flushed = writes.flush(Endpoint::Php(id), &mut connection.output, 0);
        if flushed.map_or(true, |is_empty| is_empty && connection.is_finished()) {
            self.close(id, writes);
        } else if !connection.is_congested() && self.congested.remove(&id) {
            self.state_changed.notify_waiters();
        }
    }

    /// Handles the end of a connection's input. The connection is closed once all output is written.
    pub(super) fn handle_eof(&mut self, id: u64, writes: &mut PendingWrites) {
        let Some(connection) = self.by_id.get_mut(&id) else { return };
        self.readiness.deregister(&connection.output.socket);
        if let Some(worker) = &connection.worker {
            // The worker gets no more events.
            self.router.remove_worker(worker, id);
        }
        writes.schedule(Endpoint::Php(id), &mut connection.output);
    }

    /// Logs an error, and closes the connection that caused it.
    pub(super) fn refuse(
        &mut self,
        id: u64,
        kind: PhpErrorKind,
        reason: impl FnOnce() -> String,
        writes: &mut PendingWrites,
    ) {
        if let Some(connection) = self.by_id.get(&id) {
            self.errors.record(kind, Some(connection.from.ip()), reason);
        }
        self.close(id, writes);
    }

    /// Closes a connection at once.
    pub(super) fn close(&mut self, id: u64, writes: &mut PendingWrites) {
        let Some(connection) = self.remove(id, writes) else { return };
        connection.output.shutdown();
        if let Some(address) = self.addresses.remove(id) {
            tracing::info!(parent: &span::connection(connection.from), %address, "gatewayworker.gateway_left");
            self.broadcast_addresses(writes);
        }
    }

    /// Stops serving a connection, and leaves its socket open.
    pub(super) fn remove(&mut self, id: u64, writes: &mut PendingWrites) -> Option<PhpConnection> {
        self.unauthenticated.remove(id);
        self.congested.remove(&id);
        let mut connection = self.by_id.remove(&id)?;
        self.readiness.deregister(&connection.output.socket);
        writes.account(&mut connection.output.accounted_bytes, 0);
        if let Some(worker) = &connection.worker {
            // Clients that were waiting for this worker get another one.
            self.state_changed.notify_waiters();
            self.router.remove_worker(worker, id);
            tracing::info!(parent: &span::connection(connection.from), %worker, "gatewayworker.worker_left");
        }
        if let Some(reader) = &connection.reader {
            reader.abort();
        }
        Some(connection)
    }

    /// Whether a connection's backlog is almost empty.
    pub(super) fn is_idle(&self, connection: u64) -> bool {
        self.by_id.get(&connection).is_some_and(|it| it.output.bytes() < IDLE_BACKLOG_BYTES)
    }

    /// A route to a worker, or to a peer gateway with workers, whose backlog is almost empty. `rotation` selects among
    /// such workers round-robin.
    pub(super) fn idle_route(&self, rotation: usize, peers: &PeerGateways) -> Option<Route> {
        let connections: Vec<u64> =
            self.router.connections().filter(|it| self.is_idle(*it)).collect();
        if !connections.is_empty() {
            return Some(Route::Local(connections[rotation % connections.len()]));
        }
        self.router.any_route(peers).filter(|route| match route {
            Route::Local(_) => false,
            Route::Peer(node) => !peers.is_congested(*node, IDLE_BACKLOG_BYTES),
        })
    }

    /// Whether the backlog on a route is so large that reading from its clients must pause.
    pub(super) fn is_congested(&self, route: Route, peers: &PeerGateways) -> bool {
        match route {
            Route::Local(connection) => {
                self.by_id.get(&connection).is_some_and(PhpConnection::is_congested)
            }
            Route::Peer(peer) => peers.is_congested(peer, WORKER_BACKLOG_MAX),
        }
    }

    /// The status of the local workers, for peer gateways. `is_draining` says whether this node is draining.
    pub(super) fn worker_status(&mut self, is_draining: bool) -> WorkerStatus {
        let available = self.router.least_loaded().is_some();
        if !available {
            // The peer gateways route their clients elsewhere.
            self.router.remove_peer_clients(|_| true);
        }
        let is_worker =
            |connection: &u64| self.by_id.get(connection).is_some_and(|it| it.worker.is_some());
        let congested = self.congested.iter().any(is_worker);
        WorkerStatus { available, congested, is_draining }
    }
}
