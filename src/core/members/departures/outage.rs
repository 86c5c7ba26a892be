//! An *outage*: all replicas of some slots have failed at once. Until one of them returns, such a slot may lack streams and
//! records that only they have. Those are unknown, not empty.
use std::collections::BTreeMap;
use std::sync::Arc;

use super::{DEPARTURE_TTL_MS, REJOIN_WINDOW_MS};
use crate::state::ClusterState;
use crate::view::View;
use orbweb_primitives::ids::{Incarnation, NodeId, NodeName, Slot};
use orbweb_primitives::time::Millis;

/// After a day, the missing members count as gone for good.
const OUTAGE_MS_MAX: u64 = 24 * 60 * 60 * 1_000;
/// The maximum number of outages that are remembered. A partition of the largest cluster causes fewer.
const OUTAGES_MAX: usize = 1_024;

/// The outages that one node has seen.
#[derive(Debug, Default)]
pub struct Outages {
    /// Each failure may be the first of one. The oldest comes first.
    outages: Vec<Outage>,
    /// The smallest number of replicas that a slot may have.
    replicas: usize,
}

/// A failure, and those that have followed before the slots had new replicas.
#[derive(Debug)]
struct Outage {
    /// Where the replicas were before the first failure.
    before: ClusterState,
    started_at: Millis,
    missing: BTreeMap<Incarnation, MissingMember>,
}

#[derive(Clone, Debug)]
struct MissingMember {
    name: NodeName,
    /// Until when its data may be missing from the owners.
    until: Millis,
}

impl Outages {
    /// Records the failure of a member. `before` is the last state that had it.
    pub(super) fn record_failure(&mut self, member: &NodeId, before: &ClusterState, now: Millis) {
        let is_known =
            |it: &Outage| it.is_open(now) && Arc::ptr_eq(&it.before.placement, &before.placement);
        if !self.outages.last().is_some_and(is_known) && self.outages.len() < OUTAGES_MAX {
            let before = before.clone();
            self.outages.push(Outage { before, started_at: now, missing: BTreeMap::new() });
        }

        let missing = MissingMember { name: member.name.clone(), until: now + OUTAGE_MS_MAX };
        for outage in self.outages.iter_mut().filter(|it| it.is_open(now)) {
            outage.missing.insert(member.incarnation, missing.clone());
        }
    }

    /// Applies a new view. `replicas` is the smallest number that a slot may have.
    pub(super) fn update(&mut self, view: &View, replicas: usize, now: Millis) {
        self.replicas = replicas.max(1);
        for outage in &mut self.outages {
            outage.missing.retain(|_, member| now < member.until);

            // The owners need a moment to pull the data of a member that returns.
            for member in outage.missing.values_mut() {
                if view.members().iter().any(|it| it.id.name == member.name) {
                    member.until = member.until.min(now + DEPARTURE_TTL_MS);
                }
            }
        }
        self.outages.retain(|it| it.is_open(now) || it.missing.len() >= self.replicas);
    }

    /// Ends all outages, because an operator has given up the missing members.
    pub fn abandon(&mut self) {
        self.outages.clear();
    }

    /// Whether a slot may still lack data, because all of its replicas are missing.
    pub fn affect(&self, slot: Slot, now: Millis) -> bool {
        self.outages.iter().any(|outage| {
            let is_missing = |node| outage.missing.get(&node).is_some_and(|it| now < it.until);
            let has_all = self.replicas >= outage.before.replication_factor();
            let replicas = if has_all { usize::MAX } else { self.replicas };
            outage.before.designated_replicas(slot).take(replicas).all(is_missing)
        })
    }
}

impl Outage {
    /// Whether a failure at this time still belongs to it.
    fn is_open(&self, now: Millis) -> bool {
        now.since(self.started_at) < REJOIN_WINDOW_MS
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::placement::Placement;
    use crate::view::Member;

    const SLOTS: u16 = 64;

    fn id(node: u128) -> NodeId {
        NodeId { name: format!("n{node}").parse().unwrap(), incarnation: Incarnation(node) }
    }

    fn state(nodes: &[u128]) -> ClusterState {
        let view = View::new(nodes.iter().map(|node| Member { id: id(*node), weight: 1 }));
        let placement = Arc::new(Placement::compute(&view, SLOTS));
        ClusterState { view, placement, copies: 2, ..ClusterState::default() }
    }

    /// Two of three nodes fail, the second one after this time.
    fn after_two_failures(interval_ms: u64) -> Outages {
        let mut outages = Outages::default();
        for (nodes, at) in [(&[3, 2, 1][..], 1_000), (&[2, 1], 1_000 + interval_ms)] {
            outages.record_failure(&id(nodes[0]), &state(nodes), Millis(at));
            outages.update(&state(&nodes[1..]).view, 2, Millis(at));
        }
        outages
    }

    fn affected(outages: &Outages, now: Millis) -> Vec<Slot> {
        (0..SLOTS).map(Slot).filter(|slot| outages.affect(*slot, now)).collect()
    }

    #[test]
    fn failures_with_time_for_a_repair_between_them_are_no_outage() {
        assert_eq!(affected(&after_two_failures(REJOIN_WINDOW_MS), Millis(7_000)), []);
    }

    #[test]
    fn an_outage_affects_the_slots_without_a_replica_until_one_has_returned() {
        let (mut outages, later) = (after_two_failures(300), Millis(3_600_000));
        let before = state(&[1, 2, 3]).placement;
        let is_elsewhere = |slot: &Slot| before.preference_list(*slot).take(2).all(|it| it.0 != 1);
        let elsewhere = Vec::from_iter((0..SLOTS).map(Slot).filter(is_elsewhere));
        assert!(!elsewhere.is_empty());

        outages.update(&state(&[1, 2]).view, 2, later);
        assert_eq!(affected(&outages, later), elsewhere);
        assert_eq!(affected(&outages, later + DEPARTURE_TTL_MS), []);
    }
}
