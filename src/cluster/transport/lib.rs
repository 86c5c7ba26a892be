//! Peer links over QUIC: one authenticated link for each pair of nodes. All links of a node share one UDP socket, which
//! the caller supplies and which both dials and accepts. This layer carries frames, gossip and link events; it makes no
//! decisions about slots or views. The node's startup code (`src/node`) drives it.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]
mod address_cache;
mod backlog;
mod congestion;
mod dial;
mod dial_failure;
mod endpoint;
mod fragmentation;
pub mod frames;
mod gossip;
mod handshake;
pub mod identity;
mod lanes;
mod limiter;
mod link;
pub mod liveness;
mod provenance;
mod refusal;
mod registry;
mod relay;
mod run_clock;
mod send;
mod socket;
mod stats;
mod stream_writer;
#[cfg(test)]
pub(crate) mod tests;
mod tls;
mod transport;
mod udp_probe;

use std::net::{SocketAddr, TcpListener};
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quinn::{AsyncUdpSocket, Endpoint, Runtime, VarInt};
use thiserror::Error;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub use dial_failure::{DialFailure, DialFailureCause};
pub use frames::{FRAME_BYTES_MAX, FrameError};
pub use gossip::GossipQueues;
pub use identity::{NodeCredentials, OperatorPem};
pub use link::LinkCloseReason;
pub use liveness::{DirectLink, DirectLinkCodec, DirectLinkConfig};
pub use orbweb_runtime::secret::Secret;
pub use registry::Relays;
pub use send::{SendBatch, SendOutcome};
pub use stats::LinkStatus;
pub use tls::{SERVER_NAME, TlsError};
pub use transport::{SOCKET_BUFFER_BYTES, udp};

use orbweb_protocol::identity::{AddressHistory, Admission, Provenance};
use orbweb_protocol::ids::{Incarnation, NodeId};
use orbweb_protocol::link::{CloseCode, Hello, Refusal};
use orbweb_protocol::membership::MemberAddress;
use orbweb_protocol::peer::{Lane, PeerFrame};
use orbweb_protocol::reachability::{DialTarget, ProbeResult};
use orbweb_runtime::tasks;

/// The log target of this file. `log.level` filters events by target.
const LOG: &str = "orbweb::peers";
/// How long [`Peers::close`] waits for the close to reach the peers.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// This node's identity, and the cluster settings that the handshake compares.
#[derive(Clone, Debug)]
pub struct PeersConfig {
    /// Name and incarnation.
    pub node: NodeId,
    /// The cluster's name.
    pub cluster: String,
    /// The identities with which this node starts. It starts unattached if it has no seeds.
    pub provenance: Provenance,
    /// The number of slots in the cluster.
    pub slots: u16,
    /// This node's configured replication factor.
    pub copies: u8,
    /// The supported peer protocol versions. Each link uses the newest that both nodes support.
    pub versions: RangeInclusive<u16>,
    /// The address at which other nodes reach this one; never port 0.
    pub advertise: SocketAddr,
    /// The URL at which clients reach this node.
    pub url: Option<String>,
    /// The secrets and certificates with which this node authenticates.
    pub credentials: NodeCredentials,
    /// A link that receives nothing for this long is closed. If the peer's timeout is shorter, that one applies.
    /// Stalls of this process don't count.
    pub idle_timeout: Duration,
    /// Whether links use BBR as their congestion control, instead of CUBIC.
    pub uses_bbr: bool,
}

/// Why the peer layer failed to start.
#[derive(Debug, Error)]
pub enum PeersError {
    /// The certificates are invalid.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// QUIC needs a cipher suite that TLS doesn't have.
    #[error("quic: {0}")]
    Quic(#[from] quinn::crypto::rustls::NoInitialCipherSuite),
    /// The UDP socket can't be used.
    #[error("the socket for peers can't be used: {0}")]
    Socket(std::io::Error),
    /// The advertised address has no specific IP address or no port.
    #[error("{0} can't be dialled by peers: advertise a specific IP address and a non-zero port")]
    Advertise(SocketAddr),
}

/// An event on a link. The first event of a link is `Up`, and its last is `Down`.
#[derive(Debug)]
pub enum PeerEvent {
    /// A link was established.
    Up {
        /// The node at the other end, as it has authenticated itself.
        id: NodeId,
        /// The negotiated peer protocol version.
        version: u16,
        /// The peer's advertised address.
        address: SocketAddr,
        /// The URL at which clients reach it.
        url: Option<String>,
    },
    /// A link was closed.
    Down {
        /// The node that was at the other end.
        id: NodeId,
        /// Why the link was closed.
        reason: LinkCloseReason,
    },
    /// Frames, in the order in which they were sent on their lane.
    Frames {
        /// The sender. If there is no link to it, another node relayed the frames.
        from: Incarnation,
        /// The frames; never empty.
        frames: Vec<PeerFrame>,
    },
    /// This node was refused.
    Refused {
        /// The address that this node dialled, or from which it was dialled.
        by: SocketAddr,
        /// Why this node was refused.
        reason: Refusal,
        /// Whether a retry can't succeed. The node should then exit with the reason.
        fatal: bool,
    },
}

/// A handle to a node's links. Dropping the last clone closes them.
#[derive(Clone)]
pub struct Peers {
    mesh: Arc<Mesh>,
    _close: Arc<CloseOnDrop>,
}

/// This node's end of the mesh of links: the state that all tasks of this layer share.
struct Mesh {
    config: PeersConfig,
    proof_keys: identity::ProofKeys,
    endpoint: Endpoint,
    dialler: transport::Dialler,
    tls: tls::Tls,
    registry: registry::Registry,
    liveness: liveness::LivenessRegistry,
    /// Each direct link holds a clone, so the reference count gives their number.
    direct_link_refs: Arc<()>,
    dials: dial::Dials,
    admission: Mutex<Admission>,
    /// Lock it after `admission`. Handshakes wait for its changes.
    history: watch::Sender<AddressHistory>,
    address_cache: address_cache::AddressCache,
    limiter: Arc<limiter::HandshakeLimiter>,
    refusal_log: limiter::LoggedRefusals,
    counters: stats::PeersStats,
    events: mpsc::Sender<PeerEvent>,
    gossip_in: mpsc::Sender<(SocketAddr, bytes::Bytes)>,
    started_at: Instant,
    /// Whether this node has ever had a link.
    was_linked: AtomicBool,
    stop: CancellationToken,
    /// Dials, handshakes and other tasks that can simply be cancelled.
    tasks: TaskTracker,
    /// Link tasks, which send a final event before they exit.
    link_tasks: TaskTracker,
}

impl Peers {
    /// Starts the peer layer on the caller's QUIC socket and runtime, such as those from [`udp`]. Events are sent to
    /// `events`. While that channel is full, links stop reading frames.
    pub fn start(
        config: PeersConfig,
        socket: Arc<dyn AsyncUdpSocket>,
        runtime: Arc<dyn Runtime>,
        events: mpsc::Sender<PeerEvent>,
    ) -> Result<(Self, GossipQueues), PeersError> {
        if config.advertise.port() == 0 || config.advertise.ip().is_unspecified() {
            return Err(PeersError::Advertise(config.advertise));
        }
        let (endpoint, dialler, tls) = transport::endpoint(&config, socket, runtime)?;
        let (gossip, channels) = gossip::channels();
        let mesh = Arc::new(Mesh {
            proof_keys: identity::ProofKeys::new(
                &config.credentials,
                "hello proof",
                &config.cluster,
            ),
            config,
            endpoint,
            dialler,
            tls,
            registry: registry::Registry::new(),
            liveness: liveness::LivenessRegistry::default(),
            direct_link_refs: Arc::default(),
            dials: dial::Dials::default(),
            admission: Mutex::default(),
            history: watch::Sender::default(),
            address_cache: address_cache::AddressCache::default(),
            limiter: Arc::default(),
            refusal_log: limiter::LoggedRefusals::default(),
            counters: stats::PeersStats::default(),
            events,
            gossip_in: channels.incoming,
            started_at: Instant::now(),
            was_linked: AtomicBool::new(false),
            stop: CancellationToken::new(),
            tasks: TaskTracker::new(),
            link_tasks: TaskTracker::new(),
        });
        mesh.spawn_critical("link listener", endpoint::accept(mesh.clone()));
        mesh.spawn_critical("gossip sender", gossip::send_loop(mesh.clone(), channels.outgoing));
        let close = Arc::new(CloseOnDrop(mesh.clone()));
        Ok((Self { mesh, _close: close }, gossip))
    }

    /// Sends a frame to several nodes without blocking. The frame is encoded once. Returns the outcome for each
    /// recipient, in order.
    pub fn send(
        &self,
        to: &[Incarnation],
        lane: Lane,
        frame: &PeerFrame,
    ) -> Result<smallvec::SmallVec<[SendOutcome; 4]>, FrameError> {
        self.batch().send(to, lane, frame)
    }

    /// Starts a batch of frames. The caller must not await anything before it has ended the batch.
    pub fn batch(&self) -> SendBatch<'_> {
        SendBatch::new(&self.mesh)
    }

    /// Sets the nodes to stay linked with. Those without a link are dialled, with retries. Other nodes aren't dialled
    /// any more, but their links stay open until they fail.
    pub fn set_targets(&self, targets: Vec<DialTarget>) {
        self.mesh.set_targets(targets);
    }

    /// Sets which nodes a dial may link with. Call this before their addresses become targets.
    pub fn set_admission(&self, admission: Admission) {
        self.mesh.set_admission(admission);
    }

    /// The addresses that have belonged to members of this node's cluster, including those that its peers have reported.
    pub fn member_addresses(&self) -> Vec<MemberAddress> {
        self.mesh.addresses_to_report(self.mesh.provenance())
    }

    /// Maintains a liveness connection to each linked node, and the requested direct links. `listener` must be bound to
    /// the advertised address. The receiver gets a probe result when a liveness connection closes; results are dropped
    /// while it is full. Call this at most once.
    pub fn start_liveness(
        &self,
        listener: TcpListener,
        direct_links: Option<DirectLinkConfig>,
    ) -> std::io::Result<mpsc::Receiver<ProbeResult>> {
        liveness::start(&self.mesh, listener, direct_links)
    }

    /// Closes the link to a node whose process has died.
    pub fn close_dead_link(&self, node: &NodeId) {
        if let Some(link) = self.mesh.registry.routes().link(node.incarnation) {
            link.close_as_dead();
        }
    }

    /// Sets the relays through which nodes without a link are reached.
    pub fn set_relays(&self, relays: Relays) {
        self.mesh.registry.set_relays(relays);
    }

    /// Watches the nodes with an established link, sorted by name.
    pub fn linked(&self) -> watch::Receiver<Arc<[NodeId]>> {
        self.mesh.registry.linked()
    }

    /// The status of each link, sorted by node name.
    pub fn links(&self) -> Vec<LinkStatus> {
        self.mesh.registry.links().iter().map(|link| link.status()).collect()
    }

    /// The targets whose dials fail, each with the likely cause.
    pub fn dial_failures(&self) -> Vec<DialFailure> {
        self.mesh.dials.failures()
    }

    /// Returns a function that looks up the node that last responded at an address. That may be this node itself.
    pub fn address_lookup(
        &self,
    ) -> impl Fn(SocketAddr) -> Option<Incarnation> + Send + Sync + use<> {
        let mesh = Arc::downgrade(&self.mesh);
        move |address| {
            let mesh = mesh.upgrade()?;
            let is_self_dial =
                |it: &DialFailure| it.address == address && it.cause == DialFailureCause::SelfDial;
            let local_incarnation =
                || mesh.dials.failures().iter().any(is_self_dial).then(|| mesh.incarnation());
            mesh.address_cache.get(address).or_else(local_incarnation)
        }
    }

    /// The number of open liveness connections.
    pub fn liveness_connection_count(&self) -> u64 {
        self.mesh.liveness.count()
    }

    fn direct_link_count(&self) -> usize {
        Arc::strong_count(&self.mesh.direct_link_refs) - 1
    }

    fn counters(&self) -> &stats::PeersStats {
        &self.mesh.counters
    }

    /// Closes all links, and waits briefly for the close to reach the peers. Frames that are still in backlogs are
    /// lost.
    pub async fn close(&self) {
        self.mesh.shutdown();
        self.mesh.link_tasks.close();
        self.mesh.tasks.close();
        let finished = async {
            self.mesh.link_tasks.wait().await;
            self.mesh.tasks.wait().await;
            self.mesh.endpoint.wait_idle().await;
        };
        if timeout(CLOSE_TIMEOUT, finished).await.is_err() {
            tracing::debug!(target: LOG, "links.closed_late");
        }
    }
}

/// Closes the links when the last handle is dropped.
struct CloseOnDrop(Arc<Mesh>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.shutdown();
    }
}

impl Mesh {
    fn incarnation(&self) -> Incarnation {
        self.config.node.incarnation
    }

    /// The uptime of this node.
    fn age_ms(&self) -> u64 {
        self.started_at.elapsed().as_millis() as u64
    }

    fn was_linked(&self) -> bool {
        self.was_linked.load(Ordering::Relaxed)
    }

    fn mark_linked(&self) {
        self.was_linked.store(true, Ordering::Relaxed);
    }

    /// Builds this node's hello, the first frame of a handshake. Its proofs are HMACs of the keying material that it
    /// exported from the TLS session.
    fn hello(&self, keying_material: [u8; 32]) -> Hello {
        let config = &self.config;
        let provenance = self.provenance();
        Hello {
            version_min: *config.versions.start(),
            version_max: *config.versions.end(),
            node: config.node.clone(),
            cluster: config.cluster.clone(),
            slots: config.slots,
            copies: config.copies,
            advertise: config.advertise,
            url: config.url.clone(),
            age_ms: self.age_ms(),
            links: self.registry.count() as u32,
            proofs: self.proof_keys.prove(&keying_material, &config.node),
            provenance: Some(provenance),
            addresses: self.addresses_to_report(provenance),
        }
    }

    /// Sends an event, waiting for capacity. Returns false if the receiver is gone or the node is closing.
    async fn emit(&self, event: PeerEvent) -> bool {
        // With a permit, the event isn't copied into each of the nested futures. The queue is rarely full.
        let permit = match self.events.try_reserve() {
            Ok(permit) => Some(permit),
            Err(_) => {
                self.stop.run_until_cancelled(self.events.reserve()).await.and_then(Result::ok)
            }
        };
        permit.map(|permit| permit.send(event)).is_some()
    }

    /// Spawns a task that the node can't work without. It runs until the node closes.
    fn spawn_critical(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        tasks::spawn_critical(name, self.cancellable(self.stop.clone(), task));
    }

    /// Spawns a task that is needed to reach a peer. It runs until it finishes or `stop` is cancelled.
    fn spawn_background(
        &self,
        name: &'static str,
        stop: CancellationToken,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        tasks::spawn_background(name, self.cancellable(stop, task));
    }

    /// Spawns a task that serves one connection. Its failure affects nothing else.
    fn spawn_connection_task(&self, task: impl Future<Output = ()> + Send + 'static) {
        tasks::spawn_isolated(self.cancellable(self.stop.clone(), task));
    }

    /// Wraps a task so that `stop` cancels it and [`Peers::close`] waits for it.
    fn cancellable<T: Future<Output = ()>>(
        &self,
        stop: CancellationToken,
        task: T,
    ) -> impl Future<Output = ()> + use<T> {
        // Boxed, because each enclosing future would otherwise reserve its size twice, and there is one for each peer.
        let task = Box::pin(task);
        self.tasks.track_future(async move {
            stop.run_until_cancelled(task).await;
        })
    }

    fn shutdown(&self) {
        self.registry.close();
        self.stop.cancel();
        let code = CloseCode::Shutdown;
        self.endpoint.close(VarInt::from_u32(code as u32), code.to_string().as_bytes());
        // Some links may have an endpoint of their own.
        for link in &self.registry.links() {
            link.close(code);
        }
    }
}
