//! I17: a subscriber that was answered gets each later message once, in the order of its sender, or is told that it
//! didn't. Counts of subscribers are right, and nobody waits for long.
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use anyhow::{anyhow, ensure};
use bytes::{Buf, BufMut, Bytes};
use orbweb::bus::router::{LocalSubscribers, SubscriberKey};
use orbweb::bus::{BusMessage, BusTopic, TopicKind};
use orbweb::protocol::ids::Incarnation;

/// The longest wait for a round or for room: a node that starts looks for others, and then has two questions to ask.
const WAIT_MS_MAX: u64 = 8_000;

/// The matcher of the simulation.
pub(crate) fn matches_prefix(pattern: &[u8], name: &[u8]) -> bool {
    name.starts_with(pattern)
}

/// The payload of a message, filled up to `length`. Numbers rise.
pub(crate) fn payload(from: Incarnation, number: u64, is_unicast: bool, length: usize) -> Vec<u8> {
    let mut payload = Vec::new();
    payload.put_u128(from.0);
    payload.put_u64(number);
    payload.put_u8(is_unicast.into());
    payload.put_bytes(0, length.saturating_sub(payload.len()));
    payload
}

/// A count of subscribers that a process has got.
pub(crate) struct CountResult {
    pub(crate) topic: BusTopic<'static>,
    /// When it asked.
    pub(crate) since: u64,
    pub(crate) subscribers: u64,
    /// The nodes that its node could ask.
    pub(crate) reached: BTreeSet<Incarnation>,
    /// Whether no fault lay between its node and any that lived when it asked.
    pub(crate) is_exact: bool,
}

#[derive(Debug)]
struct SubscriberRecord {
    node: Incarnation,
    topic: BusTopic<'static>,
    subscribed_at: u64,
    is_confirmed: bool,
    is_cut_off: bool,
    /// The nodes whose messages it must get, each with the numbers of those that haven't come yet.
    expected: BTreeMap<Incarnation, VecDeque<u64>>,
    /// The last message of each node.
    last: BTreeMap<Incarnation, u64>,
}

/// A subscriber that has gone.
#[derive(Debug)]
struct FormerSubscriber {
    topic: BusTopic<'static>,
    unsubscribed_at: u64,
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct MessageChecker {
    /// All nodes, each with the time of its death.
    nodes: BTreeMap<Incarnation, Option<u64>>,
    subscribers: BTreeMap<SubscriberKey, SubscriberRecord>,
    former: Vec<FormerSubscriber>,
    /// The messages for one subscriber that have arrived.
    unicasts: BTreeSet<u64>,
    violation: Option<anyhow::Error>,
}

impl MessageChecker {
    /// All that a new node publishes is later than the answers so far.
    pub(crate) fn join(&mut self, node: Incarnation) {
        self.nodes.insert(node, None);
        for subscriber in self.subscribers.values_mut().filter(|it| it.is_confirmed) {
            subscriber.expected.insert(node, VecDeque::new());
        }
    }

    pub(crate) fn kill(&mut self, node: Incarnation, now: u64) {
        self.nodes.insert(node, Some(now));
        let keys: Vec<SubscriberKey> = self.subscribers_at(node).map(|(key, _)| key).collect();
        keys.into_iter().for_each(|key| _ = self.unsubscribe(key, now));
    }

    /// The nodes that have lived at some time since then.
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

    /// The subscriber has got its answer. No fault has kept its node from telling those in `reached`.
    pub(crate) fn confirm(&mut self, key: SubscriberKey, reached: BTreeSet<Incarnation>) {
        if let Some(subscriber) = self.subscribers.get_mut(&key) {
            subscriber.is_confirmed = true;
            reached.into_iter().for_each(|node| _ = subscriber.expected.entry(node).or_default());
        }
    }

    /// Returns whether the subscriber was cut off.
    pub(crate) fn unsubscribe(&mut self, key: SubscriberKey, unsubscribed_at: u64) -> bool {
        let Some(record) = self.subscribers.remove(&key) else { return false };
        self.former.push(FormerSubscriber { topic: record.topic, unsubscribed_at });
        record.is_cut_off
    }

    /// Notes who must get a message, and returns how many receivers its publisher must count at least. The nodes in
    /// `caught_up` have had the time to tell its node of all subscribers that began before `cutoff`.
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

    /// Fails if a delivery has broken a promise.
    pub(crate) fn take_violation(&mut self) -> anyhow::Result<()> {
        self.violation.take().map_or(Ok(()), Err)
    }

    /// A count has all subscribers that were there all the time, and none that had gone before the question.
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
            "I17: {subscribers} subscribers are counted since {since}, and there are {min} to {max}"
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
                    "I17: subscriber {} never got the messages {expected:?}",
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
        let subscriber = subscriber
            .ok_or_else(|| anyhow!("I17: message {number} isn't for subscriber {subscriber_id}"))?;
        if payload.get_u8() == 1 {
            ensure!(
                self.unicasts.insert(number),
                "I17: message {number} is for one, and came twice"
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
            "I17: subscriber {subscriber_id} got message {number}, and not {next} before it"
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

/// A publisher counts all subscribers that its node must know of.
pub(crate) fn check_receivers(number: u64, receivers: u64, min: u64) -> anyhow::Result<()> {
    ensure!(receivers >= min, "I17: message {number} has {min} receivers or more, not {receivers}");
    Ok(())
}

/// No process waits long for other nodes.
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
