//! Three nodes at one address, whose packets are delayed or lost. A request from PHP at any node reaches every node
//! that it affects.
use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::frame::{Frame, php_frame};
use crate::request::PhpMessage;

const COUNT: usize = 3;
const JOIN: u8 = 20;
const LEAVE: u8 = 21;

fn node(index: usize) -> Incarnation {
    Incarnation(index as u128 + 1)
}

struct Node {
    peers: PeerGateways,
    directory: Directory,
    /// The local clients, in connection order.
    clients: Vec<u32>,
    /// The messages for its clients.
    received: Vec<Vec<u8>>,
}

/// The packets in flight, each with its sender and receiver.
type InFlight = Vec<(usize, usize, PeerPacket)>;

struct Cluster {
    nodes: Vec<Node>,
    in_flight: InFlight,
    now: Instant,
}

impl Cluster {
    fn new() -> Self {
        let all: BTreeSet<Incarnation> = (0..COUNT).map(node).collect();
        let nodes = (0..COUNT).map(|index| {
            let (mut peers, mut directory) = (PeerGateways::new(node(index)), Directory::default());
            peers.ids = IdAllocator::starting_at(index as u16 * 2 + 1);
            assert!(peers.set_nodes(&all, &mut directory).is_empty());
            Node { peers, directory, clients: Vec::new(), received: Vec::new() }
        });
        Self { nodes: nodes.collect(), in_flight: Vec::new(), now: Instant::now() }
    }

    fn connect(&mut self, node_index: usize) {
        let Node { peers, directory, clients, .. } = &mut self.nodes[node_index];
        let id = peers.allocate_id();
        directory.add(id);
        clients.push(id);
    }

    fn disconnect(&mut self, node_index: usize) {
        let Node { peers, directory, clients, .. } = &mut self.nodes[node_index];
        if let Some(id) = clients.pop() {
            directory.remove(id);
            peers.release_id(id);
        }
    }

    /// A PHP process sends a request to a node.
    fn submit(&mut self, node_index: usize, frame: Vec<u8>) {
        let frame = Bytes::from(frame);
        let parsed = Frame::parse(&frame).expect("a frame");
        let request = PhpRequest::parse(&parsed).expect("a request");
        let Node { peers, .. } = &mut self.nodes[node_index];
        peers.forward_command(&request, &frame);
        self.execute(node_index, &frame);
    }

    fn execute(&mut self, node_index: usize, frame: &[u8]) {
        let parsed = Frame::parse(frame).expect("a frame");
        if let Ok(PhpRequest::Change(client, change)) = PhpRequest::parse(&parsed) {
            self.nodes[node_index].directory.change(client, change).expect("allowed");
        } else if let Ok(PhpRequest::Send(recipients, message)) = PhpRequest::parse(&parsed) {
            let Node { directory, received, .. } = &mut self.nodes[node_index];
            received
                .extend(directory.recipients(&recipients).iter().map(|_| message.body.to_vec()));
        }
    }

    /// Sends the packets that are due at the end of a turn.
    fn flush(&mut self, node_index: usize) {
        let Node { peers, directory, .. } = &mut self.nodes[node_index];
        peers.sync_names(directory);
        let packets = peers.due_packets(self.now, |_| false).into_iter();
        self.in_flight.extend(packets.map(|(to, packet)| (node_index, to.0 as usize - 1, packet)));
    }

    fn deliver(&mut self, packet: usize) {
        let (from, to, packet) = self.in_flight.remove(packet);
        let event = self.nodes[to].peers.handle_packet(node(from), packet, self.now);
        assert!(!event.was_reset && event.lost_blocks.is_empty());
        for message in event.messages {
            let PeerMessage::Command(frame) = message else { panic!("{message:?}") };
            self.execute(to, &frame);
        }
        self.flush(to);
    }

    fn run_until_stable(&mut self) {
        for _ in 0..60 {
            self.now += Duration::from_millis(100);
            for node_index in 0..COUNT {
                self.flush(node_index);
            }
            while !self.in_flight.is_empty() {
                self.deliver(0);
            }
        }
    }

    /// The nodes to which a group message is forwarded, and the nodes that have members.
    fn targets_and_members(&self, node_index: usize, group: &str) -> [BTreeSet<usize>; 2] {
        let ext = format!(r#"{{"group":["{group}"]}}"#);
        let frame = php_frame(22, 0, 1, ext.as_bytes(), b"");
        let parsed = Frame::parse(&frame).expect("a frame");
        let request = PhpRequest::parse(&parsed).expect("a request");
        let PhpRequest::Send(recipients, PhpMessage { .. }) = &request else {
            panic!("{request:?}")
        };
        let targets = self.nodes[node_index].peers.command_targets(&request).into_iter();
        let has_members =
            |index: &usize| !self.nodes[*index].directory.recipients(recipients).is_empty();
        [
            targets.map(|node| node.0 as usize - 1).collect(),
            (0..COUNT).filter(|index| *index != node_index).filter(has_members).collect(),
        ]
    }
}

proptest! {
    #[test]
    fn group_messages_reach_the_nodes_with_members(steps in vec((0..COUNT, 0..COUNT, 0..9_u8, any::<prop::sample::Index>()), 0..150)) {
        let mut cluster = Cluster::new();
        // Otherwise the nodes don't know each other's blocks of client IDs.
        for node_index in 0..COUNT { cluster.connect(node_index); }
        cluster.run_until_stable();
        for (node_index, other, step, index) in steps {
            let client = cluster.nodes[other].clients.last().copied();
            let group = if index.index(2) == 0 { "a" } else { "b" };
            match (step, client) {
                (0, _) => cluster.connect(node_index),
                (1, _) if cluster.nodes[node_index].clients.len() > 1 => cluster.disconnect(node_index),
                (2 | 3, Some(client)) => {
                    cluster.submit(node_index, php_frame(JOIN, client, 1, group.as_bytes(), b""));
                    // This holds even before the other node has received the command.
                    prop_assert!(node_index == other || cluster.targets_and_members(node_index, group)[0].contains(&other));
                }
                (4, Some(client)) => cluster.submit(node_index, php_frame(LEAVE, client, 1, group.as_bytes(), b"")),
                (5, _) => cluster.now += std::time::Duration::from_millis(100),
                (6, _) if !cluster.in_flight.is_empty() => {
                    _ = cluster.in_flight.remove(index.index(cluster.in_flight.len()));
                }
                _ if !cluster.in_flight.is_empty() => cluster.deliver(index.index(cluster.in_flight.len())),
                _ => {}
            }
            cluster.flush(node_index);
        }
        cluster.run_until_stable();
        for node_index in 0..COUNT {
            for group in ["a", "b"] {
                let [targets, members] = cluster.targets_and_members(node_index, group);
                prop_assert_eq!(targets, members, "from {} to {}", node_index, group);
            }
        }
        let clients: Vec<u32> = cluster.nodes.iter().flat_map(|node| &node.clients).copied().collect();
        let distinct: BTreeSet<u32> = clients.iter().copied().collect();
        prop_assert_eq!(clients.len(), distinct.len());
    }
}

#[test]
fn one_of_two_nodes_releases_a_conflicting_block() {
    let (mut first, mut second) = (PeerGateways::new(node(0)), PeerGateways::new(node(1)));
    (first.ids, second.ids) = (IdAllocator::starting_at(7), IdAllocator::starting_at(8));
    for id in 0..=u16::MAX {
        assert_eq!(block_of(first.allocate_id()), 7, "{id}");
    }
    let (block, id) = (8, first.allocate_id());
    assert_eq!(second.allocate_id(), id);
    let (all, now) = ([node(0), node(1)].into(), Instant::now());
    for peers in [&mut first, &mut second] {
        peers.set_nodes(&all, &mut Directory::default());
    }
    let (mut to_second, mut to_first) =
        (first.due_packets(now, |_| false), second.due_packets(now, |_| false));
    assert!(first.handle_packet(node(1), to_first.remove(0).1, now).lost_blocks.is_empty());
    assert_eq!(second.handle_packet(node(0), to_second.remove(0).1, now).lost_blocks, [block]);
    assert_ne!(block_of(second.allocate_id()), block);
    let frame = php_frame(5, id, 1, b"", b"hello");
    let frame = Frame::parse(&frame).expect("a frame");
    let request = PhpRequest::parse(&frame).expect("a request");
    assert_eq!(second.command_targets(&request).to_vec(), [node(0)]);
    assert!(first.command_targets(&request).is_empty());
}

#[test]
fn a_node_that_loses_its_reserved_block_advertises_another_before_it_uses_it() {
    let (all, now) = ([node(0), node(1)].into(), Instant::now());
    let [mut first, mut second] = [0, 1].map(|index| {
        let mut peers = PeerGateways::new(node(index));
        peers.ids = IdAllocator::starting_at(7);
        peers.set_nodes(&all, &mut Directory::default());
        peers
    });
    for _ in 0..3 {
        for (_, packet) in first.due_packets(now, |_| false) {
            second.handle_packet(node(0), packet, now);
        }
        for (_, packet) in second.due_packets(now, |_| false) {
            first.handle_packet(node(1), packet, now);
        }
    }
    let block = block_of(second.allocate_id());
    assert_eq!(first.block_owners.get(&block), Some(&node(1)));
}

#[test]
fn the_queue_for_a_missing_peer_is_bounded() {
    use crate::roster::tests::cluster;
    let address = cluster(&[1]).nodes[&node(0)].address;
    for (has_exited, is_low_on_memory, bytes_max) in [
        (false, false, BACKLOG_BYTES_MAX),
        (false, true, SMALL_BACKLOG_BYTES_MAX),
        (true, false, SMALL_BACKLOG_BYTES_MAX),
    ] {
        let (mut peers, mut directory) = (PeerGateways::new(node(0)), Directory::default());
        let (mut roster, mut alone) = (Roster::default(), cluster(&[1]));
        alone.dead.extend(has_exited.then_some(node(1)));
        for cluster in [cluster(&[1, 2]), alone] {
            roster.set_cluster(cluster, Instant::now());
            peers.set_roster(&roster, address, &mut directory, Instant::now());
        }
        let half = Bytes::from(vec![0; bytes_max / 2]);
        for is_kept in [true, false] {
            peers.send(node(1), PeerMessage::Command(half.clone()));
            peers.reset_overflowed(|| is_low_on_memory, &mut directory);
            assert_eq!(peers.bytes() > half.len(), is_kept, "{has_exited}, {is_low_on_memory}");
        }
    }
}

#[test]
fn a_client_that_joins_during_a_cut_gets_the_messages_from_then_on() {
    let mut cluster = Cluster::new();
    cluster.connect(1);
    cluster.run_until_stable();
    let send = |cluster: &mut Cluster, text: &[u8], is_cut: bool| {
        cluster.submit(0, php_frame(22, 0, 1, br#"{"group":["room"]}"#, text));
        for _ in 0..4 {
            cluster.now += Duration::from_millis(50);
            (0..COUNT).for_each(|node| cluster.flush(node));
            cluster.in_flight.retain(|_| !is_cut);
            while !cluster.in_flight.is_empty() {
                cluster.deliver(0);
            }
        }
    };

    send(&mut cluster, b"0", false);
    cluster.submit(1, php_frame(JOIN, cluster.nodes[1].clients[0], 1, b"room", b""));
    for text in [b"1", b"2", b"3"] {
        send(&mut cluster, text, true);
    }
    send(&mut cluster, b"4", false);
    cluster.run_until_stable();

    assert_eq!(cluster.nodes[1].received, [b"1", b"2", b"3", b"4"]);
    assert_eq!(
        cluster.targets_and_members(0, "room")[0],
        [1].into(),
        "the third node is skipped again"
    );
}

#[test]
fn a_cut_does_not_move_a_message_behind_a_later_join_of_its_sender() {
    let mut cluster = Cluster::new();
    cluster.connect(1);
    cluster.run_until_stable();
    let message = |text| php_frame(22, 0, 1, br#"{"group":["room"]}"#, text);

    cluster.submit(0, message(b"1"));
    cluster.submit(0, php_frame(JOIN, cluster.nodes[1].clients[0], 1, b"room", b""));
    cluster.submit(0, message(b"2"));
    cluster.flush(0);
    cluster.in_flight.clear();

    cluster.run_until_stable();
    assert_eq!(cluster.nodes[1].received, [b"2"]);
}

/// A node with its roster. Nodes whose numbers end in the same digit have the same name.
struct Member {
    routing: model::UserRouting,
    roster: Roster,
    id: Incarnation,
}

impl Member {
    fn start(id: u128) -> Self {
        let routing = model::UserRouting::new(Incarnation(id), id as u16);
        Self { routing, roster: Roster::default(), id: Incarnation(id) }
    }

    fn sees(&mut self, cluster: crate::backup::Cluster, now: Instant) {
        self.roster.set_cluster(cluster, now);
        self.routing.set_roster(&self.roster, "127.0.0.1:1236".parse().expect("an address"), now);
    }

    /// Passes the due packets to another node, and returns what its clients get.
    fn send_to(&mut self, other: &mut Self, now: Instant) -> Vec<Bytes> {
        let packets = self.routing.due_packets(now).into_iter().filter(|(to, _)| *to == other.id);
        let packets = Vec::from_iter(packets.map(|(_, packet)| packet));
        let deliveries =
            packets.iter().flat_map(|it| other.routing.handle_packet(self.id, it, now));
        deliveries.map(|(_, message)| message).collect()
    }
}

#[test]
fn messages_wait_in_both_directions_if_a_node_restarts_while_another_is_cut_off() {
    use crate::roster::tests::cluster;
    let (mut cut_off, mut restarted, now) = (Member::start(1), Member::start(12), Instant::now());
    cut_off.routing.connect("alice");
    cut_off.sees(cluster(&[1, 2]), now);
    cut_off.sees(cluster(&[1]), now);

    let unmet = ["n1".parse().expect("a name")].into();
    restarted.sees(crate::backup::Cluster { unmet, ..cluster(&[12]) }, now);
    restarted.routing.connect("bob");
    for text in [b"1", b"2"] {
        restarted.routing.send_to_user("alice", text);
        cut_off.routing.send_to_user("bob", text);
    }

    cut_off.sees(cluster(&[1, 12]), now);
    restarted.sees(cluster(&[1, 12]), now);
    assert_eq!(restarted.send_to(&mut cut_off, now), ["1", "2"]);
    assert_eq!(cut_off.send_to(&mut restarted, now), ["1", "2"]);
}
