//! The deciding part of the bus: who gets a message, who is counted, and who must wait. It has neither a clock nor a
//! socket, so the simulation `bus` runs it as it is shipped.
//!
//! Each node tells all others how many subscribers each topic has there. So a publisher counts without asking. A *round*
//! is a question to all nodes, behind everything that was said before. Its answers show that both sides know the same.
mod members;
mod peer;
mod receive;
mod startup_buffer;
mod subscriptions;
#[cfg(test)]
mod tests;
mod wire;

use std::collections::BTreeMap;

use bytes::Bytes;
use tokio::time::Instant;

use super::{BusError, BusMessage, BusSpace, BusTopic, PatternMatcher, TopicKind};
use crate::memory::MemoryBudget;
use crate::mutant::{Rule, without};
use crate::protocol::ids::Incarnation;

pub use members::BusMembers;
use members::{DISCOVERY_TIMEOUT, FormerPeer};
use peer::BusPeer;
use startup_buffer::StartupBuffer;
use subscriptions::SubscriptionTable;
pub use wire::BusPacket;
use wire::PeerMessage;

/// How often a message for one subscriber is handed on by nodes whose last subscriber has just gone.
const HOPS_MAX: u8 = 3;

/// Stands for a subscriber of this node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct SubscriberKey(pub usize);

/// The subscribers of this node.
pub trait LocalSubscribers {
    /// Hands a message to a subscriber of its name, or of a pattern that fits the name.
    fn deliver(&mut self, to: SubscriberKey, message: &BusMessage, pattern: Option<&Bytes>);
    /// Tells a subscriber that it may have missed messages.
    fn report_gap(&mut self, key: SubscriberKey);
}

/// The figures for metrics.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BusStats {
    /// Messages that were published here.
    pub published: u64,
    /// Subscriptions here.
    pub subscriptions: u64,
    /// Bytes that other nodes haven't confirmed.
    pub unacked_bytes: u64,
    /// How often messages for another node were dropped.
    pub backlog_drops: u64,
}

/// See the module.
#[derive(Debug)]
pub struct Router {
    memory: MemoryBudget,
    table: SubscriptionTable,
    /// Since when each space has had subscribers here.
    subscribed_since: [Instant; BusSpace::ALL.len()],
    /// The other members, and those that have been missing for a short time.
    peers: BTreeMap<Incarnation, BusPeer>,
    former_peers: BTreeMap<Incarnation, FormerPeer>,
    /// Until when this node waits to learn who all members are; `None` once it doesn't.
    discovery_deadline: Option<Instant>,
    startup_buffer: StartupBuffer,
    /// The last round that somebody waits for; 0 while nobody has used the bus.
    round: u64,
    /// The last round that all have answered.
    synced_round: u64,
    /// Counts all lines.
    last_generation: u64,
    published: u64,
    backlog_drops: u64,
}

impl Router {
    /// Of a node that starts now, and knows no others yet.
    pub fn new(memory: MemoryBudget, now: Instant) -> Self {
        Self {
            table: SubscriptionTable::new(&memory),
            memory,
            subscribed_since: [now; BusSpace::ALL.len()],
            peers: BTreeMap::new(),
            former_peers: BTreeMap::new(),
            discovery_deadline: Some(now + DISCOVERY_TIMEOUT),
            startup_buffer: StartupBuffer::new(now),
            round: 0,
            synced_round: 0,
            last_generation: 0,
            published: 0,
            backlog_drops: 0,
        }
    }

    /// Of a node that will never have others.
    pub fn standalone(memory: MemoryBudget, now: Instant) -> Self {
        let startup_buffer = StartupBuffer::default();
        Self {
            discovery_deadline: None,
            startup_buffer,
            round: 1,
            synced_round: 1,
            ..Self::new(memory, now)
        }
    }

    /// Sets how the patterns of a space fit names.
    pub fn set_matcher(&mut self, space: BusSpace, matcher: PatternMatcher) {
        self.table.matchers[space as usize] = matcher;
    }

    /// How the patterns of a space fit names.
    pub fn matcher(&self, space: BusSpace) -> PatternMatcher {
        self.table.matchers[space as usize]
    }

    /// Begins to talk with the other nodes, unless it does so already.
    pub fn activate(&mut self) {
        if self.round == 0 {
            self.start_sync();
        }
    }

    /// Begins a round, and returns its number.
    pub fn start_sync(&mut self) -> u64 {
        self.round += 1;
        self.peers.values_mut().for_each(|peer| peer.open(&self.table));
        self.update_synced_round();
        self.round
    }

    /// The last round that all living nodes have answered, or have had their time for.
    pub fn synced_round(&self) -> u64 {
        self.synced_round
    }

    /// Whether publishers may go on: this node has heard who listens, and no node that keeps up is far behind.
    pub fn has_capacity(&self) -> bool {
        let is_low_on_memory = || !self.memory.has_unsent_capacity(0);
        self.synced_round > 0
            && !self.peers.values().any(|peer| peer.needs_backpressure(is_low_on_memory))
    }

    /// Adds a subscription that the subscriber doesn't have yet. Returns the topic's name, to be shared.
    pub fn subscribe(
        &mut self,
        key: SubscriberKey,
        topic: BusTopic<'_>,
        now: Instant,
    ) -> Result<Bytes, BusError> {
        self.activate();
        let name = self.table.add(key, topic)?;
        if self.table.subscriptions[topic.space as usize] == 1 {
            self.subscribed_since[topic.space as usize] = now;
        }
        self.broadcast_count(topic);
        Ok(name)
    }

    /// Ends a subscription.
    pub fn unsubscribe(&mut self, key: SubscriberKey, topic: BusTopic<'_>) {
        self.table.remove(key, topic);
        self.broadcast_count(topic);
    }

    /// Sends a message to all subscribers, and returns how many there are on living nodes.
    pub fn publish(
        &mut self,
        message: &BusMessage,
        now: Instant,
        local: &mut impl LocalSubscribers,
    ) -> u64 {
        self.activate();
        self.published += 1;
        self.startup_buffer.push(message, now, || !self.memory.has_unsent_capacity(0));
        for peer in self.peers.values_mut().filter(|it| it.is_interested(message.space())) {
            peer.send(PeerMessage::Broadcast(message.clone()));
        }
        self.deliver(message, local)
    }

    /// Sends a message to one subscriber of its name, in turn. Returns whether there is one.
    pub fn publish_to_one(
        &mut self,
        message: &BusMessage,
        local: &mut impl LocalSubscribers,
    ) -> bool {
        self.activate();
        self.published += 1;
        self.route_to_one(message, HOPS_MAX, local)
    }

    /// How many subscribers a topic has on the nodes that answer.
    pub fn subscriber_count(&self, topic: BusTopic<'_>) -> u64 {
        let subscribers = self.table.by_name(topic.space, topic.kind).get(topic.name);
        subscribers
            .map_or(0, |subscribers| subscribers.count(|node| is_responsive(&self.peers, node)))
    }

    /// The subscribers of a topic on this node.
    pub fn local_subscribers(
        &self,
        topic: BusTopic<'_>,
    ) -> impl Iterator<Item = SubscriberKey> + use<'_> {
        let subscribers = self.table.by_name(topic.space, topic.kind).get(topic.name);
        subscribers.into_iter().flat_map(|subscribers| subscribers.local.iter().copied())
    }

    /// The names or patterns that have subscribers on the nodes that answer, in order.
    pub fn topics(&self, space: BusSpace, kind: TopicKind) -> Vec<Bytes> {
        let all = self.table.by_name(space, kind).iter();
        let active = all.filter(|(_, it)| it.count(|node| is_responsive(&self.peers, node)) > 0);
        active.map(|(name, _)| name.clone()).collect()
    }

    /// The figures for metrics.
    pub fn stats(&self) -> BusStats {
        BusStats {
            published: self.published,
            subscriptions: self.table.subscriptions.iter().sum(),
            unacked_bytes: self.peers.values().map(|it| it.channel.unacked_bytes() as u64).sum(),
            backlog_drops: self.backlog_drops,
        }
    }

    fn broadcast_count(&mut self, topic: BusTopic<'_>) {
        if !self.peers.is_empty() {
            let message = self.table.count_message(topic);
            self.peers.values_mut().for_each(|peer| peer.send(message.clone()));
        }
    }

    /// Hands a message to the subscribers of this node, and counts those of all members.
    fn deliver(&self, message: &BusMessage, local: &mut impl LocalSubscribers) -> u64 {
        let is_member = |node| self.peers.get(&node).is_some_and(|it| it.missing_since.is_none());
        let mut receivers = 0;
        for (pattern, subscribers) in self.table.matching(message.space(), message.name()) {
            subscribers.local.iter().for_each(|key| local.deliver(*key, message, pattern));
            receivers += subscribers.count(is_member);
        }
        receivers
    }

    /// Each node gets as many turns as it has subscribers, and passes them round among these.
    fn route_to_one(
        &mut self,
        message: &BusMessage,
        hops_left: u8,
        local: &mut impl LocalSubscribers,
    ) -> bool {
        let topic = BusTopic::name(message.space(), message.name());
        let Some(subscribers) = self.table.get_mut(topic) else { return false };
        let total = subscribers.count(|node| is_responsive(&self.peers, node));
        let Some(mut turn) = subscribers.next_turn.checked_rem(total) else { return false };
        subscribers.next_turn = turn + 1;
        for remote in &subscribers.remote {
            let is_responsive_peer = |peer: &&mut BusPeer| peer.is_responsive();
            let Some(peer) = self.peers.get_mut(&remote.node).filter(is_responsive_peer) else {
                continue;
            };
            if turn < u64::from(remote.subscribers) {
                peer.send(PeerMessage::Anycast { message: message.clone(), hops_left });
                return true;
            }
            turn -= u64::from(remote.subscribers);
        }
        subscribers.next_local().map(|key| local.deliver(key, message, None)).is_some()
    }

    fn update_synced_round(&mut self) {
        if self.discovery_deadline.is_none() {
            let is_awaited = |it: &&BusPeer| it.is_responsive() && !without(Rule::BusWaitsForAcks);
            let min_acked = self.peers.values().filter(is_awaited).map(|it| it.acked_round).min();
            self.synced_round = self.synced_round.max(min_acked.unwrap_or(self.round));
        }
    }
}

/// Whether the subscribers of a node count.
fn is_responsive(peers: &BTreeMap<Incarnation, BusPeer>, node: Incarnation) -> bool {
    peers.get(&node).is_some_and(|it| it.is_responsive() || without(Rule::BusCountsLiveNodes))
}
