//! When members are removed, a majority of the remaining ones need not share a node with a majority of the former ones.
//! It could register the set of an owner that the former majority has replaced.
//!
//! So each remaining node first recalls the promises, from so many former members that each of their majorities includes
//! one. Their replica sets come with the promises, so no claim decides on its data before that.
//!
//! The node doesn't wait for removed members that are gone. It waits for a remaining member that could have formed a
//! majority with them, because that member may know a later replica set.
use std::collections::{BTreeMap, BTreeSet};

use crate::backoff::Backoff;
use crate::mutant::{Rule, is_disabled};
use crate::timeouts::RECALL_RETRY_MS;
use orbweb_members::names::{is_majority, sorted};
use orbweb_members::state::ClusterState;
use orbweb_primitives::ids::Incarnation;
use orbweb_primitives::membership::{NameHash, Names};
use orbweb_primitives::time::Millis;

/// The former member sets whose promises this node may lack.
#[derive(Debug, Default)]
pub(crate) struct FormerMembers {
    sets: BTreeMap<Names, FormerSet>,
    /// The nodes that have responded since the last removal, including this one.
    responders: BTreeSet<Incarnation>,
    /// The names of those that may vote.
    voters: BTreeSet<NameHash>,
    retries: BTreeMap<Incarnation, Backoff>,
}

/// The progress for one member set. Later removals don't change it.
#[derive(Debug)]
struct FormerSet {
    /// The members that haven't responded.
    silent: Names,
    /// The members that were not removed with this set.
    remaining: Names,
}

impl FormerSet {
    fn new(set: &Names, cluster: &ClusterState) -> Self {
        let remains = |name: &NameHash| cluster.memberships.iter().any(|it| it.contains(name));
        Self { silent: set.clone(), remaining: set.iter().copied().filter(remains).collect() }
    }

    fn awaits_remaining_member(&self, set: &Names) -> bool {
        is_majority(&sorted(self.silent.iter().copied()), set)
            && self.remaining.iter().any(|name| self.silent.contains(name))
    }
}

impl FormerMembers {
    /// Whether this node must neither register a set nor rely on one yet.
    pub(crate) fn is_recalling(&self) -> bool {
        !self.sets.is_empty()
    }

    /// Applies a new cluster state. Returns whether members were removed.
    pub(crate) fn set_cluster(
        &mut self,
        me: Incarnation,
        before: &ClusterState,
        cluster: &ClusterState,
    ) -> bool {
        let is_included = |former: &Names| {
            cluster.memberships.iter().any(|set| former.iter().all(|name| set.contains(name)))
        };
        let removed = Vec::from_iter(before.memberships.iter().filter(|it| !is_included(it)));
        let has_removed = !removed.is_empty() && !is_disabled(Rule::RecallAfterRemoval);
        if has_removed {
            let mut sets = std::mem::take(&mut self.sets);
            sets.extend(removed.into_iter().map(|set| (set.clone(), FormerSet::new(set, cluster))));
            *self = Self { sets, ..Self::default() };
            self.record_response(me, true, cluster);
        }

        self.finish(cluster);
        has_removed
    }

    /// Returns the nodes that must be asked for their promises now.
    pub(crate) fn due_requests(&mut self, cluster: &ClusterState, now: Millis) -> Vec<Incarnation> {
        let mut due = Vec::from_iter(self.unheard(cluster));
        due.retain(|node| {
            let retry = self.retries.entry(*node).or_default();
            let is_due = retry.is_due(now);
            if is_due {
                retry.double(now, RECALL_RETRY_MS);
            }
            is_due
        });
        due
    }

    /// Records that this node has adopted the promises of another one.
    pub(crate) fn record_response(
        &mut self,
        from: Incarnation,
        is_voter: bool,
        cluster: &ClusterState,
    ) {
        let name = cluster.names.get(&from).map(NameHash::of);
        self.responders.insert(from);
        self.voters.extend(name.filter(|_| is_voter));
        for former in self.sets.values_mut() {
            former.silent.retain(|it| Some(*it) != name);
        }
        self.finish(cluster);
    }

    fn finish(&mut self, cluster: &ClusterState) {
        self.sets.retain(|set, _| {
            is_majority(&sorted(set.iter().copied().filter(|it| !self.voters.contains(it))), set)
        });

        let awaits_member = self.sets.iter().any(|(set, it)| it.awaits_remaining_member(set));
        if !awaits_member && self.unheard(cluster).next().is_none() {
            *self = Self::default();
        }
    }

    /// The live former members that haven't responded.
    fn unheard(&self, cluster: &ClusterState) -> impl Iterator<Item = Incarnation> {
        let names = cluster.names.iter().filter(|(node, name)| {
            !self.responders.contains(node)
                && self.sets.keys().any(|set| set.contains(&NameHash::of(name)))
        });
        names.map(|(node, _)| *node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: Incarnation = Incarnation(1);

    fn cluster(live: &[u128], members: &[u128]) -> ClusterState {
        let name = |node: u128| format!("n{node}").parse().unwrap();
        let set = sorted(members.iter().map(|node| NameHash::of(&name(*node))));
        ClusterState {
            names: live.iter().map(|node| (Incarnation(*node), name(*node))).collect(),
            memberships: [set].into(),
            ..ClusterState::default()
        }
    }

    #[test]
    fn a_node_hears_from_each_former_majority_before_it_votes_with_fewer_members() {
        let (mut former, shrunk) = (FormerMembers::default(), cluster(&[1, 2, 4, 5], &[1, 2, 3]));
        assert!(former.set_cluster(ME, &cluster(&[], &[1, 2, 3, 4, 5]), &shrunk));
        assert_eq!(former.due_requests(&shrunk, Millis(0)), [2, 4, 5].map(Incarnation));

        former.record_response(Incarnation(2), true, &shrunk);
        assert!(former.is_recalling(), "3, 4 and 5 were a majority");
        former.record_response(Incarnation(5), true, &shrunk);
        assert!(!former.is_recalling());
    }

    #[test]
    fn a_remaining_member_that_may_know_a_later_set_is_waited_for() {
        let (mut former, cut) = (FormerMembers::default(), cluster(&[1, 2], &[1, 2, 3, 4]));
        former.set_cluster(ME, &cluster(&[], &[1, 2, 3, 4, 5]), &cut);
        former.record_response(Incarnation(2), true, &cut);

        let alone = cluster(&[1], &[1]);
        former.set_cluster(ME, &cut, &alone);
        assert!(former.is_recalling(), "3, 4 and 5 were a majority");

        former.record_response(Incarnation(3), true, &cluster(&[1, 3], &[1]));
        assert!(!former.is_recalling());
    }

    #[test]
    fn neither_new_members_nor_those_that_have_gone_are_waited_for() {
        let (mut former, three) = (FormerMembers::default(), cluster(&[1, 2, 3], &[1, 2, 3]));
        assert!(!former.set_cluster(ME, &three, &cluster(&[1, 2, 3, 4], &[1, 2, 3, 4])));

        former.set_cluster(ME, &three, &cluster(&[1], &[1]));
        assert!(!former.is_recalling());
    }
}
