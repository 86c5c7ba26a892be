//! Links: the connections with PHP processes. Workers, GatewayClients, and gateways in PHP all connect to one address, and
//! say there who they are.
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::RangeBounds;
use std::rc::Rc;

use bytes::{BufMut as _, Bytes, BytesMut};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::Endpoint;
use super::php_connection::{PhpConnection, WORKER_BACKLOG_MAX};
use super::readiness::Readiness;
use super::writes::PendingWrites;
use crate::gatewayworker::error_log::{ErrorLog, PhpErrorKind};
use crate::gatewayworker::peer_gateways::{PeerGateways, WorkerStatus};
use crate::gatewayworker::register::{
    GatewayAddresses, RegisterError, RegisterLine, secret_matches,
};
use crate::gatewayworker::request::PhpHello;
use crate::gatewayworker::router::{Route, WorkerName, WorkerRouter};
use crate::gatewayworker::unauthenticated::{AUTH_TIMEOUT, UNAUTHENTICATED_MAX, Unauthenticated};
use crate::gatewayworker::write_buffer::WriteBuffer;

/// Most connections with PHP processes that have said who they are.
pub const PHP_CONNECTIONS_MAX: usize = 4096;
/// With fewer bytes waiting for a worker, it has time for `onClose` of many clients that are gone.
const IDLE_BACKLOG_BYTES: usize = 64 * 1024;

/// See the module.
#[derive(Default)]
pub(super) struct PhpConnections {
    /// The secret key that PHP processes must know; empty = none.
    secret: String,
    /// In the order in which they came.
    pub(super) by_id: BTreeMap<u64, PhpConnection>,
    next_id: u64,
    /// Links before they have shown the secret key.
    unauthenticated: Unauthenticated<u64>,
    /// Tells on which links something has come.
    readiness: Readiness,
    /// Links that read too slowly.
    congested: BTreeSet<u64>,
    /// Links whose next frame is a question.
    pub(super) with_query: Vec<u64>,
    /// Chooses among the workers.
    pub(super) router: WorkerRouter,
    pub(super) addresses: GatewayAddresses,
    /// Mistakes of PHP processes.
    pub(super) errors: ErrorLog,
    /// See [`super::EventLoop`].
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

    /// Adds a new connection. Perhaps another one loses its place.
    pub(super) fn add(
        &mut self,
        socket: &Rc<TcpStream>,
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
                    "{UNAUTHENTICATED_MAX} connections haven't said who they are, most of them from this host"
                )
            };
            self.refuse(evicted, PhpErrorKind::ConnectionLimit, reason, writes);
        }
        id
    }

    /// A link has shown that it is one of PHP. False if there are too many of these.
    pub(super) fn admit(&mut self, id: u64, writes: &mut PendingWrites) -> bool {
        let is_new = self.unauthenticated.remove(id);
        let within_limit =
            !is_new || self.by_id.len() - self.unauthenticated.count() <= PHP_CONNECTIONS_MAX;
        if !within_limit {
            let reason =
                || format!("{PHP_CONNECTIONS_MAX} PHP processes are connected, which is the most");
            self.refuse(id, PhpErrorKind::ConnectionLimit, reason, writes);
        }
        within_limit
    }

    /// Hears the first frame of a worker or GatewayClient.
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
        tracing::info!(%worker, "gatewayworker.worker_came");
        if let Some(replaced) = self.router.add_worker(&worker, id) {
            let reason = || format!("another worker named {worker} has connected");
            self.refuse(replaced, PhpErrorKind::DuplicateWorker, reason, writes);
        }
        // Clients may wait for the first one.
        self.state_changed.notify_waiters();
    }

    /// Carries out a line to the Register.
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

    /// Tells the addresses of all gateways to those who want to know them.
    pub(super) fn broadcast_addresses(&mut self, writes: &mut PendingWrites) {
        let line = Bytes::from(self.addresses.broadcast_line());
        self.send_to_matching(|connection| connection.wants_addresses, &line, writes);
    }

    /// Ends the links that didn't say in time who they are.
    pub(super) fn expire_unauthenticated(&mut self, now: Instant, writes: &mut PendingWrites) {
        while let Some(expired) = self.unauthenticated.next_expired(now) {
            let reason = || format!("it didn't say within {} s who it is", AUTH_TIMEOUT.as_secs());
            self.refuse(expired, PhpErrorKind::AuthTimeout, reason, writes);
        }
    }

    /// The links with one host, of those with these numbers, that may have something to read.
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

    /// Brings a frame to a PHP process. One that reads nothing for long is given up.
    pub(super) fn send(&mut self, to: u64, frame: Bytes, writes: &mut PendingWrites) -> bool {
        let Some(connection) = self.by_id.get_mut(&to) else { return false };
        if writes.push(Endpoint::Php(to), &mut connection.output, frame).is_err() {
            tracing::warn!(from = %connection.from, waiting = connection.output.bytes(), "gatewayworker.worker_stuck");
            self.close(to, writes);
            return false;
        }
        if connection.is_congested() {
            self.congested.insert(to);
        }
        true
    }

    /// Brings a frame to some of them.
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

    /// Answers a question.
    pub(super) fn reply(&mut self, id: u64, value: &[u8], writes: &mut PendingWrites) {
        let mut response = BytesMut::with_capacity(4 + value.len());
        response.put_u32(value.len() as u32);
        response.put_slice(value);
        self.send(id, response.freeze(), writes);
    }

    /// Writes to a link now.
    pub(super) fn flush(&mut self, id: u64, writes: &mut PendingWrites) {
        let Some(connection) = self.by_id.get_mut(&id) else { return };
        let flushed = writes.flush(Endpoint::Php(id), &mut connection.output, 0);
        if flushed.map_or(true, |is_empty| is_empty && connection.is_finished()) {
            self.close(id, writes);
        } else if !connection.is_congested() && self.congested.remove(&id) {
            self.state_changed.notify_waiters();
        }
    }

    /// Nothing more comes on a link. It ends when everything is written.
    pub(super) fn handle_eof(&mut self, id: u64, writes: &mut PendingWrites) {
        let Some(connection) = self.by_id.get_mut(&id) else { return };
        self.readiness.deregister(&connection.output.socket);
        if let Some(worker) = &connection.worker {
            // It gets no more events.
            self.router.remove_worker(worker, id);
        }
        writes.schedule(Endpoint::Php(id), &mut connection.output);
    }

    /// Ends a link because of what it said.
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

    /// Ends a link at once.
    pub(super) fn close(&mut self, id: u64, writes: &mut PendingWrites) {
        self.unauthenticated.remove(id);
        self.congested.remove(&id);
        let Some(mut connection) = self.by_id.remove(&id) else { return };
        self.readiness.deregister(&connection.output.socket);
        writes.account(&mut connection.output.accounted_bytes, 0);
        if let Some(worker) = &connection.worker {
            // Clients that waited for it get another one.
            self.state_changed.notify_waiters();
            self.router.remove_worker(worker, id);
            tracing::info!(%worker, "gatewayworker.worker_left");
        }
        if let Some(address) = self.addresses.remove(id) {
            tracing::info!(%address, "gatewayworker.gateway_left");
            self.broadcast_addresses(writes);
        }
        connection.output.shutdown();
        if let Some(reader) = connection.reader {
            reader.abort();
        }
    }

    /// A worker, or a sibling with workers, for which hardly anything waits. Each `rotation` gives another one.
    pub(super) fn idle_route(&self, rotation: usize, peers: &PeerGateways) -> Option<Route> {
        let pending = |connection: &u64| {
            self.by_id.get(connection).map_or(0, |connection| connection.output.bytes())
        };
        let connections =
            self.router.connections().filter(|connection| pending(connection) < IDLE_BACKLOG_BYTES);
        let connections: Vec<u64> = connections.collect();
        if !connections.is_empty() {
            return Some(Route::Local(connections[rotation % connections.len()]));
        }
        self.router.any_route(peers).filter(|route| match route {
            Route::Local(_) => false,
            Route::Peer(node) => !peers.is_congested(*node, IDLE_BACKLOG_BYTES),
        })
    }

    /// Whether so much waits for the workers there that their clients must wait, too.
    pub(super) fn is_congested(&self, route: Route, peers: &PeerGateways) -> bool {
        match route {
            Route::Local(connection) => {
                self.by_id.get(&connection).is_some_and(PhpConnection::is_congested)
            }
            Route::Peer(peer) => peers.is_congested(peer, WORKER_BACKLOG_MAX),
        }
    }

    /// How this node's workers are, for siblings. `leave`: whether this node does.
    pub(super) fn worker_status(&mut self, is_draining: bool) -> WorkerStatus {
        let available = self.router.least_loaded().is_some();
        if !available {
            // The siblings choose others.
            self.router.remove_peer_clients(|_| true);
        }
        let is_worker =
            |connection: &u64| self.by_id.get(connection).is_some_and(|it| it.worker.is_some());
        let congested = self.congested.iter().any(is_worker);
        WorkerStatus { available, congested, is_draining }
    }
}
