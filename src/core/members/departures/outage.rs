//! An *outage*: as many members have failed at once as a slot has replicas. Until they return, a slot that has changed its
//! owner since may lack streams and records that only they have. Those are unknown, not empty.
use std::collections::{BTreeMap, BTreeSet};

use super::{DEPARTURE_TTL_MS, REJOIN_WINDOW_MS};
use crate::view::View;
use orbweb_primitives::ids::NodeName;
use orbweb_primitives::time::Millis;

/// After a day, the missing members count as gone for good.
const OUTAGE_MS_MAX: u64 = 24 * 60 * 60 * 1_000;

/// The current or the last outage, as one node has seen it.
#[derive(Debug, Default)]
pub struct Outage {
    /// The members that have just failed, and when.
    recent_failures: BTreeMap<NodeName, Millis>,
    /// The members of the outage that haven't returned.
    missing: BTreeSet<NodeName>,
    started_at: Millis,
    ends_at: Millis,
}

impl Outage {
    pub(super) fn record_failure(&mut self, member: NodeName, now: Millis) {
        self.recent_failures.insert(member, now);
    }

    /// Applies a new view. `replicas` is the smallest number that a slot may have.
    pub(super) fn update(&mut self, view: &View, replicas: usize, now: Millis) {
        let is_missing = |name: &NodeName| view.members().iter().all(|it| it.id.name != *name);
        self.recent_failures
            .retain(|name, at| now.since(*at) < REJOIN_WINDOW_MS && is_missing(name));

        if self.recent_failures.len() >= replicas.max(1) {
            if now >= self.ends_at {
                self.started_at = self.recent_failures.values().copied().min().unwrap_or(now);
                self.missing.clear();
            }
            self.missing.extend(self.recent_failures.keys().cloned());
            self.ends_at = now + OUTAGE_MS_MAX;
        }

        // The owners need a moment to pull the data of the last one that returns.
        self.missing.retain(is_missing);
        if self.missing.is_empty() {
            self.ends_at = self.ends_at.min(now + DEPARTURE_TTL_MS);
        }
    }

    /// Ends the outage, because an operator has given up the missing members.
    pub fn abandon(&mut self) {
        *self = Self::default();
    }

    /// Whether a slot that was won at this time may still lack data.
    pub fn affects(&self, won_at: Millis, now: Millis) -> bool {
        won_at >= self.started_at && now < self.ends_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::Member;
    use orbweb_primitives::ids::{Incarnation, NodeId};

    fn name(node: u128) -> NodeName {
        format!("n{node}").parse().unwrap()
    }

    fn view(nodes: &[u128]) -> View {
        let id = |node| NodeId { name: name(node), incarnation: Incarnation(node) };
        View::new(nodes.iter().map(|node| Member { id: id(*node), weight: 1 }))
    }

    /// Two of three nodes fail, the second one after this time.
    fn after_two_failures(interval_ms: u64) -> Outage {
        let mut outage = Outage::default();
        for (node, rest, at) in [(3, &[1, 2][..], 1_000), (2, &[1], 1_000 + interval_ms)] {
            outage.record_failure(name(node), Millis(at));
            outage.update(&view(rest), 2, Millis(at));
        }
        outage
    }

    #[test]
    fn failures_with_time_for_a_repair_between_them_are_no_outage() {
        assert!(!after_two_failures(REJOIN_WINDOW_MS).affects(Millis(7_000), Millis(7_000)));
    }

    #[test]
    fn an_outage_affects_later_owners_until_all_its_members_have_returned() {
        let (mut outage, later) = (after_two_failures(300), Millis(3_600_000));
        assert!(!outage.affects(Millis(999), later));

        outage.update(&view(&[1, 2]), 2, later);
        assert!(outage.affects(Millis(1_000), later + DEPARTURE_TTL_MS));

        outage.update(&view(&[1, 2, 3]), 2, later);
        assert!(outage.affects(later, later + 1));
        assert!(!outage.affects(later, later + DEPARTURE_TTL_MS));
    }
}
