//! Lifelines: one TCP connection with each linked node, dialled by the lesser incarnation. Both nodes prove
//! themselves on it, and send nothing else. When a process dies, its kernel ends its lifelines at once. That
//! is only a hint: `inspect` then looks which process is behind the peer's port, and reports it. No link
//! depends on this: without TCP, deaths are noticed by gossip alone.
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

use super::Mesh;
use super::dial::DialBackoff;
use super::identity::ProofKeys;
use super::limiter::HandshakeLimiter;
use crate::protocol::ids::{Incarnation, NodeId};
use crate::protocol::reachability::{PortStatus, ProbeResult};
use crate::tasks::lock;
use auth::Purpose;
use direct_link::DirectLinkFactory;
pub use direct_link::{DirectLink, DirectLinkCodec, DirectLinkConfig};

/// The part of the program that events of this file name in the log; see [`crate::LOG`].
const LOG: &str = "orbweb::peers::lifeline";
/// Findings that may wait to be read; further ones are dropped.
const PROBE_RESULTS_MAX: usize = 256;
/// Lifelines at one time: as many as there can be members.
const CONNECTIONS_MAX: usize = 2_048;
/// Longest time until a caller has proved itself.
pub(super) const AUTH_TIMEOUT: Duration = Duration::from_secs(2);
/// After this long the kernel asks whether the other end is still there, so that a lifeline to a
/// host without power doesn't stay for ever and no middlebox forgets it.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(10);
/// Pause between such questions.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// After this many questions without an answer, the lifeline ends.
const KEEPALIVE_RETRIES: u32 = 3;

/// The state that the tasks of this part share.
struct Liveness {
    mesh: Arc<Mesh>,
    keys: ProofKeys,
    /// Not the gate of the links: strangers on TCP take no place from them.
    limiter: Arc<HandshakeLimiter>,
    probe_results: mpsc::Sender<ProbeResult>,
    /// Makes shortcuts, if somebody wants them.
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
    mesh.spawn_critical("door of lifelines", accept::accept(liveness.clone(), listener));
    mesh.spawn_critical("lifelines", maintain_all(liveness));
    Ok(receiver)
}

/// Keeps a lifeline with each linked node that this node has to dial.
async fn maintain_all(liveness: Arc<Liveness>) {
    let mut linked = liveness.mesh.registry.linked();
    let (mut maintained, mut tasks) = (BTreeSet::new(), JoinSet::new());
    loop {
        for node in linked.borrow_and_update().iter() {
            let should_dial = liveness.mesh.incarnation() < node.incarnation;
            if should_dial && maintained.insert(node.incarnation) {
                tasks.spawn(maintain(liveness.clone(), node.clone()));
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

/// Keeps a lifeline with a node for as long as it is linked.
async fn maintain(liveness: Arc<Liveness>, peer: NodeId) -> Incarnation {
    let mut backoff = DialBackoff::default();
    while let Some(address) = liveness.address(&peer) {
        match probe::connect(&liveness, address, &peer, Purpose::Liveness).await {
            Ok(connection)
                if connection.node == peer && connection.purpose == Purpose::Liveness =>
            {
                let connected_at = Instant::now();
                // `monitor` returns when the lifeline ends. The other one is cancel-safe.
                tokio::select! {
                    () = monitor(&liveness, connection.stream, &peer, address) => {}
                    () = direct_link::maintain(&liveness, &peer, address) => {}
                }
                backoff.record_close(connected_at.elapsed());
            }
            Ok(_) => backoff.record_failure(),
            Err(error) => {
                tracing::debug!(target: LOG, %peer, %address, %error, "lifeline.not_made");
                backoff.record_failure();
            }
        }
        sleep(backoff.delay()).await;
    }
    peer.incarnation
}

/// Holds a lifeline until it ends, and then finds out why.
async fn monitor(liveness: &Liveness, mut stream: TcpStream, peer: &NodeId, address: SocketAddr) {
    let Some(entry) = liveness.mesh.liveness.register(peer.incarnation) else { return };
    if let Err(error) = enable_keepalive(&stream) {
        tracing::debug!(target: LOG, %peer, %error, "lifeline.without_keepalive");
    }
    tracing::debug!(target: LOG, %peer, %address, "lifeline.up");
    let port = PortStatus::Open(peer.incarnation);
    liveness.report(ProbeResult { node: peer.clone(), port, link_responds: true });
    let read = tokio::select! {
        () = entry.replaced.cancelled() => return,
        // Nothing is sent on a lifeline, so a read returns only when it ends.
        read = stream.read_u8() => read,
    };
    drop((entry, stream));
    let Err(reason) = read else {
        tracing::warn!(target: LOG, %peer, "lifeline.invalid");
        return;
    };
    liveness.mesh.counters.liveness_closed.add(1);
    let result = probe::probe_peer(liveness, address, peer).await;
    let (port, link_responds) = (result.port, result.link_responds);
    tracing::info!(target: LOG, %peer, why = %reason, ?port, link_answers = link_responds, "lifeline.cut");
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

/// The lifelines that are held, at most one a node: a new one takes the place of the one before.
#[derive(Default)]
pub(super) struct LivenessRegistry {
    connections: Mutex<BTreeMap<Incarnation, CancellationToken>>,
    /// Whether there will be any: the caller brought a listener.
    enabled: AtomicBool,
}

impl LivenessRegistry {
    /// Whether this node keeps lifelines. Then it has the machine's own network, TCP included.
    pub(super) fn is_enabled(&self) -> bool {
        self.enabled.load(Ordering::Relaxed)
    }

    /// How many there are.
    pub(super) fn count(&self) -> u64 {
        lock(&self.connections).len() as u64
    }

    /// Drops all lifelines without a word, as a middlebox might.
    #[cfg(test)]
    pub(super) fn drop_all(&self) {
        std::mem::take(&mut *lock(&self.connections))
            .into_values()
            .for_each(|token| token.cancel());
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

/// A held lifeline; its entry is removed when this is dropped.
struct Registration<'a> {
    registry: &'a LivenessRegistry,
    peer: Incarnation,
    replaced: CancellationToken,
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        let mut connections = lock(&self.registry.connections);
        // If a newer lifeline has replaced this one, the entry belongs to the newer one.
        if !self.replaced.is_cancelled() {
            connections.remove(&self.peer);
        }
    }
}
