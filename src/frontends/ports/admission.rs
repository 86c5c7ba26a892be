//! Admission control: accepts connections, admits or rejects them, and spawns a task for each admitted one.
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::time::{sleep, timeout};

use super::listener::AcceptedConnection;
use super::{
    BufferedSocket, ConnectionEntry, PortConnection, PortListener, PortProtocol, PortService,
    Ports, RejectReason,
};
use orbweb_runtime::tasks::{Spawner, lock};

/// Backoff after a failed accept. An immediate retry would only take CPU time from the connections that could free file
/// descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);
/// Maximum number of connections that a draining node still accepts from the listen backlog.
const DRAIN_ACCEPTS_MAX: usize = 4_096;

impl Ports {
    /// Serves connections from a listener until the node drains or stops.
    pub fn serve<S: PortService>(&self, listener: PortListener, service: Arc<S>, tasks: &Spawner) {
        let protocol = listener.protocol;
        self.metrics(protocol).is_listening.store(true, Ordering::Relaxed);
        tracing::info!(protocol = %protocol.name(), address = %listener.address, "port.listening");
        let acceptor = Acceptor { ports: self.clone(), protocol, service, tasks: tasks.clone() };
        tasks.spawn_background("port", self.0.tasks.track_future(acceptor.accept_loop(listener)));
    }

    /// Adds an accepted connection to the connection list.
    pub(super) fn register(
        &self,
        protocol: PortProtocol,
        accepted: AcceptedConnection,
    ) -> PortConnection {
        let entry = ConnectionEntry::register(self, protocol, accepted.address);
        PortConnection { socket: BufferedSocket::new(accepted.socket, &entry), entry }
    }
}

/// The accept loop of one port.
struct Acceptor<S> {
    ports: Ports,
    protocol: PortProtocol,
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
        backlog.take(DRAIN_ACCEPTS_MAX).for_each(|accepted| self.admit(accepted));
    }

    fn admit(&self, accepted: AcceptedConnection) {
        let Self { ports, protocol, service, tasks } = self;
        let connection = ports.register(*protocol, accepted);
        if ports.connection_count(*protocol)
            > ports.0.settings.load().for_protocol(*protocol).connections_max
        {
            return reject(connection, &**service, RejectReason::TooManyConnections);
        }
        if !ports.0.memory.has_client_capacity(0) {
            return reject(connection, &**service, RejectReason::OutOfMemory);
        }
        let (stopped, service) = (ports.0.stopped.clone(), service.clone());
        let task = async move {
            // Pinned here, or the outer future would reserve space for it twice.
            stopped.run_until_cancelled(pin!(serve_connection(connection, service))).await;
        };
        tasks.spawn_isolated(ports.0.tasks.track_future(task));
    }
}

async fn serve_connection<S: PortService>(mut connection: PortConnection, service: Arc<S>) {
    let (ports, state) = (connection.entry.ports.clone(), connection.entry.state.clone());
    if !ports.0.opened.is_cancelled() {
        let opened = ports.0.closing.run_until_cancelled(ports.0.opened.cancelled());
        if !matches!(timeout(S::READY_TIMEOUT, opened).await, Ok(Some(()))) {
            return reject(connection, &*service, RejectReason::NotReady);
        }
        connection.entry.ready_wait = state.connected_at.elapsed();
    }
    if let Err(error) = service.serve(connection).await {
        ports.record_refusal(&state, error.reason(), &error);
    }
}

fn reject(connection: PortConnection, service: &impl PortService, reason: RejectReason) {
    let PortConnection { socket, entry } = connection;
    entry.ports.record_refusal(&entry.state, reason.label(), &reason);
    socket.close_with(service.rejection_reply(reason));
}
