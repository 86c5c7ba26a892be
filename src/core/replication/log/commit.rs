//! Counts the nodes that store the changes of a log. These functions only read.
use smallvec::SmallVec;

use super::Log;
use super::follower::FollowerProgress;
use crate::mutant::{Rule, is_disabled};
use crate::replicated::Replicated;
use orbweb_members::state::ClusterState;
use orbweb_primitives::ids::Incarnation;
use orbweb_primitives::time::Millis;

impl<A: Replicated> Log<A> {
    /// The index up to which `required` nodes have all changes, including this node.
    pub(crate) fn committable(&self, required: usize) -> u64 {
        let mut committed = self.committed;

        // Each step may let a substitute count that starts there.
        loop {
            let replicas = self.followers.values().filter(|it| it.continues(committed));
            let mut acked: SmallVec<[u64; 6]> = replicas.map(FollowerProgress::acked).collect();
            acked.push(self.durable());
            acked.sort_unstable_by(|a, b| b.cmp(a));

            match acked.get(required.saturating_sub(1)) {
                Some(next) if *next > committed => committed = *next,
                _ => return committed,
            }
        }
    }

    /// The index up to which nodes of two zones have all changes, while the view has two. Otherwise the loss of one
    /// zone could take all replicas of a committed change.
    pub(crate) fn committable_in_zones(&self, me: Incarnation, cluster: &ClusterState) -> u64 {
        if !cluster.requires_two_zones() || is_disabled(Rule::CommitInTwoZones) {
            return u64::MAX;
        }

        let mut index = self.committed;
        loop {
            let replicas = || {
                let followers = self.followers.iter().filter(|(_, it)| it.continues(index));
                followers.map(|(node, it)| (it.acked, *node)).chain([(self.durable(), me)])
            };
            let (_, furthest) = replicas().max().expect("the owner is a replica");
            let elsewhere = replicas().filter(|(_, node)| !cluster.zones.are_same(furthest, *node));

            match elsewhere.max() {
                Some((stored, _)) if stored > index => index = stored,
                _ => return index,
            }
        }
    }

    /// The index up to which all changes are committed, and all responsive followers have them. A commit needs only the
    /// fastest followers, so bulk changes that are paced by it would queue up at the others.
    pub fn caught_up(&self, now: Millis) -> u64 {
        let responsive = self.followers.values().filter(|it| it.is_responsive(now));
        responsive.map(FollowerProgress::acked).fold(self.committed, u64::min)
    }

    /// How many nodes store a change, including this one.
    pub(crate) fn replica_count(&self, index: u64) -> u8 {
        let replicas = self.followers.values().filter(|follower| follower.has_change(index));
        u8::from(self.is_durable(index)) + replicas.count().min(254) as u8
    }

    /// How many nodes store the committed changes, including this one. If the number differs between changes, this is
    /// the minimum: a lagging follower has the first changes, and its substitute has the last.
    pub(crate) fn committed_replicas(&self) -> usize {
        let boundaries = self.followers.values().flat_map(|it| [it.from + 1, it.acked + 1]);
        let indexes =
            boundaries.chain([0, self.committed]).filter(|index| *index <= self.committed);
        let counts =
            indexes.map(|index| self.followers.values().filter(|it| it.has_change(index)).count());
        usize::from(self.is_durable(self.committed)) + counts.min().unwrap_or(0)
    }

    /// The followers that are full replicas, and have all committed changes.
    pub fn current_replicas(&self) -> impl Iterator<Item = Incarnation> {
        let current = self.followers.iter().filter(|(_, it)| it.has_all_up_to(self.committed));
        current.map(|(node, _)| *node)
    }

    /// Whether those followers and this node are in as many zones as a commit needs.
    pub(crate) fn is_committed_in_zones(&self, me: Incarnation, cluster: &ClusterState) -> bool {
        let owner = (self.durable() >= self.committed).then_some(me);
        cluster.satisfies_zones(self.current_replicas().chain(owner))
    }

    /// Whether the changes up to an index are committed on `required` nodes, and all `targets` have them.
    pub(crate) fn is_replicated(
        &self,
        index: u64,
        targets: &[Incarnation],
        required: usize,
    ) -> bool {
        let is_caught_up =
            |node: &Incarnation| self.follower(*node).is_some_and(|it| it.has_all_up_to(index));
        self.has_committed_inherited()
            && self.committed >= index
            && targets.iter().all(is_caught_up)
            && self.committed_replicas() >= required
    }

    /// Whether a follower has delivered the change with this index early. The owner must not deliver it there again.
    pub fn is_delivered_by(&self, node: Incarnation, index: u64) -> bool {
        self.follower(node).is_some_and(|it| it.has_delivered(index))
    }

    /// Whether all changes are committed, and all followers have them.
    pub(crate) fn is_settled(&self) -> bool {
        let last = self.last();
        self.committed == last && self.followers.values().all(|follower| follower.acked == last)
    }

    /// Describes the log and its followers, for debugging.
    pub fn describe(&self) -> String {
        format!("changes {}/{}, followers {:?}", self.committed, self.last(), self.followers)
    }
}
