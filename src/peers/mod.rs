//! Links to other nodes over QUIC: one authenticated link between each two nodes. All links of a node share
//! one UDP socket of the caller's, which both dials and accepts. Moves frames, gossip and events; decides
//! nothing about slots or views. The composition root drives it.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]
mod answered;
mod backlog;
mod dial;
mod endpoint;
pub mod frames;
mod gate;
mod gossip;
mod greeting;
pub mod identity;
mod keep;
mod knock;
mod lanes;
pub mod lifeline;
mod link;
mod paths;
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
mod unreached;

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

pub use frames::{FRAME_BYTES_MAX, FrameError};
pub use gossip::GossipQueues;
pub use identity::{
    NodeCredentials, OperatorPem, SECRET_BYTES, SECRET_BYTES_MIN, Secret, SecretError,
};
pub use lifeline::{Shortcut, ShortcutSeal, WantedShortcuts};
pub use link::LinkEnd;
pub use registry::Relays;
pub use send::SendOutcome;
pub use stats::{LinkStatus, PeersStats};
pub use tls::{SERVER_NAME, TlsError};
pub use transport::{SOCKET_BUFFER_BYTES, udp};
pub use unreached::{Unreached, UnreachedCause};

use orbweb_cores::protocol;
use orbweb_tasks as tasks;

use crate::protocol::contact::{Finding, Target};
use crate::protocol::ids::{Incarnation, NodeId};
use crate::protocol::link::{CloseCode, Hello, Refusal};
use crate::protocol::peer::{Lane, PeerFrame};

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
        why: LinkEnd,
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
    proofs: identity::ProofKeys,
    endpoint: Endpoint,
    dialler: transport::Dialler,
    tls: tls::Tls,
    registry: registry::Registry,
    lifelines: lifeline::HeldLifelines,
    /// Each shortcut has a clone of it.
    shortcuts: Arc<()>,
    dials: dial::Dials,
    answered: answered::AnsweredNodes,
    gate: Arc<gate::HandshakeGate>,
    refusals: gate::RefusalLog,
    counters: stats::Counters,
    events: mpsc::Sender<PeerEvent>,
    gossip_in: mpsc::Sender<(SocketAddr, bytes::Bytes)>,
    started: Instant,
    /// Whether this node has ever had a link.
    was_linked: AtomicBool,
    stop: CancellationToken,
    /// Dials, handshakes and other tasks that just stop.
    tasks: TaskTracker,
    /// Tasks of links, which send a last event before they stop.
    links: TaskTracker,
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
        let (gossip, ends) = gossip::channels();
        let mesh = Arc::new(Mesh {
            proofs: identity::ProofKeys::new(&config.credentials, "hello proof", &config.cluster),
            config,
            endpoint,
            dialler,
            tls,
            registry: registry::Registry::new(),
            lifelines: lifeline::HeldLifelines::default(),
            shortcuts: Arc::default(),
            dials: dial::Dials::default(),
            answered: answered::AnsweredNodes::default(),
            gate: Arc::default(),
            refusals: gate::RefusalLog::default(),
            counters: stats::Counters::default(),
            events,
            gossip_in: ends.incoming,
            started: Instant::now(),
            was_linked: AtomicBool::new(false),
            stop: CancellationToken::new(),
            tasks: TaskTracker::new(),
            links: TaskTracker::new(),
        });
        mesh.part("door of links", endpoint::accept(mesh.clone()));
        mesh.part("messages of gossip", gossip::pump(mesh.clone(), ends.outgoing));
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
    pub fn set_targets(&self, targets: Vec<Target>) {
        self.mesh.set_targets(targets);
    }

    /// Keeps a lifeline with each linked node. The caller's listener must be at the advertised address. The
    /// receiver gets a finding when a lifeline ends; if it is full, findings are dropped. Makes the shortcuts that
    /// are wanted, too. To be called once, if at all.
    pub fn keep_lifelines(
        &self,
        listener: TcpListener,
        shortcuts: Option<WantedShortcuts>,
    ) -> std::io::Result<mpsc::Receiver<Finding>> {
        lifeline::start(&self.mesh, listener, shortcuts)
    }

    /// Closes the link to a node whose process is gone.
    pub fn bury(&self, node: &NodeId) {
        if let Some(link) = self.mesh.registry.routes().link(node.incarnation) {
            link.bury();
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
    pub fn unreached(&self) -> Vec<Unreached> {
        self.mesh.dials.unreached()
    }

    /// Returns a function that says which node has answered last at an address. That may be this node itself.
    pub fn answered_at(&self) -> impl Fn(SocketAddr) -> Option<Incarnation> + Send + Sync + use<> {
        let mesh = Arc::downgrade(&self.mesh);
        move |address| {
            let mesh = mesh.upgrade()?;
            let is_own =
                |it: &Unreached| it.address == address && it.cause == UnreachedCause::Itself;
            let own = || mesh.dials.unreached().iter().any(is_own).then(|| mesh.me());
            mesh.answered.at(address).or_else(own)
        }
    }

    /// Counters of all links together.
    pub fn stats(&self) -> PeersStats {
        PeersStats {
            lifelines: self.mesh.lifelines.count(),
            shortcuts: Arc::strong_count(&self.mesh.shortcuts) as u64 - 1,
            ..self.mesh.counters.read()
        }
    }

    /// Closes all links and tells the peers so. Waits a moment for them to hear it. Frames that are still in
    /// backlogs are lost.
    pub async fn close(&self) {
        self.mesh.shut();
        self.mesh.links.close();
        self.mesh.tasks.close();
        let ended = async {
            self.mesh.links.wait().await;
            self.mesh.tasks.wait().await;
            self.mesh.endpoint.wait_idle().await;
        };
        if timeout(CLOSE_TIMEOUT, ended).await.is_err() {
            tracing::debug!(target: LOG, "links.closed_late");
        }
    }
}

/// Closes the links when the last handle is gone.
struct CloseOnDrop(Arc<Mesh>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.shut();
    }
}

impl Mesh {
    fn me(&self) -> Incarnation {
        self.config.node.incarnation
    }

    fn age_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    fn was_linked(&self) -> bool {
        self.was_linked.load(Ordering::Relaxed)
    }

    fn linked_once(&self) {
        self.was_linked.store(true, Ordering::Relaxed);
    }

    /// This node's hello, with proofs for the keys that this end exported from the session.
    fn hello(&self, exported: [u8; 32]) -> Hello {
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
            proofs: self.proofs.prove(&exported, &config.node),
        }
    }

    /// Waits for room in the queue of events. False if nobody will read it.
    async fn event(&self, event: PeerEvent) -> bool {
        tokio::select! {
            biased;
            sent = self.events.send(event) => sent.is_ok(),
            () = self.stop.cancelled() => false,
        }
    }

    /// Starts what this node can't do without, until it closes.
    fn part(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        tasks::part(name, self.until(self.stop.clone(), task));
    }

    /// Starts a task that goes on until it is done or told to `stop`, and without which a peer isn't reached.
    fn errand(
        &self,
        name: &'static str,
        stop: CancellationToken,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        tasks::errand(name, self.until(stop, task));
    }

    /// Starts what serves one connection, which may fail alone.
    fn single(&self, task: impl Future<Output = ()> + Send + 'static) {
        tasks::single(self.until(self.stop.clone(), task));
    }

    /// A task that ends at `stop`, and that closing waits for.
    fn until<T: Future<Output = ()>>(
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

    fn shut(&self) {
        self.registry.close();
        self.stop.cancel();
        let code = CloseCode::Shutdown;
        self.endpoint.close(VarInt::from_u32(code as u32), code.to_string().as_bytes());
        // Some links may have an endpoint of their own.
        self.registry.links().iter().for_each(|link| link.close(code));
    }
}
