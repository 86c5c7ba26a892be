//! Tests of messages that are published before two nodes have exchanged their subscriptions, or while one is missing.
use std::time::Duration;

use super::*;

const PUBLISHER: Incarnation = Incarnation(1);
const SUBSCRIBER: Incarnation = Incarnation(2);

/// The payloads that subscribers have received.
#[derive(Default)]
struct Received(Vec<String>);

impl LocalSubscribers for Received {
    fn deliver(&mut self, _: SubscriberKey, message: &BusMessage, _: Option<&Bytes>) {
        self.0.push(String::from_utf8_lossy(message.payload()).into_owned());
    }

    fn report_gap(&mut self, _: SubscriberKey) {
        self.0.push("gap".to_owned());
    }
}

/// Two newly started nodes that haven't discovered each other. One of them has a subscriber.
struct Pair {
    publisher: Router,
    subscriber: Router,
    subscriber_node: Incarnation,
    received: Received,
    now: Instant,
}

impl Pair {
    fn new() -> Self {
        let now = Instant::now();
        let [publisher, mut subscriber] =
            [(); 2].map(|()| Router::new(MemoryBudget::default(), now));
        let topic = BusTopic::name(BusSpace::Redis, b"news");
        subscriber.subscribe(SubscriberKey(0), topic, now).expect("capacity for a subscription");
        Self {
            publisher,
            subscriber,
            subscriber_node: SUBSCRIBER,
            received: Received::default(),
            now,
        }
    }

    /// Each node learns that the other one is a member.
    fn discover(&mut self) {
        let members = |other| BusMembers {
            peers: [other].into(),
            resumable_as: Some(self.subscriber_node),
            is_complete: true,
            ..BusMembers::default()
        };
        self.publisher.set_members(&members(self.subscriber_node), self.now);
        self.subscriber.set_members(&members(PUBLISHER), self.now);
    }

    fn publish(&mut self, payload: &[u8]) {
        let message = BusMessage::new(BusSpace::Redis, b"news", payload, &MemoryBudget::default());
        self.publisher.publish(&message.expect("a short message"), self.now, &mut self.received);
    }

    /// Runs two round trips between the nodes.
    fn exchange(&mut self) {
        for _ in 0..2 {
            for (_, packet) in self.publisher.poll_packets(self.now) {
                self.subscriber.handle_packet(PUBLISHER, packet, self.now, &mut self.received);
            }
            for (_, packet) in self.subscriber.poll_packets(self.now) {
                self.publisher.handle_packet(
                    self.subscriber_node,
                    packet,
                    self.now,
                    &mut self.received,
                );
            }
        }
    }
}

#[test]
fn a_message_reaches_a_node_whose_subscriptions_are_not_known_yet() {
    let mut pair = Pair::new();
    pair.discover();
    pair.publish(b"1");
    pair.exchange();
    assert_eq!(pair.received.0, ["1"]);
}

#[test]
fn a_message_of_a_starting_node_reaches_peers_that_it_discovers_later() {
    let mut pair = Pair::new();
    pair.publish(b"1");
    pair.now += Duration::from_secs(1);
    pair.discover();
    pair.exchange();
    assert_eq!(pair.received.0, ["1"]);
}

#[test]
fn the_subscriber_of_a_missing_node_counts_and_is_served_until_the_node_fails() {
    let mut pair = Pair::new();
    pair.discover();
    pair.publish(b"1");
    pair.exchange();
    let (topic, memory) = (BusTopic::name(BusSpace::Redis, b"news"), MemoryBudget::default());
    let message = BusMessage::new(BusSpace::Redis, b"news", b"2", &memory).expect("short");
    let alone = BusMembers { is_complete: true, ..BusMembers::default() };
    pair.publisher.set_members(&alone, pair.now);
    assert_eq!(pair.publisher.subscriber_count(topic), 1);
    assert_eq!(pair.publisher.publish(&message, pair.now, &mut pair.received), 1);
    assert!(pair.publisher.publish_to_one(&message, &mut pair.received));
    pair.now += members::FAILURE_TIMEOUT;
    pair.publisher.poll_packets(pair.now);
    assert_eq!(pair.publisher.subscriber_count(topic), 0);
    assert!(!pair.publisher.publish_to_one(&message, &mut pair.received));
    pair.discover();
    pair.exchange();
    assert_eq!(pair.received.0, ["1", "2", "2"]);
    assert_eq!(pair.publisher.subscriber_count(topic), 1);
    pair.publisher.set_members(&BusMembers { exited: [SUBSCRIBER].into(), ..alone }, pair.now);
    assert_eq!(pair.publisher.subscriber_count(topic), 0, "its process has exited");
}

/// The messages that a subscriber gets if its node is away for this long in a restart.
fn received_through_restart(downtime: Duration) -> Vec<String> {
    let mut pair = Pair::new();
    pair.discover();
    pair.exchange();
    pair.publish(b"unacknowledged");
    pair.exchange();
    let checkpoint = pair.subscriber.freeze().expect("all nodes support it");
    pair.publish(b"in flight");
    pair.exchange();

    pair.publisher.set_members(&BusMembers::default(), pair.now);
    pair.publish(b"away");
    pair.now += downtime;
    pair.exchange();

    pair.subscriber = Pair::new().subscriber;
    pair.subscriber_node = Incarnation(3);
    pair.subscriber.inherit(checkpoint);
    pair.subscriber.resume(pair.now);
    pair.discover();
    pair.publish(b"back");
    pair.exchange();
    pair.publish(b"resumed");
    pair.exchange();
    pair.received.0
}

#[test]
fn a_subscriber_gets_each_message_once_through_a_restart() {
    assert_eq!(
        received_through_restart(Duration::from_secs(1)),
        ["unacknowledged", "in flight", "away", "back", "resumed"]
    );
}

#[test]
fn a_subscriber_is_closed_if_a_restart_outlasts_its_queue() {
    assert_eq!(received_through_restart(members::MISSING_TIMEOUT)[..2], ["unacknowledged", "gap"]);
}

#[test]
fn a_subscriber_is_closed_if_a_peer_exits_with_its_queue() {
    let mut pair = Pair::new();
    pair.discover();
    pair.exchange();

    let mut successor = Pair::new().subscriber;
    successor.inherit(pair.subscriber.freeze().expect("all nodes support it"));
    successor.resume(pair.now);
    successor.expire_resume(pair.now + members::FAILURE_TIMEOUT, &mut pair.received);
    assert_eq!(pair.received.0, ["gap"]);
}
