//! Tests of nodes with certificates from an operator's CA: what is accepted, renewals, and refusal messages. The tests
//! set the clock, so they never wait for a certificate to expire.
mod ca;
mod refusals;
mod renewal;

use std::cell::Cell;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::timeout;
use tracing::subscriber::DefaultGuard;

use super::{Keyring, Renewal};
use crate::identity::{NodeCredentials, OperatorPem};
use crate::{GossipQueues, PeerEvent, Peers, PeersConfig, udp};
use ca::TestCa;
use orbweb_protocol::ids::NodeId;
use orbweb_protocol::link::{PROTOCOL_MAX, PROTOCOL_MIN, Refusal};
use orbweb_protocol::reachability::DialTarget;
use orbweb_runtime::secret::Secret;

/// Longer than anything here takes on [`orbweb_testing::stepped_clock`].
const TEST_TIMEOUT: Duration = Duration::from_secs(20);
const DAY: u64 = 24 * 60 * 60;

thread_local! {
    /// The current date for all nodes of a test, in days since the Unix epoch. A test runs on one thread.
    static TODAY: Cell<u64> = const { Cell::new(20_000) };
}

fn clock() -> Duration {
    Duration::from_secs(TODAY.get() * DAY)
}

/// A running transport on loopback, with its events.
struct Node {
    id: NodeId,
    address: SocketAddr,
    peers: Peers,
    events: mpsc::Receiver<PeerEvent>,
    _gossip: GossipQueues,
}

/// Starts a node with these certificate files, or without any.
fn start(name: &str, secret: &Secret, files: Option<&OperatorPem>) -> Node {
    orbweb_testing::stepped_clock::start();
    let socket = UdpSocket::bind("127.0.0.1:0").expect("a free port");
    let address = socket.local_addr().expect("a bound socket");
    let id = NodeId { name: name.parse().unwrap(), incarnation: crate::tests::incarnation() };
    let config = PeersConfig {
        provenance: Default::default(),
        node: id.clone(),
        cluster: "test".into(),
        slots: 16,
        copies: 1,
        versions: PROTOCOL_MIN..=PROTOCOL_MAX,
        advertise: address,
        url: None,
        idle_timeout: std::time::Duration::from_secs(1),
        uses_bbr: false,
        credentials: NodeCredentials {
            operator: files.cloned(),
            keyring: Keyring::new(clock),
            ..NodeCredentials::new(secret.clone())
        },
    };
    let (socket, runtime) = udp(socket, |_| ()).expect("a socket");
    let (queue, events) = mpsc::channel(64);
    let (peers, gossip) = Peers::start(config, socket, runtime, queue).expect("a node");
    Node { id, address, peers, events, _gossip: gossip }
}

impl Node {
    fn dial(&self, other: &Node) {
        self.peers.set_targets(vec![DialTarget { id: None, address: other.address }]);
    }

    async fn wait_for_link(&self, other: &Node) {
        let mut linked = self.peers.linked();
        let linked = linked.wait_for(|linked| linked.contains(&other.id));
        timeout(TEST_TIMEOUT, linked).await.expect("a link in time").expect("a running node");
    }

    /// Waits until one of this node's dials is refused, by either node.
    async fn wait_for_refusal(&mut self) -> Refusal {
        let refused = async {
            loop {
                if let Some(PeerEvent::Refused { reason, .. }) = self.events.recv().await {
                    return reason;
                }
            }
        };
        timeout(TEST_TIMEOUT, refused).await.expect("a refusal in time")
    }
}

/// The captured log output of this thread.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<u8>>>);

impl Log {
    fn capture() -> (Self, DefaultGuard) {
        let log = Self::default();
        let writer = log.clone();
        let subscriber =
            tracing_subscriber::fmt().with_ansi(false).with_writer(move || writer.clone());
        (log, orbweb_testing::log_capture::start(subscriber.finish()))
    }

    /// Waits for a line that contains all these strings.
    async fn wait_for_line(&self, needles: &[&str]) {
        let written = async {
            while self.count(needles) == 0 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        let text = || String::from_utf8_lossy(&self.0.lock().unwrap()).into_owned();
        assert!(timeout(TEST_TIMEOUT, written).await.is_ok(), "no {needles:?} in\n{}", text());
    }

    fn count(&self, needles: &[&str]) -> usize {
        let log = self.0.lock().unwrap();
        let text = String::from_utf8_lossy(&log);
        text.lines().filter(|line| needles.iter().all(|needle| line.contains(needle))).count()
    }
}

impl io::Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
