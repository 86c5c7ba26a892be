//! The state that all ports of a node share: the connection list, the settings, the counters and the shutdown signals.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use arc_swap::ArcSwap;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::connection_state::ConnectionState;
use super::{ConnectionError, ConnectionInfo, Handover, PortProtocol, PortSettings};
use orbweb_runtime::log::{LogThrottle, span};
use orbweb_runtime::memory::MemoryBudget;
use orbweb_runtime::tasks::lock;

/// The connections on all ports of a node. Clones share the same state.
#[derive(Clone, Debug)]
pub struct Ports(pub(super) Arc<Inner>);

#[derive(Debug)]
pub(super) struct Inner {
    pub(super) settings: ArcSwap<PortSettings>,
    pub(super) memory: MemoryBudget,
    pub(super) handover: Handover,
    pub(super) connections: Mutex<BTreeMap<u64, Arc<ConnectionState>>>,
    /// The ids of the connections that need a password and have never logged in.
    pub(super) pending_logins: Mutex<BTreeSet<u64>>,
    /// The current `unread_max` of each protocol, which the queues of its subscribers share.
    pub(super) unread_bytes_max: [Arc<AtomicUsize>; PortProtocol::ALL.len()],
    reloaded: Notify,
    pub(super) last_id: AtomicU64,
    pub(super) metrics: [ProtocolMetrics; PortProtocol::ALL.len()],
    pub(super) log_throttle: Mutex<LogThrottle>,
    /// Cancelled when the node first becomes ready.
    pub(super) opened: CancellationToken,
    /// Cancelled when the node announces that it is leaving.
    pub(super) leaving: CancellationToken,
    /// Cancelled when connections must finish their work and close.
    pub(super) closing: CancellationToken,
    /// Cancelled when the grace period for closing has expired.
    pub(super) stopped: CancellationToken,
    /// The tasks that accept connections.
    pub(super) listeners: TaskTracker,
    /// The connection tasks.
    pub(super) tasks: TaskTracker,
}

impl Ports {
    /// Creates the ports. Connections wait until [`Ports::open`] is called.
    pub fn new(settings: PortSettings, memory: MemoryBudget, handover: Handover) -> Self {
        Self(Arc::new(Inner {
            unread_bytes_max: PortProtocol::ALL
                .map(|it| Arc::new(settings.for_protocol(it).unread_bytes_max.into())),
            pending_logins: Mutex::default(),
            reloaded: Notify::new(),
            settings: ArcSwap::from_pointee(settings),
            memory,
            handover,
            connections: Mutex::default(),
            last_id: AtomicU64::new(0),
            metrics: Default::default(),
            log_throttle: Mutex::default(),
            opened: CancellationToken::new(),
            leaving: CancellationToken::new(),
            closing: CancellationToken::new(),
            stopped: CancellationToken::new(),
            listeners: TaskTracker::new(),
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
        for protocol in PortProtocol::ALL {
            let bytes = settings.for_protocol(protocol).unread_bytes_max;
            self.0.unread_bytes_max[protocol as usize].store(bytes, Ordering::Relaxed);
        }
        let pending_logins = lock(&self.0.pending_logins).clone();
        for connection in lock(&self.0.connections).values() {
            if !pending_logins.contains(&connection.id) && !connection.is_allowed_by(&settings) {
                connection.abort(ConnectionError::Revoked);
            }
        }
        self.0.reloaded.notify_one();
    }

    /// Waits for the next call of [`Self::apply_settings`]. Only one task may wait.
    pub async fn reloaded(&self) {
        self.0.reloaded.notified().await;
    }

    /// Whether the node has announced that it is leaving.
    pub fn is_leaving(&self) -> bool {
        self.0.leaving.is_cancelled()
    }

    /// Notifies connections that the node is about to leave. They keep running, but start no work that would delay the
    /// shutdown.
    pub fn announce_leaving(&self) {
        self.0.leaving.cancel();
    }

    /// Stops listening, asks all connections to finish their work, and waits until they are closed or suspended.
    pub async fn drain(&self) {
        self.0.closing.cancel();
        // A client that reconnects at once must reach the next process, not this one again.
        self.0.listeners.close();
        self.0.listeners.wait().await;
        for state in lock(&self.0.connections).values() {
            state.request_close();
        }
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

    /// The number of refused connections and commands of a protocol since startup, by reason.
    pub fn refusals(&self, protocol: PortProtocol) -> BTreeMap<&'static str, u64> {
        lock(&self.metrics(protocol).refusals).clone()
    }

    pub(super) fn metrics(&self, protocol: PortProtocol) -> &ProtocolMetrics {
        &self.0.metrics[protocol as usize]
    }

    /// Counts a refusal and logs it, at most once a minute per reason.
    pub(super) fn record_refusal(
        &self,
        state: &ConnectionState,
        reason: &'static str,
        detail: &dyn std::fmt::Display,
    ) {
        self.metrics(state.protocol).count_refusal(reason);
        let protocol = state.protocol.name();
        let Some(count) = lock(&self.0.log_throttle).record(&format!("{protocol} {reason}")) else {
            return;
        };
        let ConnectionInfo { address, name, .. } = state.info();
        let _span = span::connection(address).entered();
        let detail = orbweb_runtime::sanitize::single_line(&detail.to_string());
        tracing::warn!(%protocol, %reason, count, %name, %detail, "port.refused");
    }
}

#[derive(Debug, Default)]
pub(super) struct ProtocolMetrics {
    pub(super) is_listening: AtomicBool,
    pub(super) connections: AtomicU64,
    pub(super) commands: AtomicU64,
    refusals: Mutex<BTreeMap<&'static str, u64>>,
}

impl ProtocolMetrics {
    pub(super) fn count_refusal(&self, reason: &'static str) {
        *lock(&self.refusals).entry(reason).or_default() += 1;
    }
}
