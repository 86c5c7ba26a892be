//! Accepts connections, decides whether they come in, and runs each one as a task.
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt as _;
use thiserror::Error;
use tokio::time::{sleep, timeout};

use super::listener::AcceptedConnection;
use super::{PortConnection, PortListener, PortProtocol, PortSeat, PortService, PortWire, Ports};
use crate::tasks::{Tasks, lock};

/// Pause after a failed accept. Trying again at once would only take processor time from the connections that could
/// close some files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// Most connections that a leaving node still takes from a listener's backlog.
const LAST_CALLERS_MAX: usize = 4_096;

/// Why a connection isn't let in.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum Unwelcome {
    /// The port has all connections that it may have.
    #[error("the port has as many connections as its `connections_max` allows")]
    TooMany,
    /// The node has no memory for one more.
    #[error("the node has no memory for another connection: raise `memory_max`")]
    NoMemory,
    /// The node hasn't been ready since its start.
    #[error("the node isn't ready yet: `/readyz` says why")]
    NotReady,
}

impl Unwelcome {
    fn reason(self) -> &'static str {
        match self {
            Self::TooMany => "too_many",
            Self::NoMemory => "no_memory",
            Self::NotReady => "not_ready",
        }
    }
}

impl Ports {
    /// Serves the connections that come to a listener, until the node drains or stops.
    pub fn serve<S: PortService>(&self, listener: PortListener, service: Arc<S>, tasks: &Tasks) {
        let protocol = listener.protocol;
        self.counts(protocol).listens.store(true, Ordering::Relaxed);
        tracing::info!(protocol = %protocol.name(), address = %listener.address, "port.listening");
        let entrance =
            PortEntrance { ports: self.clone(), protocol, service, tasks: tasks.clone() };
        tasks.errand("port", self.0.running.track_future(entrance.accept_all(listener)));
    }

    /// Enters a caller in the list of connections.
    pub(super) fn seat(
        &self,
        protocol: PortProtocol,
        caller: AcceptedConnection,
    ) -> PortConnection {
        let seat = PortSeat::take(self, protocol, caller.address);
        PortConnection { wire: PortWire::new(caller.socket, &seat), seat }
    }
}

/// The way in at one port.
struct PortEntrance<S> {
    ports: Ports,
    protocol: PortProtocol,
    service: Arc<S>,
    tasks: Tasks,
}

impl<S: PortService> PortEntrance<S> {
    async fn accept_all(self, listener: PortListener) {
        let closing = &self.ports.0.closing;
        while let Some(caller) = closing.run_until_cancelled(listener.accept()).await {
            match caller {
                Ok(caller) => self.admit(caller),
                Err(error) => {
                    let protocol = self.protocol.name();
                    if let Some(count) = lock(&self.ports.0.causes).note(protocol) {
                        tracing::warn!(%protocol, count, %error, "port.accept_failed");
                    }
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
        // A script in the backlog may have sent its message and ended, and would never learn of a reset.
        let waiting = std::iter::from_fn(|| listener.accept().now_or_never()?.ok());
        waiting.take(LAST_CALLERS_MAX).for_each(|caller| self.admit(caller));
    }

    fn admit(&self, caller: AcceptedConnection) {
        let Self { ports, protocol, service, tasks } = self;
        let connection = ports.seat(*protocol, caller);
        if ports.connections(*protocol) > ports.0.rules.load().of_port(*protocol).connections_max {
            return turn_away(connection, &**service, Unwelcome::TooMany);
        }
        if !ports.0.memory.has_room_for_client(0) {
            return turn_away(connection, &**service, Unwelcome::NoMemory);
        }
        let (stopped, service) = (ports.0.stopped.clone(), service.clone());
        let visit = async move {
            // Pinned here, or the future around it would have room for it twice.
            stopped.run_until_cancelled(pin!(visit(connection, service))).await;
        };
        tasks.single(ports.0.running.track_future(visit));
    }
}

async fn visit<S: PortService>(mut connection: PortConnection, service: Arc<S>) {
    let (ports, occupant) = (connection.seat.ports.clone(), connection.seat.occupant.clone());
    if !ports.0.opened.is_cancelled() {
        let opened = ports.0.closing.run_until_cancelled(ports.0.opened.cancelled());
        if !matches!(timeout(S::PATIENCE, opened).await, Ok(Some(()))) {
            return turn_away(connection, &*service, Unwelcome::NotReady);
        }
        connection.seat.waited = occupant.since.elapsed();
    }
    if let Err(error) = service.serve(connection).await {
        ports.refuse(&occupant, error.reason(), &error);
    }
}

fn turn_away(connection: PortConnection, service: &impl PortService, why: Unwelcome) {
    let PortConnection { wire, seat } = connection;
    seat.ports.refuse(&seat.occupant, why.reason(), &why);
    wire.close_with(service.farewell(why));
}
