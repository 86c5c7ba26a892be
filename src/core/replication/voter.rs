//! Whether this node may vote for replica sets.
//!
//! Two majorities share a node, so a replaced owner always meets one that has promised its slots to a later epoch. But
//! that node may have restarted without a disk, or another one may have taken its place. So such a node first *recalls*
//! the promises, from so many members that each earlier majority includes one of them. Viewstamped Replication recovers
//! a replica in the same way.
//!
//! A new node recalls again when it has become a member, because the earlier members could form majorities until then.
use std::collections::{BTreeMap, BTreeSet};

use crate::backoff::Backoff;
use crate::mutant::{Rule, is_disabled};
use crate::timeouts::RECALL_RETRY_MS;
use orbweb_members::names::{is_majority, sorted};
use orbweb_members::state::ClusterState;
use orbweb_primitives::ids::Incarnation;
use orbweb_primitives::membership::{NameHash, Names};
use orbweb_primitives::time::Millis;

/// This node's right to vote.
#[derive(Debug, Default)]
pub(crate) struct Voter {
    /// Set while it may not vote.
    recall: Option<Recall>,
    /// Whether it was in all member sets at the last change. `None` until it has known any.
    was_member: Option<bool>,
    /// The last member sets that didn't include it.
    former_sets: Vec<Names>,
    /// Whether it has restored the votes of an earlier run.
    has_stored_votes: bool,
}

/// The responses so far.
#[derive(Debug, Default)]
struct Recall {
    responders: BTreeSet<NameHash>,
    /// The responders that may vote. The others may lack promises themselves.
    voters: BTreeSet<NameHash>,
    retries: BTreeMap<Incarnation, Backoff>,
}

impl Voter {
    pub(crate) fn is_recalling(&self) -> bool {
        self.recall.is_some()
    }

    /// Whether a live member has yet to respond to the recall. The others may never: if all nodes have restarted under
    /// new names, the members change only after they have joined.
    pub(crate) fn awaits_response(&self, me: Incarnation, cluster: &ClusterState) -> bool {
        let Some(Recall { responders, .. }) = &self.recall else { return false };
        other_live_members(me, cluster).any(|(_, name)| !responders.contains(&name))
    }

    /// Whether this node is known to have all promises that its vote stands for.
    pub(crate) fn may_vote(&self) -> bool {
        self.was_member.is_some() && !self.is_recalling()
    }

    /// Starts or ends a recall. `has_stored_votes`: this run has restored those of an earlier one.
    pub(crate) fn set_cluster(
        &mut self,
        me: Incarnation,
        cluster: &ClusterState,
        has_stored_votes: bool,
    ) {
        let Some(name) = name_of(me, cluster) else { return };
        let sets = &cluster.memberships;
        if sets.iter().any(Vec::is_empty) || sets.is_empty() {
            return;
        }

        // While a node is no member, majorities form without it. Its own votes then say nothing about theirs.
        let is_member = sets.iter().all(|set| set.contains(&name));
        let lacks_promises = match self.was_member.replace(is_member) {
            None => !is_member || !has_stored_votes,
            Some(false) if is_disabled(Rule::RecallAsMember) => false,
            Some(was_member) => was_member != is_member,
        };
        if lacks_promises {
            self.recall = Some(Recall::default());
        }
        self.has_stored_votes = has_stored_votes;
        if !is_member {
            self.former_sets = sets.iter().filter(|set| !set.contains(&name)).cloned().collect();
        }

        if is_disabled(Rule::RecallPromises) {
            self.recall = None;
        }
        self.finish_recall(me, cluster);
    }

    /// Returns the members that must be asked for their promises now.
    pub(crate) fn due_requests(
        &mut self,
        me: Incarnation,
        cluster: &ClusterState,
        now: Millis,
    ) -> Vec<Incarnation> {
        let Some(Recall { voters, retries, .. }) = &mut self.recall else { return Vec::new() };
        retries.retain(|node, _| cluster.is_live(*node));

        let mut due = Vec::new();
        for (node, name) in other_live_members(me, cluster) {
            let retry = retries.entry(node).or_default();
            if !voters.contains(&name) && retry.is_due(now) {
                retry.double(now, RECALL_RETRY_MS);
                due.push(node);
            }
        }
        due
    }

    /// Records that this node has adopted the promises of another one.
    pub(crate) fn record_response(
        &mut self,
        from: Incarnation,
        is_voter: bool,
        me: Incarnation,
        cluster: &ClusterState,
    ) {
        let Some((recall, name)) = self.recall.as_mut().zip(name_of(from, cluster)) else { return };
        recall.responders.insert(name);
        if is_voter {
            recall.voters.insert(name);
        }
        self.finish_recall(me, cluster);
    }

    fn finish_recall(&mut self, me: Incarnation, cluster: &ClusterState) {
        let Some(name) = name_of(me, cluster) else { return };
        let sets = &cluster.memberships;

        // A node that has kept its votes lacks only the promises that were made without it. So it need not cover the
        // sets that include it, which may be impossible while another member is away.
        let former = &self.former_sets;
        let lacks_only_former =
            !former.is_empty() && (self.has_stored_votes || self.was_member == Some(true));
        self.recall.take_if(|recall| {
            let covers = |set| recall.covers(set, name);
            sets.iter().all(covers) || lacks_only_former && former.iter().all(covers)
        });
    }
}

impl Recall {
    /// Whether this node, `me`, has each promise that a majority of a set has made, or that any member still has.
    fn covers(&self, set: &Names, me: NameHash) -> bool {
        let unknown = sorted(set.iter().copied().filter(|name| !self.voters.contains(name)));
        let have_all_responded =
            set.iter().all(|name| *name == me || self.responders.contains(name));
        !is_majority(&unknown, set) || have_all_responded
    }
}

fn other_live_members(
    me: Incarnation,
    cluster: &ClusterState,
) -> impl Iterator<Item = (Incarnation, NameHash)> {
    let is_member = |name: &NameHash| cluster.memberships.iter().any(|set| set.contains(name));
    let live = cluster.names.iter().map(|(node, name)| (*node, NameHash::of(name)));
    live.filter(move |(node, name)| *node != me && is_member(name))
}

fn name_of(node: Incarnation, cluster: &ClusterState) -> Option<NameHash> {
    cluster.names.get(&node).map(NameHash::of)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: Incarnation = Incarnation(1);

    /// All of the nodes 1 to 5 are live, and these are the members.
    fn cluster(members: &[u128]) -> ClusterState {
        let name = |node: u128| format!("n{node}").parse().unwrap();
        let set = sorted(members.iter().map(|node| NameHash::of(&name(*node))));
        ClusterState {
            live: (1..=5).map(Incarnation).collect(),
            names: (1..=5).map(|node| (Incarnation(node), name(node))).collect(),
            memberships: [set].into(),
            ..ClusterState::default()
        }
    }

    /// Whether a node without a disk may vote after the responses of voters, and of nodes that are recalling, too.
    fn may_vote(members: &[u128], voters: &[u128], recalling: &[u128]) -> bool {
        let (mut voter, cluster) = (Voter::default(), cluster(members));
        voter.set_cluster(ME, &cluster, false);
        for node in voters.iter().chain(recalling) {
            voter.record_response(Incarnation(*node), voters.contains(node), ME, &cluster);
        }
        voter.may_vote()
    }

    #[test]
    fn a_restarted_node_needs_a_voter_of_each_majority_that_it_may_have_been_in() {
        assert!(may_vote(&[1], &[], &[]));
        assert!(!may_vote(&[1, 2, 3], &[2], &[]));
        assert!(may_vote(&[1, 2, 3, 4, 5], &[2, 3, 4], &[]));
        assert!(!may_vote(&[1, 2, 3, 4, 5], &[2, 3], &[4]), "1, 4 and 5 were a majority");
        assert!(may_vote(&[1, 2, 3, 4, 5], &[], &[2, 3, 4, 5]), "the cluster is new");
    }

    #[test]
    fn a_new_node_needs_a_majority() {
        assert!(!may_vote(&[2, 3, 4], &[2], &[]));
        assert!(may_vote(&[2, 3, 4], &[2, 3], &[]));
    }

    #[test]
    fn a_node_recalls_again_when_it_has_become_a_member() {
        let respond = |voter: &mut Voter, node, members: &[u128]| {
            voter.record_response(Incarnation(node), true, ME, &cluster(members));
            voter.may_vote()
        };
        let new_member = |former: &[u128], members: &[u128]| {
            let mut voter = Voter::default();
            voter.set_cluster(ME, &cluster(former), false);
            assert!(former.iter().any(|node| respond(&mut voter, *node, former)));
            voter.set_cluster(ME, &cluster(members), false);
            voter
        };

        let mut voter = new_member(&[2, 3, 4], &[1, 2, 3]);
        assert!(!respond(&mut voter, 2, &[1, 2, 3]), "3 and 4 may have made promises since");
        assert!(respond(&mut voter, 3, &[1, 2, 3]));

        let mut voter = new_member(&[2], &[1, 2, 3]);
        assert!(respond(&mut voter, 2, &[1, 2, 3]), "3 was in no majority");
    }

    #[test]
    fn stored_votes_count_only_while_the_node_has_stayed_a_member() {
        let mut voter = Voter::default();
        voter.set_cluster(ME, &cluster(&[1, 2, 3]), true);
        assert!(voter.may_vote());

        let replaced = cluster(&[2, 3, 4]);
        voter.set_cluster(ME, &replaced, true);
        assert_eq!(voter.due_requests(ME, &replaced, Millis(0)), [2, 3, 4].map(Incarnation));
        assert_eq!(voter.due_requests(ME, &replaced, Millis(1)), []);
    }

    #[test]
    fn a_node_with_stored_votes_recalls_only_from_the_sets_without_it() {
        let sets = [cluster(&[1, 2, 3]), cluster(&[3])].map(|it| it.memberships);
        let memberships = sets.into_iter().flatten().collect();
        let joint = ClusterState { memberships, ..cluster(&[]) };

        for has_stored_votes in [true, false] {
            let mut voter = Voter::default();
            voter.set_cluster(ME, &joint, has_stored_votes);
            voter.record_response(Incarnation(3), true, ME, &joint);
            assert_eq!(voter.may_vote(), has_stored_votes);
        }
    }

    #[test]
    fn a_node_awaits_no_response_of_a_member_that_is_not_live() {
        let (mut voter, cluster) = (Voter::default(), cluster(&[2, 6, 7]));
        voter.set_cluster(ME, &cluster, true);
        assert!(voter.awaits_response(ME, &cluster));

        voter.record_response(Incarnation(2), true, ME, &cluster);
        assert!(!voter.awaits_response(ME, &cluster) && !voter.may_vote());
    }
}
