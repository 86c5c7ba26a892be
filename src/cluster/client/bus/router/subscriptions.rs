//! The subscription table: for each topic, the local subscribers and the subscriber count of each peer.
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use smallvec::SmallVec;

use super::SubscriberKey;
use super::pattern_index::PatternIndex;
use super::wire::PeerMessage;
use crate::bus::message::PATTERNS_MAX;
use crate::bus::{BusError, BusSpace, BusTopic, NAME_BYTES_MAX, PatternSyntax, TopicKind};
use orbweb_protocol::ids::Incarnation;
use orbweb_runtime::memory::{MemoryBudget, MemoryCategory, MemoryTracker};

/// Approximate memory overhead of a topic, in addition to its name.
const TOPIC_BYTES: usize = 320;
/// Approximate memory overhead of a pattern in the index.
const INDEX_ENTRY_BYTES: usize = 128;
/// Approximate memory overhead of a subscription, in this table and in its subscriber.
const SUBSCRIPTION_BYTES: usize = 96;

/// The subscribers of one topic.
#[derive(Debug, Default)]
pub(super) struct TopicSubscribers {
    pub(super) local: BTreeSet<SubscriberKey>,
    pub(super) remote: SmallVec<[RemoteCount; 1]>,
    /// The round-robin position across nodes, for messages to one subscriber.
    pub(super) next_turn: u64,
    /// The local subscriber that received the last such message.
    last_served: Option<SubscriberKey>,
}

/// The subscriber count of a topic on one peer.
#[derive(Clone, Copy, Debug)]
pub(super) struct RemoteCount {
    pub(super) node: Incarnation,
    pub(super) subscribers: u32,
}

impl TopicSubscribers {
    /// The number of local subscribers plus those on the peers that the predicate accepts.
    pub(super) fn count(&self, is_counted: impl Fn(Incarnation) -> bool) -> u64 {
        let counted = self.remote.iter().filter(|remote| is_counted(remote.node));
        self.local.len() as u64 + counted.map(|remote| u64::from(remote.subscribers)).sum::<u64>()
    }

    /// Returns the next local subscriber in round-robin order.
    pub(super) fn next_local(&mut self) -> Option<SubscriberKey> {
        let after = self.last_served.map_or(Bound::Unbounded, Bound::Excluded);
        let next = self.local.range((after, Bound::Unbounded)).next();
        self.last_served = next.or_else(|| self.local.first()).copied();
        self.last_served
    }

    /// Returns whether the node had subscribers.
    fn remove_node(&mut self, node: Incarnation) -> bool {
        let index = self.remote.iter().position(|remote| remote.node == node);
        index.map(|index| self.remote.remove(index)).is_some()
    }

    fn is_empty(&self) -> bool {
        self.local.is_empty() && self.remote.is_empty()
    }
}

type TopicsByName = BTreeMap<Bytes, TopicSubscribers>;

/// The subscribers of all topics in the cluster.
#[derive(Debug)]
pub(super) struct SubscriptionTable {
    /// Indexed by topic space and kind.
    topics: [[TopicsByName; TopicKind::ALL.len()]; BusSpace::ALL.len()],
    /// The patterns in `topics`, by topic space.
    patterns: [PatternIndex; BusSpace::ALL.len()],
    /// The number of local subscriptions, by topic space.
    pub(super) subscriptions: [u64; BusSpace::ALL.len()],
    memory_tracker: MemoryTracker,
}

impl SubscriptionTable {
    pub(super) fn new(memory: &MemoryBudget) -> Self {
        Self {
            topics: Default::default(),
            patterns: Default::default(),
            subscriptions: Default::default(),
            memory_tracker: memory.tracker(MemoryCategory::Clients),
        }
    }

    /// Sets the syntax of a topic space, and indexes the patterns that peers have already sent.
    pub(super) fn set_syntax(&mut self, space: BusSpace, syntax: PatternSyntax) {
        let mut index = PatternIndex::new(syntax);
        for it in self.by_name(space, TopicKind::Pattern).keys() {
            index.insert(it.clone());
        }
        self.patterns[space as usize] = index;
    }

    pub(super) fn syntax(&self, space: BusSpace) -> PatternSyntax {
        self.patterns[space as usize].syntax
    }

    pub(super) fn by_name(&self, space: BusSpace, kind: TopicKind) -> &TopicsByName {
        &self.topics[space as usize][kind as usize]
    }

    pub(super) fn get_mut(&mut self, topic: BusTopic<'_>) -> Option<&mut TopicSubscribers> {
        self.topics[topic.space as usize][topic.kind as usize].get_mut(topic.name)
    }

    /// The subscribers of a name, followed by those of each matching pattern.
    pub(super) fn matching<'a>(
        &'a self,
        space: BusSpace,
        name: &'a [u8],
    ) -> impl Iterator<Item = (Option<&'a Bytes>, &'a TopicSubscribers)> {
        let exact =
            self.by_name(space, TopicKind::Name).get(name).map(|subscribers| (None, subscribers));
        let by_pattern = self.by_name(space, TopicKind::Pattern);
        let patterns = self.patterns[space as usize].matching(name).into_iter();
        exact.into_iter().chain(patterns.filter_map(|it| Some((Some(it), by_pattern.get(it)?))))
    }

    /// Adds a new local subscription. Returns the table's shared copy of the topic's name.
    pub(super) fn add(
        &mut self,
        key: SubscriberKey,
        topic: BusTopic<'_>,
    ) -> Result<Bytes, BusError> {
        if topic.name.len() > NAME_BYTES_MAX {
            return Err(BusError::NameTooLong(topic.name.len()));
        }
        let topics = self.by_name(topic.space, topic.kind);
        let known = topics.get_key_value(topic.name).map(|(name, _)| name.clone());
        if known.is_none() && topic.kind == TopicKind::Pattern {
            if topics.len() >= PATTERNS_MAX {
                return Err(BusError::TooManyPatterns);
            } else if !self.patterns[topic.space as usize].has_room_for(topic.name) {
                return Err(BusError::TooManySimilarPatterns);
            }
        }
        let bytes = if known.is_none() { topic_bytes(topic) } else { 0 };
        if !self.memory_tracker.try_add(bytes + SUBSCRIPTION_BYTES) {
            return Err(BusError::Full);
        }
        let name = known.unwrap_or_else(|| self.insert_topic(topic));
        let is_new = self.get_mut(topic).is_some_and(|it| it.local.insert(key));
        debug_assert!(is_new, "a subscriber never subscribes to a topic twice");
        self.subscriptions[topic.space as usize] += 1;
        Ok(name)
    }

    pub(super) fn remove(&mut self, key: SubscriberKey, topic: BusTopic<'_>) {
        if self.get_mut(topic).is_some_and(|subscribers| subscribers.local.remove(&key)) {
            self.memory_tracker.sub(SUBSCRIPTION_BYTES);
            self.subscriptions[topic.space as usize] -= 1;
            self.remove_if_empty(topic);
        }
    }

    /// Sets the subscriber count of a topic on a peer. Returns whether the peer had subscribers before. The peer has
    /// already accepted the subscriptions, so they are charged to this node's memory even if it is low.
    pub(super) fn set_remote(&mut self, topic: BusTopic<'_>, count: RemoteCount) -> bool {
        if self.get_mut(topic).is_none() {
            self.memory_tracker.add(topic_bytes(topic));
            self.insert_topic(topic);
        }
        let topics = &mut self.topics[topic.space as usize][topic.kind as usize];
        let Some(subscribers) = topics.get_mut(topic.name) else { return false };
        let existed = subscribers.remove_node(count.node);
        if existed {
            self.memory_tracker.sub(size_of::<RemoteCount>());
        }
        if count.subscribers > 0 {
            // Sorted by node, so that an update doesn't disturb the round-robin order.
            let index = subscribers.remote.partition_point(|remote| remote.node < count.node);
            subscribers.remote.insert(index, count);
            self.memory_tracker.add(size_of::<RemoteCount>());
        }
        self.remove_if_empty(topic);
        existed
    }

    /// Removes all subscriber counts of a peer.
    pub(super) fn remove_node(&mut self, node: Incarnation) {
        for (space, kind) in spaces_and_kinds() {
            self.topics[space as usize][kind as usize].retain(|name, subscribers| {
                if subscribers.remove_node(node) {
                    self.memory_tracker.sub(size_of::<RemoteCount>());
                }
                if subscribers.is_empty() {
                    self.memory_tracker.sub(topic_bytes(BusTopic { space, kind, name }));
                    if kind == TopicKind::Pattern {
                        self.patterns[space as usize].remove(name);
                    }
                }
                !subscribers.is_empty()
            });
        }
    }

    /// All local subscribers, once per subscription.
    pub(super) fn local_subscribers(&self) -> impl Iterator<Item = SubscriberKey> {
        let subscribers = self.topics.iter().flatten().flat_map(BTreeMap::values);
        subscribers.flat_map(|subscribers| subscribers.local.iter().copied())
    }

    /// Builds the message that reports a topic's local subscriber count.
    pub(super) fn count_message(
        &self,
        BusTopic { space, kind, name }: BusTopic<'_>,
    ) -> PeerMessage {
        match self.by_name(space, kind).get_key_value(name) {
            Some((name, subscribers)) => {
                count_message(space, kind, name.clone(), subscribers.local.len())
            }
            None => count_message(space, kind, Bytes::copy_from_slice(name), 0),
        }
    }

    /// Builds such a message for each topic that has local subscribers.
    pub(super) fn count_messages(&self) -> impl Iterator<Item = PeerMessage> {
        spaces_and_kinds().flat_map(|(space, kind)| {
            let subscribed = self
                .by_name(space, kind)
                .iter()
                .filter(|(_, subscribers)| !subscribers.local.is_empty());
            subscribed
                .map(move |(name, it)| count_message(space, kind, name.clone(), it.local.len()))
        })
    }

    /// Adds a topic without subscribers. Returns the table's shared copy of its name.
    fn insert_topic(&mut self, BusTopic { space, kind, name }: BusTopic<'_>) -> Bytes {
        let name = Bytes::copy_from_slice(name);
        self.topics[space as usize][kind as usize].insert(name.clone(), Default::default());
        if kind == TopicKind::Pattern {
            self.patterns[space as usize].insert(name.clone());
        }
        name
    }

    fn remove_if_empty(&mut self, topic: BusTopic<'_>) {
        let topics = &mut self.topics[topic.space as usize][topic.kind as usize];
        if topics.get(topic.name).is_some_and(TopicSubscribers::is_empty) {
            topics.remove(topic.name);
            self.memory_tracker.sub(topic_bytes(topic));
            if topic.kind == TopicKind::Pattern {
                self.patterns[topic.space as usize].remove(topic.name);
            }
        }
    }
}

fn spaces_and_kinds() -> impl Iterator<Item = (BusSpace, TopicKind)> {
    BusSpace::ALL.into_iter().flat_map(|space| TopicKind::ALL.map(|kind| (space, kind)))
}

fn topic_bytes(topic: BusTopic<'_>) -> usize {
    let index_bytes = if topic.kind == TopicKind::Pattern { INDEX_ENTRY_BYTES } else { 0 };
    TOPIC_BYTES + index_bytes + topic.name.len()
}

fn count_message(space: BusSpace, kind: TopicKind, name: Bytes, subscribers: usize) -> PeerMessage {
    PeerMessage::Count {
        space,
        kind,
        name,
        subscribers: u32::try_from(subscribers).unwrap_or(u32::MAX),
    }
}
