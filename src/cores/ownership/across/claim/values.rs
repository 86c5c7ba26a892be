//! Decides for each slot of a claim whether the winner has its latest values. That is so once a replica of the latest
//! registered set has promised the slot, and the winner has its copy: that replica holds every commit, and allows no
//! further one. Until then the owner refuses requests about the slot's values, and the claim stays open.
//!
//! With `partition = "majority"`, it stays so until a replica is back, all replicas have restarted, or an operator gives
//! the slot up. Otherwise the owner goes on after some seconds with what it has.
use std::collections::{BTreeMap, BTreeSet};

use smallvec::SmallVec;

use super::Claim;
use crate::mutant::{Rule, without};
use crate::ownership::cluster::departures::INCOMPLETE_MS;
use crate::ownership::cluster::outlook::Outlook;
use crate::ownership::owner::Ownership;
use crate::ownership::slot::host::SlotHost;
use crate::ownership::slot::registry::{Registry, are_still_missing};
use crate::ownership::slot::state::SlotState;
use crate::ownership::slot::values::{OwnedValues, ValueSource};
use crate::protocol::ids::{Incarnation, NodeId, Slot};
use crate::protocol::peer::{KnownReplicaSet, ReplicaSet};
use crate::protocol::time::Millis;

/// Missing replicas that a slot remembers: those of its last few failures.
const MISSING_MAX: usize = 16;

/// The slots whose latest values are with missing nodes, for status and metrics.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MissingValues {
    /// Owned slots for which requests about values are refused.
    pub waiting: u32,
    /// Slots that have gone on without their latest values. They count until a missing replica is back, or an operator
    /// gives them up.
    pub abandoned: u32,
    /// The missing replicas of both kinds of slots, in order. If a slot's replicas aren't known, the absent nodes.
    pub nodes: Vec<String>,
}

/// The evidence in a claim's answers about the values of its slots.
#[derive(Debug, Default)]
pub(super) struct ValueEvidence {
    /// The slots for which it is still open whether the claimant has their latest values.
    pub(super) open: BTreeSet<Slot>,
    /// The nodes that have promised, and whose copies are here.
    answered: BTreeSet<Incarnation>,
    /// For each slot, the nodes that have a replica set from its owner. Others may have lost one in a restart.
    informed: BTreeMap<Slot, SmallVec<[Incarnation; 4]>>,
    /// Until when former owners may have leases.
    leased: BTreeMap<Incarnation, Millis>,
}

impl ValueEvidence {
    /// Takes the replica sets in an answer.
    pub(super) fn note(
        &mut self,
        from: Incarnation,
        sets: &[KnownReplicaSet],
        registry: &mut Registry,
        now: Millis,
    ) {
        for KnownReplicaSet { set, slots, is_first_hand, leased_ms } in sets {
            let leased = self.leased.entry(set.epoch.owner).or_default();
            *leased = (now + u64::from(*leased_ms)).max(*leased);
            for slot in slots.iter().flat_map(|range| range.iter()) {
                registry.learn(slot, set, false);
                let informed = self.informed.entry(slot).or_default();
                if *is_first_hand && !informed.contains(&from) {
                    informed.push(from);
                }
            }
        }
    }

    /// Whether a replica has answered, or a later start of its node.
    fn has_heard(&self, replica: &NodeId, outlook: &Outlook) -> bool {
        let is_namesake = |node: &Incarnation| outlook.names.get(node) == Some(&replica.name);
        self.answered.contains(&replica.incarnation) || self.answered.iter().any(is_namesake)
    }

    /// Whether no node can have later values of a slot than the claimant.
    fn is_complete(&self, slot: Slot, set: Option<&ReplicaSet>, outlook: &Outlook) -> bool {
        let has_answered = |node: Incarnation| self.answered.contains(&node);
        let Some(set) = set else {
            // The slot is new, or all nodes that have answered have forgotten its set.
            return outlook.memberships.is_none()
                || outlook.is_everybody(has_answered)
                || without(Rule::UnknownSetWaits);
        };
        let all_heard = || set.replicas.iter().all(|replica| self.has_heard(replica, outlook));
        // A node that has restarted may have lost its last changes, even with a disk.
        let has_replica = set.replicas.iter().any(|it| has_answered(it.incarnation)) || all_heard();
        let is_informed = |node: Incarnation| {
            self.informed.get(&slot).is_some_and(|informed| informed.contains(&node))
                || without(Rule::MajorityKnowsSet)
        };
        let is_latest = || {
            outlook.memberships.is_none()
                || outlook.is_majority(|node| has_answered(node) && is_informed(node))
                || all_heard() && outlook.is_everybody(has_answered)
        };
        has_replica && is_latest()
    }

    /// Until when the owner that chose a set may still show values as current.
    fn leased_until(&self, set: &ReplicaSet, outlook: &Outlook) -> Millis {
        let owner = set.epoch.owner;
        let has_ended = self.answered.contains(&owner) || outlook.dead.contains(&owner);
        let leased = self.leased.get(&owner).filter(|_| !has_ended && !without(Rule::WaitOutLease));
        leased.copied().unwrap_or_default()
    }

    /// The nodes that may have values which a slot lacks when it goes on.
    fn left_behind(
        &self,
        set: Option<&ReplicaSet>,
        is_complete: bool,
        outlook: &Outlook,
    ) -> Vec<NodeId> {
        let Some(set) = set else {
            // All nodes have restarted, so any of the absent ones may be the replicas.
            let names = outlook.absent.iter().filter(|_| outlook.may_miss_all_holders());
            let names = names.filter_map(|name| name.parse().ok()).take(MISSING_MAX);
            return names.map(|name| NodeId { name, incarnation: Incarnation(0) }).collect();
        };
        let newly = self.missing(set, outlook).filter(|_| !is_complete);
        newly.chain(&set.missing).take(MISSING_MAX).cloned().collect()
    }

    fn missing<'a>(
        &'a self,
        set: &'a ReplicaSet,
        outlook: &'a Outlook,
    ) -> impl Iterator<Item = &'a NodeId> {
        set.replicas.iter().filter(|replica| !self.has_heard(replica, outlook))
    }
}

impl Ownership {
    /// Lets the slots of a won claim serve their values, as far as its answers allow it. `gives_up`: all of them go on.
    pub(super) fn decide_values(&mut self, number: u64, gives_up: bool, now: Millis) {
        let Some(Claim { values, asked, won: Some(won), .. }) = self.claims.open.get_mut(&number)
        else {
            return;
        };
        values.answered.extend(asked.iter().filter(|(_, it)| it.done()).map(|(node, _)| *node));
        let SlotHost { outlook, registry, agenda, abandoned, .. } = &mut self.node;
        let has_majority_rule = outlook.memberships.is_some();
        let is_overdue = !has_majority_rule && now.since(*won) >= INCOMPLETE_MS;
        let goes_on = gives_up || without(Rule::NoValuesWhileLacking) || outlook.has_older_nodes;
        for slot in std::mem::take(&mut values.open) {
            // The slot may be lost, or won again by a later claim.
            let Some(mut owned) = self.slots.owned(slot).filter(|it| it.notes.won == *won) else {
                continue;
            };
            let set = registry.get(slot).map(|known| &*known.set);
            let is_complete = values.is_complete(slot, set, outlook);
            // Without a majority, nodes that vanished a moment ago may have gone on with another set.
            let is_early = !has_majority_rule && set.is_some() && owned.notes.may_lack_data(now);
            if (is_early || !is_complete && !is_overdue) && !goes_on {
                values.open.insert(slot);
                continue;
            }
            abandoned.remove(&slot);
            let mut missing = values.left_behind(set, is_complete, outlook);
            if !goes_on && are_still_missing(&mut missing, outlook) {
                abandoned.insert(slot, missing);
            }
            owned.notes.values.source = match set {
                Some(set) => {
                    ValueSource::Replica { leased_until: values.leased_until(set, outlook) }
                }
                None => ValueSource::Unregistered,
            };
            if has_majority_rule || registry.is_active() || OwnedValues(&mut owned).has_any() {
                agenda.unreviewed.insert(slot);
            }
        }
    }

    /// Lets all slots go on that wait for missing replicas, and stops reporting those that have gone on.
    pub fn give_up_values(&mut self, now: Millis) {
        for number in self.claims.open.keys().copied().collect::<Vec<_>>() {
            self.decide_values(number, true, now);
        }
        let SlotHost { abandoned, agenda, .. } = &mut self.node;
        agenda.unreviewed.extend(std::mem::take(abandoned).into_keys());
    }

    /// The slots whose latest values are with missing nodes.
    pub fn missing_values(&self) -> MissingValues {
        let SlotHost { outlook, registry, abandoned, .. } = &self.node;
        let is_reported = |slot: &Slot| registry.is_active() && self.slots.owns(*slot);
        let abandoned = abandoned.iter().filter(|(slot, _)| is_reported(slot));
        let replicas = abandoned.clone().flat_map(|(_, replicas)| replicas);
        let mut nodes: BTreeSet<&str> = replicas.map(|it| it.name.as_str()).collect();
        let (mut waiting, mut lacks_sets) = (0, false);
        for Claim { values, won, .. } in self.claims.open.values() {
            let waits = |slot: &&Slot| {
                self.slots
                    .get(**slot)
                    .and_then(SlotState::owner)
                    .is_some_and(|it| Some(it.won) == *won)
            };
            for slot in values.open.iter().filter(waits) {
                let set = registry.get(*slot).map(|known| &*known.set);
                // Without a set, the default waits for no node.
                waiting += u32::from(set.is_some() || outlook.memberships.is_some());
                let mut missing =
                    set.into_iter().flat_map(|it| values.missing(it, outlook)).peekable();
                lacks_sets |= missing.peek().is_none();
                nodes.extend(missing.map(|it| it.name.as_str()));
            }
        }
        if lacks_sets {
            nodes.extend(outlook.absent.iter().map(String::as_str));
        }
        let nodes = nodes.into_iter().map(str::to_owned).collect();
        MissingValues { waiting, abandoned: abandoned.count() as u32, nodes }
    }
}
