//! Links to other nodes over QUIC: one authenticated link between each two nodes. All links of a node share
//! one UDP socket of the caller's, which both dials and accepts. Moves frames, gossip and events; decides
//! nothing about slots or views. The composition root drives it.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]
mod address_cache;
mod backlog;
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
mod reconnect;
mod refusal;
mod registry;
mod relay;
mod send;
mod socket;
mod stats;
#[cfg(test)]
pub(crate) mod tests;
mod tls;
mod transport;
mod udp_probe;

#[cfg(test)]
#[path = "../../tests/support/log_capture.rs"]
mod log_capture;
#[cfg(test)]
#[path = "../../tests/support/stepped_clock.rs"]
mod stepped_clock;

use std::net::{SocketAddr, TcpListener};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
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
pub use identity::{
    NodeCredentials, OperatorPem, SECRET_BYTES, SECRET_BYTES_MIN, Secret, SecretError,
};
pub use link::LinkCloseReason;
pub use liveness::{DirectLink, DirectLinkCodec, DirectLinkConfig};
pub use registry::Relays;
pub use send::SendOutcome;
pub use stats::{LinkStatus, PeersStats};
pub use tls::{SERVER_NAME, TlsError};
pub use transport::{SOCKET_BUFFER_BYTES, udp};

use orbweb_cores::protocol;
use orbweb_tasks as tasks;

use crate::protocol::ids::{Incarnation, NodeId};
use crate::protocol::link::{CloseCode, Hello, Refusal};
use crate::protocol::peer::{Lane, PeerFrame};
use crate::protocol::reachability::{DialTarget, ProbeResult};

/// The part of the program that events of this file name in the log. `log.level` selects them by it.
const LOG: &str = "orbweb::peers";
/// How long closing waits for the peers to have heard of it.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// This node's identity, and the settings on which its cluster agrees.
#[derive(Clone, Debug)]
pub struct PeersConfig {
    /// Name and incarnation.
    pub node: NodeId,
    /// The cluster's name.
    pub cluster: String,
    /// Slots of the cluster.
    pub slots: u16,
    /// The copies of each entry that this node is set to.
    pub copies: u8,
    /// Versions of peer frames that it speaks. Each link uses the newest that both ends speak.
    pub versions: RangeInclusive<u16>,
    /// The address at which other nodes reach this one; never port 0.
    pub advertise: SocketAddr,
    /// The URL at which clients reach this node.
    pub url: Option<String>,
    /// The secrets and certificates with which it proves itself.
    pub credentials: NodeCredentials,
    /// A link without a sign of life for this long is lost. If the other end has a shorter time, that one counts.
    pub idle_timeout: Duration,
}

/// Why no links can be made.
#[derive(Debug, Error)]
pub enum PeersError {
    /// Certificates.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// QUIC needs a cipher suite that TLS doesn't have.
    #[error("quic: {0}")]
    Quic(#[from] quinn::crypto::rustls::NoInitialCipherSuite),
    /// The UDP socket.
    #[error("the socket for peers can't be used: {0}")]
    Socket(std::io::Error),
    /// An address that nobody can dial.
    #[error("{0} is no address that peers could dial: give one with an IP and a port")]
    Advertise(SocketAddr),
}

/// An event on a link. The first event of a link is `Up`, and its last is `Down`.
#[derive(Debug)]
pub enum PeerEvent {
    /// A link works.
    Up {
        /// The node at the other end.
        id: NodeId,
        /// The newest version of peer frames that both nodes speak.
        version: u16,
        /// The address at which it is reached.
        address: SocketAddr,
        /// The URL at which clients reach it.
        url: Option<String>,
    },
    /// A link ended.
    Down {
        /// The node at the other end.
        id: NodeId,
        /// Why.
        reason: LinkCloseReason,
    },
    /// Frames, in the order in which they were sent on their lane.
    Frames {
        /// The node that sent them. Without a link to it, they came through another node.
        from: Incarnation,
        /// At least one.
        frames: Vec<PeerFrame>,
    },
    /// This node was refused.
    Refused {
        /// The address that this node dialled, or from which it was dialled.
        by: SocketAddr,
        /// Why.
        reason: Refusal,
        /// Whether trying again can't help: the node should exit with the reason.
        fatal: bool,
    },
}

/// The links of a node. Dropping it closes them.
#[derive(Clone)]
pub struct Peers {
    mesh: Arc<Mesh>,
    _close: Arc<CloseOnDrop>,
}

/// The state that all tasks of this shell share.
struct Mesh {
    config: PeersConfig,
    proof_keys: identity::ProofKeys,
    endpoint: Endpoint,
    dialler: transport::Dialler,
    tls: tls::Tls,
    registry: registry::Registry,
    liveness: liveness::LivenessRegistry,
    /// Each shortcut has a clone of it.
    direct_link_refs: Arc<()>,
    dials: dial::Dials,
    address_cache: address_cache::AddressCache,
    limiter: Arc<limiter::HandshakeLimiter>,
    refusal_log: limiter::RefusalLog,
    counters: stats::Counters,
    events: mpsc::Sender<PeerEvent>,
    gossip_in: mpsc::Sender<(SocketAddr, bytes::Bytes)>,
    started_at: Instant,
    /// Whether this node has ever had a link.
    was_linked: AtomicBool,
    stop: CancellationToken,
    /// Dials, handshakes and other tasks that just stop.
    tasks: TaskTracker,
    /// Tasks of links, which send a last event before they stop.
    link_tasks: TaskTracker,
}

impl Peers {
    /// Starts on a socket and runtime of the caller's that QUIC can use, such as those of [`udp`]. Events
    /// arrive on `events`. If it is full, links wait with their frames.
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
            address_cache: address_cache::AddressCache::default(),
            limiter: Arc::default(),
            refusal_log: limiter::RefusalLog::default(),
            counters: stats::Counters::default(),
            events,
            gossip_in: channels.incoming,
            started_at: Instant::now(),
            was_linked: AtomicBool::new(false),
            stop: CancellationToken::new(),
            tasks: TaskTracker::new(),
            link_tasks: TaskTracker::new(),
        });
        mesh.spawn_critical("door of links", endpoint::accept(mesh.clone()));
        mesh.spawn_critical(
            "messages of gossip",
            gossip::send_loop(mesh.clone(), channels.outgoing),
        );
        let close = Arc::new(CloseOnDrop(mesh.clone()));
        Ok((Self { mesh, _close: close }, gossip))
    }

    /// Sends a frame to nodes; never waits. The frame is encoded once. Returns the outcome for each
    /// recipient, in order.
    pub fn send(
        &self,
        to: &[Incarnation],
        lane: Lane,
        frame: &PeerFrame,
    ) -> Result<smallvec::SmallVec<[SendOutcome; 4]>, FrameError> {
        let encoded = frames::EncodedFrame::new(frame)?;
        let routes = self.mesh.registry.routes();
        Ok(to.iter().map(|&node| self.mesh.send_one(&routes, node, lane, &encoded)).collect())
    }

    /// Keeps links with these nodes: dials those that aren't linked, again and again. Other nodes aren't
    /// dialled any more, but their links stay until they break.
    pub fn set_targets(&self, targets: Vec<DialTarget>) {
        self.mesh.set_targets(targets);
    }

    /// Keeps a lifeline with each linked node. The caller's listener must be at the advertised address. The
    /// receiver gets a finding when a lifeline ends; if it is full, findings are dropped. Makes the shortcuts that
    /// are wanted, too. To be called once, if at all.
    pub fn start_liveness(
        &self,
        listener: TcpListener,
        direct_links: Option<DirectLinkConfig>,
    ) -> std::io::Result<mpsc::Receiver<ProbeResult>> {
        liveness::start(&self.mesh, listener, direct_links)
    }

    /// Closes the link to a node whose process is gone.
    pub fn close_dead_link(&self, node: &NodeId) {
        if let Some(link) = self.mesh.registry.routes().link(node.incarnation) {
            link.close_as_dead();
        }
    }

    /// Sets through which nodes those without a link are reached.
    pub fn set_relays(&self, relays: Relays) {
        self.mesh.registry.set_relays(relays);
    }

    /// The nodes with a working link, in order of their names; changes wake the receiver.
    pub fn linked(&self) -> watch::Receiver<Arc<[NodeId]>> {
        self.mesh.registry.linked()
    }

    /// The links as they are, in order of the nodes' names.
    pub fn links(&self) -> Vec<LinkStatus> {
        self.mesh.registry.links().iter().map(|link| link.status()).collect()
    }

    /// The targets that are dialled in vain, each with the likely cause.
    pub fn dial_failures(&self) -> Vec<DialFailure> {
        self.mesh.dials.failures()
    }

    /// Returns a function that says which node has answered last at an address. That may be this node itself.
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

    /// Counters of all links together.
    pub fn stats(&self) -> PeersStats {
        PeersStats {
            liveness_connections: self.mesh.liveness.count(),
            direct_links: Arc::strong_count(&self.mesh.direct_link_refs) as u64 - 1,
            ..self.mesh.counters.read()
        }
    }

    /// Closes all links and tells the peers so. Waits a moment for them to hear it. Frames that are still in
    /// backlogs are lost.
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

/// Closes the links when the last handle is gone.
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

    fn age_ms(&self) -> u64 {
        self.started_at.elapsed().as_millis() as u64
    }

    fn was_linked(&self) -> bool {
        self.was_linked.load(Ordering::Relaxed)
    }

    fn mark_linked(&self) {
        self.was_linked.store(true, Ordering::Relaxed);
    }

    /// This node's hello, with proofs for the keys that this end exported from the session.
    fn hello(&self, keying_material: [u8; 32]) -> Hello {
        let config = &self.config;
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
        }
    }

    /// Waits for room in the queue of events. False if nobody will read it.
    async fn emit(&self, event: PeerEvent) -> bool {
        tokio::select! {
            biased;
            sent = self.events.send(event) => sent.is_ok(),
            () = self.stop.cancelled() => false,
        }
    }

    /// Starts what this node can't do without, until it closes.
    fn spawn_critical(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        tasks::spawn_critical(name, self.cancellable(self.stop.clone(), task));
    }

    /// Starts a task that goes on until it is done or told to `stop`, and without which a peer isn't reached.
    fn spawn_background(
        &self,
        name: &'static str,
        stop: CancellationToken,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        tasks::spawn_background(name, self.cancellable(stop, task));
    }

    /// Starts what serves one connection, which may fail alone.
    fn spawn_connection_task(&self, task: impl Future<Output = ()> + Send + 'static) {
        tasks::spawn_isolated(self.cancellable(self.stop.clone(), task));
    }

    /// A task that ends at `stop`, and that closing waits for.
    fn cancellable<T: Future<Output = ()>>(
        &self,
        stop: CancellationToken,
        task: T,
    ) -> impl Future<Output = ()> + use<T> {
        // In a box, because each future around it would have room for it twice, and there is one for each peer.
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
        self.registry.links().iter().for_each(|link| link.close(code));
    }
}
