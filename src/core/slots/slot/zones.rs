//! The owner's side of zones: while the view has two zones, a change is committed only when nodes of two zones store
//! it. `cluster/state.rs` chooses followers that make this possible.
use super::log::{FOLLOWER_TIMEOUT_MS, Log};
use super::node_state::NodeState;
use super::owned::OwnerState;
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::time::Millis;

impl Log {
    /// The index up to which the zones allow a commit.
    pub(crate) fn committable_in_zones(&self, node: &NodeState) -> u64 {
        let NodeState { me, cluster, .. } = node;
        if !cluster.requires_two_zones() || is_disabled(Rule::CommitInTwoZones) {
            return u64::MAX;
        }
        let mut index = self.committed();
        loop {
            // A follower without a snapshot counts only once the changes before its first one are committed.
            let replicas = || {
                let followers = self.followers.iter();
                let followers =
                    followers.filter(|(_, it)| it.is_full_replica() || it.from <= index);
                followers.map(|(node, it)| (it.acked, *node)).chain([(self.durable(), *me)])
            };
            let (_, furthest) = replicas().max().unwrap_or((0, *me));
            let elsewhere = replicas().filter(|(_, node)| !cluster.zones.are_same(furthest, *node));
            match elsewhere.max() {
                Some((stored, _)) if stored > index => index = stored,
                _ => return index,
            }
        }
    }

    /// Whether the full replicas that have all committed changes satisfy the zones.
    pub(crate) fn is_committed_in_zones(&self, node: &NodeState) -> bool {
        let committed = self.committed();
        let followers = self.followers.iter();
        let followers = followers.filter(|(_, it)| it.is_full_replica() && it.acked >= committed);
        let owner = (self.durable() >= committed).then_some(node.me);
        node.cluster.satisfies_zones(followers.map(|(node, _)| *node).chain(owner))
    }

    /// Promotes the substitute if no follower in another zone responds, because values need a full replica there.
    pub(crate) fn promote_substitute_for_zones(&mut self, node: &NodeState, now: Millis) {
        let responsive = self.followers.iter().filter(|(_, follower)| {
            !follower.is_substitute() && follower.unresponsive_ms(now) < FOLLOWER_TIMEOUT_MS
        });
        if !node.cluster.satisfies_zones(responsive.map(|(node, _)| *node).chain([node.me])) {
            self.promote_substitute();
        }
    }
}

impl OwnerState {
    /// Whether the committed changes are still stored as an acknowledgement requires. Replicas may have failed since
    /// the commit.
    pub(crate) fn has_required_replicas(&self, node: &NodeState) -> bool {
        usize::from(self.committed_replicas()) >= node.cluster.required_replicas()
            && self.log.as_deref().is_none_or(|log| log.is_committed_in_zones(node))
    }
}
