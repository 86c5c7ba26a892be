//! Observes which promises apply to the values of each slot in a run with splits: which parts serve, and whether a node
//! with all acknowledged values is among them. In doubt it takes a node for no holder, so it never demands too much.
use std::collections::{BTreeMap, BTreeSet};

use orbweb::ownership::serving::Serving;
use orbweb::protocol::ids::{Incarnation, Slot};

use super::nodes::Node;
use super::{Due, World};
use crate::checkers::linearizable::ValueHistory;
use crate::membership::State;

/// How often the observer looks for copies that were made.
const OBSERVE_MS: u64 = 100;
/// So long after a split, a part that is too small has stopped serving.
const STOPPED_MS: u64 = 3_000;

/// The observations of one slot. Nodes are named by their numbers.
#[derive(Clone, Default, Debug)]
pub(crate) struct SlotRecord {
    /// Nodes that have all acknowledged values, in memory or on disk.
    holders: BTreeSet<usize>,
    /// Nodes that may have some values.
    copies: BTreeSet<usize>,
    /// The times when the last holder lost its data.
    losses: Vec<u64>,
    /// From this time on, values needn't be linearizable: two parts have served, or one without a holder, or
    /// only outdated copies are left.
    weak_since: Option<u64>,
}

impl SlotRecord {
    /// Whether all holders lost their data at some time.
    pub(crate) fn was_lost(&self) -> bool {
        !self.losses.is_empty()
    }

    /// Whether values must behave as one copy that has lost nothing.
    pub(crate) fn is_strict(&self) -> bool {
        self.weak_since.is_none() && !self.was_lost()
    }

    /// Checks that a history is linearizable for as long as that is promised.
    pub(crate) fn check(&self, history: &ValueHistory) -> anyhow::Result<()> {
        let mut history = history.before(self.weak_since.unwrap_or(u64::MAX));
        self.losses.iter().for_each(|at| history.lose_all(*at));
        history.check()
    }
}

/// See the module.
#[derive(Default)]
pub(super) struct Observer {
    pub(super) slots: BTreeMap<Slot, SlotRecord>,
    /// When the parts of the network last changed.
    split_at: u64,
    /// The first part that answered after all nodes had time to notice that.
    serving: Option<usize>,
    /// Nodes that are cut off alone, and saw at least two others until then.
    outnumbered: BTreeSet<Incarnation>,
    /// I15: the first answer of a part that is too small to serve.
    pub(super) small_part_served: Option<String>,
}

impl World {
    /// Notes the copies that owners have made.
    pub(super) fn observe_copies(&mut self) {
        self.plan(Due::Observe, OBSERVE_MS.max(self.tick_ms));
        for slot in (0..self.swarm.slots).map(Slot) {
            let mut record = self.observer.slots.remove(&slot).unwrap_or_default();
            record.copies.extend(self.copies_of(slot));
            let owners = self.nodes.values().filter(|node| node.core.ownership().owns(slot));
            let owners: Vec<&Node> = owners.filter(|owner| self.is_latest(owner, slot)).collect();
            let serving = owners.iter().filter(|owner| self.serves(owner)).count();
            let lacks = owners.iter().any(|owner| self.serves_without_holder(owner, &record));
            if lacks || serving > 1 && !self.swarm.majority {
                record.weak_since.get_or_insert(self.now);
            }
            for owner in owners {
                let inherits = record.holders.is_empty() || self.sees_one(owner, &record.holders);
                let Some(holders) = self.holders_for(owner, slot).filter(|_| inherits) else {
                    continue;
                };
                let part = self.parts.of(owner.number);
                // Only with the default can another part have a history of its own.
                record.holders.retain(|it| !self.swarm.majority && self.parts.of(*it) != part);
                record.holders.extend(holders);
            }
            self.observer.slots.insert(slot, record);
        }
    }

    fn copies_of(&self, slot: Slot) -> impl Iterator<Item = usize> {
        let nodes = self.nodes.values();
        nodes.filter(move |node| node.core.ownership().holding(slot).is_some()).map(|it| it.number)
    }

    /// Whether an owner runs, and no node of its part has promised the slot to a later one.
    fn is_latest(&self, owner: &Node, slot: Slot) -> bool {
        let promised = |node: &Node| node.core.ownership().promised(slot);
        let mut part = self.part_of(owner);
        owner.paused.is_none() && part.all(|node| promised(node) <= promised(owner))
    }

    fn part_of(&self, node: &Node) -> impl Iterator<Item = &Node> {
        let part = self.parts.of(node.number);
        self.nodes.values().filter(move |other| self.parts.of(other.number) == part)
    }

    fn serves(&self, node: &Node) -> bool {
        match node.told {
            // A part that can't commit doesn't serve, though it answers reads until its lease ends.
            Some(Serving::Full) => self.part_of(node).count() >= self.swarm.copies.into(),
            told => told.is_some_and(Serving::allowed),
        }
    }

    fn serves_without_holder(&self, node: &Node, record: &SlotRecord) -> bool {
        self.serves(node) && self.may_lack_values(node, record)
    }

    /// Whether a node sees no holder, and may go on all the same. Only the default allows that.
    fn may_lack_values(&self, node: &Node, record: &SlotRecord) -> bool {
        let begins_anew = record.holders.is_empty() && !self.parts.is_split();
        !self.swarm.majority && !begins_anew && !self.sees_one(node, &record.holders)
    }

    /// The owner and its followers, if they have all that it has.
    fn holders_for(&self, owner: &Node, slot: Slot) -> Option<Vec<usize>> {
        let (me, ownership) = (owner.id.incarnation, owner.core.ownership());
        let outlook = ownership.outlook();
        let is_home = outlook.placement.home(slot) == Some(me) && outlook.serving.allowed();
        if !is_home || ownership.copy_report().unrepaired > 0 {
            return None;
        }
        let holders = outlook.placement.preference(slot).take(outlook.copies.into());
        holders.map(|node| self.hears(me, node).then(|| self.nodes[&node].number)).collect()
    }

    /// Whether a node hears one of these nodes, and knows that.
    fn sees_one(&self, by: &Node, numbers: &BTreeSet<usize>) -> bool {
        let mut heard = by.seen.keys().filter(|node| self.hears(by.id.incarnation, **node));
        heard.any(|node| numbers.contains(&self.nodes[node].number))
    }

    /// Whether the values of a slot must behave as one copy that has lost nothing.
    pub(super) fn is_strict(&self, slot: Slot) -> bool {
        self.swarm.scenario.is_strict()
            && self.observer.slots.get(&slot).is_none_or(SlotRecord::is_strict)
    }

    /// Whether all holders of a slot were seen to lose their data.
    pub(super) fn was_lost(&self, slot: Slot) -> bool {
        self.observer.slots.get(&slot).is_some_and(SlotRecord::was_lost)
    }

    /// Notes that a node has won slots. Nodes that find each other before they find a holder are a part for a moment.
    pub(super) fn observe_win(&mut self, by: Incarnation) {
        let Some(node) = self.nodes.get(&by) else { return };
        let owned =
            self.observer.slots.iter().filter(|(slot, _)| node.core.ownership().owns(**slot));
        let lacking = owned.filter(|(_, record)| self.may_lack_values(node, record));
        for slot in lacking.map(|(slot, _)| *slot).collect::<Vec<_>>() {
            self.observer.slots.entry(slot).or_default().weak_since.get_or_insert(self.now);
        }
    }

    /// Notes that the parts of the network have changed.
    pub(super) fn observe_split(&mut self) {
        let is_outnumbered = |node: &&Node| {
            let is_alone = self.part_of(node).count() == 1;
            let seen =
                node.seen.values().filter(|it| matches!(it.state, State::Joining | State::Up));
            is_alone && node.paused.is_none() && seen.count() > 2
        };
        let outnumbered = self.nodes.values().filter(is_outnumbered);
        self.observer.outnumbered = outnumbered.map(|node| node.id.incarnation).collect();
        (self.observer.split_at, self.observer.serving) = (self.now, None);
    }

    /// Notes that a node has answered a request about values. `committed`: the request was no mere read.
    pub(super) fn observe_answer(&mut self, by: Incarnation, slot: Slot, committed: bool) {
        if self.swarm.splits {
            self.observe_serving(by);
        }
        let (Some(node), Some(record)) = (self.nodes.get(&by), self.observer.slots.get(&slot))
        else {
            return;
        };
        let part = self.parts.of(node.number);
        let has_holder = self.sees_one(node, &record.holders);
        // The owner may begin to serve a moment before the gateway does.
        let part_serves = self.part_of(node).any(|it| self.serves(it));
        let is_weak = part_serves && self.may_lack_values(node, record);
        let record = self.observer.slots.entry(slot).or_default();
        if is_weak {
            record.weak_since.get_or_insert(self.now);
        }
        if committed && has_holder {
            let heard = self.nodes.values().filter(|it| it.paused.is_none());
            let heard: Vec<usize> = heard.map(|it| it.number).collect();
            record.holders.retain(|it| self.parts.of(*it) == part && heard.contains(it));
        }
    }

    fn observe_serving(&mut self, by: Incarnation) {
        let Some(node) = self.nodes.get(&by) else { return };
        let (part, observer) = (self.parts.of(node.number), &mut self.observer);
        if self.now < observer.split_at + STOPPED_MS {
            return;
        }
        let is_second = *observer.serving.get_or_insert(part) != part && self.swarm.majority;
        let is_lone = observer.outnumbered.contains(&by) && node.told == Some(Serving::Degraded);
        if is_second || is_lone {
            let how = if is_lone { "alone, with less than half" } else { "in a second part" };
            let served = || format!("I15: at {} ms, {} serves {how}", self.now, node.id);
            observer.small_part_served.get_or_insert_with(served);
        }
    }

    /// Notes that a node has lost its memory, and has no disk or has lost it, too.
    pub(super) fn observe_wipe(&mut self, number: usize) {
        for slot in (0..self.swarm.slots).map(Slot) {
            let copies: Vec<usize> = self.copies_of(slot).collect();
            let Some(record) = self.observer.slots.get_mut(&slot) else { continue };
            record.holders.remove(&number);
            record.copies.extend(copies);
            record.copies.remove(&number);
            if record.holders.is_empty() {
                record.losses.push(self.now);
                if !record.copies.is_empty() {
                    record.weak_since.get_or_insert(self.now);
                }
            }
        }
    }
}
