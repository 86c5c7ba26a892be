//! Tests with several nodes that exchange envelopes.
//! `../tests.rs` lists the command numbers.
use super::*;

#[test]
fn a_worker_gets_close_events_for_the_clients_of_a_dead_node() {
    let (network, memory) = (Network::default(), MemoryBudget::new(1 << 30));
    let mut survivor = fixture_at(Incarnation(2), memory.clone(), &network, |_, _| {});
    let mut victim = fixture_at(LOCAL_NODE, memory, &network, |_, _| {});
    let node = |fixture: &Fixture| {
        let address = SocketAddrV4::new(Ipv4Addr::LOCALHOST, fixture.workers.port());
        ServingNode { address, is_draining: false }
    };
    let nodes = [(LOCAL_NODE, node(&victim)), (Incarnation(2), node(&survivor))];
    let both = Cluster { nodes: nodes.into(), ..at_one_address([]) };
    victim.cluster.send_replace(both.clone());
    survivor.cluster.send_replace(both);
    let [mut victim_worker, mut worker] =
        [PhpProcess::worker(&victim), PhpProcess::worker(&survivor)];
    let (_browser, client) = connect_client(&victim, &mut victim_worker);
    victim_worker.send(12, client, "ann", "");
    victim_worker.send(204, client, "a:0:{}", "");
    // Waits for the update with the session, and for the backup node's response.
    let has_session =
        |backup: &backup::ClientBackup| backup.id == client && !backup.session.is_empty();
    let expected = loop {
        let envelope = victim.envelopes.blocking_recv().expect("an envelope");
        if let envelope::Envelope::Update { request_id, update } = envelope
            && update.updated.iter().any(has_session)
        {
            break envelope::Envelope::Response { request_id, accepted: true };
        }
    };
    while survivor.envelopes.blocking_recv().expect("an envelope") != expected {}
    let dead =
        Cluster { nodes: [nodes[1]].into(), dead: [LOCAL_NODE].into(), ..at_one_address([]) };
    survivor.cluster.send_replace(dead);
    let event = loop {
        let length = worker.read_length();
        let event = worker.read_bytes(length - 4);
        if event[0] != frame::PROBE {
            break event;
        }
    };
    assert_eq!(event[0], 4, "onClose");
    assert_eq!(event[5..7], victim.workers.port().to_be_bytes(), "at the dead node");
    assert_eq!(event[13..17], client.to_be_bytes());
    assert!(event.ends_with(b"a:0:{}"));
}

/// The address of all nodes that PHP sees as one gateway.
const SHARED_ADDRESS: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::LOCALHOST, 1236);

fn at_one_address<const COUNT: usize>(nodes: [u128; COUNT]) -> Cluster {
    roster::tests::cluster(&nodes)
}

/// Starts nodes that share one address, so that PHP sees them as one gateway.
fn peer_gateways<const COUNT: usize>(nodes: [u128; COUNT]) -> [Fixture; COUNT] {
    let network = Network::default();
    let fixtures = nodes.map(|node| {
        let memory = MemoryBudget::new(1 << 30);
        fixture_at(Incarnation(node), memory, &network, |settings, _| {
            settings.node_address = SHARED_ADDRESS
        })
    });
    for fixture in &fixtures {
        fixture.cluster.send_replace(at_one_address(nodes));
    }
    fixtures
}

#[test]
fn a_new_node_accepts_php_once_it_knows_its_peers() {
    let (network, memory) = (Network::default(), MemoryBudget::new(1 << 30));
    let share_address = |settings: &mut GatewayWorkerSettings, _: &mut ListenerSettings| {
        settings.node_address = SHARED_ADDRESS
    };
    let old = fixture_at(Incarnation(1), memory.clone(), &network, share_address);
    let mut worker = PhpProcess::worker(&old);
    let (mut ann, client) = connect_client(&old, &mut worker);
    worker.send(12, client, "ann", "");
    let new =
        fixture_with_cluster(Cluster::default(), Incarnation(2), memory, &network, share_address);
    let mut local_caller = PhpProcess::caller(&new);
    local_caller.send(14, 0, r#"["ann"]"#, "welcome");
    for fixture in [&new, &old] {
        fixture.cluster.send_replace(at_one_address([1, 2]));
    }
    assert_eq!(read_text(&mut ann), "welcome");
}

#[test]
fn workers_of_a_draining_node_get_no_clients_of_peers() {
    let fixtures = peer_gateways([1, 2, 3]);
    let [draining, mut staying] = [0, 1].map(|index| PhpProcess::worker(&fixtures[index]));
    let mut cluster = at_one_address([1, 2, 3]);
    cluster.nodes.entry(Incarnation(1)).and_modify(|node| node.is_draining = true);
    for fixture in &fixtures {
        fixture.cluster.send_replace(cluster.clone());
    }
    // After the response, the third node knows the workers.
    while PhpProcess::caller(&fixtures[2]).query(24, 0, "") != "i:0;" {}
    let _browsers: Vec<_> = (0..4).map(|_| connect_client(&fixtures[2], &mut staying)).collect();
    assert!(!draining.has_input(), "an event for a worker that will be gone");
}

#[test]
fn a_reconnected_worker_gets_as_many_clients_as_others() {
    let fixtures = peer_gateways([1, 2]);
    let (mut local, mut remote) =
        (PhpProcess::worker(&fixtures[0]), PhpProcess::worker(&fixtures[1]));
    let (mut ann, client) = connect_client(&fixtures[0], &mut local);
    // The response shows that the nodes know each other's workers.
    while PhpProcess::caller(&fixtures[1]).query(24, 0, "") != "i:1;" {}
    drop(local);
    // The response shows that the node has noticed the disconnect.
    assert_eq!(PhpProcess::caller(&fixtures[0]).query(11, client, ""), "i:1;");
    ann.send(Message::text("again")).expect("sent");
    assert_eq!(remote.next_event(), (3, client, String::new(), "again".to_owned()));
    drop(ann);
    assert_eq!(remote.next_event().0, 4);
    let mut reconnected =
        ["Test:0", "Test:1"].map(|name| PhpProcess::worker_named(name, &fixtures[0]));
    // No worker has a client any more, so the first one by name gets the next client.
    connect_client(&fixtures[0], &mut reconnected[0]);
}

#[test]
fn nodes_at_one_address_are_one_gateway() {
    let fixtures = peer_gateways([1, 2, 3]);
    let mut workers = [0, 1].map(|index| PhpProcess::worker(&fixtures[index]));
    // The third node has no worker, so a worker of another node gets the events of its clients.
    let (mut ann, first) = connect_client(&fixtures[0], &mut workers[0]);
    let wait_for_count = |index: usize, clients: &str| {
        while PhpProcess::caller(&fixtures[index]).query(24, 0, "") != clients {}
    };
    wait_for_count(2, "i:1;");
    let mut bob = browser(&fixtures[2]);
    let (assigned, second) = loop {
        // Exactly one of the two workers gets them.
        if let Some(assigned) = workers.iter().position(PhpProcess::has_input) {
            let (connect, client, ..) = workers[assigned].next_event();
            assert_eq!((connect, workers[assigned].next_event().0), (1, 205));
            break (assigned, client);
        }
    };
    wait_for_count(1 - assigned, "i:2;");
    let mut querier = PhpProcess::caller(&fixtures[1]);
    let group = r#"{"group":["g"],"exclude":null}"#;
    for n in 0..100 {
        let worker = &mut workers[1 - assigned];
        worker.send(22, 0, group, "too early");
        worker.send(20, first, "g", "");
        worker.send(20, second, "g", "");
        worker.send(22, 0, group, &n.to_string());
        worker.send(21, first, "g", "");
        worker.send(21, second, "g", "");
        worker.send(22, 0, group, "too late");
        assert_eq!([read_text(&mut ann), read_text(&mut bob)], [n.to_string(), n.to_string()]);
    }
    workers[assigned].send(12, second, "bob", "");
    let mut local_caller = PhpProcess::caller(&fixtures[assigned]);
    assert_eq!(local_caller.query(15, 0, "bob"), format!("a:1:{{i:0;i:{second};}}"));
    assert_eq!(querier.query(24, 0, ""), "i:2;");
    // Without the third node, the others answer on their own.
    for fixture in &fixtures[..2] {
        fixture
            .cluster
            .send_replace(Cluster { dead: [Incarnation(3)].into(), ..at_one_address([1, 2]) });
    }
    while querier.query(24, 0, "") != "i:1;" {}
    assert_eq!(querier.query(11, second, ""), "i:0;");
}

#[test]
fn a_query_omits_a_silent_node_before_php_gives_up_and_messages_arrive_late() {
    let fixtures = peer_gateways([1, 2]);
    let mut workers = fixtures.each_ref().map(PhpProcess::worker);
    let (_bob, _) = connect_client(&fixtures[0], &mut workers[0]);
    let (mut ann, client) = connect_client(&fixtures[1], &mut workers[1]);
    let mut caller = PhpProcess::caller(&fixtures[0]);
    while caller.query(24, 0, "") != "i:2;" {}
    let network = &fixtures[0].network;
    let handlers = std::mem::take(&mut *network.lock().expect("no panic"));
    fixtures[0].cluster.send_replace(at_one_address([1]));
    caller.send(5, client, "", "first");
    assert_eq!(caller.query(24, 0, ""), "i:1;");
    caller.send(5, client, "", "second");
    *network.lock().expect("no panic") = handlers;
    fixtures[0].cluster.send_replace(at_one_address([1, 2]));
    assert_eq!([read_text(&mut ann), read_text(&mut ann)], ["first", "second"]);
}

#[test]
fn large_responses_arrive_complete_and_oversized_ones_close_the_connection() {
    let fixtures = peer_gateways([1, 2]);
    let mut worker = PhpProcess::worker(&fixtures[0]);
    let session = "x".repeat(1 << 20);
    let mut browsers = Vec::new();
    for (count, fits) in [(20, true), (33, false)] {
        while browsers.len() < count {
            let (browser, client) = connect_client(&fixtures[0], &mut worker);
            worker.send(204, client, &session, "");
            browsers.push(browser);
            // A frame this large may arrive in parts, and a query may overtake it.
            while PhpProcess::caller(&fixtures[0]).query(203, client, "") != session {}
        }
        while PhpProcess::caller(&fixtures[1]).query(24, 0, "") != format!("i:{count};") {}
        let mut querier = PhpProcess::caller(&fixtures[1]);
        if fits {
            let response = querier.query(10, 0, "");
            assert!(response.starts_with("a:20:{i:") && response.ends_with("x\";}"));
            assert_eq!(response.matches(&session).count(), count);
        } else {
            querier.send(10, 0, "", "");
            assert!(querier.is_closed());
        }
    }
}
