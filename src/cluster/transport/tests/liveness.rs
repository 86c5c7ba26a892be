//! Liveness connections over TCP on loopback: which diallers are accepted, and what the probe finds when a connection
//! closes.
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::Instant;

use super::*;
use crate::limiter::HANDSHAKES_PER_SOURCE;
use crate::liveness::AUTH_TIMEOUT;
use orbweb_protocol::reachability::PortStatus;

/// A node with liveness connections, and its probe results.
struct LivenessNode {
    node: Node,
    probe_results: mpsc::Receiver<ProbeResult>,
}

/// A TCP listener whose port is free for UDP, too.
fn bind_listener() -> TcpListener {
    loop {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        if UdpSocket::bind(listener.local_addr().expect("a bound socket")).is_ok() {
            return listener;
        }
    }
}

/// A node to be started, and the TCP listener at its address.
pub(super) fn setup(name: &str, incarnation: u128, secret: &Secret) -> (NodeBuilder, TcpListener) {
    let listener = bind_listener();
    let setup = NodeBuilder::at(name, secret, listener.local_addr().expect("a bound socket"));
    (setup.with(|config| config.node.incarnation = Incarnation(incarnation)), listener)
}

fn liveness_node(name: &str, incarnation: u128, secret: &Secret) -> LivenessNode {
    let (setup, listener) = setup(name, incarnation, secret);
    start_with_listener(setup, listener)
}

fn start_with_listener(setup: NodeBuilder, listener: TcpListener) -> LivenessNode {
    let node = setup.start();
    let probe_results = node.peers.start_liveness(listener, None).expect("a listener");
    LivenessNode { node, probe_results }
}

/// Links two nodes and waits until both have a liveness connection.
async fn link_with_liveness(one: &mut LivenessNode, other: &mut LivenessNode) {
    link(&mut one.node, &mut other.node).await;
    let (first, second) = (one.node.id.clone(), other.node.id.clone());
    for (local, remote) in [(one, second), (other, first)] {
        let result = local.next_probe_result().await;
        let port = PortStatus::Opened(remote.incarnation);
        assert_eq!(result, ProbeResult { node: remote.clone(), port, link_responds: true });
    }
}

impl LivenessNode {
    async fn next_probe_result(&mut self) -> ProbeResult {
        let result = timeout(TEST_TIMEOUT, self.probe_results.recv()).await;
        result.expect("a probe result in time").expect("results as long as the node runs")
    }

    fn connection_count(&self) -> u64 {
        self.node.peers.liveness_connection_count()
    }

    async fn wait_until(&self, condition: impl Fn(&Peers) -> bool) {
        let deadline = Instant::now() + TEST_TIMEOUT;
        while !condition(&self.node.peers) {
            let (count, stats) = (self.connection_count(), self.node.peers.counters());
            assert!(Instant::now() < deadline, "{count} connections, {stats:?}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Simulates a killed process: its links go silent, and its kernel closes the TCP sockets.
    fn crash(self) {
        self.node.socket.disconnect();
    }

    /// Drops its liveness connections without notice.
    fn drop_connections(&self) {
        self.node.peers.mesh.liveness.drop_all();
    }

    async fn connect_unauthenticated(&self) -> TcpStream {
        TcpStream::connect(self.node.address).await.expect("an open port")
    }
}

/// Reads until the peer closes the connection.
async fn read_until_closed(stream: &mut TcpStream) -> Vec<u8> {
    let mut read = Vec::new();
    // A reset also counts as a close.
    let _result =
        timeout(TEST_TIMEOUT, stream.read_to_end(&mut read)).await.expect("closed in time");
    read
}

#[tokio::test(start_paused = true)]
async fn linked_nodes_have_one_liveness_connection_whichever_dialled_the_link() {
    let secret = Secret::generate();
    for (one, other) in [(1, 2), (2, 1)] {
        let (mut a, mut b) = (liveness_node("a", one, &secret), liveness_node("b", other, &secret));
        link_with_liveness(&mut a, &mut b).await;
        assert_eq!((a.connection_count(), b.connection_count()), (1, 1));
    }
}

#[tokio::test(start_paused = true)]
async fn a_crash_is_detected_by_both_dialler_and_acceptor() {
    let secret = Secret::generate();
    for (one, other) in [(1, 2), (2, 1)] {
        let (mut a, mut b) = (liveness_node("a", one, &secret), liveness_node("b", other, &secret));
        link_with_liveness(&mut a, &mut b).await;
        let (crashed, started) = (b.node.id.clone(), Instant::now());
        b.crash();
        let result = a.next_probe_result().await;
        assert!(started.elapsed() < Duration::from_millis(500), "{:?}", started.elapsed());
        assert_eq!(
            result,
            ProbeResult { node: crashed, port: PortStatus::Refused, link_responds: false }
        );
    }
}

#[tokio::test(start_paused = true)]
async fn after_a_dropped_connection_the_probe_finds_the_same_process_and_it_reconnects() {
    let secret = Secret::generate();
    for (one, other) in [(1, 2), (2, 1)] {
        let (mut a, mut b) = (liveness_node("a", one, &secret), liveness_node("b", other, &secret));
        link_with_liveness(&mut a, &mut b).await;
        b.drop_connections();
        let result = a.next_probe_result().await;
        let port = PortStatus::Opened(b.node.id.incarnation);
        assert_eq!(result, ProbeResult { node: b.node.id.clone(), port, link_responds: true });
        a.wait_until(|peers| {
            peers.counters().liveness_closed.get() == 1 && peers.liveness_connection_count() == 1
        })
        .await;
        b.wait_until(|peers| peers.liveness_connection_count() == 1).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_probe_detects_a_different_process_on_the_port() {
    let secret = Secret::generate();
    let (mut a, (b, listener_b)) = (liveness_node("a", 2, &secret), setup("b", 1, &secret));
    let (c, listener_c) = setup("c", 3, &secret);
    let (mut b, _c) = (start_with_listener(b, listener_c), start_with_listener(c, listener_b));
    link_with_liveness(&mut a, &mut b).await;
    b.drop_connections();
    let port = PortStatus::Opened(Incarnation(3));
    assert_eq!(
        a.next_probe_result().await,
        ProbeResult { node: b.node.id.clone(), port, link_responds: true }
    );
}

#[tokio::test(start_paused = true)]
async fn a_closed_port_with_a_responsive_link_does_not_indicate_a_crash() {
    let secret = Secret::generate();
    let (mut a, (b, closed_listener)) = (liveness_node("a", 2, &secret), setup("b", 1, &secret));
    drop(closed_listener);
    let mut b = start_with_listener(b, bind_listener());
    link_with_liveness(&mut a, &mut b).await;
    b.drop_connections();
    let result = a.next_probe_result().await;
    assert_eq!((result.port, result.link_responds), (PortStatus::Refused, true));
}

#[tokio::test(start_paused = true)]
async fn the_probe_of_a_stopped_process_is_inconclusive() {
    let secret = Secret::generate();
    // The kernel completes connections for every listening process, even a stopped one.
    let (mut a, (b, _stopped)) = (liveness_node("a", 2, &secret), setup("b", 1, &secret));
    let mut b = start_with_listener(b, bind_listener());
    link_with_liveness(&mut a, &mut b).await;
    b.drop_connections();
    let reconnected = a.next_probe_result().await;
    assert_eq!(
        reconnected.port,
        PortStatus::Opened(b.node.id.incarnation),
        "it dials a new one meanwhile"
    );
    let result = a.next_probe_result().await;
    assert_eq!((result.port, result.link_responds), (PortStatus::Unclear, true));
}

#[tokio::test(start_paused = true)]
async fn a_node_without_a_listener_has_links_and_no_liveness_connections() {
    let secret = Secret::generate();
    let (mut a, mut b) = (liveness_node("a", 1, &secret), node("b", &secret));
    link(&mut a.node, &mut b).await;
    a.node.assert_no_events().await;
    assert_eq!((a.connection_count(), a.probe_results.try_recv().is_err()), (0, true));
}

#[tokio::test(start_paused = true)]
async fn an_unauthenticated_connection_learns_nothing_and_is_closed_and_counted() {
    let secret = Secret::generate();
    let mut a = liveness_node("a", 1, &secret);
    let mut other_protocol = a.connect_unauthenticated().await;
    other_protocol.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
    let mut wrong_secret = a.connect_unauthenticated().await;
    let node = [&[7; 16][..], &[1, b'b']].concat();
    let request = [&[1][..], &[8; 32], &node, &node, &[1], &[9; 32]].concat();
    wrong_secret.write_all(&request).await.unwrap();
    for mut client in [other_protocol, wrong_secret] {
        let received = read_until_closed(&mut client).await;
        assert!(received.len() <= 40, "only the challenge, without a name: {received:?}");
    }
    a.wait_until(|peers| peers.counters().liveness_refused.get() == 2).await;
    assert!(a.probe_results.try_recv().is_err());
    assert_eq!(a.connection_count(), 0);
}

#[tokio::test(start_paused = true)]
async fn unauthenticated_connections_are_limited_per_source_and_time_out() {
    let secret = Secret::generate();
    let a = liveness_node("a", 1, &secret);
    let started = Instant::now();
    let mut idle_clients = Vec::new();
    for _ in 0..HANDSHAKES_PER_SOURCE {
        let mut client = a.connect_unauthenticated().await;
        client.read_exact(&mut [0; 40]).await.expect("a challenge");
        idle_clients.push(client);
    }
    let mut one_more = a.connect_unauthenticated().await;
    assert_eq!(read_until_closed(&mut one_more).await, b"");
    assert_eq!(a.node.peers.counters().liveness_throttled.get(), 1);
    assert!(started.elapsed() < AUTH_TIMEOUT, "{:?}", started.elapsed());
    for mut client in idle_clients {
        read_until_closed(&mut client).await;
    }
    assert!(started.elapsed() < 2 * AUTH_TIMEOUT, "{:?}", started.elapsed());
    a.wait_until(|peers| peers.counters().liveness_refused.get() == HANDSHAKES_PER_SOURCE as u64)
        .await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_closes_leaves_no_liveness_connection_open() {
    let secret = Secret::generate();
    let (mut a, mut b) = (liveness_node("a", 1, &secret), liveness_node("b", 2, &secret));
    link_with_liveness(&mut a, &mut b).await;
    b.node.peers.close().await;
    a.wait_until(|peers| peers.liveness_connection_count() == 0).await;
}
