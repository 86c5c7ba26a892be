//! The deciding part of the bus: who gets a message, who is counted, and who must wait. It has neither a clock nor a
//! socket, so the simulation `bus` runs it as it is shipped.
//!
//! Each node tells all others how many subscribers each topic has there. So a publisher counts without asking. A *round*
//! is a question to all nodes, behind everything that was said before. Its answers show that both sides know the same.
mod early;
mod hearing;
mod members;
mod partner;
mod table;
#[cfg(test)]
mod tests;
mod word;

use std::collections::BTreeMap;

use bytes::Bytes;
use tokio::time::Instant;

use super::{BusError, BusMessage, BusSpace, BusTopic, PatternMatcher, TopicKind};
use crate::memory::Memory;
use crate::mutant::{Rule, without};
use crate::protocol::ids::Incarnation;

use early::EarlyMessages;
pub use members::BusMembers;
use members::{FormerPartner, SEARCH_FOR};
use partner::BusPartner;
use table::TopicTable;
pub use word::BusLetter;
use word::BusWord;

/// How often a message for one subscriber is handed on by nodes whose last subscriber has just gone.
const HOPS_MAX: u8 = 3;

/// Stands for a subscriber of this node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct SubscriberKey(pub usize);

/// The subscribers of this node.
pub trait Receivers {
    /// Hands a message to a subscriber of its name, or of a pattern that fits the name.
    fn deliver(&mut self, to: SubscriberKey, message: &BusMessage, pattern: Option<&Bytes>);
    /// Tells a subscriber that it may have missed messages.
    fn miss(&mut self, key: SubscriberKey);
}

/// The figures for metrics.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BusFigures {
    /// Messages that were published here.
    pub published: u64,
    /// Subscriptions here.
    pub subscriptions: u64,
    /// Bytes that other nodes haven't confirmed.
    pub waiting_bytes: u64,
    /// How often messages for another node were dropped.
    pub given_up: u64,
}

/// See the module.
#[derive(Debug)]
pub struct Switchboard {
    memory: Memory,
    table: TopicTable,
    /// Since when each space has had subscribers here.
    listens_since: [Instant; BusSpace::ALL.len()],
    /// The other members, and those that have been missing for a short time.
    partners: BTreeMap<Incarnation, BusPartner>,
    former: BTreeMap<Incarnation, FormerPartner>,
    /// Until when this node waits to learn who all members are; `None` once it doesn't.
    searches_until: Option<Instant>,
    early: EarlyMessages,
    /// The last round that somebody waits for; 0 while nobody has used the bus.
    round: u64,
    /// The last round that all have answered.
    settled: u64,
    /// Counts all lines.
    lines: u64,
    published: u64,
    given_up: u64,
}

impl Switchboard {
    /// Of a node that starts now, and knows no others yet.
    pub fn new(memory: Memory, now: Instant) -> Self {
        Self {
            table: TopicTable::new(&memory),
            memory,
            listens_since: [now; BusSpace::ALL.len()],
            partners: BTreeMap::new(),
            former: BTreeMap::new(),
            searches_until: Some(now + SEARCH_FOR),
            early: EarlyMessages::from(now),
            round: 0,
            settled: 0,
            lines: 0,
            published: 0,
            given_up: 0,
        }
    }

    /// Of a node that will never have others.
    pub fn alone(memory: Memory, now: Instant) -> Self {
        let early = EarlyMessages::default();
        Self { searches_until: None, early, round: 1, settled: 1, ..Self::new(memory, now) }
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
    pub fn begin(&mut self) {
        if self.round == 0 {
            self.ask();
        }
    }

    /// Begins a round, and returns its number.
    pub fn ask(&mut self) -> u64 {
        self.round += 1;
        self.partners.values_mut().for_each(|partner| partner.greet(&self.table));
        self.note_answers();
        self.round
    }

    /// The last round that all living nodes have answered, or have had their time for.
    pub fn settled(&self) -> u64 {
        self.settled
    }

    /// Whether publishers may go on: this node has heard who listens, and no node that keeps up is far behind.
    pub fn has_room(&self) -> bool {
        let is_short = || !self.memory.has_room(0);
        self.settled > 0 && !self.partners.values().any(|partner| partner.is_behind(is_short))
    }

    /// Adds a subscription that the subscriber doesn't have yet. Returns the topic's name, to be shared.
    pub fn subscribe(
        &mut self,
        key: SubscriberKey,
        topic: BusTopic<'_>,
        now: Instant,
    ) -> Result<Bytes, BusError> {
        self.begin();
        let name = self.table.add(key, topic)?;
        if self.table.subscriptions[topic.space as usize] == 1 {
            self.listens_since[topic.space as usize] = now;
        }
        self.tell_count(topic);
        Ok(name)
    }

    /// Ends a subscription.
    pub fn unsubscribe(&mut self, key: SubscriberKey, topic: BusTopic<'_>) {
        self.table.remove(key, topic);
        self.tell_count(topic);
    }

    /// Sends a message to all subscribers, and returns how many there are on living nodes.
    pub fn publish(
        &mut self,
        message: &BusMessage,
        now: Instant,
        here: &mut impl Receivers,
    ) -> u64 {
        self.begin();
        self.published += 1;
        self.early.keep(message, now, || !self.memory.has_room(0));
        for partner in self.partners.values_mut().filter(|it| it.listens(message.space())) {
            partner.send(BusWord::All(message.clone()));
        }
        self.deliver(message, here)
    }

    /// Sends a message to one subscriber of its name, in turn. Returns whether there is one.
    pub fn publish_to_one(&mut self, message: &BusMessage, here: &mut impl Receivers) -> bool {
        self.begin();
        self.published += 1;
        self.hand_to_one(message, HOPS_MAX, here)
    }

    /// How many subscribers a topic has on the nodes that answer.
    pub fn subscribers(&self, topic: BusTopic<'_>) -> u64 {
        let listeners = self.table.of(topic.space, topic.kind).get(topic.name);
        listeners.map_or(0, |listeners| listeners.count(|node| counts(&self.partners, node)))
    }

    /// The subscribers of a topic on this node.
    pub fn subscribers_here(
        &self,
        topic: BusTopic<'_>,
    ) -> impl Iterator<Item = SubscriberKey> + use<'_> {
        let listeners = self.table.of(topic.space, topic.kind).get(topic.name);
        listeners.into_iter().flat_map(|listeners| listeners.here.iter().copied())
    }

    /// The names or patterns that have subscribers on the nodes that answer, in order.
    pub fn topics(&self, space: BusSpace, kind: TopicKind) -> Vec<Bytes> {
        let all = self.table.of(space, kind).iter();
        let heard = all.filter(|(_, it)| it.count(|node| counts(&self.partners, node)) > 0);
        heard.map(|(name, _)| name.clone()).collect()
    }

    /// The figures for metrics.
    pub fn figures(&self) -> BusFigures {
        BusFigures {
            published: self.published,
            subscriptions: self.table.subscriptions.iter().sum(),
            waiting_bytes: self.partners.values().map(|it| it.line.bytes() as u64).sum(),
            given_up: self.given_up,
        }
    }

    fn tell_count(&mut self, topic: BusTopic<'_>) {
        if !self.partners.is_empty() {
            let word = self.table.count_word(topic);
            self.partners.values_mut().for_each(|partner| partner.send(word.clone()));
        }
    }

    /// Hands a message to the subscribers of this node, and counts those of all members.
    fn deliver(&self, message: &BusMessage, here: &mut impl Receivers) -> u64 {
        let is_member =
            |node| self.partners.get(&node).is_some_and(|it| it.missing_since.is_none());
        let mut receivers = 0;
        for (pattern, listeners) in self.table.fitting(message.space(), message.name()) {
            listeners.here.iter().for_each(|key| here.deliver(*key, message, pattern));
            receivers += listeners.count(is_member);
        }
        receivers
    }

    /// Each node gets as many turns as it has subscribers, and passes them round among these.
    fn hand_to_one(&mut self, message: &BusMessage, hops: u8, here: &mut impl Receivers) -> bool {
        let topic = BusTopic::name(message.space(), message.name());
        let Some(listeners) = self.table.get_mut(topic) else { return false };
        let all = listeners.count(|node| counts(&self.partners, node));
        let Some(mut turn) = listeners.turns.checked_rem(all) else { return false };
        listeners.turns = turn + 1;
        for remote in &listeners.elsewhere {
            let answers = |partner: &&mut BusPartner| partner.answers();
            let Some(partner) = self.partners.get_mut(&remote.node).filter(answers) else {
                continue;
            };
            if turn < u64::from(remote.subscribers) {
                partner.send(BusWord::One { message: message.clone(), hops });
                return true;
            }
            turn -= u64::from(remote.subscribers);
        }
        listeners.next_here().map(|key| here.deliver(key, message, None)).is_some()
    }

    fn note_answers(&mut self) {
        if self.searches_until.is_none() {
            let waited_for = |it: &&BusPartner| it.answers() && !without(Rule::BusWaitsForAnswers);
            let least = self.partners.values().filter(waited_for).map(|it| it.answered).min();
            self.settled = self.settled.max(least.unwrap_or(self.round));
        }
    }
}

/// Whether the subscribers of a node count.
fn counts(partners: &BTreeMap<Incarnation, BusPartner>, node: Incarnation) -> bool {
    partners.get(&node).is_some_and(|it| it.answers() || without(Rule::BusCountsTheLiving))
}
