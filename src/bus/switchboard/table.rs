//! Who listens to which topic: the subscribers of this node, and how many each other node has.
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use smallvec::SmallVec;

use super::SubscriberKey;
use super::word::BusWord;
use crate::bus::message::PATTERNS_MAX;
use crate::bus::{BusError, BusSpace, BusTopic, NAME_BYTES_MAX, PatternMatcher, TopicKind};
use crate::memory::{Memory, MemoryPart, Meter};
use crate::protocol::ids::Incarnation;

/// About how many bytes a topic takes beside its name.
const TOPIC_BYTES: usize = 320;
/// The same for a subscription, here and in its subscriber.
const SUBSCRIPTION_BYTES: usize = 96;

/// The subscribers of one topic.
#[derive(Debug, Default)]
pub(super) struct TopicListeners {
    pub(super) here: BTreeSet<SubscriberKey>,
    pub(super) elsewhere: SmallVec<[RemoteCount; 1]>,
    /// How many messages for one subscriber this node has published.
    pub(super) turns: u64,
    /// The subscriber here that has got the last such message.
    served: Option<SubscriberKey>,
}

/// The subscribers of a topic at another node.
#[derive(Clone, Copy, Debug)]
pub(super) struct RemoteCount {
    pub(super) node: Incarnation,
    pub(super) subscribers: u32,
}

impl TopicListeners {
    /// How many there are here, and on the nodes that count.
    pub(super) fn count(&self, counts: impl Fn(Incarnation) -> bool) -> u64 {
        let counted = self.elsewhere.iter().filter(|remote| counts(remote.node));
        self.here.len() as u64 + counted.map(|remote| u64::from(remote.subscribers)).sum::<u64>()
    }

    /// The subscriber of this node whose turn it is.
    pub(super) fn next_here(&mut self) -> Option<SubscriberKey> {
        let after = self.served.map_or(Bound::Unbounded, Bound::Excluded);
        let next = self.here.range((after, Bound::Unbounded)).next();
        self.served = next.or_else(|| self.here.first()).copied();
        self.served
    }

    /// Returns whether the node had subscribers.
    fn remove_node(&mut self, node: Incarnation) -> bool {
        let at = self.elsewhere.iter().position(|remote| remote.node == node);
        at.map(|at| self.elsewhere.remove(at)).is_some()
    }

    fn is_empty(&self) -> bool {
        self.here.is_empty() && self.elsewhere.is_empty()
    }
}

type TopicsByName = BTreeMap<Bytes, TopicListeners>;

/// See the module.
#[derive(Debug)]
pub(super) struct TopicTable {
    /// By space and kind.
    topics: [[TopicsByName; TopicKind::ALL.len()]; BusSpace::ALL.len()],
    pub(super) matchers: [PatternMatcher; BusSpace::ALL.len()],
    /// The subscriptions of this node, by space.
    pub(super) subscriptions: [u64; BusSpace::ALL.len()],
    meter: Meter,
}

impl TopicTable {
    pub(super) fn new(memory: &Memory) -> Self {
        let fits_none: PatternMatcher = |_, _| false;
        Self {
            topics: Default::default(),
            matchers: [fits_none; BusSpace::ALL.len()],
            subscriptions: Default::default(),
            meter: memory.meter(MemoryPart::Clients),
        }
    }

    pub(super) fn of(&self, space: BusSpace, kind: TopicKind) -> &TopicsByName {
        &self.topics[space as usize][kind as usize]
    }

    pub(super) fn get_mut(&mut self, topic: BusTopic<'_>) -> Option<&mut TopicListeners> {
        self.topics[topic.space as usize][topic.kind as usize].get_mut(topic.name)
    }

    /// The subscribers of a name, and then those of each pattern that fits it.
    pub(super) fn fitting<'a>(
        &'a self,
        space: BusSpace,
        name: &'a [u8],
    ) -> impl Iterator<Item = (Option<&'a Bytes>, &'a TopicListeners)> {
        let fits = self.matchers[space as usize];
        let named = self.of(space, TopicKind::Name).get(name).map(|listeners| (None, listeners));
        let patterns = self.of(space, TopicKind::Pattern).iter();
        let patterns = patterns.filter(move |(pattern, _)| fits(pattern, name));
        named.into_iter().chain(patterns.map(|(pattern, listeners)| (Some(pattern), listeners)))
    }

    /// Adds a subscription that this node doesn't have yet. Returns the topic's name as the table keeps it.
    pub(super) fn add(
        &mut self,
        key: SubscriberKey,
        topic: BusTopic<'_>,
    ) -> Result<Bytes, BusError> {
        if topic.name.len() > NAME_BYTES_MAX {
            return Err(BusError::LongName(topic.name.len()));
        }
        let topics = &mut self.topics[topic.space as usize][topic.kind as usize];
        let known = topics.get_key_value(topic.name).map(|(name, _)| name.clone());
        let bytes = if known.is_none() { TOPIC_BYTES + topic.name.len() } else { 0 };
        let is_many = topic.kind == TopicKind::Pattern && topics.len() >= PATTERNS_MAX;
        if (known.is_none() && is_many) || !self.meter.try_add(bytes + SUBSCRIPTION_BYTES) {
            return Err(BusError::Full);
        }
        let name = known.unwrap_or_else(|| Bytes::copy_from_slice(topic.name));
        let is_new = topics.entry(name.clone()).or_default().here.insert(key);
        debug_assert!(is_new, "a subscriber knows its own topics");
        self.subscriptions[topic.space as usize] += 1;
        Ok(name)
    }

    pub(super) fn remove(&mut self, key: SubscriberKey, topic: BusTopic<'_>) {
        if self.get_mut(topic).is_some_and(|listeners| listeners.here.remove(&key)) {
            self.meter.sub(SUBSCRIPTION_BYTES);
            self.subscriptions[topic.space as usize] -= 1;
            self.drop_if_empty(topic);
        }
    }

    /// Notes how many subscribers a topic has at another node. Returns whether it had any there before. That node has
    /// taken them, so they count in the memory of this one even if it is short.
    pub(super) fn set_remote(&mut self, topic: BusTopic<'_>, count: RemoteCount) -> bool {
        let topics = &mut self.topics[topic.space as usize][topic.kind as usize];
        let listeners = topics.entry(Bytes::copy_from_slice(topic.name)).or_insert_with(|| {
            self.meter.add(TOPIC_BYTES + topic.name.len());
            TopicListeners::default()
        });
        let had = listeners.remove_node(count.node);
        if had {
            self.meter.sub(size_of::<RemoteCount>());
        }
        if count.subscribers > 0 {
            // In the order of the nodes, so that a change doesn't disturb whose turn it is.
            let at = listeners.elsewhere.partition_point(|remote| remote.node < count.node);
            listeners.elsewhere.insert(at, count);
            self.meter.add(size_of::<RemoteCount>());
        }
        self.drop_if_empty(topic);
        had
    }

    /// Forgets the subscribers of another node.
    pub(super) fn forget(&mut self, node: Incarnation) {
        for topics in self.topics.iter_mut().flatten() {
            topics.retain(|name, listeners| {
                if listeners.remove_node(node) {
                    self.meter.sub(size_of::<RemoteCount>());
                }
                if listeners.is_empty() {
                    self.meter.sub(TOPIC_BYTES + name.len());
                }
                !listeners.is_empty()
            });
        }
    }

    /// All subscribers of this node, once for each subscription.
    pub(super) fn subscribers_here(&self) -> impl Iterator<Item = SubscriberKey> {
        let listeners = self.topics.iter().flatten().flat_map(BTreeMap::values);
        listeners.flat_map(|listeners| listeners.here.iter().copied())
    }

    /// Tells how many subscribers a topic has here.
    pub(super) fn count_word(&self, BusTopic { space, kind, name }: BusTopic<'_>) -> BusWord {
        match self.of(space, kind).get_key_value(name) {
            Some((name, listeners)) => count_word(space, kind, name.clone(), listeners.here.len()),
            None => count_word(space, kind, Bytes::copy_from_slice(name), 0),
        }
    }

    /// The same for all topics that have subscribers here.
    pub(super) fn count_words(&self) -> impl Iterator<Item = BusWord> {
        let sets =
            BusSpace::ALL.into_iter().flat_map(|space| TopicKind::ALL.map(|kind| (space, kind)));
        sets.flat_map(|(space, kind)| {
            let own =
                self.of(space, kind).iter().filter(|(_, listeners)| !listeners.here.is_empty());
            own.map(move |(name, it)| count_word(space, kind, name.clone(), it.here.len()))
        })
    }

    fn drop_if_empty(&mut self, topic: BusTopic<'_>) {
        let topics = &mut self.topics[topic.space as usize][topic.kind as usize];
        if topics.get(topic.name).is_some_and(TopicListeners::is_empty) {
            topics.remove(topic.name);
            self.meter.sub(TOPIC_BYTES + topic.name.len());
        }
    }
}

fn count_word(space: BusSpace, kind: TopicKind, name: Bytes, subscribers: usize) -> BusWord {
    BusWord::Count {
        space,
        kind,
        name,
        subscribers: u32::try_from(subscribers).unwrap_or(u32::MAX),
    }
}
