//! The state machine of the bus. It decides who receives a message, who is counted, and when publishers must wait. It
//! has no clock and does no I/O, so the `bus` simulation runs the production code.
//!
//! Each node sends its subscriber count for each topic to all peers, so a publisher can count receivers without a
//! query. A *sync round* is a request to all peers that is ordered after everything sent before it. An acknowledgement
//! shows that both nodes have the same subscription state.
mod handover;
mod members;
mod pattern_index;
mod peer;
mod receive;
mod startup_buffer;
mod subscriptions;
#[cfg(test)]
mod tests;
mod wire;

use std::ops::Bound;

use bytes::Bytes;
use tokio::time::Instant;

use super::{BusError, BusMessage, BusSpace, BusTopic, PatternSyntax, TopicKind};
use crate::mutant::{Rule, is_disabled};
use orbweb_delivery::peer_table::PeerTable;
use orbweb_members::roster::{Roster, Timeouts};
use orbweb_protocol::ids::Incarnation;
use orbweb_runtime::memory::MemoryBudget;

pub use handover::Checkpoint;
use handover::Handover;
pub use members::BusMembers;
use members::{DISCOVERY_TIMEOUT, FAILURE_TIMEOUT, MISSING_TIMEOUT};
use peer::BusPeer;
use startup_buffer::StartupBuffer;
use subscriptions::SubscriptionTable;
pub use wire::BusPacket;
use wire::PeerMessage;

/// The number of names that a listing examines in one step.
const PAGE_NAMES: usize = 256;
/// How often a message for one subscriber may be forwarded by nodes whose last subscriber has just left.
const HOPS_MAX: u8 = 3;

/// Identifies a local subscriber.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct SubscriberKey(pub usize);

/// The sink for deliveries to the subscribers on this node.
pub trait LocalSubscribers {
    /// Delivers a message to a subscriber of its name or of a matching pattern.
    fn deliver(&mut self, to: SubscriberKey, message: &BusMessage, pattern: Option<&Bytes>);
    /// Notifies a subscriber that it may have missed messages.
    fn report_gap(&mut self, key: SubscriberKey);
}

/// Routes bus messages to local subscribers and to peers.
#[derive(Debug)]
pub struct Router {
    memory: MemoryBudget,
    table: SubscriptionTable,
    /// Since when each topic space has had local subscribers.
    subscribed_since: [Instant; BusSpace::ALL.len()],
    /// The other members, including *missing* ones: those that recently dropped out of the membership.
    peers: PeerTable<BusPeer>,
    roster: Roster<Instant>,
    /// Until when this node waits to discover all members; `None` once discovery is over.
    discovery_deadline: Option<Instant>,
    startup_buffer: StartupBuffer,
    handover: Handover,
    /// The last sync round that was started; 0 until the bus is first used.
    round: u64,
    /// The last sync round that all peers have acknowledged.
    synced_round: u64,
    /// Messages published on this node.
    pub(super) published: u64,
    /// How often the backlog for a peer was dropped.
    pub(super) backlog_drops: u64,
}

impl Router {
    /// Creates the router of a starting node that knows no peers yet.
    pub fn new(memory: MemoryBudget, now: Instant) -> Self {
        Self {
            table: SubscriptionTable::new(&memory),
            memory,
            subscribed_since: [now; BusSpace::ALL.len()],
            peers: PeerTable::default(),
            roster: Roster::new(Timeouts { failed: FAILURE_TIMEOUT, gone: MISSING_TIMEOUT }),
            discovery_deadline: Some(now + DISCOVERY_TIMEOUT),
            startup_buffer: StartupBuffer::new(now),
            handover: Handover::default(),
            round: 0,
            synced_round: 0,
            published: 0,
            backlog_drops: 0,
        }
    }

    /// Creates the router of a node that will never have peers.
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

    /// Sets the syntax of a topic space's patterns.
    pub(super) fn set_syntax(&mut self, space: BusSpace, syntax: PatternSyntax) {
        self.table.set_syntax(space, syntax);
    }

    /// Returns the syntax of a topic space's patterns.
    pub(super) fn syntax(&self, space: BusSpace) -> PatternSyntax {
        self.table.syntax(space)
    }

    /// Starts the first sync round, and with it all traffic to peers, unless it has already started.
    pub fn activate(&mut self) {
        if self.round == 0 {
            self.start_sync();
        }
    }

    /// Starts a sync round and returns its number.
    pub fn start_sync(&mut self) -> u64 {
        self.round += 1;
        for peer in self.peers.values_mut() {
            peer.open(&self.table);
        }
        self.update_synced_round();
        self.round
    }

    /// The last sync round that every live peer has acknowledged or timed out on.
    pub fn synced_round(&self) -> u64 {
        self.synced_round
    }

    /// Whether publishers may proceed: this node knows the peers' subscriptions, and no healthy peer has a large
    /// backlog.
    pub fn has_capacity(&self) -> bool {
        let is_low_on_memory = || !self.memory.has_unsent_capacity(0);
        self.synced_round > 0
            && !self.peers.values().any(|peer| peer.needs_backpressure(is_low_on_memory))
    }

    /// Adds a subscription that the subscriber doesn't have yet. Returns the topic's name as shared `Bytes`.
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

    /// Removes a subscription.
    pub fn unsubscribe(&mut self, key: SubscriberKey, topic: BusTopic<'_>) {
        self.table.remove(key, topic);
        self.broadcast_count(topic);
    }

    /// Sends a message to all subscribers, and returns their number on nodes that haven't failed.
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

    /// Sends a message to one subscriber of its name, round-robin. Returns whether there is a subscriber.
    pub fn publish_to_one(
        &mut self,
        message: &BusMessage,
        local: &mut impl LocalSubscribers,
    ) -> bool {
        self.activate();
        self.published += 1;
        self.route_to_one(message, HOPS_MAX, local)
    }

    /// The number of subscribers of a topic on nodes that haven't failed.
    pub fn subscriber_count(&self, topic: BusTopic<'_>) -> u64 {
        let subscribers = self.table.by_name(topic.space, topic.kind).get(topic.name);
        subscribers.map_or(0, |subscribers| subscribers.count(|node| is_counted(&self.peers, node)))
    }

    /// The local subscribers of a topic.
    pub fn local_subscribers(
        &self,
        topic: BusTopic<'_>,
    ) -> impl Iterator<Item = SubscriberKey> + use<'_> {
        let subscribers = self.table.by_name(topic.space, topic.kind).get(topic.name);
        subscribers.into_iter().flat_map(|subscribers| subscribers.local.iter().copied())
    }

    /// The number of distinct patterns that have subscribers on nodes that haven't failed.
    pub(super) fn pattern_count(&self, space: BusSpace) -> usize {
        let all = self.table.by_name(space, TopicKind::Pattern).values();
        all.filter(|it| it.count(|node| is_counted(&self.peers, node)) > 0).count()
    }

    /// A page of the sorted names that have subscribers on nodes that haven't failed, and the cursor of the next page.
    pub(super) fn names_after(
        &self,
        space: BusSpace,
        cursor: Option<&[u8]>,
    ) -> (Vec<Bytes>, Option<Bytes>) {
        let range = (cursor.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let all = self.table.by_name(space, TopicKind::Name).range::<[u8], _>(range);
        let next = all.clone().nth(PAGE_NAMES - 1).map(|(name, _)| name.clone());
        let active = all
            .take(PAGE_NAMES)
            .filter(|(_, it)| it.count(|node| is_counted(&self.peers, node)) > 0);
        (active.map(|(name, _)| name.clone()).collect(), next)
    }

    /// The number of subscriptions on this node.
    pub(super) fn subscription_count(&self) -> u64 {
        self.table.subscriptions.iter().sum()
    }

    /// The number of bytes that peers haven't acknowledged.
    pub(super) fn unacked_bytes(&self) -> usize {
        self.peers.values().map(|it| it.channel.unacked_bytes()).sum()
    }

    fn broadcast_count(&mut self, topic: BusTopic<'_>) {
        if !self.peers.is_empty() {
            let message = self.table.count_message(topic);
            for peer in self.peers.values_mut() {
                peer.send(message.clone());
            }
        }
    }

    /// Delivers a message to local subscribers, and returns the number of subscribers on all nodes that haven't failed.
    fn deliver(&self, message: &BusMessage, local: &mut impl LocalSubscribers) -> u64 {
        let mut receivers = 0;
        for (pattern, subscribers) in self.table.matching(message.space(), message.name()) {
            for key in &subscribers.local {
                local.deliver(*key, message, pattern);
            }
            receivers += subscribers.count(|node| is_counted(&self.peers, node));
        }
        receivers
    }

    /// Weighted round-robin: each node gets one turn per subscriber, and rotates its turns among its subscribers.
    /// Slow and missing peers get turns only if no other node has a subscriber.
    fn route_to_one(
        &mut self,
        message: &BusMessage,
        hops_left: u8,
        local: &mut impl LocalSubscribers,
    ) -> bool {
        let topic = BusTopic::name(message.space(), message.name());
        let Some(subscribers) = self.table.get_mut(topic) else { return false };
        let count = |has_turns: fn(&BusPeer) -> bool| {
            (has_turns, subscribers.count(|node| self.peers.get(&node).is_some_and(has_turns)))
        };
        let (has_turns, total) = match count(BusPeer::is_responsive) {
            (_, 0) => count(BusPeer::is_counted),
            responsive => responsive,
        };
        let Some(mut turn) = subscribers.next_turn.checked_rem(total) else { return false };
        subscribers.next_turn = turn + 1;
        for remote in &subscribers.remote {
            let Some(peer) = self.peers.get_mut(remote.node).filter(|peer| has_turns(peer)) else {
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
            let is_awaited =
                |it: &&BusPeer| it.is_responsive() && !is_disabled(Rule::BusWaitsForAcks);
            let min_acked = self.peers.values().filter(is_awaited).map(|it| it.acked_round).min();
            self.synced_round = self.synced_round.max(min_acked.unwrap_or(self.round));
        }
    }
}

/// Whether the subscribers of a node count.
fn is_counted(peers: &PeerTable<BusPeer>, node: Incarnation) -> bool {
    peers.get(&node).is_some_and(BusPeer::is_counted)
}
