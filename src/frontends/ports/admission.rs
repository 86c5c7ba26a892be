//! Admission control: accepts connections, admits or rejects them, and spawns a task for each admitted one.
use std::future::{pending, poll_fn};
use std::io::{self, ErrorKind};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};

use super::entry::BUFFER_BYTES;
use super::handover::SuspendedConnection;
use super::listener::{AcceptedConnection, PortSocket};
use super::time_slice::with_time_slices;
use super::tls::SESSION_BYTES;
use super::{
    BufferedSocket, ConnectionEntry, ConnectionError, PortConnection, PortListener, PortProtocol,
    PortService, PortTls, Ports, RejectReason, SocketInfo,
};
use orbweb_runtime::tasks::{Spawner, lock};

/// Backoff after a failed accept. An immediate retry would only take CPU time from the connections that could free file
/// descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);
/// Maximum number of connections that a starting or draining node accepts from the listen backlog at once.
const BACKLOG_ACCEPTS_MAX: usize = 8_192;
/// How often a listener records that it is served. After a crash, the next process overestimates waits by this much.
const MARK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a client may take for its TLS handshake, and to log in.
pub(super) const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);

impl Ports {
    /// Serves connections from a listener until the node drains or stops.
    pub fn serve<S: PortService>(&self, listener: PortListener, service: Arc<S>, tasks: &Spawner) {
        let protocol = listener.protocol;
        self.metrics(protocol).is_listening.store(true, Ordering::Relaxed);
        tracing::info!(protocol = %protocol.name(), address = %listener.address, "port.listening");
        let (ports, tls) = (self.clone(), listener.tls.clone());
        let acceptor = Acceptor { ports, protocol, tls, service, tasks: tasks.clone() };
        if let Some(unserved) = listener.time_unserved() {
            acceptor.take_over(&listener, unserved);
        }
        tasks.spawn_background(
            "port",
            self.0.listeners.track_future(acceptor.accept_loop(listener)),
        );
    }

    /// Closes the oldest connection before `id` that has never logged in. Returns whether there is one.
    fn evict_pending_login(&self, id: u64) -> bool {
        let oldest = lock(&self.0.pending_logins).extract_if(..id, |_| true).next();
        let state = oldest.and_then(|id| lock(&self.0.connections).get(&id).cloned());
        state.map(|state| state.abort(ConnectionError::NoLogin)).is_some()
    }
}

/// The accept loop of one port.
struct Acceptor<S> {
    ports: Ports,
    protocol: PortProtocol,
    tls: Option<Arc<PortTls>>,
    service: Arc<S>,
    tasks: Spawner,
}

/// The part of a suspended connection that its task needs.
#[derive(Default)]
struct Resumption<R> {
    input: Bytes,
    state: R,
}

impl<S: PortService> Acceptor<S> {
    /// Continues the connections of the previous process, and accepts those that have arrived since.
    fn take_over(&self, listener: &PortListener, unserved: Duration) {
        let suspended = self.ports.0.handover.take_inherited(self.protocol);
        for connection in suspended.into_iter().filter(|_| self.tls.is_none()) {
            self.resume(connection, unserved);
        }
        for accepted in std::iter::from_fn(|| listener.accept_now()).take(BACKLOG_ACCEPTS_MAX) {
            let entry = self.register(&accepted, unserved);
            self.admit(accepted.socket, entry, None);
        }
    }

    fn resume(
        &self,
        SuspendedConnection { socket, saved }: SuspendedConnection,
        unserved: Duration,
    ) {
        let accepted = match AcceptedConnection::inherited(socket, saved.address.clone()) {
            Ok(accepted) => accepted,
            Err(error) => return self.log_accept_error(&error),
        };
        let entry = self.register(&accepted, unserved);
        if !entry.restore(&saved) {
            let error = ConnectionError::Revoked;
            return entry.record_refusal(error.reason(), error);
        }
        let mut state = self.service.resume(&saved.session, &entry);
        if let Some(subscriber) = &saved.subscriber {
            state =
                state.and_then(|state| self.service.resume_subscriber(state, subscriber, &entry));
        }
        match state {
            Some(state) => {
                self.admit(accepted.socket, entry, Some(Resumption { input: saved.input, state }));
            }
            None => entry.record_refusal(
                "not_resumed",
                "closed after a restart, because its rights have changed, or this release can't read its state",
            ),
        }
    }

    async fn accept_loop(self, listener: PortListener) {
        let mut marks = interval(MARK_INTERVAL);
        marks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            // Every arm is cancel-safe.
            tokio::select! {
                biased;
                () = self.ports.0.closing.cancelled() => break,
                _ = marks.tick() => listener.mark_served(),
                accepted = listener.accept() => match accepted {
                    Ok(accepted) => self.admit_new(accepted),
                    Err(error) => {
                        self.log_accept_error(&error);
                        sleep(ACCEPT_BACKOFF).await;
                    }
                },
            }
        }
        listener.mark_served();
        // A client in the backlog may have sent its message and exited. It would never notice a connection reset.
        for accepted in std::iter::from_fn(|| listener.accept_now()).take(BACKLOG_ACCEPTS_MAX) {
            self.admit_new(accepted);
        }
    }

    fn log_accept_error(&self, error: &io::Error) {
        let protocol = self.protocol.name();
        if let Some(count) = lock(&self.ports.0.log_throttle).record(protocol) {
            tracing::warn!(%protocol, count, %error, "port.accept_failed");
        }
    }

    /// Registers a connection whose socket had no reader for `unserved`.
    fn register(&self, accepted: &AcceptedConnection, unserved: Duration) -> ConnectionEntry {
        let mut entry =
            ConnectionEntry::register(&self.ports, self.protocol, accepted.address.clone());
        if accepted.has_input() {
            entry.ready_wait = unserved;
        }
        entry
    }

    fn admit_new(&self, AcceptedConnection { socket, address }: AcceptedConnection) {
        self.admit(socket, ConnectionEntry::register(&self.ports, self.protocol, address), None);
    }

    fn admit(
        &self,
        socket: Box<dyn PortSocket>,
        entry: ConnectionEntry,
        resumption: Option<Resumption<S::Resumed>>,
    ) {
        let Self { ports, tls, service, tasks, .. } = self;
        if let Some(reason) = self.rejection(&entry) {
            // Before its handshake, a TLS client can't read a reply.
            let reply = if tls.is_some() { &[] } else { service.rejection_reply(reason) };
            return reject(socket, &entry, reason, reply);
        }
        if let Some(plain) = socket.plain() {
            entry.state.socket.get_or_init(|| SocketInfo::new(&plain));
        }
        let (ports, tls, service) = (ports.clone(), tls.clone(), service.clone());
        let task = async move {
            let state = entry.state.clone();
            // Pinned here, or the outer futures would reserve space for it again.
            let connection = pin!(serve_connection(socket, entry, tls, service, resumption));
            let login_deadline = async {
                sleep(LOGIN_TIMEOUT).await;
                if lock(&ports.0.pending_logins).remove(&state.id) {
                    state.abort(ConnectionError::NoLogin);
                }
                pending().await
            };
            let result = tokio::select! {
                biased;
                result = with_time_slices(connection) => result,
                () = ports.0.stopped.cancelled() => Ok(()),
                never = login_deadline => never,
            };
            if let Err(error) = result {
                ports.record_refusal(&state, error.reason(), &error);
            }
        };
        tasks.spawn_isolated(self.ports.0.tasks.track_future(task));
    }

    /// Returns why a new connection must be rejected, if it must.
    fn rejection(&self, entry: &ConnectionEntry) -> Option<RejectReason> {
        let Self { ports, protocol, .. } = self;
        let connections_max = ports.0.settings.load().for_protocol(*protocol).connections_max;
        if ports.connection_count(*protocol) > connections_max
            && !(entry.needs_password() && ports.evict_pending_login(entry.id()))
        {
            return Some(RejectReason::TooManyConnections);
        }
        (!ports.0.memory.has_client_capacity(0)).then_some(RejectReason::OutOfMemory)
    }
}

async fn serve_connection<S: PortService>(
    mut socket: Box<dyn PortSocket>,
    mut entry: ConnectionEntry,
    tls: Option<Arc<PortTls>>,
    service: Arc<S>,
    resumption: Option<Resumption<S::Resumed>>,
) -> Result<(), ConnectionError> {
    let ports = entry.ports.clone();
    let _tls_memory = tls.as_ref().map(|_| ports.0.memory.charge_clients(SESSION_BYTES));
    if let Some(tls) = tls {
        let Some(encrypted) = Box::pin(handshake(&tls, socket, &entry)).await? else {
            return Ok(());
        };
        socket = encrypted;
    }
    if !ports.0.opened.is_cancelled() {
        let mut waiting_since = entry.state.connected_at;
        // An idle client would take a rejection for the reply to its next request, however much later that comes.
        if resumption.is_some() {
            tokio::select! {
                () = poll_fn(|cx| socket.poll_readable(cx)) => {}
                () = ports.0.opened.cancelled() => {}
                () = ports.0.closing.cancelled() => return Ok(()),
            }
            waiting_since = Instant::now();
        }
        let opened = ports.0.closing.run_until_cancelled(ports.0.opened.cancelled());
        if !matches!(timeout(S::READY_TIMEOUT, opened).await, Ok(Some(()))) {
            let reason = RejectReason::NotReady;
            reject(socket, &entry, reason, service.rejection_reply(reason));
            return Ok(());
        }
        entry.ready_wait += waiting_since.elapsed();
    }
    let Resumption { input, state } = resumption.unwrap_or_default();
    let mut socket = BufferedSocket::new(socket, &entry);
    socket.input.extend_from_slice(&input);
    drop(input);
    service.serve(PortConnection { socket, entry }, state).await
}

/// Returns `None` if the client has disconnected, as a TCP health check does, or if the port is closing.
async fn handshake(
    tls: &PortTls,
    socket: Box<dyn PortSocket>,
    entry: &ConnectionEntry,
) -> Result<Option<Box<dyn PortSocket>>, ConnectionError> {
    let interrupted = poll_fn(|cx| match entry.state.poll_aborted(cx) {
        Ok(()) if !entry.state.poll_close_requested(cx) => Poll::Pending,
        result => Poll::Ready(result),
    });
    let cause = tokio::select! {
        result = interrupted => return result.map(|()| None),
        result = timeout(LOGIN_TIMEOUT, tls.accept(socket)) => match result {
            Ok(Ok(socket)) => return Ok(Some(socket)),
            Ok(Err(error)) if error.kind() == ErrorKind::UnexpectedEof => return Ok(None),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "timeout".to_owned(),
        },
    };
    let detail = format!(
        "the TLS handshake failed ({cause}): use rediss://, and trust the certificate's CA"
    );
    Err(ConnectionError::Refused { reason: "tls", detail })
}

fn reject(
    mut socket: Box<dyn PortSocket>,
    entry: &ConnectionEntry,
    reason: RejectReason,
    reply: &[u8],
) {
    entry.ports.record_refusal(&entry.state, reason.label(), &reason);
    // Closing with unread input would reset the connection, and the client might not see the reply.
    socket.read_now(&mut [0; BUFFER_BYTES]);
    socket.close_now(reply);
}
