//! Addresses that no node advertises, and addresses at which no node answers.
use super::forward::Forward;
use super::*;
use tokio::time::Instant;

/// The next message that a node gets by gossip, with the sender's address.
async fn heard(node: &mut Node) -> (SocketAddr, bytes::Bytes) {
    timeout(PATIENCE, node.gossip.incoming.recv()).await.expect("gossip in time").expect("a node")
}

/// A node with lifelines, which may use the machine's own network. Its TCP port has the number of its UDP port, which
/// another program may be using.
fn node_with_lifelines(name: &str, secret: &Secret) -> (Node, mpsc::Receiver<Finding>) {
    loop {
        let node = node(name, secret);
        if let Ok(door) = TcpListener::bind(node.address) {
            let findings = node.peers.keep_lifelines(door, None).unwrap();
            return (node, findings);
        }
    }
}

impl Node {
    fn aim(&self, address: SocketAddr) {
        self.peers.set_targets(vec![Target { id: None, address }]);
    }

    async fn gossip(&self, to: SocketAddr, message: &'static str) {
        self.gossip.outgoing.send((to, message.into())).await.unwrap();
    }

    /// The first target that is dialled in vain.
    async fn unreached(&self) -> Unreached {
        let found = async {
            loop {
                if let Some(unreached) = self.peers.unreached().pop() {
                    return unreached;
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(PATIENCE, found).await.expect("a target that isn't reached")
    }
}

#[tokio::test(start_paused = true)]
async fn gossip_to_a_forwarded_port_reaches_the_node_that_answered_there() {
    let secret = Secret::generate();
    let [mut a, mut b] = ["a", "b"].map(|name| node(name, &secret));
    let port = Forward::to(&[b.address]).await;
    a.aim(port.address);
    a.up(&b.id).await;
    a.gossip(port.address, "to whom it may concern").await;
    assert_eq!(heard(&mut b).await, (a.address, "to whom it may concern".into()));
    b.gossip(a.address, "an answer").await;
    assert_eq!(heard(&mut a).await, (b.address, "an answer".into()));
}

#[tokio::test(start_paused = true)]
async fn a_port_that_leads_to_another_node_later_takes_gossip_there() {
    let secret = Secret::generate();
    let [mut a, b, mut c] = ["a", "b", "c"].map(|name| node(name, &secret));
    let port = Forward::to(&[b.address]).await;
    a.aim(port.address);
    a.up(&b.id).await;
    port.lead_to(c.address);
    a.up(&c.id).await;
    a.gossip(port.address, "hello").await;
    assert_eq!(heard(&mut c).await.0, a.address);
}

#[tokio::test(start_paused = true)]
async fn gossip_without_a_target_finds_a_forwarded_node_again() {
    let secret = Secret::generate();
    let [a, mut b] = ["a", "b"].map(|name| node(name, &secret));
    let port = Forward::to(&[b.address]).await;
    for message in ["first", "second"] {
        a.gossip(port.address, message).await;
        assert_eq!(heard(&mut b).await, (a.address, message.into()));
    }
    assert_eq!(a.peers.stats().dials, 1);
}

#[tokio::test(start_paused = true)]
async fn a_service_that_leads_to_the_node_itself_is_asked_for_others() {
    let secret = Secret::generate();
    let (mut a, _findings) = node_with_lifelines("a", &secret);
    let b = node("b", &secret);
    let service = Forward::to(&[a.address, b.address]).await;
    a.aim(service.address);
    assert_eq!(a.unreached().await.cause, UnreachedCause::Itself);
    assert!(a.linked().is_empty());
    a.up(&b.id).await;
}

#[tokio::test(start_paused = true)]
async fn a_service_brings_its_nodes_together_whomever_it_leads_to_first() {
    let secret = Secret::generate();
    let (mut a, _findings) = node_with_lifelines("a", &secret);
    let [mut b, mut c] = ["b", "c"].map(|name| node(name, &secret));
    let service = Forward::to(&[b.address, c.address]).await;
    a.aim(service.address);
    a.up(&b.id).await;
    a.up(&c.id).await;
    assert_eq!(a.linked(), [b.id.clone(), c.id.clone()]);
    // The link from a port of its own is closed like the other.
    a.peers.close().await;
    assert_eq!(b.down(&a.id).await, LinkEnd::Left);
    assert_eq!(c.down(&a.id).await, LinkEnd::Left);
}

#[tokio::test(start_paused = true)]
async fn the_cause_of_silence_is_found_out() {
    let secret = Secret::generate();
    let free = Setup::new("free", &secret).config.advertise;
    let deaf = UdpSocket::bind("127.0.0.1:0").unwrap();
    let only_tcp = loop {
        let tcp = TcpListener::bind("127.0.0.1:0").unwrap();
        if let Ok(udp) = UdpSocket::bind(tcp.local_addr().unwrap()) {
            break (tcp, udp);
        }
    };
    let cases = [
        (free, UnreachedCause::Closed, "has no process"),
        (
            deaf.local_addr().unwrap(),
            UnreachedCause::Silent,
            "doesn't answer by UDP; check that it runs",
        ),
        (
            only_tcp.1.local_addr().unwrap(),
            UnreachedCause::OnlyTcp,
            "answers by TCP, but not by UDP; open",
        ),
    ];
    let found = cases.map(async |(address, cause, text)| {
        let (a, _findings) = node_with_lifelines("a", &secret);
        a.aim(address);
        let unreached = a.unreached().await;
        let sentence = unreached.to_string();
        assert!(sentence.starts_with(&format!("{address} {text}")), "{sentence}");
        assert_eq!((unreached.address, unreached.cause), (address, cause));
    });
    futures_util::future::join_all(found).await;
}

#[tokio::test(start_paused = true)]
async fn a_refusal_is_the_cause_in_the_words_of_the_one_that_refuses() {
    let a = node("a", &Secret::generate());
    let other = node("b", &Secret::generate());
    a.aim(other.address);
    let unreached = a.unreached().await;
    assert_eq!(unreached.address, other.address);
    assert!(
        matches!(&unreached.cause, UnreachedCause::Refused(why) if why.contains("secret")),
        "{unreached}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_node_that_answers_at_last_is_no_longer_missed() {
    let secret = Secret::generate();
    let mut a = node("a", &secret);
    let reserved = Setup::new("b", &secret);
    let address = reserved.config.advertise;
    drop(reserved);
    a.aim(address);
    let since = Instant::now();
    let unreached = a.unreached().await;
    assert!(unreached.attempts >= 1 && unreached.address == address, "{unreached}");
    let b = Setup::at("b", &secret, address).start();
    a.up(&b.id).await;
    let none = async {
        while !a.peers.unreached().is_empty() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(PATIENCE, none).await.unwrap_or_else(|_| panic!("missed after {:?}", since.elapsed()));
}
