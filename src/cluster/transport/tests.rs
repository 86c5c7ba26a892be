//! Tests of nodes on loopback in one process, linked by the production code. The harness provides a node with its
//! events, and a socket that can be disconnected without notice, as in a crash. All times use [`orbweb_testing::stepped_clock`].
mod addresses;
mod authentication;
mod ca;
mod configuration;
mod congestion;
mod direct_links;
mod duplicate_names;
mod faulty_socket;
mod liveness;
mod traffic;
mod udp_probe;
mod udp_proxy;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::*;
use faulty_socket::FaultySocket;
use orbweb_protocol::ids::Slot;
use orbweb_protocol::link::{PROTOCOL_MAX, PROTOCOL_MIN};
use orbweb_protocol::peer::SlotDigest;

/// Longer than anything here takes.
const TEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long tests watch for things that must not happen.
const OBSERVATION_PERIOD: Duration = Duration::from_millis(600);

/// A new incarnation. Each run generates the same sequence, because their order decides which node dials.
pub(crate) fn incarnation() -> Incarnation {
    thread_local!(static RNG: RefCell<StdRng> = RefCell::new(StdRng::seed_from_u64(1)));
    Incarnation(RNG.with_borrow_mut(|rng| rng.random()))
}

/// A node to be started.
struct NodeBuilder {
    config: PeersConfig,
    socket: UdpSocket,
    event_capacity: usize,
}

impl NodeBuilder {
    fn new(name: &str, secret: &Secret) -> Self {
        Self::at(name, secret, "127.0.0.1:0".parse().unwrap())
    }

    fn at(name: &str, secret: &Secret, address: SocketAddr) -> Self {
        let socket = UdpSocket::bind(address).expect("a free port");
        let config = PeersConfig {
            provenance: Default::default(),
            node: NodeId { name: name.parse().expect("a valid name"), incarnation: incarnation() },
            cluster: "test".into(),
            slots: 16384,
            copies: 2,
            versions: PROTOCOL_MIN..=PROTOCOL_MAX,
            advertise: socket.local_addr().expect("a bound socket"),
            url: Some(format!("ws://{name}")),
            credentials: NodeCredentials::new(secret.clone()),
            idle_timeout: Duration::from_secs(1),
            uses_bbr: false,
        };
        Self { config, socket, event_capacity: 1024 }
    }

    fn with(mut self, change: impl FnOnce(&mut PeersConfig)) -> Self {
        change(&mut self.config);
        self
    }

    fn start(self) -> Node {
        orbweb_testing::stepped_clock::start();
        let (id, address) = (self.config.node.clone(), self.config.advertise);
        let (queue, events) = mpsc::channel(self.event_capacity);
        let (socket, runtime) = udp(self.socket, |_| ()).expect("a socket");
        let faulty_socket = Arc::new(FaultySocket::new(socket));
        let (peers, gossip) =
            Peers::start(self.config, faulty_socket.clone(), runtime, queue).expect("a node");
        Node { id, address, peers, gossip, events, socket: faulty_socket }
    }
}

/// A started node.
struct Node {
    id: NodeId,
    address: SocketAddr,
    peers: Peers,
    gossip: GossipQueues,
    events: mpsc::Receiver<PeerEvent>,
    socket: Arc<FaultySocket>,
}

fn node(name: &str, secret: &Secret) -> Node {
    NodeBuilder::new(name, secret).start()
}

/// Nodes that are all linked with each other.
async fn mesh<const N: usize>(names: [&str; N], secret: &Secret) -> [Node; N] {
    let mut nodes = names.map(|name| node(name, secret));
    for index in 1..N {
        let (before, rest) = nodes.split_at_mut(index);
        for other in before {
            link(&mut rest[0], other).await;
        }
    }
    nodes
}

/// The first dials the second; both see the link.
async fn link(dialler: &mut Node, other: &mut Node) {
    dialler.dial(other);
    dialler.wait_for_up(&other.id).await;
    other.wait_for_up(&dialler.id).await;
}

impl Node {
    fn dial(&self, other: &Node) {
        let mut targets: Vec<DialTarget> = self.peers.mesh.dials.targets();
        targets.push(DialTarget { id: None, address: other.address });
        self.peers.set_targets(targets);
    }

    /// The next event for which `wanted` returns something; others are skipped.
    async fn wait_for_event<T>(&mut self, mut wanted: impl FnMut(PeerEvent) -> Option<T>) -> T {
        let found = async {
            loop {
                let event = self.events.recv().await.expect("events as long as the node runs");
                if let Some(found) = wanted(event) {
                    return found;
                }
            }
        };
        timeout(TEST_TIMEOUT, found).await.expect("the event in time")
    }

    async fn wait_for_up(&mut self, other: &NodeId) -> SocketAddr {
        self.wait_for_event(|event| match event {
            PeerEvent::Up { id, address, .. } if id == *other => Some(address),
            _ => None,
        })
        .await
    }

    async fn wait_for_down(&mut self, other: &NodeId) -> LinkCloseReason {
        self.wait_for_event(|event| match event {
            PeerEvent::Down { id, reason } if id == *other => Some(reason),
            _ => None,
        })
        .await
    }

    async fn wait_for_refusal(&mut self) -> (Refusal, bool) {
        self.wait_for_event(|event| match event {
            PeerEvent::Refused { reason, fatal, .. } => Some((reason, fatal)),
            _ => None,
        })
        .await
    }

    /// Asserts that no link event occurs for a while.
    async fn assert_no_events(&mut self) {
        match timeout(OBSERVATION_PERIOD, self.events.recv()).await {
            Err(_) => {}
            Ok(event) => panic!("{}: {event:?}", self.id),
        }
    }

    /// Receives `count` frames, and returns their numbers by sender.
    async fn receive_numbers(&mut self, count: usize) -> BTreeMap<Incarnation, Vec<u64>> {
        let mut numbers: BTreeMap<Incarnation, Vec<u64>> = BTreeMap::new();
        let mut received = 0;
        self.wait_for_event(|event| {
            if let PeerEvent::Frames { from, frames } = event {
                received += frames.len();
                numbers.entry(from).or_default().extend(frames.iter().filter_map(number));
            }
            (received >= count).then_some(())
        })
        .await;
        numbers
    }

    /// Receives at least `count` frames.
    async fn receive_frames(&mut self, count: usize) -> Vec<PeerFrame> {
        let mut all = Vec::new();
        self.wait_for_event(|event| {
            if let PeerEvent::Frames { frames, .. } = event {
                all.extend(frames);
            }
            (all.len() >= count).then_some(())
        })
        .await;
        all
    }

    fn send(&self, to: &Node, lane: Lane, frame: &PeerFrame) -> SendOutcome {
        self.peers.send(&[to.id.incarnation], lane, frame).expect("a frame within limits")[0]
    }

    fn linked(&self) -> Vec<NodeId> {
        self.peers.linked().borrow().to_vec()
    }
}

/// A frame that carries a number.
fn numbered(number: u64) -> PeerFrame {
    PeerFrame::NotOwner { number, owner: None }
}

fn number(frame: &PeerFrame) -> Option<u64> {
    match frame {
        PeerFrame::NotOwner { number, .. } => Some(*number),
        _ => None,
    }
}

/// A frame of about this size.
fn large_frame(bytes: usize) -> PeerFrame {
    let digest = SlotDigest { slot: Slot(9999), digest: u64::MAX };
    PeerFrame::Digest { slots: vec![digest; bytes / 13] }
}
