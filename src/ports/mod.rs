//! What the ports for an application's own processes share, whichever protocol they speak.
//!
//! A protocol is a [`PortService`]. `listener` binds its address, `admission` lets connections in, and each one then
//! has a [`BufferedSocket`] for its bytes and a [`ConnectionEntry`] in the list of connections. `settings` has the settings that a
//! reload changes, `metrics` the metrics, `sentinel` the addresses at which nodes serve Redis.
//!
//! Connections are tasks on the engine's runtime, because most of their commands go to the engine and back.
mod admission;
mod entry;
mod listener;
mod metrics;
mod sentinel;
mod settings;
mod socket;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::log::LogRateLimiter;
use crate::memory::MemoryBudget;
use crate::tasks::lock;
use entry::ConnectionState;
use metrics::ProtocolMetrics;

pub use crate::config::PortProtocol;
pub use admission::RejectReason;
pub use entry::{ConnectionEntry, ConnectionInfo};
pub use listener::PortListener;
pub use sentinel::RedisAddresses;
pub use settings::{PortRights, PortSettings};
pub use socket::{BufferedSocket, ConnectionError, SocketEvent};

/// Speaks one protocol.
pub trait PortService: Send + Sync + 'static {
    /// How long a connection may wait for a node that has just started.
    const READY_TIMEOUT: Duration = Duration::from_secs(3);

    /// Serves one connection, which is closed when this returns. An error is counted and logged.
    fn serve(
        self: Arc<Self>,
        connection: PortConnection,
    ) -> impl Future<Output = Result<(), ConnectionError>> + Send;

    /// The bytes that a connection gets if it isn't let in.
    fn rejection_reply(&self, _reason: RejectReason) -> &'static [u8] {
        b""
    }
}

/// A connection of a process.
#[derive(Debug)]
pub struct PortConnection {
    /// Its bytes.
    pub socket: BufferedSocket,
    /// Its row in the list of connections.
    pub entry: ConnectionEntry,
}

/// The connections at all ports of a node. A clone is the same.
#[derive(Clone, Debug)]
pub struct Ports(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    settings: ArcSwap<PortSettings>,
    memory: MemoryBudget,
    connections: Mutex<BTreeMap<u64, Arc<ConnectionState>>>,
    last_id: AtomicU64,
    metrics: [ProtocolMetrics; PortProtocol::ALL.len()],
    log_limiter: Mutex<LogRateLimiter>,
    /// Cancelled when the node is ready for the first time.
    opened: CancellationToken,
    /// Cancelled when the node announces that it leaves.
    leaving: CancellationToken,
    /// Cancelled when connections are to finish their work.
    closing: CancellationToken,
    /// Cancelled when their time for that is over.
    stopped: CancellationToken,
    /// Listeners and connections.
    tasks: TaskTracker,
}

impl Ports {
    /// Ports whose connections wait until [`Ports::open`] is called.
    pub fn new(settings: PortSettings, memory: MemoryBudget) -> Self {
        Self(Arc::new(Inner {
            settings: ArcSwap::from_pointee(settings),
            memory,
            connections: Mutex::default(),
            last_id: AtomicU64::new(0),
            metrics: Default::default(),
            log_limiter: Mutex::default(),
            opened: CancellationToken::new(),
            leaving: CancellationToken::new(),
            closing: CancellationToken::new(),
            stopped: CancellationToken::new(),
            tasks: TaskTracker::new(),
        }))
    }

    /// Begins to serve: the node is ready.
    pub fn open(&self) {
        self.0.opened.cancel();
    }

    /// Goes by other settings, and ends the connections that these wouldn't have let in with the same rights.
    pub fn apply_settings(&self, settings: PortSettings) {
        self.0.settings.store(Arc::new(settings));
        let settings = self.0.settings.load();
        let connections = lock(&self.0.connections);
        connections
            .values()
            .filter(|it| !it.is_allowed_by(&settings))
            .for_each(|it| it.request_close());
    }

    /// Tells connections that the node is about to leave. They go on, and begin nothing that it would have to wait for.
    pub fn announce_leaving(&self) {
        self.0.leaving.cancel();
    }

    /// Stops listening, asks all connections to finish their work, and returns when they are gone.
    pub async fn drain(&self) {
        self.0.closing.cancel();
        lock(&self.0.connections).values().for_each(|state| state.request_close());
        self.0.tasks.close();
        self.0.tasks.wait().await;
    }

    /// Ends all listeners and connections at once.
    pub fn stop(&self) {
        self.0.closing.cancel();
        self.0.stopped.cancel();
    }

    /// All connections, the oldest first.
    pub fn list_connections(&self) -> Vec<ConnectionInfo> {
        lock(&self.0.connections).values().map(|state| state.info()).collect()
    }

    /// The protocols for which this node has a port.
    pub fn protocols(&self) -> impl Iterator<Item = PortProtocol> {
        let is_listening =
            |protocol: &_| self.metrics(*protocol).is_listening.load(Ordering::Relaxed);
        PortProtocol::ALL.into_iter().filter(is_listening)
    }

    /// How many connections speak a protocol.
    pub fn connection_count(&self, protocol: PortProtocol) -> u64 {
        self.metrics(protocol).connections.load(Ordering::Relaxed)
    }

    /// How many commands of a protocol have come since the start.
    pub fn command_count(&self, protocol: PortProtocol) -> u64 {
        self.metrics(protocol).commands.load(Ordering::Relaxed)
    }

    fn metrics(&self, protocol: PortProtocol) -> &ProtocolMetrics {
        &self.0.metrics[protocol as usize]
    }

    /// Counts a refusal. Each reason has a line in the log, at most once a minute.
    fn record_refusal(
        &self,
        state: &ConnectionState,
        reason: &'static str,
        detail: &dyn std::fmt::Display,
    ) {
        self.metrics(state.protocol).count_refusal(reason);
        let protocol = state.protocol.name();
        let Some(count) = lock(&self.0.log_limiter).record(&format!("{protocol} {reason}")) else {
            return;
        };
        let ConnectionInfo { address: from, name, .. } = state.info();
        let detail = crate::sanitize::single_line(&detail.to_string());
        tracing::warn!(%protocol, %reason, count, %from, %name, %detail, "port.refused");
    }
}
