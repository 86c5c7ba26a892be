//! Retransmission and the life cycle of a peer, with numbers as messages.
use super::*;
use orbweb_protocol::reliable_channel::RETRANSMIT_TIMEOUT;

const NODE: Incarnation = Incarnation(2);
const START: Duration = Duration::ZERO;

#[derive(Clone, PartialEq, Debug)]
struct Number(u8);

impl ChannelMessage for Number {
    fn bytes(&self) -> usize {
        1
    }
}

struct TestPeer {
    channel: ReliableChannel<Number, Duration>,
    standing: Standing,
}

impl Peer for TestPeer {
    type Message = Number;
    type Time = Duration;

    const DOUBLINGS_MAX: u32 = 2;
    const GIVEN_UP_MAX: usize = 1;

    fn new(channel: ReliableChannel<Number, Duration>) -> Self {
        Self { channel, standing: Standing::Live }
    }

    fn channel(&mut self) -> &mut ReliableChannel<Number, Duration> {
        &mut self.channel
    }

    fn standing(&self) -> Standing {
        self.standing
    }

    fn set_standing(&mut self, standing: Standing, _: Duration) {
        self.standing = standing;
    }
}

/// The multiples of the retransmission timeout at which a packet is due, while nothing is acknowledged.
fn sent_at(table: &mut PeerTable<TestPeer>, timeouts: std::ops::Range<u32>) -> Vec<u32> {
    let is_due = |count: &u32| {
        let now = RETRANSMIT_TIMEOUT * *count;
        table.retransmit_lost(|_| true, now);
        table.retransmit_lost(|_| true, now);
        table.get_mut(NODE).unwrap().channel.next_packet(now).is_some()
    };
    timeouts.filter(is_due).collect()
}

#[test]
fn the_retransmission_timeout_doubles_until_the_node_returns() {
    let mut table = PeerTable::<TestPeer>::default();
    table.add(NODE).channel.push(Number(1));
    assert_eq!(sent_at(&mut table, 0..12), [0, 1, 3, 7, 11]);

    assert_eq!(table.set_standings(|_| Standing::Suspected, START), [NODE]);
    assert_eq!(table.set_standings(|_| Standing::Suspected, START), []);
    table.set_standings(|_| Standing::Live, START);
    assert_eq!(sent_at(&mut table, 12..15), [12, 14]);
}

#[test]
fn a_stalled_node_reads_its_acknowledgements_before_it_retransmits() {
    let mut table = PeerTable::<TestPeer>::default();
    let channel = &mut table.add(NODE).channel;
    channel.push(Number(1));
    assert!(channel.next_packet(START).is_some());

    let now = 10 * RETRANSMIT_TIMEOUT;
    for is_due in [false, true] {
        table.retransmit_lost(|_| true, now);
        assert_eq!(table.get_mut(NODE).unwrap().channel.next_packet(now).is_some(), is_due);
    }
}

#[test]
fn a_message_of_a_returning_node_is_not_processed_twice() {
    let mut remote = ReliableChannel::new(1);
    remote.push(Number(1));
    let packet = remote.next_packet(START).unwrap();

    let mut table = PeerTable::<TestPeer>::default();
    for expected in [&[Number(1)][..], &[]] {
        assert_eq!(table.add(NODE).channel.handle_packet(packet.clone(), START).messages, expected);
        table.reset(NODE);
        table.give_up(NODE);
    }

    let other = Incarnation(3);
    table.add(other);
    table.give_up(other);
    assert_eq!(table.given_up().map(|(node, _)| node).collect::<Vec<_>>(), [other]);
}

#[test]
fn a_node_accepts_the_channel_of_a_peer_that_had_removed_it() {
    let (mut table, mut remote) = (PeerTable::<TestPeer>::default(), ReliableChannel::new(1));
    for number in [1, 2] {
        let channel = &mut table.add(NODE).channel;
        channel.push(Number(number));
        let event = remote.handle_packet(channel.next_packet(START).unwrap(), START);
        assert_eq!((event.messages, event.peer_reset), (vec![Number(number)], number == 2));
        table.remove(NODE);
    }
}
