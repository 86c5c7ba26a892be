//! Admission control: accepts connections, admits or rejects them, and spawns a task for each admitted one.
use std::future::{pending, poll_fn};
use std::io::ErrorKind;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::time::{sleep, timeout};

use super::entry::BUFFER_BYTES;
use super::listener::{AcceptedConnection, PortSocket};
use super::time_slice::with_time_slices;
use super::tls::SESSION_BYTES;
use super::{
    BufferedSocket, ConnectionEntry, ConnectionError, PortConnection, PortListener, PortProtocol,
    PortService, PortTls, Ports, RejectReason,
};
use orbweb_runtime::tasks::{Spawner, lock};

/// Backoff after a failed accept. An immediate retry would only take CPU time from the connections that could free file
/// descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);
/// Maximum number of connections that a draining node still accepts from the listen backlog.
const DRAIN_ACCEPTS_MAX: usize = 4_096;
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
        tasks.spawn_background("port", self.0.tasks.track_future(acceptor.accept_loop(listener)));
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

impl<S: PortService> Acceptor<S> {
    async fn accept_loop(self, listener: PortListener) {
        let closing = &self.ports.0.closing;
        while let Some(accepted) = closing.run_until_cancelled(listener.accept()).await {
            match accepted {
                Ok(accepted) => self.admit(accepted),
                Err(error) => {
                    let protocol = self.protocol.name();
                    if let Some(count) = lock(&self.ports.0.log_throttle).record(protocol) {
                        tracing::warn!(%protocol, count, %error, "port.accept_failed");
                    }
                    sleep(ACCEPT_BACKOFF).await;
                }
            }
        }
        // A client in the backlog may have sent its message and exited. It would never notice a connection reset.
        let backlog = std::iter::from_fn(|| listener.accept().now_or_never()?.ok());
        for accepted in backlog.take(DRAIN_ACCEPTS_MAX) {
            self.admit(accepted);
        }
    }

    fn admit(&self, AcceptedConnection { socket, address }: AcceptedConnection) {
        let Self { ports, protocol, tls, service, tasks } = self;
        let entry = ConnectionEntry::register(ports, *protocol, address);
        if let Some(reason) = self.rejection(&entry) {
            // Before its handshake, a TLS client can't read a reply.
            let reply = if tls.is_some() { &[] } else { service.rejection_reply(reason) };
            return reject(socket, &entry, reason, reply);
        }
        let (ports, tls, service) = (ports.clone(), tls.clone(), service.clone());
        let task = async move {
            let state = entry.state.clone();
            // Pinned here, or the outer futures would reserve space for it again.
            let connection = pin!(serve_connection(socket, entry, tls, service));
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
        let opened = ports.0.closing.run_until_cancelled(ports.0.opened.cancelled());
        if !matches!(timeout(S::READY_TIMEOUT, opened).await, Ok(Some(()))) {
            let reason = RejectReason::NotReady;
            reject(socket, &entry, reason, service.rejection_reply(reason));
            return Ok(());
        }
        entry.ready_wait = entry.state.connected_at.elapsed();
    }
    service.serve(PortConnection { socket: BufferedSocket::new(socket, &entry), entry }).await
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
