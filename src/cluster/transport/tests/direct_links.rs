//! Direct links over TCP on loopback.
use std::collections::BTreeSet;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::watch;

use super::liveness::setup;
use super::*;

/// A node that wants direct links.
struct DirectLinkNode {
    node: Node,
    wanted_peers: watch::Sender<BTreeSet<Incarnation>>,
    established: mpsc::Receiver<DirectLink>,
    _probe_results: mpsc::Receiver<ProbeResult>,
}

fn direct_link_node(incarnation: u128, wanted_peers: &[u128], secret: &Secret) -> DirectLinkNode {
    let (setup, listener) = setup(&format!("n{incarnation}"), incarnation, secret);
    let node = setup.start();
    let (wanted_peers, wanted) =
        watch::channel(wanted_peers.iter().copied().map(Incarnation).collect());
    let (sender, established) = mpsc::channel(4);
    let probe_results = node
        .peers
        .start_liveness(listener, Some(DirectLinkConfig { peers: wanted, established: sender }));
    DirectLinkNode {
        node,
        wanted_peers,
        established,
        _probe_results: probe_results.expect("a listener"),
    }
}

/// One endpoint of a direct link.
struct LinkEndpoint {
    stream: TcpStream,
    codec: DirectLinkCodec,
}

impl DirectLinkNode {
    async fn wait_for_direct_link(&mut self, peer: &Self) -> LinkEndpoint {
        let established = timeout(TEST_TIMEOUT, self.established.recv()).await.expect("in time");
        let DirectLink { node, socket, codec } = established.expect("a direct link");
        assert_eq!(node, peer.node.id.incarnation);
        LinkEndpoint { stream: TcpStream::from_std(socket).expect("a socket"), codec }
    }
}

impl LinkEndpoint {
    async fn assert_delivers(&mut self, packet: &[u8], to: &mut Self) {
        let ciphertext = self.codec.encrypt(packet).expect("a packet within limits");
        assert!(packet.len() < 16 || !ciphertext.windows(packet.len()).any(|part| part == packet));
        let read = async {
            let mut bytes = [0; 5_000];
            loop {
                if let Some(packet) = to.codec.next_packet().expect("a packet") {
                    return packet;
                }
                let length = to.stream.read(&mut bytes).await.expect("an open connection");
                to.codec.decrypt(&bytes[..length]).expect("valid ciphertext");
            }
        };
        let both = async { tokio::join!(self.stream.write_all(&ciphertext), read) };
        let (written, read) = timeout(TEST_TIMEOUT, both).await.expect("in time");
        written.expect("an open connection");
        assert!(read == packet, "{} bytes became {}", packet.len(), read.len());
    }
}

#[tokio::test(start_paused = true)]
async fn packets_of_any_size_cross_a_direct_link_in_both_directions() {
    let secret = Secret::generate();
    let (mut a, mut b) = (direct_link_node(1, &[2], &secret), direct_link_node(2, &[1], &secret));
    link(&mut a.node, &mut b.node).await;
    let (mut one, mut other) = (a.wait_for_direct_link(&b).await, b.wait_for_direct_link(&a).await);
    for length in [0, 1, 4_096, 70_000, 1_000_000, 3] {
        let packet: Vec<u8> = (0..length).map(|index| (index % 251) as u8).collect();
        one.assert_delivers(&packet, &mut other).await;
        other.assert_delivers(&packet, &mut one).await;
    }
    assert!(one.codec.encrypt(&vec![0; FRAME_BYTES_MAX + 1]).is_err());
    assert_eq!((a.node.peers.direct_link_count(), b.node.peers.direct_link_count()), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn a_closed_direct_link_is_reestablished() {
    let secret = Secret::generate();
    let (mut a, mut b) = (direct_link_node(1, &[2], &secret), direct_link_node(2, &[1], &secret));
    link(&mut a.node, &mut b.node).await;
    for _ in 0..2 {
        // Both endpoints are dropped: the first explicitly, the second after it has read EOF.
        let (one, mut other) = (a.wait_for_direct_link(&b).await, b.wait_for_direct_link(&a).await);
        drop(one);
        assert_eq!(other.stream.read(&mut [0; 64]).await.expect("EOF"), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn both_nodes_must_want_a_direct_link() {
    let secret = Secret::generate();
    let (mut a, mut b) = (direct_link_node(1, &[2], &secret), direct_link_node(2, &[3], &secret));
    link(&mut a.node, &mut b.node).await;
    a.node.assert_no_events().await;
    assert!(a.established.try_recv().is_err() && b.established.try_recv().is_err());
    b.wanted_peers.send_replace([Incarnation(1)].into());
    let (mut one, mut other) = (a.wait_for_direct_link(&b).await, b.wait_for_direct_link(&a).await);
    one.assert_delivers(b"at last", &mut other).await;
}
