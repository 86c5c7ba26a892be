//! A node with its switchboard, and what its processes do: they subscribe, publish and count as the doors let them.
use std::collections::BTreeSet;

use orbweb::bus::switchboard::{BusMembers, SubscriberKey, Switchboard};
use orbweb::bus::{BusMessage, BusSpace, BusTopic};
use orbweb::memory::Memory;
use orbweb::protocol::ids::Incarnation;
use rand::Rng;
use rand::seq::IteratorRandom;
use tokio::time::Instant;

use super::BusWorld;
use super::weather::CATCH_UP_MS;
use crate::checkers::messages::{self, CountSeen};

/// Only young nodes get subscribers of this name, and they stay through all faults. So no later change repairs what a node
/// has forgotten of them.
const QUIET: &[u8] = b"quiet";
const YOUNG_MS: u64 = 5_000;
const NAMES: [&[u8]; 4] = [b"a1", b"a2", b"b", QUIET];
const SPACES: [BusSpace; 2] = [BusSpace::Redis, BusSpace::Workerman];
/// A node is short of memory with a megabyte of messages.
const MEMORY_BYTES: u64 = 8 << 20;
/// The length and number of the messages of a flood.
const FLOOD_BYTES: usize = 300 << 10;
const FLOOD_MESSAGES: u32 = 6;
/// Only a node of this age floods: one that is short of memory keeps no messages for nodes that it doesn't know yet.
const FLOOD_AGE_MS: u64 = 2_000;

/// A process that waits for a round.
#[derive(Clone, Copy, Debug)]
struct RoundWait {
    round: u64,
    since: u64,
    topic: BusTopic<'static>,
    /// The subscriber that waits for its answer; `None` if the process counts the topic's subscribers.
    subscriber: Option<SubscriberKey>,
}

/// See the module.
pub(super) struct BusNode {
    pub(super) board: Switchboard,
    memory: Memory,
    started: u64,
    seen: BTreeSet<Incarnation>,
    /// The nodes that it has heard of through its seeds, and doesn't know yet.
    expected: BTreeSet<Incarnation>,
    waits: Vec<RoundWait>,
    /// Since when a publisher waits for room.
    held_since: Option<u64>,
    /// The long messages that it still wants to publish.
    flood: u32,
}

impl BusNode {
    pub(super) fn new(expected: BTreeSet<Incarnation>, started: u64, now: Instant) -> Self {
        let memory = Memory::new(MEMORY_BYTES);
        let mut board = Switchboard::new(memory.clone(), now);
        SPACES.into_iter().for_each(|space| board.set_matcher(space, messages::fits));
        board.set_members(
            &BusMembers { others: BTreeSet::new(), are_all: expected.is_empty() },
            now,
        );
        let (seen, waits) = (BTreeSet::new(), Vec::new());
        Self { board, memory, started, seen, expected, waits, held_since: None, flood: 0 }
    }

    pub(super) fn see(&mut self, other: Incarnation, lives: bool, now: Instant) {
        match lives {
            true => self.seen.insert(other),
            false => self.seen.remove(&other),
        };
        self.expected.remove(&other);
        let members = BusMembers { others: self.seen.clone(), are_all: self.expected.is_empty() };
        self.board.set_members(&members, now);
    }
}

impl BusWorld {
    /// Lets the processes of a node do something, now and then.
    pub(super) fn act(&mut self, id: Incarnation) -> anyhow::Result<()> {
        let space = SPACES[usize::from(self.random.random_bool(0.2))];
        let topic = BusTopic::name(space, NAMES[self.random.random_range(0..NAMES.len())]);
        if self.nodes[&id].held_since.is_some() || self.nodes[&id].flood > 0 {
            self.publish(id, topic)?;
        }
        if !self.happens_every(self.plan.act_every_ms) {
            return Ok(());
        }
        match self.random.random_range(0..100) {
            0..19 if topic.name == QUIET && self.now < self.nodes[&id].started + YOUNG_MS => {
                self.subscribe(id, topic)?;
            }
            0..8 if topic.name != QUIET => self.subscribe(id, topic)?,
            8..11 => self.subscribe(id, BusTopic::pattern(space, b"a"))?,
            11..19 => self.unsubscribe(id),
            19..25 => self.wait(id, topic, None),
            25..27 if self.plan.has_floods && self.now > self.nodes[&id].started + FLOOD_AGE_MS => {
                self.node(id).flood = FLOOD_MESSAGES;
            }
            _ => self.publish(id, topic)?,
        }
        Ok(())
    }

    /// Answers the processes whose round has ended.
    pub(super) fn end_waits(&mut self, id: Incarnation) -> anyhow::Result<()> {
        let (now, node) = (self.now, self.node(id));
        let settled = node.board.settled();
        let ended: Vec<RoundWait> = node.waits.extract_if(.., |it| it.round <= settled).collect();
        let held_since = node.held_since.filter(|_| !node.board.has_room());
        let oldest = node.waits.iter().map(|wait| wait.since).chain(held_since).min();
        messages::check_wait(id, now - oldest.unwrap_or(now))?;
        for RoundWait { since, topic, subscriber, .. } in ended {
            let is_reached = |other: &Incarnation| {
                *other == id
                    || (self.nodes[&id].seen.contains(other)
                        && self.weather.is_calm(id, *other, since))
            };
            let reached: BTreeSet<Incarnation> =
                self.ids().into_iter().filter(is_reached).collect();
            if let Some(key) = subscriber {
                self.tell(format_args!("subscriber {} is answered", key.0));
                self.ledger.answer(key, reached);
            } else {
                let subscribers = self.nodes[&id].board.subscribers(topic);
                let is_calm = |other| self.weather.is_calm(id, other, since);
                let is_exact = self.ledger.nodes_since(since).all(is_calm);
                self.outcome.mark("subscribers counted exactly", u64::from(is_exact));
                self.ledger.check_count(&CountSeen {
                    topic,
                    since,
                    subscribers,
                    reached,
                    is_exact,
                })?;
            }
        }
        Ok(())
    }

    fn subscribe(&mut self, id: Incarnation, topic: BusTopic<'static>) -> anyhow::Result<()> {
        let (key, now) = (SubscriberKey(self.next_number() as usize), self.instant());
        self.tell(format_args!("subscriber {} at {id:?} begins: {topic:?}", key.0));
        self.node(id).board.subscribe(key, topic, now)?;
        self.ledger.subscribe(key, id, topic, self.now);
        self.wait(id, topic, Some(key));
        Ok(())
    }

    fn unsubscribe(&mut self, id: Incarnation) {
        let passing = self.ledger.subscribers_at(id).filter(|(_, topic)| topic.name != QUIET);
        let Some((key, topic)) = passing.choose(&mut self.random) else { return };
        self.tell(format_args!("subscriber {} ends", key.0));
        self.node(id).board.unsubscribe(key, topic);
        let was_cut_off = self.ledger.unsubscribe(key, self.now);
        self.outcome.mark("subscriber told of a gap", u64::from(was_cut_off));
    }

    fn wait(
        &mut self,
        id: Incarnation,
        topic: BusTopic<'static>,
        subscriber: Option<SubscriberKey>,
    ) {
        let (since, node) = (self.now, self.node(id));
        node.waits.push(RoundWait { round: node.board.ask(), since, topic, subscriber });
    }

    fn publish(&mut self, id: Incarnation, topic: BusTopic<'static>) -> anyhow::Result<()> {
        let (now, instant, number) = (self.now, self.instant(), self.next_number());
        let is_for_one = self.random.random_bool(0.1);
        let node = self.node(id);
        if !node.board.has_room() {
            node.board.begin();
            node.held_since.get_or_insert(now);
            return Ok(());
        }
        node.held_since = None;
        let length = if node.flood > 0 { FLOOD_BYTES } else { 0 };
        node.flood = node.flood.saturating_sub(1);
        let payload = messages::payload(id, number, is_for_one, length);
        let message = BusMessage::new(topic.space, topic.name, &payload, &node.memory)?;
        self.tell(format_args!("{id:?} publishes {number}, for one: {is_for_one}"));
        let caught_up = self.caught_up_with(id);
        let board = &mut self.nodes.get_mut(&id).expect("a node that lives").board;
        if is_for_one {
            board.publish_to_one(&message, &mut self.ledger);
            return self.ledger.verdict();
        }
        let least = self.ledger.publish(&message, now.saturating_sub(CATCH_UP_MS), &caught_up);
        let receivers = board.publish(&message, instant, &mut self.ledger);
        self.ledger.verdict()?;
        messages::check_receivers(number, receivers, least)
    }

    /// The nodes that have known this one for long, without a fault between them.
    fn caught_up_with(&self, id: Incarnation) -> BTreeSet<Incarnation> {
        let is_old = |node: &Incarnation| self.nodes[node].started + CATCH_UP_MS <= self.now;
        let has =
            |other: &&Incarnation| is_old(other) && self.weather.is_calm(id, **other, self.now);
        self.nodes.keys().filter(has).filter(|_| is_old(&id)).copied().collect()
    }

    pub(super) fn node(&mut self, id: Incarnation) -> &mut BusNode {
        self.nodes.get_mut(&id).expect("a node that lives")
    }
}
