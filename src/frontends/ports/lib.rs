//! Protocol-independent code for the ports that serve an application's own processes (Redis and Workerman clients).
//!
//! Each protocol implements [`PortService`]. Each connection has a [`BufferedSocket`] for I/O and a [`ConnectionEntry`] in the
//! connection list.
//!
//! - `listener.rs` binds an address, and `admission.rs` accepts or rejects connections.
//! - `settings.rs` has the reloadable settings, and `metrics.rs` the metrics.
//! - `sentinel.rs` has the addresses at which nodes serve Redis.
//!
//! Connections run as tasks on the engine's runtime, because most commands make a round trip to the engine.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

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

use entry::ConnectionState;
use metrics::ProtocolMetrics;
use orbweb_runtime::log::{LogThrottle, span};
use orbweb_runtime::memory::MemoryBudget;
use orbweb_runtime::tasks::lock;

pub use admission::RejectReason;
pub use entry::{ConnectionEntry, ConnectionInfo};
pub use listener::PortListener;
pub use orbweb_config::PortProtocol;
pub use sentinel::RedisAddresses;
pub use settings::{PortRights, PortSettings};
pub use socket::{BufferedSocket, ConnectionError, SocketEvent};

/// The server side of one protocol.
pub trait PortService: Send + Sync + 'static {
    /// How long a connection may wait for a starting node to become ready.
    const READY_TIMEOUT: Duration = Duration::from_secs(3);

    /// Serves one connection, which is closed when this returns. The caller counts and logs an error.
    fn serve(
        self: Arc<Self>,
        connection: PortConnection,
    ) -> impl Future<Output = Result<(), ConnectionError>> + Send;

    /// Returns the bytes to send to a rejected connection before it is closed.
    fn rejection_reply(&self, _reason: RejectReason) -> &'static [u8] {
        b""
    }
}

/// A connection from an application process.
#[derive(Debug)]
pub struct PortConnection {
    /// The socket with its read and write buffers.
    pub socket: BufferedSocket,
    /// The entry in the connection list.
    pub entry: ConnectionEntry,
}

/// The connections on all ports of a node. Clones share the same state.
#[derive(Clone, Debug)]
pub struct Ports(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    settings: ArcSwap<PortSettings>,
    memory: MemoryBudget,
    connections: Mutex<BTreeMap<u64, Arc<ConnectionState>>>,
    last_id: AtomicU64,
    metrics: [ProtocolMetrics; PortProtocol::ALL.len()],
    log_limiter: Mutex<LogThrottle>,
    /// Cancelled when the node first becomes ready.
    opened: CancellationToken,
    /// Cancelled when the node announces that it is leaving.
    leaving: CancellationToken,
    /// Cancelled when connections must finish their work and close.
    closing: CancellationToken,
    /// Cancelled when the grace period for closing has expired.
    stopped: CancellationToken,
    /// The listener and connection tasks.
    tasks: TaskTracker,
}

impl Ports {
    /// Creates the ports. Connections wait until [`Ports::open`] is called.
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

    /// Starts serving connections. Called when the node is ready.
    pub fn open(&self) {
        self.0.opened.cancel();
    }

    /// Applies reloaded settings. Closes each connection that they would not admit with the same rights.
    pub fn apply_settings(&self, settings: PortSettings) {
        self.0.settings.store(Arc::new(settings));
        let settings = self.0.settings.load();
        let connections = lock(&self.0.connections);
        connections
            .values()
            .filter(|it| !it.is_allowed_by(&settings))
            .for_each(|it| it.request_close());
    }

    /// Notifies connections that the node is about to leave. They keep running, but start no work that would delay the
    /// shutdown.
    pub fn announce_leaving(&self) {
        self.0.leaving.cancel();
    }

    /// Stops listening, asks all connections to finish their work, and waits until they have closed.
    pub async fn drain(&self) {
        self.0.closing.cancel();
        lock(&self.0.connections).values().for_each(|state| state.request_close());
        self.0.tasks.close();
        self.0.tasks.wait().await;
    }

    /// Stops all listeners and connections immediately.
    pub fn stop(&self) {
        self.0.closing.cancel();
        self.0.stopped.cancel();
    }

    /// Lists all connections, oldest first.
    pub fn list_connections(&self) -> Vec<ConnectionInfo> {
        lock(&self.0.connections).values().map(|state| state.info()).collect()
    }

    /// The protocols that this node listens for.
    pub fn protocols(&self) -> impl Iterator<Item = PortProtocol> {
        let is_listening =
            |protocol: &_| self.metrics(*protocol).is_listening.load(Ordering::Relaxed);
        PortProtocol::ALL.into_iter().filter(is_listening)
    }

    /// The number of open connections of a protocol.
    pub fn connection_count(&self, protocol: PortProtocol) -> u64 {
        self.metrics(protocol).connections.load(Ordering::Relaxed)
    }

    /// The number of commands of a protocol received since startup.
    pub fn command_count(&self, protocol: PortProtocol) -> u64 {
        self.metrics(protocol).commands.load(Ordering::Relaxed)
    }

    fn metrics(&self, protocol: PortProtocol) -> &ProtocolMetrics {
        &self.0.metrics[protocol as usize]
    }

    /// Counts a refusal and logs it, at most once a minute per reason.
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
        let ConnectionInfo { address, name, .. } = state.info();
        let _span = span::connection(address).entered();
        let detail = orbweb_runtime::sanitize::single_line(&detail.to_string());
        tracing::warn!(%protocol, %reason, count, %name, %detail, "port.refused");
    }
}
