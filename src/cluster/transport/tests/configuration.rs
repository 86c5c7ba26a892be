//! Nodes with different cluster settings don't link, and the joining node learns what differs.
use super::*;
use orbweb_protocol::link::{PROTOCOL_MAX, PROTOCOL_MIN};

/// Dials from a node with a changed configuration. Returns the refusal's text, and whether it is fatal.
async fn refusal_of(change: impl FnOnce(&mut PeersConfig)) -> (String, bool) {
    let secret = Secret::generate();
    let mut old = node("old", &secret);
    let mut new = NodeBuilder::new("new", &secret).with(change).start();
    new.dial(&old);
    let (reason, fatal) = new.wait_for_refusal().await;
    old.assert_no_events().await;
    assert!(old.linked().is_empty() && new.linked().is_empty());
    (reason.to_string(), fatal)
}

#[tokio::test(start_paused = true)]
async fn a_cluster_name_mismatch_is_refused_with_both_names() {
    let (text, fatal) = refusal_of(|config| config.cluster = "prod".into()).await;
    assert_eq!(text, r#"your cluster is named "prod", ours "test""#);
    assert!(fatal);
}

#[tokio::test(start_paused = true)]
async fn a_slot_count_mismatch_is_refused_with_both_counts() {
    let (text, fatal) = refusal_of(|config| config.slots = 1024).await;
    assert_eq!(text, "your cluster has slots = 1024, ours has slots = 16384");
    assert!(fatal);
}

#[tokio::test(start_paused = true)]
async fn nodes_with_different_replication_factors_link() {
    let secret = Secret::generate();
    let mut two = node("two", &secret);
    let mut three = NodeBuilder::new("three", &secret).with(|config| config.copies = 3).start();
    link(&mut three, &mut two).await;
}

#[tokio::test(start_paused = true)]
async fn disjoint_version_ranges_are_refused_with_both_ranges() {
    let secret = Secret::generate();
    let mut old = NodeBuilder::new("old", &secret).with(|config| config.versions = 1..=1).start();
    let mut new = NodeBuilder::new("new", &secret).with(|config| config.versions = 2..=2).start();
    new.dial(&old);
    let refusal = Refusal::Version { yours: (2, 2), ours: (1, 1) };
    assert_eq!(new.wait_for_refusal().await, (refusal, true));
    old.assert_no_events().await;
    assert!(old.linked().is_empty() && new.linked().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_node_of_release_0_6_is_refused_with_the_advice_to_upgrade_through_0_7() {
    let (released, current) = (6..=7, PROTOCOL_MIN..=PROTOCOL_MAX);
    for (running, joining) in [(released.clone(), current.clone()), (current, released)] {
        let secret = Secret::generate();
        let a = NodeBuilder::new("a", &secret).with(|config| config.versions = running).start();
        let mut b = NodeBuilder::new("b", &secret).with(|config| config.versions = joining).start();
        b.dial(&a);
        let (refusal, is_fatal) = b.wait_for_refusal().await;
        let text = refusal.to_string();
        assert!(is_fatal && text.ends_with("; upgrade all nodes to release 0.7 first"), "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_link_uses_the_newest_common_version() {
    for (one, other, common) in [(1..=2, 1..=1, 1), (1..=1, 1..=2, 1), (1..=2, 1..=3, 2)] {
        let secret = Secret::generate();
        let mut a = NodeBuilder::new("a", &secret).with(|config| config.versions = one).start();
        let mut b = NodeBuilder::new("b", &secret).with(|config| config.versions = other).start();
        link(&mut a, &mut b).await;
        for node in [&a, &b] {
            let versions: Vec<u16> = node.peers.links().iter().map(|link| link.version).collect();
            assert_eq!(versions, [common], "{}", node.id);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_accept_that_does_not_name_the_newest_common_version_is_refused() {
    // The node with the smaller id waits for the other's accept message in the handshake before it sends its own.
    for name in ["a", "z"] {
        for (versions, wrong, newest) in [(1..=1, 2, 1), (1..=1, 0, 1), (1..=2, 1, 2)] {
            let secret = Secret::generate();
            let start = |name: &str| {
                NodeBuilder::new(name, &secret)
                    .with(|config| config.versions = versions.clone())
                    .start()
            };
            let (mut node, peer) = (start(name), start("m"));
            let mesh = &peer.peers.mesh;
            let connection = mesh.endpoint.connect(node.address, &mesh.tls.server_name).unwrap();
            let connection = connection.await.unwrap();
            let link_stream = handshake::accept_with(mesh, &connection, wrong).await;
            assert!(link_stream.is_ok(), "{:?}", link_stream.err());
            let reason = timeout(TEST_TIMEOUT, connection.closed()).await.unwrap();
            let quinn::ConnectionError::ApplicationClosed(close) = reason else {
                panic!("{reason}")
            };
            let refusal = Refusal::Accepted { yours: wrong, ours: newest };
            assert_eq!(Refusal::decode(&close.reason), refusal);
            let expected = format!("version {wrong}, the newest in common is {newest}");
            assert!(refusal.to_string().ends_with(&expected), "{refusal}");
            assert!(node.linked().is_empty() && node.events.try_recv().is_err());
            link(&mut start("n"), &mut node).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_mismatch_is_not_fatal_to_a_node_that_belongs_to_a_cluster() {
    let secret = Secret::generate();
    let [mut a, mut b] = mesh(["a", "b"], &secret).await;
    let foreign_node = NodeBuilder::new("c", &secret).with(|config| config.slots = 1024).start();
    a.dial(&foreign_node);
    let (reason, fatal) = a.wait_for_refusal().await;
    assert_eq!(reason, Refusal::Slots { yours: 16384, ours: 1024 });
    assert!(!fatal);
    assert_eq!(a.send(&b, Lane::Data, &numbered(1)), SendOutcome::Queued);
    assert_eq!(b.receive_numbers(1).await[&a.id.incarnation], [1]);
}

#[test]
fn an_advertised_address_without_ip_or_port_is_refused() {
    let secret = Secret::generate();
    let (events, _) = mpsc::channel(1);
    for address in ["0.0.0.0:7400", "127.0.0.1:0"] {
        let setup = NodeBuilder::new("a", &secret).with(|c| c.advertise = address.parse().unwrap());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let _guard = runtime.enter();
        let (socket, runtime) = udp(setup.socket, |_| ()).unwrap();
        let Err(error) = Peers::start(setup.config, socket, runtime, events.clone()) else {
            panic!("{address} was accepted");
        };
        assert!(error.to_string().contains(address), "{error}");
    }
}
