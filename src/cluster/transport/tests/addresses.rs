//! Addresses that no node advertises, and addresses at which no node responds.
use super::udp_proxy::UdpProxy;
use super::*;
use tokio::time::Instant;

/// Receives a node's next gossip message, with the sender's address.
async fn receive_gossip(node: &mut Node) -> (SocketAddr, bytes::Bytes) {
    timeout(TEST_TIMEOUT, node.gossip.incoming.recv())
        .await
        .expect("gossip in time")
        .expect("a node")
}

/// Starts a node with liveness connections, which may use the host's real network. Retries if another program uses the
/// TCP port with the same number as its UDP port.
fn node_with_liveness(name: &str, secret: &Secret) -> (Node, mpsc::Receiver<ProbeResult>) {
    loop {
        let node = node(name, secret);
        if let Ok(listener) = TcpListener::bind(node.address) {
            let probe_results = node.peers.start_liveness(listener, None).unwrap();
            return (node, probe_results);
        }
    }
}

impl Node {
    fn set_target(&self, address: SocketAddr) {
        self.peers.set_targets(vec![DialTarget { id: None, address }]);
    }

    async fn send_gossip(&self, to: SocketAddr, message: &'static str) {
        self.gossip.outgoing.send((to, message.into())).await.unwrap();
    }

    /// Waits for a target whose dials fail.
    async fn wait_for_dial_failure(&self) -> DialFailure {
        let found = async {
            loop {
                if let Some(failure) = self.peers.dial_failures().pop() {
                    return failure;
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(TEST_TIMEOUT, found).await.expect("a dial failure")
    }
}

#[tokio::test(start_paused = true)]
async fn gossip_to_a_forwarded_port_reaches_the_node_that_responded_there() {
    let secret = Secret::generate();
    let [mut a, mut b] = ["a", "b"].map(|name| node(name, &secret));
    let port = UdpProxy::start(&[b.address]).await;
    a.set_target(port.address);
    a.wait_for_up(&b.id).await;
    a.send_gossip(port.address, "to whom it may concern").await;
    assert_eq!(receive_gossip(&mut b).await, (a.address, "to whom it may concern".into()));
    b.send_gossip(a.address, "an answer").await;
    assert_eq!(receive_gossip(&mut a).await, (b.address, "an answer".into()));
}

#[tokio::test(start_paused = true)]
async fn gossip_follows_a_forwarded_port_that_is_rerouted() {
    let secret = Secret::generate();
    let [mut a, b, mut c] = ["a", "b", "c"].map(|name| node(name, &secret));
    let port = UdpProxy::start(&[b.address]).await;
    a.set_target(port.address);
    a.wait_for_up(&b.id).await;
    port.reroute(c.address);
    a.wait_for_up(&c.id).await;
    a.send_gossip(port.address, "hello").await;
    assert_eq!(receive_gossip(&mut c).await.0, a.address);
}

#[tokio::test(start_paused = true)]
async fn gossip_without_a_target_finds_a_forwarded_node_again() {
    let secret = Secret::generate();
    let [a, mut b] = ["a", "b"].map(|name| node(name, &secret));
    let port = UdpProxy::start(&[b.address]).await;
    for message in ["first", "second"] {
        a.send_gossip(port.address, message).await;
        assert_eq!(receive_gossip(&mut b).await, (a.address, message.into()));
    }
    assert_eq!(a.peers.counters().dials.get(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_load_balancer_that_routes_to_the_node_itself_is_redialled() {
    let secret = Secret::generate();
    let (mut a, _probe_results) = node_with_liveness("a", &secret);
    let b = node("b", &secret);
    let balancer = UdpProxy::start(&[a.address, b.address]).await;
    a.set_target(balancer.address);
    assert_eq!(a.wait_for_dial_failure().await.cause, DialFailureCause::SelfDial);
    assert!(a.linked().is_empty());
    a.wait_for_up(&b.id).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_links_with_all_nodes_behind_a_load_balancer() {
    let secret = Secret::generate();
    let (mut a, _probe_results) = node_with_liveness("a", &secret);
    let [mut b, mut c] = ["b", "c"].map(|name| node(name, &secret));
    let balancer = UdpProxy::start(&[b.address, c.address]).await;
    a.set_target(balancer.address);
    a.wait_for_up(&b.id).await;
    a.wait_for_up(&c.id).await;
    assert_eq!(a.linked(), [b.id.clone(), c.id.clone()]);
    // The link that was dialled from a new port is closed like the other one.
    a.peers.close().await;
    assert_eq!(b.wait_for_down(&a.id).await, LinkCloseReason::Left);
    assert_eq!(c.wait_for_down(&a.id).await, LinkCloseReason::Left);
}

#[tokio::test(start_paused = true)]
async fn an_unresponsive_address_is_diagnosed() {
    let secret = Secret::generate();
    let free = NodeBuilder::new("free", &secret).config.advertise;
    let unresponsive = UdpSocket::bind("127.0.0.1:0").unwrap();
    let only_tcp = loop {
        let tcp = TcpListener::bind("127.0.0.1:0").unwrap();
        if let Ok(udp) = UdpSocket::bind(tcp.local_addr().unwrap()) {
            break (tcp, udp);
        }
    };
    let cases = [
        (free, DialFailureCause::PortClosed, "has no process"),
        (
            unresponsive.local_addr().unwrap(),
            DialFailureCause::NoResponse,
            "doesn't answer by UDP; check that it runs",
        ),
        (
            only_tcp.1.local_addr().unwrap(),
            DialFailureCause::OnlyTcp,
            "answers by TCP, but not by UDP; open",
        ),
    ];
    let found = cases.map(async |(address, cause, text)| {
        let (a, _probe_results) = node_with_liveness("a", &secret);
        a.set_target(address);
        let failure = a.wait_for_dial_failure().await;
        let message = failure.to_string();
        assert!(message.starts_with(&format!("{address} {text}")), "{message}");
        assert_eq!((failure.address, failure.cause), (address, cause));
    });
    futures_util::future::join_all(found).await;
}

#[tokio::test(start_paused = true)]
async fn a_dial_failure_carries_the_refusal_reason() {
    let a = node("a", &Secret::generate());
    let other = node("b", &Secret::generate());
    a.set_target(other.address);
    let failure = a.wait_for_dial_failure().await;
    assert_eq!(failure.address, other.address);
    assert!(
        matches!(&failure.cause, DialFailureCause::Refused(reason) if reason.contains("secret")),
        "{failure}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_dial_failure_is_cleared_when_the_node_responds() {
    let secret = Secret::generate();
    let mut a = node("a", &secret);
    let reserved = NodeBuilder::new("b", &secret);
    let address = reserved.config.advertise;
    drop(reserved);
    a.set_target(address);
    let started = Instant::now();
    let failure = a.wait_for_dial_failure().await;
    assert!(failure.attempts >= 1 && failure.address == address, "{failure}");
    let b = NodeBuilder::at("b", &secret, address).start();
    a.wait_for_up(&b.id).await;
    let no_failures = async {
        while !a.peers.dial_failures().is_empty() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(TEST_TIMEOUT, no_failures)
        .await
        .unwrap_or_else(|_| panic!("still failing after {:?}", started.elapsed()));
}

#[tokio::test(start_paused = true)]
async fn nodes_that_advertise_the_same_address_name_the_setting() {
    let secret = Secret::generate();
    let container = |name| {
        let builder = NodeBuilder::new(name, &secret);
        let address = builder.config.advertise;
        let node = builder.with(|config| config.advertise = ([127, 0, 0, 2], 7400).into()).start();
        Node { address, ..node }
    };
    let (a, b) = (container("a"), container("b"));
    a.dial(&b);
    let failure = a.wait_for_dial_failure().await.to_string();
    assert!(
        failure.contains("127.0.0.2:7400") && failure.contains("`mesh_advertise`"),
        "{failure}"
    );
}
