//! I17: a subscriber that was answered gets each later message once, in the order of its sender, or is told that it
//! didn't. Counts of subscribers are right, and nobody waits for long.
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use anyhow::{anyhow, ensure};
use bytes::{Buf, BufMut, Bytes};
use orbweb::bus::switchboard::{Receivers, SubscriberKey};
use orbweb::bus::{BusMessage, BusTopic, TopicKind};
use orbweb::protocol::ids::Incarnation;

/// The longest wait for a round or for room: a node that starts looks for others, and then has two questions to ask.
const WAIT_MS_MAX: u64 = 8_000;

/// The matcher of the simulation.
pub(crate) fn fits(pattern: &[u8], name: &[u8]) -> bool {
    name.starts_with(pattern)
}

/// The payload of a message, filled up to `length`. Numbers rise.
pub(crate) fn payload(from: Incarnation, number: u64, is_for_one: bool, length: usize) -> Vec<u8> {
    let mut payload = Vec::new();
    payload.put_u128(from.0);
    payload.put_u64(number);
    payload.put_u8(is_for_one.into());
    payload.put_bytes(0, length.saturating_sub(payload.len()));
    payload
}

/// A count of subscribers that a process has got.
pub(crate) struct CountSeen {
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
    began: u64,
    is_answered: bool,
    is_cut_off: bool,
    /// The nodes whose messages it must get, each with the numbers of those that haven't come yet.
    owed: BTreeMap<Incarnation, VecDeque<u64>>,
    /// The last message of each node.
    last: BTreeMap<Incarnation, u64>,
}

/// A subscriber that has gone.
#[derive(Debug)]
struct PastSubscriber {
    topic: BusTopic<'static>,
    ended: u64,
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct MessageLedger {
    /// All nodes, each with the time of its death.
    nodes: BTreeMap<Incarnation, Option<u64>>,
    subscribers: BTreeMap<SubscriberKey, SubscriberRecord>,
    past: Vec<PastSubscriber>,
    /// The messages for one subscriber that have arrived.
    taken: BTreeSet<u64>,
    broken: Option<anyhow::Error>,
}

impl MessageLedger {
    /// All that a new node publishes is later than the answers so far.
    pub(crate) fn join(&mut self, node: Incarnation) {
        self.nodes.insert(node, None);
        for subscriber in self.subscribers.values_mut().filter(|it| it.is_answered) {
            subscriber.owed.insert(node, VecDeque::new());
        }
    }

    pub(crate) fn kill(&mut self, node: Incarnation, now: u64) {
        self.nodes.insert(node, Some(now));
        let keys: Vec<SubscriberKey> = self.subscribers_at(node).map(|(key, _)| key).collect();
        keys.into_iter().for_each(|key| _ = self.unsubscribe(key, now));
    }

    /// The nodes that have lived at some time since then.
    pub(crate) fn nodes_since(&self, since: u64) -> impl Iterator<Item = Incarnation> {
        let lived = self.nodes.iter().filter(move |(_, died)| died.is_none_or(|at| at >= since));
        lived.map(|(node, _)| *node)
    }

    pub(crate) fn subscribers_at(
        &self,
        node: Incarnation,
    ) -> impl Iterator<Item = (SubscriberKey, BusTopic<'static>)> {
        let here = self.subscribers.iter().filter(move |(_, it)| it.node == node);
        here.map(|(key, it)| (*key, it.topic))
    }

    pub(crate) fn subscribe(
        &mut self,
        key: SubscriberKey,
        node: Incarnation,
        topic: BusTopic<'static>,
        began: u64,
    ) {
        let (owed, last) = Default::default();
        let record = SubscriberRecord {
            node,
            topic,
            began,
            is_answered: false,
            is_cut_off: false,
            owed,
            last,
        };
        self.subscribers.insert(key, record);
    }

    /// The subscriber has got its answer. No fault has kept its node from telling those in `reached`.
    pub(crate) fn answer(&mut self, key: SubscriberKey, reached: BTreeSet<Incarnation>) {
        if let Some(subscriber) = self.subscribers.get_mut(&key) {
            subscriber.is_answered = true;
            reached.into_iter().for_each(|node| _ = subscriber.owed.entry(node).or_default());
        }
    }

    /// Returns whether the subscriber was cut off.
    pub(crate) fn unsubscribe(&mut self, key: SubscriberKey, ended: u64) -> bool {
        let Some(record) = self.subscribers.remove(&key) else { return false };
        self.past.push(PastSubscriber { topic: record.topic, ended });
        record.is_cut_off
    }

    /// Notes who must get a message, and returns how many receivers its publisher must count at least. The nodes in
    /// `caught_up` have had the time to tell its node of all subscribers that began before `long_ago`.
    pub(crate) fn publish(
        &mut self,
        message: &BusMessage,
        long_ago: u64,
        caught_up: &BTreeSet<Incarnation>,
    ) -> u64 {
        let mut payload = message.payload();
        let (from, number) = (Incarnation(payload.get_u128()), payload.get_u64());
        let mut least = 0;
        for subscriber in self.subscribers.values_mut().filter(|it| concerns(it.topic, message)) {
            let is_known = caught_up.contains(&subscriber.node);
            if is_known && subscriber.is_answered && subscriber.began < long_ago {
                subscriber.owed.entry(from).or_default();
            }
            if let Some(owed) = subscriber.owed.get_mut(&from) {
                owed.push_back(number);
                least += u64::from(is_known);
            }
        }
        least
    }

    /// Fails if a delivery has broken a promise.
    pub(crate) fn verdict(&mut self) -> anyhow::Result<()> {
        self.broken.take().map_or(Ok(()), Err)
    }

    /// A count has all subscribers that were there all the time, and none that had gone before the question.
    pub(crate) fn check_count(&self, count: &CountSeen) -> anyhow::Result<()> {
        let CountSeen { topic, since, subscribers, reached, is_exact } = count;
        let present = self.subscribers.values().filter(|it| it.topic == *topic);
        let least = present.clone().filter(|it| it.began < *since && reached.contains(&it.node));
        let gone = self.past.iter().filter(|it| it.topic == *topic && it.ended >= *since);
        let (least, most) = (least.count() as u64, (present.count() + gone.count()) as u64);
        ensure!(
            *subscribers >= least && (*subscribers <= most || !is_exact),
            "I17: {subscribers} subscribers are counted since {since}, and there are {least} to {most}"
        );
        Ok(())
    }

    /// At the end, only messages of dead nodes may be missing.
    pub(crate) fn check_all_came(&self) -> anyhow::Result<()> {
        for (key, subscriber) in self.subscribers.iter().filter(|(_, it)| !it.is_cut_off) {
            for (_, owed) in subscriber.owed.iter().filter(|(from, _)| self.nodes[from].is_none()) {
                ensure!(
                    owed.is_empty(),
                    "I17: subscriber {} never got the messages {owed:?}",
                    key.0
                );
            }
        }
        Ok(())
    }

    fn take(&mut self, key: SubscriberKey, message: &BusMessage) -> anyhow::Result<()> {
        let mut payload = message.payload();
        let (from, number) = (Incarnation(payload.get_u128()), payload.get_u64());
        let who = key.0;
        let subscriber = self.subscribers.get_mut(&key).filter(|it| concerns(it.topic, message));
        let subscriber = subscriber
            .ok_or_else(|| anyhow!("I17: message {number} isn't for subscriber {who}"))?;
        if payload.get_u8() == 1 {
            ensure!(self.taken.insert(number), "I17: message {number} is for one, and came twice");
            return Ok(());
        }
        let last = subscriber.last.insert(from, number).unwrap_or(0);
        ensure!(last < number, "I17: subscriber {who} got message {number} after {last}");
        let Some(owed) = subscriber.owed.get_mut(&from).filter(|_| !subscriber.is_cut_off) else {
            return Ok(());
        };
        let next = owed.pop_front_if(|next| *next <= number).unwrap_or(number);
        ensure!(
            next == number,
            "I17: subscriber {who} got message {number}, and not {next} before it"
        );
        Ok(())
    }
}

impl Receivers for MessageLedger {
    fn deliver(&mut self, to: SubscriberKey, message: &BusMessage, _pattern: Option<&Bytes>) {
        if let Err(broken) = self.take(to, message) {
            self.broken.get_or_insert(broken);
        }
    }

    fn miss(&mut self, key: SubscriberKey) {
        self.subscribers.entry(key).and_modify(|subscriber| subscriber.is_cut_off = true);
    }
}

/// A publisher counts all subscribers that its node must know of.
pub(crate) fn check_receivers(number: u64, receivers: u64, least: u64) -> anyhow::Result<()> {
    ensure!(
        receivers >= least,
        "I17: message {number} has {least} receivers or more, not {receivers}"
    );
    Ok(())
}

/// No process waits long for other nodes.
pub(crate) fn check_wait(node: Incarnation, waited_ms: u64) -> anyhow::Result<()> {
    ensure!(waited_ms <= WAIT_MS_MAX, "I17: a process at {node:?} has waited for {waited_ms} ms");
    Ok(())
}

fn concerns(topic: BusTopic<'_>, message: &BusMessage) -> bool {
    topic.space == message.space()
        && match topic.kind {
            TopicKind::Name => topic.name == message.name(),
            TopicKind::Pattern => fits(topic.name, message.name()),
        }
}
