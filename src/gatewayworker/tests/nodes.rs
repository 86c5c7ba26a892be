//! Several nodes that write to each other.
use super::*;

#[test]
fn a_worker_hears_of_the_clients_of_a_dead_node() {
    let (network, memory) = (Network::default(), Memory::new(1 << 30));
    let mut lives = rig_at(Incarnation(2), memory.clone(), &network, |_| {});
    let mut dies = rig_at(HERE, memory, &network, |_| {});
    let node = |rig: &Rig| {
        let address = SocketAddrV4::new(Ipv4Addr::LOCALHOST, rig.workers.port());
        ServingNode { address, leaves: false }
    };
    let nodes = [(HERE, node(&dies)), (Incarnation(2), node(&lives))];
    let both = Cluster { nodes: nodes.into(), joined: true, ..Cluster::default() };
    dies.cluster.send_replace(both.clone());
    lives.cluster.send_replace(both);
    let [mut gone, mut worker] = [Php::worker(&dies), Php::worker(&lives)];
    let (_browser, client) = met(&dies, &mut gone);
    gone.say(204, client, "a:0:{}", "");
    // The report that tells the session, and the keeper's answer.
    let is_known =
        |known: &keeping::KeptClient| known.client == client && !known.session.is_empty();
    let told = loop {
        let letter = dies.letters.blocking_recv().expect("a letter");
        if let letter::Letter::Report { number, report } = letter
            && report.here.iter().any(is_known)
        {
            break letter::Letter::Answer { number, yes: true };
        }
    };
    while lives.letters.blocking_recv().expect("a letter") != told {}
    let dead = Cluster {
        nodes: [nodes[1]].into(),
        dead: [HERE].into(),
        joined: true,
        ..Cluster::default()
    };
    lives.cluster.send_replace(dead);
    let length = worker.length();
    let event = worker.take(length - 4);
    assert_eq!(event[0], 4, "onClose");
    assert_eq!(event[5..7], dies.workers.port().to_be_bytes(), "at the dead node");
    assert_eq!(event[13..17], client.to_be_bytes());
    assert!(event.ends_with(b"a:0:{}"));
}

/// The address of all nodes that PHP takes for one gateway.
const SHARED: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::LOCALHOST, 1236);

fn at_one_address<const COUNT: usize>(nodes: [u128; COUNT]) -> Cluster {
    let node = |node| (Incarnation(node), ServingNode { address: SHARED, leaves: false });
    Cluster { nodes: nodes.map(node).into(), joined: true, ..Cluster::default() }
}

fn siblings<const COUNT: usize>(nodes: [u128; COUNT]) -> [Rig; COUNT] {
    let network = Network::default();
    let rigs = nodes.map(|node| {
        let memory = Memory::new(1 << 30);
        rig_at(Incarnation(node), memory, &network, |settings| settings.node = SHARED)
    });
    rigs.iter().for_each(|rig| _ = rig.cluster.send_replace(at_one_address(nodes)));
    rigs
}

#[test]
fn a_new_node_hears_php_once_it_knows_the_others() {
    let (network, memory) = (Network::default(), Memory::new(1 << 30));
    let at = |settings: &mut GatewayWorkerSettings| settings.node = SHARED;
    let old = rig_at(Incarnation(1), memory.clone(), &network, at);
    let mut worker = Php::worker(&old);
    let (mut ann, client) = met(&old, &mut worker);
    worker.say(12, client, "ann", "");
    let new = rig_in(Cluster::default(), Incarnation(2), memory, &network, at);
    let mut beside = Php::caller(&new);
    beside.say(14, 0, r#"["ann"]"#, "welcome");
    for rig in [&new, &old] {
        rig.cluster.send_replace(at_one_address([1, 2]));
    }
    assert_eq!(text(&mut ann), "welcome");
}

#[test]
fn workers_beside_a_leaving_node_get_no_clients_of_others() {
    let rigs = siblings([1, 2, 3]);
    let [leaving, mut staying] = [0, 1].map(|at| Php::worker(&rigs[at]));
    let mut cluster = at_one_address([1, 2, 3]);
    cluster.nodes.entry(Incarnation(1)).and_modify(|node| node.leaves = true);
    rigs.iter().for_each(|rig| _ = rig.cluster.send_replace(cluster.clone()));
    // After the answer, the third node knows the workers.
    while Php::caller(&rigs[2]).ask(24, 0, "") != "i:0;" {}
    let _browsers: Vec<_> = (0..4).map(|_| met(&rigs[2], &mut staying)).collect();
    assert!(!leaving.has_input(), "an event for a worker that will be gone");
}

#[test]
fn a_worker_that_comes_back_gets_as_many_clients_as_others() {
    let rigs = siblings([1, 2]);
    let (mut near, mut far) = (Php::worker(&rigs[0]), Php::worker(&rigs[1]));
    let (mut ann, client) = met(&rigs[0], &mut near);
    // The answer shows that the nodes know each other's workers.
    while Php::caller(&rigs[1]).ask(24, 0, "") != "i:1;" {}
    drop(near);
    // Its answer shows that the node has noticed.
    assert_eq!(Php::caller(&rigs[0]).ask(11, client, ""), "i:1;");
    ann.send(Message::text("again")).expect("sent");
    assert_eq!(far.event(), (3, client, String::new(), "again".to_owned()));
    drop(ann);
    assert_eq!(far.event().0, 4);
    let mut back = ["Test:0", "Test:1"].map(|name| Php::worker_named(name, &rigs[0]));
    // Nobody has a client any more, and then the first one comes first.
    met(&rigs[0], &mut back[0]);
}

#[test]
fn nodes_at_one_address_are_one_gateway() {
    let rigs = siblings([1, 2, 3]);
    let mut workers = [0, 1].map(|at| Php::worker(&rigs[at]));
    // The third node has no worker. Another one's gets the events of its clients.
    let (mut ann, first) = met(&rigs[0], &mut workers[0]);
    let knows =
        |at: usize, clients: &str| while Php::caller(&rigs[at]).ask(24, 0, "") != clients {};
    knows(2, "i:1;");
    let mut bob = browser(&rigs[2]);
    let (taker, second) = loop {
        // Either of them, and only one.
        if let Some(taker) = workers.iter().position(Php::has_input) {
            let (connect, client, ..) = workers[taker].event();
            assert_eq!((connect, workers[taker].event().0), (1, 205));
            break (taker, client);
        }
    };
    knows(1 - taker, "i:2;");
    let mut asking = Php::caller(&rigs[1]);
    let room = r#"{"group":["g"],"exclude":null}"#;
    for n in 0..100 {
        let worker = &mut workers[1 - taker];
        worker.say(22, 0, room, "too early");
        worker.say(20, first, "g", "");
        worker.say(20, second, "g", "");
        worker.say(22, 0, room, &n.to_string());
        worker.say(21, first, "g", "");
        worker.say(21, second, "g", "");
        worker.say(22, 0, room, "too late");
        assert_eq!([text(&mut ann), text(&mut bob)], [n.to_string(), n.to_string()]);
    }
    workers[taker].say(12, second, "bob", "");
    let mut beside = Php::caller(&rigs[taker]);
    assert_eq!(beside.ask(15, 0, "bob"), format!("a:1:{{i:0;i:{second};}}"));
    assert_eq!(asking.ask(24, 0, ""), "i:2;");
    // Without the third node, the others answer alone.
    rigs[..2].iter().for_each(|rig| _ = rig.cluster.send_replace(at_one_address([1, 2])));
    while asking.ask(24, 0, "") != "i:1;" {}
    assert_eq!(asking.ask(11, second, ""), "i:0;");
}

#[test]
fn long_answers_come_whole_and_too_long_ones_end_the_connection() {
    let rigs = siblings([1, 2]);
    let mut worker = Php::worker(&rigs[0]);
    let session = "x".repeat(1 << 20);
    let mut browsers = Vec::new();
    for (count, fits) in [(20, true), (33, false)] {
        while browsers.len() < count {
            let (browser, client) = met(&rigs[0], &mut worker);
            worker.say(204, client, &session, "");
            browsers.push(browser);
            // A frame as long as this may come in parts, and a question between them.
            while Php::caller(&rigs[0]).ask(203, client, "") != session {}
        }
        while Php::caller(&rigs[1]).ask(24, 0, "") != format!("i:{count};") {}
        let mut asking = Php::caller(&rigs[1]);
        if fits {
            let answer = asking.ask(10, 0, "");
            assert!(answer.starts_with("a:20:{i:") && answer.ends_with("x\";}"));
            assert_eq!(answer.matches(&session).count(), count);
        } else {
            asking.say(10, 0, "", "");
            assert!(asking.is_ended());
        }
    }
}
