//! Messages that are published before two nodes have exchanged their subscriptions.
use std::time::Duration;

use super::*;

const PUBLISHER: Incarnation = Incarnation(1);
const SUBSCRIBER: Incarnation = Incarnation(2);

/// The payloads that subscribers have received.
#[derive(Default)]
struct Received(Vec<String>);

impl Receivers for Received {
    fn deliver(&mut self, _: SubscriberKey, message: &BusMessage, _: Option<&Bytes>) {
        self.0.push(String::from_utf8_lossy(message.payload()).into_owned());
    }

    fn miss(&mut self, key: SubscriberKey) {
        panic!("{key:?} is told of a gap");
    }
}

/// Two nodes that have just started, and don't know each other. One of them has a subscriber.
struct Pair {
    publisher: Switchboard,
    subscriber: Switchboard,
    received: Received,
    now: Instant,
}

impl Pair {
    fn new() -> Self {
        let now = Instant::now();
        let [publisher, mut subscriber] =
            [(); 2].map(|()| Switchboard::new(Memory::default(), now));
        let topic = BusTopic::name(BusSpace::Redis, b"news");
        subscriber.subscribe(SubscriberKey(0), topic, now).expect("room for a subscription");
        Self { publisher, subscriber, received: Received::default(), now }
    }

    /// Each node learns that the other one is a member.
    fn meet(&mut self) {
        let members = |other| BusMembers { others: [other].into(), are_all: true };
        self.publisher.set_members(&members(SUBSCRIBER), self.now);
        self.subscriber.set_members(&members(PUBLISHER), self.now);
    }

    fn publish(&mut self, payload: &[u8]) {
        let message = BusMessage::new(BusSpace::Redis, b"news", payload, &Memory::default());
        self.publisher.publish(&message.expect("a short message"), self.now, &mut self.received);
    }

    /// Two round trips between the nodes.
    fn exchange(&mut self) {
        for _ in 0..2 {
            for (_, letter) in self.publisher.letters(self.now) {
                self.subscriber.hear(PUBLISHER, letter, self.now, &mut self.received);
            }
            for (_, letter) in self.subscriber.letters(self.now) {
                self.publisher.hear(SUBSCRIBER, letter, self.now, &mut self.received);
            }
        }
    }
}

#[test]
fn a_message_reaches_a_node_whose_subscriptions_are_not_known_yet() {
    let mut pair = Pair::new();
    pair.meet();
    pair.publish(b"1");
    pair.exchange();
    assert_eq!(pair.received.0, ["1"]);
}

#[test]
fn a_message_of_a_starting_node_reaches_nodes_that_it_meets_later() {
    let mut pair = Pair::new();
    pair.publish(b"1");
    pair.now += Duration::from_secs(1);
    pair.meet();
    pair.exchange();
    assert_eq!(pair.received.0, ["1"]);
}
