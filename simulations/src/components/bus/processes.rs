//! A simulated node with its bus router, and the workload of its processes: they subscribe, publish and count
//! subscribers, as the frontends allow.
use std::collections::BTreeSet;

use orbweb_client::bus::router::{BusMembers, Router, SubscriberKey};
use orbweb_client::bus::{BusMessage, BusSpace, BusTopic};
use orbweb_protocol::ids::Incarnation;
use orbweb_runtime::memory::MemoryBudget;
use rand::Rng;
use rand::seq::IteratorRandom;
use tokio::time::Instant;

use super::BusWorld;
use super::EXIT_DETECTION_MS;
use super::network::CATCH_UP_MS;
use crate::checkers::bus_messages::{self, CountResult};

/// Only recently started nodes get subscribers of this topic, and these stay through all faults. So if a node forgets
/// such a subscription, no later change repairs it.
const STABLE_TOPIC: &[u8] = b"quiet";
const STARTUP_MS: u64 = 5_000;
const NAMES: [&[u8]; 4] = [b"a1", b"a2", b"b", STABLE_TOPIC];
const SPACES: [BusSpace; 2] = [BusSpace::Redis, BusSpace::Workerman];
/// With this limit, one megabyte of queued messages puts a node under memory pressure.
const MEMORY_BYTES: u64 = 8 << 20;
/// The size and number of the messages of a flood.
const FLOOD_BYTES: usize = 300 << 10;
const FLOOD_MESSAGES: u32 = 6;
/// Minimum node age for a flood. Under memory pressure, a node buffers no messages for nodes that it has not discovered
/// yet.
const FLOOD_AGE_MS: u64 = 2_000;

/// A process that waits for a round to complete.
#[derive(Clone, Copy, Debug)]
struct RoundWait {
    round: u64,
    since: u64,
    topic: BusTopic<'static>,
    /// The subscriber that waits for its confirmation; `None` if the process counts the topic's subscribers.
    subscriber: Option<SubscriberKey>,
}

/// A simulated node: the production router and the state of its processes.
pub(super) struct BusNode {
    pub(super) router: Router,
    memory: MemoryBudget,
    started_at: u64,
    peers: BTreeSet<Incarnation>,
    /// Nodes that its seeds have announced and that it has not discovered yet.
    expected: BTreeSet<Incarnation>,
    /// The nodes whose exit its membership has reported.
    exited: BTreeSet<Incarnation>,
    waits: Vec<RoundWait>,
    /// When a publisher started to wait for capacity.
    blocked_since: Option<u64>,
    /// The number of large messages that remain to be published.
    flood_remaining: u32,
}

impl BusNode {
    pub(super) fn new(expected: BTreeSet<Incarnation>, started_at: u64, now: Instant) -> Self {
        let memory = MemoryBudget::new(MEMORY_BYTES);
        let mut router = Router::new(memory.clone(), now);
        router.set_members(
            &BusMembers { is_complete: expected.is_empty(), ..BusMembers::default() },
            now,
        );
        let (peers, waits) = (BTreeSet::new(), Vec::new());
        Self {
            router,
            memory,
            started_at,
            peers,
            expected,
            exited: BTreeSet::new(),
            waits,
            blocked_since: None,
            flood_remaining: 0,
        }
    }

    pub(super) fn set_peer_alive(
        &mut self,
        other: Incarnation,
        is_alive: bool,
        has_exited: bool,
        now: Instant,
    ) {
        match is_alive {
            true => self.peers.insert(other),
            false => self.peers.remove(&other),
        };
        self.expected.remove(&other);
        self.exited.extend(has_exited.then_some(other));
        let exited = self.exited.clone();
        let members = BusMembers {
            peers: self.peers.clone(),
            exited,
            is_complete: self.expected.is_empty(),
            resumable_as: None,
        };
        self.router.set_members(&members, now);
    }
}

impl BusWorld {
    /// Runs a random operation for the processes of a node, at random intervals.
    pub(super) fn run_workload(&mut self, id: Incarnation) -> anyhow::Result<()> {
        let space = SPACES[usize::from(self.rng.random_bool(0.2))];
        let topic = BusTopic::name(space, NAMES[self.rng.random_range(0..NAMES.len())]);
        if self.nodes[&id].blocked_since.is_some() || self.nodes[&id].flood_remaining > 0 {
            self.publish(id, topic)?;
        }
        if !self.occurs_every(self.config.operation_interval_ms) {
            return Ok(());
        }
        match self.rng.random_range(0..100) {
            0..19
                if topic.name == STABLE_TOPIC
                    && self.now < self.nodes[&id].started_at + STARTUP_MS =>
            {
                self.subscribe(id, topic)?;
            }
            0..8 if topic.name != STABLE_TOPIC => self.subscribe(id, topic)?,
            8..11 => self.subscribe(id, BusTopic::pattern(space, b"a"))?,
            11..19 => self.unsubscribe(id),
            19..25 => self.start_wait(id, topic, None),
            25..27
                if self.config.has_floods
                    && self.now > self.nodes[&id].started_at + FLOOD_AGE_MS =>
            {
                self.node(id).flood_remaining = FLOOD_MESSAGES;
            }
            _ => self.publish(id, topic)?,
        }
        Ok(())
    }

    /// Responds to the processes whose round has completed.
    pub(super) fn complete_waits(&mut self, id: Incarnation) -> anyhow::Result<()> {
        let (now, node) = (self.now, self.node(id));
        let settled = node.router.synced_round();
        let completed: Vec<RoundWait> =
            node.waits.extract_if(.., |it| it.round <= settled).collect();
        let blocked_since = node.blocked_since.filter(|_| !node.router.has_capacity());
        let oldest = node.waits.iter().map(|wait| wait.since).chain(blocked_since).min();
        bus_messages::check_wait(id, now - oldest.unwrap_or(now))?;
        for RoundWait { since, topic, subscriber, .. } in completed {
            let is_reached = |other: &Incarnation| {
                *other == id
                    || (self.nodes[&id].peers.contains(other)
                        && self.network.is_healthy(id, *other, since))
            };
            let reached: BTreeSet<Incarnation> =
                self.node_ids().into_iter().filter(is_reached).collect();
            if let Some(key) = subscriber {
                self.log(format_args!("subscriber {} is confirmed", key.0));
                self.checker.confirm(key, reached);
            } else {
                let subscribers = self.nodes[&id].router.subscriber_count(topic);
                let is_healthy = |other| self.network.is_healthy(id, other, since);
                // A crashed node's subscribers count until its exit is detected.
                let is_known = |other| {
                    self.nodes.contains_key(&other) || self.nodes[&id].exited.contains(&other)
                };
                let is_exact = self.checker.nodes_since(since).all(is_healthy)
                    && self
                        .checker
                        .nodes_since(since.saturating_sub(EXIT_DETECTION_MS))
                        .all(is_known);
                self.outcome.mark("subscribers counted exactly", u64::from(is_exact));
                self.checker.check_count(&CountResult {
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
        let (key, now) = (SubscriberKey(self.next_id() as usize), self.instant());
        self.log(format_args!("subscriber {} at {id:?} subscribes: {topic:?}", key.0));
        self.node(id).router.subscribe(key, topic, now)?;
        self.checker.subscribe(key, id, topic, self.now);
        self.start_wait(id, topic, Some(key));
        Ok(())
    }

    fn unsubscribe(&mut self, id: Incarnation) {
        let removable =
            self.checker.subscribers_at(id).filter(|(_, topic)| topic.name != STABLE_TOPIC);
        let Some((key, topic)) = removable.choose(&mut self.rng) else { return };
        self.log(format_args!("subscriber {} unsubscribes", key.0));
        self.node(id).router.unsubscribe(key, topic);
        let was_cut_off = self.checker.unsubscribe(key, self.now);
        self.outcome.mark("subscriber notified of a gap", u64::from(was_cut_off));
    }

    fn start_wait(
        &mut self,
        id: Incarnation,
        topic: BusTopic<'static>,
        subscriber: Option<SubscriberKey>,
    ) {
        let (since, node) = (self.now, self.node(id));
        node.waits.push(RoundWait { round: node.router.start_sync(), since, topic, subscriber });
    }

    fn publish(&mut self, id: Incarnation, topic: BusTopic<'static>) -> anyhow::Result<()> {
        let (now, instant, number) = (self.now, self.instant(), self.next_id());
        let is_unicast = self.rng.random_bool(0.1);
        let node = self.node(id);
        if !node.router.has_capacity() {
            node.router.activate();
            node.blocked_since.get_or_insert(now);
            return Ok(());
        }
        node.blocked_since = None;
        let length = if node.flood_remaining > 0 { FLOOD_BYTES } else { 0 };
        node.flood_remaining = node.flood_remaining.saturating_sub(1);
        let payload = bus_messages::payload(id, number, is_unicast, length);
        let message = BusMessage::new(topic.space, topic.name, &payload, &node.memory)?;
        self.log(format_args!("{id:?} publishes {number}, to one subscriber: {is_unicast}"));
        let caught_up = self.caught_up_with(id);
        let router = &mut self.nodes.get_mut(&id).expect("the node is alive").router;
        if is_unicast {
            router.publish_to_one(&message, &mut self.checker);
            return self.checker.take_violation();
        }
        let min = self.checker.publish(&message, now.saturating_sub(CATCH_UP_MS), &caught_up);
        let receivers = router.publish(&message, instant, &mut self.checker);
        self.checker.take_violation()?;
        bus_messages::check_receivers(number, receivers, min)
    }

    /// The nodes that have known this one long enough, with no fault between them.
    fn caught_up_with(&self, id: Incarnation) -> BTreeSet<Incarnation> {
        let is_old = |node: &Incarnation| self.nodes[node].started_at + CATCH_UP_MS <= self.now;
        let is_caught_up =
            |other: &&Incarnation| is_old(other) && self.network.is_healthy(id, **other, self.now);
        self.nodes.keys().filter(is_caught_up).filter(|_| is_old(&id)).copied().collect()
    }

    pub(super) fn node(&mut self, id: Incarnation) -> &mut BusNode {
        self.nodes.get_mut(&id).expect("the node is alive")
    }
}
