//! Liveness connections for fast failure detection: one TCP connection to each linked node, dialled by the smaller
//! incarnation. Both nodes authenticate on it, and then send nothing. When a process dies, its kernel closes these
//! connections at once. That is only a hint: the `probe` module then checks which process listens on the peer's port,
//! and the result is reported. No link depends on this: without TCP, gossip alone detects failures.
mod accept;
pub mod auth;
mod direct_link;
mod probe;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::io::AsyncReadExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tracing::Instrument as _;

use super::Mesh;
use super::dial::DialBackoff;
use super::identity::ProofKeys;
use super::limiter::HandshakeLimiter;
use auth::Purpose;
use direct_link::DirectLinkFactory;
pub use direct_link::{DirectLink, DirectLinkCodec, DirectLinkConfig};
use orbweb_protocol::ids::{Incarnation, NodeId};
use orbweb_protocol::reachability::{PortStatus, ProbeResult};
use orbweb_runtime::log::span;
use orbweb_runtime::tasks::lock;

/// The log target of this file; see [`crate::LOG`].
const LOG: &str = "orbweb::peers::lifeline";
/// Capacity of the queue of probe results; further ones are dropped.
const PROBE_RESULTS_MAX: usize = 256;
/// Maximum number of liveness connections: one for each possible member.
const CONNECTIONS_MAX: usize = 2_048;
/// Timeout for a dialler to authenticate.
pub(super) const AUTH_TIMEOUT: Duration = Duration::from_secs(2);
/// Idle time before TCP keep-alive probes start. They close a connection to a host that lost power, and keep
/// middleboxes from dropping its state.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(10);
/// Interval between keep-alive probes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// The connection is closed after this many unanswered probes.
const KEEPALIVE_RETRIES: u32 = 3;

/// The state that the tasks of this module share.
struct Liveness {
    mesh: Arc<Mesh>,
    keys: ProofKeys,
    /// Separate from the limiter for links, so that unauthenticated TCP connections can't use up their permits.
    limiter: Arc<HandshakeLimiter>,
    probe_results: mpsc::Sender<ProbeResult>,
    /// Set if direct links are requested.
    direct_links: Option<DirectLinkFactory>,
}

/// Starts dialling and accepting.
pub(super) fn start(
    mesh: &Arc<Mesh>,
    listener: std::net::TcpListener,
    direct_links: Option<DirectLinkConfig>,
) -> io::Result<mpsc::Receiver<ProbeResult>> {
    listener.set_nonblocking(true)?;
    let listener = TcpListener::from_std(listener)?;
    mesh.liveness.enabled.store(true, Ordering::Relaxed);
    let (probe_results, receiver) = mpsc::channel(PROBE_RESULTS_MAX);
    let direct_links = direct_links.map(|config| DirectLinkFactory::new(mesh, config));
    let liveness = Arc::new(Liveness {
        keys: ProofKeys::new(&mesh.config.credentials, "lifeline proof", &mesh.config.cluster),
        limiter: Arc::default(),
        probe_results,
        direct_links: direct_links.transpose().map_err(io::Error::other)?,
        mesh: mesh.clone(),
    });
    mesh.spawn_critical("liveness listener", accept::accept(liveness.clone(), listener));
    mesh.spawn_critical("liveness connections", maintain_all(liveness));
    Ok(receiver)
}

/// Maintains a liveness connection to each linked node that this node has to dial.
async fn maintain_all(liveness: Arc<Liveness>) {
    let mut linked = liveness.mesh.registry.linked();
    let (mut maintained, mut tasks) = (BTreeSet::new(), JoinSet::new());
    loop {
        for node in linked.borrow_and_update().iter() {
            let should_dial = liveness.mesh.incarnation() < node.incarnation;
            if should_dial && maintained.insert(node.incarnation) {
                tasks.spawn(maintain(liveness.clone(), node.clone()).instrument(span::link(node)));
            }
        }
        tokio::select! {
            changed = linked.changed() => if changed.is_err() { return },
            Some(joined) = tasks.join_next() => match joined {
                Ok(node) => drop(maintained.remove(&node)),
                Err(error) => tracing::error!(target: LOG, %error, "lifeline.failed"),
            },
        }
    }
}

/// Maintains a liveness connection to a node for as long as it is linked.
async fn maintain(liveness: Arc<Liveness>, peer: NodeId) -> Incarnation {
    let mut backoff = DialBackoff::default();
    while let Some(address) = liveness.address(&peer) {
        match probe::connect(&liveness, address, &peer, Purpose::Liveness).await {
            Ok(connection)
                if connection.node == peer && connection.purpose == Purpose::Liveness =>
            {
                let connected_at = Instant::now();
                // `monitor` returns when the liveness connection closes. The other branch is cancel safe.
                tokio::select! {
                    () = monitor(&liveness, connection.stream, &peer, address) => {}
                    () = direct_link::maintain(&liveness, &peer, address) => {}
                }
                backoff.record_close(connected_at.elapsed());
            }
            Ok(_) => backoff.record_failure(),
            Err(error) => {
                tracing::debug!(target: LOG, %address, %error, "lifeline.not_made");
                backoff.record_failure();
            }
        }
        sleep(backoff.delay()).await;
    }
    peer.incarnation
}

/// Holds a liveness connection until it closes, and then probes the peer to find out why.
async fn monitor(liveness: &Liveness, mut stream: TcpStream, peer: &NodeId, address: SocketAddr) {
    let Some(entry) = liveness.mesh.liveness.register(peer.incarnation) else { return };
    if let Err(error) = enable_keepalive(&stream) {
        tracing::debug!(target: LOG, %error, "lifeline.without_keepalive");
    }
    tracing::debug!(target: LOG, %address, "lifeline.up");
    let port = PortStatus::Opened(peer.incarnation);
    liveness.report(ProbeResult { node: peer.clone(), port, link_responds: true });
    let read = tokio::select! {
        () = entry.replaced.cancelled() => return,
        // Nothing is sent on a liveness connection, so a read returns only when it closes.
        read = stream.read_u8() => read,
    };
    drop((entry, stream));
    let Err(reason) = read else {
        tracing::warn!(target: LOG, "lifeline.invalid");
        return;
    };
    liveness.mesh.counters.liveness_closed.add(1);
    let result = probe::probe_peer(liveness, address, peer).await;
    let (port, link_responds) = (result.port, result.link_responds);
    tracing::info!(target: LOG, why = %reason, ?port, link_answers = link_responds, "lifeline.cut");
    liveness.report(result);
}

fn enable_keepalive(stream: &TcpStream) -> io::Result<()> {
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE_IDLE)
        .with_interval(KEEPALIVE_INTERVAL)
        .with_retries(KEEPALIVE_RETRIES);
    SockRef::from(stream).set_tcp_keepalive(&keepalive)
}

impl Liveness {
    /// The address of a peer, if there is a link with it.
    fn address(&self, peer: &NodeId) -> Option<SocketAddr> {
        self.mesh.registry.routes().link(peer.incarnation).map(|link| link.address)
    }

    fn report(&self, result: ProbeResult) {
        if self.probe_results.try_send(result).is_err() {
            tracing::debug!(target: LOG, "lifeline.finding_dropped");
        }
    }
}

/// The open liveness connections, at most one for each node: a new one replaces the previous one.
#[derive(Default)]
pub(super) struct LivenessRegistry {
    connections: Mutex<BTreeMap<Incarnation, CancellationToken>>,
    /// Whether the caller supplied a listener.
    enabled: AtomicBool,
}

impl LivenessRegistry {
    /// Whether liveness connections are enabled. If so, this node runs on the host's real network, TCP included.
    pub(super) fn is_enabled(&self) -> bool {
        self.enabled.load(Ordering::Relaxed)
    }

    /// The number of open connections.
    pub(super) fn count(&self) -> u64 {
        lock(&self.connections).len() as u64
    }

    /// Drops all connections without notice, as a middlebox might.
    #[cfg(test)]
    pub(super) fn drop_all(&self) {
        for token in std::mem::take(&mut *lock(&self.connections)).into_values() {
            token.cancel();
        }
    }

    fn is_full(&self) -> bool {
        lock(&self.connections).len() >= CONNECTIONS_MAX
    }

    fn register(&self, peer: Incarnation) -> Option<Registration<'_>> {
        let mut connections = lock(&self.connections);
        if connections.len() >= CONNECTIONS_MAX && !connections.contains_key(&peer) {
            return None;
        }
        let replaced = CancellationToken::new();
        if let Some(previous) = connections.insert(peer, replaced.clone()) {
            previous.cancel();
        }
        Some(Registration { registry: self, peer, replaced })
    }
}

/// The registration of an open connection; removed on drop.
struct Registration<'a> {
    registry: &'a LivenessRegistry,
    peer: Incarnation,
    replaced: CancellationToken,
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        let mut connections = lock(&self.registry.connections);
        // If a newer connection has replaced this one, the entry belongs to the newer one.
        if !self.replaced.is_cancelled() {
            connections.remove(&self.peer);
        }
    }
}
