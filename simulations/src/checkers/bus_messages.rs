//! I17 for the bus: a confirmed subscriber receives each later message once and in its sender's order, or is notified
//! of the gap. Subscriber counts are correct, and no process blocks for long.
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use anyhow::{anyhow, ensure};
use bytes::{Buf, BufMut, Bytes};
use orbweb_client::bus::router::{LocalSubscribers, SubscriberKey};
use orbweb_client::bus::{BusMessage, BusTopic, TopicKind};
use orbweb_protocol::ids::Incarnation;

/// The longest wait for a round or for capacity. A starting node first discovers its peers, and then needs two queries.
const WAIT_MS_MAX: u64 = 8_000;

/// The default syntax of patterns: a prefix match.
fn matches_prefix(pattern: &[u8], name: &[u8]) -> bool {
    name.starts_with(pattern)
}

/// Builds the payload of a message, padded to `length`. Message numbers increase.
pub(crate) fn payload(from: Incarnation, number: u64, is_unicast: bool, length: usize) -> Vec<u8> {
    let mut payload = Vec::new();
    payload.put_u128(from.0);
    payload.put_u64(number);
    payload.put_u8(is_unicast.into());
    payload.put_bytes(0, length.saturating_sub(payload.len()));
    payload
}

/// A subscriber count that a process received.
pub(crate) struct CountResult {
    pub(crate) topic: BusTopic<'static>,
    /// When the process requested it.
    pub(crate) since: u64,
    pub(crate) subscribers: u64,
    /// The nodes that its node could query.
    pub(crate) reached: BTreeSet<Incarnation>,
    /// Whether its node had no fault with any node that was alive at the request.
    pub(crate) is_exact: bool,
}

#[derive(Debug)]
struct SubscriberRecord {
    node: Incarnation,
    topic: BusTopic<'static>,
    subscribed_at: u64,
    is_confirmed: bool,
    is_cut_off: bool,
    /// The nodes whose messages it must receive, each with the numbers of the outstanding messages.
    expected: BTreeMap<Incarnation, VecDeque<u64>>,
    /// The last message of each node.
    last: BTreeMap<Incarnation, u64>,
}

/// A process that has unsubscribed. Counts may still include it for a while.
#[derive(Debug)]
struct FormerSubscriber {
    topic: BusTopic<'static>,
    unsubscribed_at: u64,
}

/// Tracks which messages each subscriber must receive, and checks every delivery.
#[derive(Debug, Default)]
pub(crate) struct MessageChecker {
    /// All nodes, each with the time of its death.
    nodes: BTreeMap<Incarnation, Option<u64>>,
    subscribers: BTreeMap<SubscriberKey, SubscriberRecord>,
    former: Vec<FormerSubscriber>,
    /// The unicast messages that have arrived.
    unicasts: BTreeSet<u64>,
    violation: Option<anyhow::Error>,
}

impl MessageChecker {
    /// Adds a node. All its messages come after the confirmations so far, so confirmed subscribers must receive them.
    pub(crate) fn join(&mut self, node: Incarnation) {
        self.nodes.insert(node, None);
        for subscriber in self.subscribers.values_mut().filter(|it| it.is_confirmed) {
            subscriber.expected.insert(node, VecDeque::new());
        }
    }

    pub(crate) fn kill(&mut self, node: Incarnation, now: u64) {
        self.nodes.insert(node, Some(now));
        let keys: Vec<SubscriberKey> = self.subscribers_at(node).map(|(key, _)| key).collect();
        for key in keys {
            self.unsubscribe(key, now);
        }
    }

    /// The nodes that were alive at some time after `since`.
    pub(crate) fn nodes_since(&self, since: u64) -> impl Iterator<Item = Incarnation> {
        let alive = self.nodes.iter().filter(move |(_, died)| died.is_none_or(|at| at >= since));
        alive.map(|(node, _)| *node)
    }

    pub(crate) fn subscribers_at(
        &self,
        node: Incarnation,
    ) -> impl Iterator<Item = (SubscriberKey, BusTopic<'static>)> {
        let local = self.subscribers.iter().filter(move |(_, it)| it.node == node);
        local.map(|(key, it)| (*key, it.topic))
    }

    pub(crate) fn subscribe(
        &mut self,
        key: SubscriberKey,
        node: Incarnation,
        topic: BusTopic<'static>,
        subscribed_at: u64,
    ) {
        let (expected, last) = Default::default();
        let record = SubscriberRecord {
            node,
            topic,
            subscribed_at,
            is_confirmed: false,
            is_cut_off: false,
            expected,
            last,
        };
        self.subscribers.insert(key, record);
    }

    /// Records that a subscription is confirmed. No fault has kept its node from announcing it to the nodes in
    /// `reached`.
    pub(crate) fn confirm(&mut self, key: SubscriberKey, reached: BTreeSet<Incarnation>) {
        if let Some(subscriber) = self.subscribers.get_mut(&key) {
            subscriber.is_confirmed = true;
            for node in reached {
                subscriber.expected.entry(node).or_default();
            }
        }
    }

    /// Returns whether the subscriber was cut off.
    pub(crate) fn unsubscribe(&mut self, key: SubscriberKey, unsubscribed_at: u64) -> bool {
        let Some(record) = self.subscribers.remove(&key) else { return false };
        self.former.push(FormerSubscriber { topic: record.topic, unsubscribed_at });
        record.is_cut_off
    }

    /// Records who must receive a message, and returns the minimum receiver count that its publisher must get. The
    /// nodes in `caught_up` have had time to announce all subscriptions from before `cutoff` to the publisher's node.
    pub(crate) fn publish(
        &mut self,
        message: &BusMessage,
        cutoff: u64,
        caught_up: &BTreeSet<Incarnation>,
    ) -> u64 {
        let mut payload = message.payload();
        let (from, number) = (Incarnation(payload.get_u128()), payload.get_u64());
        let mut min = 0;
        for subscriber in
            self.subscribers.values_mut().filter(|it| topic_matches(it.topic, message))
        {
            let is_known = caught_up.contains(&subscriber.node);
            if is_known && subscriber.is_confirmed && subscriber.subscribed_at < cutoff {
                subscriber.expected.entry(from).or_default();
            }
            if let Some(expected) = subscriber.expected.get_mut(&from) {
                expected.push_back(number);
                min += u64::from(is_known);
            }
        }
        min
    }

    /// Fails if a delivery has violated the invariant.
    pub(crate) fn take_violation(&mut self) -> anyhow::Result<()> {
        self.violation.take().map_or(Ok(()), Err)
    }

    /// Checks that a count includes all subscribers that existed throughout, and none that had left before the request.
    pub(crate) fn check_count(&self, count: &CountResult) -> anyhow::Result<()> {
        let CountResult { topic, since, subscribers, reached, is_exact } = count;
        let present = self.subscribers.values().filter(|it| it.topic == *topic);
        let min =
            present.clone().filter(|it| it.subscribed_at < *since && reached.contains(&it.node));
        let left =
            self.former.iter().filter(|it| it.topic == *topic && it.unsubscribed_at >= *since);
        let (min, max) = (min.count() as u64, (present.count() + left.count()) as u64);
        ensure!(
            *subscribers >= min && (*subscribers <= max || !is_exact),
            "I17: counted {subscribers} subscribers in a request at {since}, expected {min} to {max}"
        );
        Ok(())
    }

    /// At the end, only messages of dead nodes may be missing.
    pub(crate) fn check_all_delivered(&self) -> anyhow::Result<()> {
        for (key, subscriber) in self.subscribers.iter().filter(|(_, it)| !it.is_cut_off) {
            for (_, expected) in
                subscriber.expected.iter().filter(|(from, _)| self.nodes[from].is_none())
            {
                ensure!(
                    expected.is_empty(),
                    "I17: subscriber {} never received the messages {expected:?}",
                    key.0
                );
            }
        }
        Ok(())
    }

    fn check_delivery(&mut self, key: SubscriberKey, message: &BusMessage) -> anyhow::Result<()> {
        let mut payload = message.payload();
        let (from, number) = (Incarnation(payload.get_u128()), payload.get_u64());
        let subscriber_id = key.0;
        let subscriber =
            self.subscribers.get_mut(&key).filter(|it| topic_matches(it.topic, message));
        let subscriber = subscriber.ok_or_else(|| {
            anyhow!("I17: message {number} does not match subscriber {subscriber_id}")
        })?;
        if payload.get_u8() == 1 {
            ensure!(
                self.unicasts.insert(number),
                "I17: the unicast message {number} was delivered twice"
            );
            return Ok(());
        }
        let last = subscriber.last.insert(from, number).unwrap_or(0);
        ensure!(last < number, "I17: subscriber {subscriber_id} got message {number} after {last}");
        let Some(expected) = subscriber.expected.get_mut(&from).filter(|_| !subscriber.is_cut_off)
        else {
            return Ok(());
        };
        let next = expected.pop_front_if(|next| *next <= number).unwrap_or(number);
        ensure!(
            next == number,
            "I17: subscriber {subscriber_id} got message {number} without the earlier message {next}"
        );
        Ok(())
    }
}

impl LocalSubscribers for MessageChecker {
    fn deliver(&mut self, to: SubscriberKey, message: &BusMessage, _pattern: Option<&Bytes>) {
        if let Err(violation) = self.check_delivery(to, message) {
            self.violation.get_or_insert(violation);
        }
    }

    fn report_gap(&mut self, key: SubscriberKey) {
        self.subscribers.entry(key).and_modify(|subscriber| subscriber.is_cut_off = true);
    }
}

/// Checks that a publisher counts all subscribers that its node must know.
pub(crate) fn check_receivers(number: u64, receivers: u64, min: u64) -> anyhow::Result<()> {
    ensure!(
        receivers >= min,
        "I17: message {number} has at least {min} receivers, but {receivers} were counted"
    );
    Ok(())
}

/// Checks that no process waits too long for other nodes.
pub(crate) fn check_wait(node: Incarnation, waited_ms: u64) -> anyhow::Result<()> {
    ensure!(waited_ms <= WAIT_MS_MAX, "I17: a process at {node:?} has waited for {waited_ms} ms");
    Ok(())
}

fn topic_matches(topic: BusTopic<'_>, message: &BusMessage) -> bool {
    topic.space == message.space()
        && match topic.kind {
            TopicKind::Name => topic.name == message.name(),
            TopicKind::Pattern => matches_prefix(topic.name, message.name()),
        }
}
