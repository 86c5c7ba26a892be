//! Changes the membership with `partition = "serve"`. Each node follows its own view. Too many members only make it
//! wait, so it adds them at once, and removes missing ones late, or when new nodes have taken their places.
use super::{Count, MemberSet, Membership, Names, Observation, Peer, Phase, Quorum, member_sets};
use crate::mutant::{Rule, is_disabled};
use crate::names::{contains, sorted};
use crate::serving::{Decision, decide};
use orbweb_primitives::time::Millis;

#[cfg(test)]
mod tests;

/// The size of a cluster that a node joins through a peer of release 0.6. The node then replaces no member.
const UNKNOWN_SIZE: u16 = u16::MAX;

impl Quorum {
    /// `is_first_contact`: this node knew no other one before this observation.
    pub(super) fn count_locally(
        &mut self,
        now: Millis,
        observation: Observation<'_>,
        is_first_contact: bool,
    ) -> Count {
        self.earlier.observe(observation);
        if !self.membership.sets.is_empty() || is_first_membership(observation) {
            self.add_and_remove_live(observation, is_first_contact);
        }

        let members = member_sets(&self.membership);
        let present = self.present_side(observation);
        let decision = decide(&members, &present, self.policy, observation.copies);

        // Only a side with half of the members may take the others for dead. A smaller one would become a cluster of
        // its own, and give up the values of the rest. Nodes that never got to join have no values, and may be many.
        let has_half = present.has_half(&member_sets(&Membership::local(self.established())));
        if decision == Decision::Serve && has_half && !observation.stalled {
            self.remove_missing(now, observation);
        } else {
            self.unchanged = None;
        }

        // The same holds for an operator at a node that doesn't serve.
        let forgotten = std::mem::take(&mut self.forgotten);
        if !forgotten.is_empty() && !matches!(decision, Decision::Wait(_)) {
            self.set_names(
                self.names().into_iter().filter(|name| !forgotten.contains(name)).collect(),
            );
        }

        let live = names_of(observation, |_| true);
        self.missing = self.names().into_iter().filter(|name| !contains(&live, name)).collect();
        self.update_size(observation);
        let members = member_sets(&self.membership);
        Count { live_members: members.clone(), members, decision }
    }

    fn update_size(&mut self, observation: Observation<'_>) {
        // Until a node is in the view, it doesn't know whether its peers count it already.
        if !observation.view.contains(observation.me) {
            return;
        }

        // While members are missing, a node that leaves keeps its place. Otherwise a minority would replace the other
        // side by a rolling restart.
        let size = u16::try_from(self.established().len()).ok();
        let is_kept = !self.missing.is_empty() && self.size != Some(UNKNOWN_SIZE);
        self.size = if is_kept { size.max(self.size) } else { size };
    }

    /// Adds the nodes that have joined, and removes those that are leaving, have a new name, or were replaced.
    fn add_and_remove_live(&mut self, observation: Observation<'_>, is_first_contact: bool) {
        let in_view = || {
            observation.live.iter().filter(|peer| observation.view.contains(peer.id.incarnation))
        };

        // The disk may name nodes that have left since. Later views only add: they shrink if this node is being cut off.
        let is_joining = observation.joins_running_cluster();
        let mut names =
            if is_joining && !self.has_found_cluster { Names::new() } else { self.names() };
        self.has_found_cluster |= is_joining;

        // Without the members that its peers miss, a node that starts in a minority would take that for the cluster.
        let known = names.iter().filter(|name| !contains(&self.failed_joiners, name)).count();
        if names.is_empty() || is_first_contact || is_joining {
            for peer in in_view().filter(|peer| peer.id.incarnation != observation.me) {
                names.extend(&peer.state.missing);
                self.size = self.size.max(peer.state.size.or(Some(UNKNOWN_SIZE)));
            }
        }

        // A node that vanishes while it joins may serve with other members, so it counts against this side.
        let joining = names_of(observation, |peer| peer.phase == Phase::Joining);
        let was_joining = std::mem::replace(&mut self.joining, joining);
        if !is_disabled(Rule::JoiningNodesCount) {
            let new = was_joining
                .into_iter()
                .filter(|name| !contains(&self.joining, name) && !names.contains(name));
            let new: Names = new.collect();
            self.failed_joiners = sorted(self.failed_joiners.iter().chain(&new).copied());
            names.extend(new);
        }
        names.extend(in_view().map(Peer::name));
        self.failed_joiners
            .retain(|name| names.contains(name) && in_view().all(|peer| peer.name() != *name));

        let live = names_of(observation, |_| true);
        let leaving = names_of(observation, |peer| peer.is_leaving());
        let renamed = sorted(
            in_view()
                .filter_map(|peer| peer.state.former_name)
                .filter(|name| !contains(&live, name)),
        );
        names.retain(|name| !contains(&leaving, name) && !contains(&renamed, name));
        self.set_names(sorted(names.into_iter()));
        self.remove_replaced(known.max(self.size.unwrap_or(0).into()), &live);
    }

    /// While members are missing, a new node doesn't make the cluster larger than `size`, but takes the place of one.
    /// Otherwise a cluster whose nodes are replaced in quick succession would become a minority of its dead members.
    fn remove_replaced(&mut self, size: usize, live: &Names) {
        let established = self.established();
        let excess = established.len().saturating_sub(size);
        if excess == 0 || is_disabled(Rule::ReplaceMissingMembers) {
            return;
        }

        // Only their number matters: if a removed one returns, it takes the place of another.
        let missing = established.into_iter().filter(|name| !contains(live, name));
        let replaced: Names = missing.take(excess).collect();
        self.set_names(
            self.names().into_iter().filter(|name| !contains(&replaced, name)).collect(),
        );
    }

    /// Makes the view the membership, once it is stable.
    fn remove_missing(&mut self, now: Millis, observation: Observation<'_>) {
        let view = names_of(observation, |peer| {
            observation.view.contains(peer.id.incarnation) && !peer.is_leaving()
        });
        if self.is_stable(now, &view, &MemberSet { version: 0, names: self.names() }) {
            self.former_name.take_if(|_| observation.view.contains(observation.me));
            self.set_names(view);
        }
    }

    fn names(&self) -> Names {
        self.membership.sets.last().map(|set| set.names.clone()).unwrap_or_default()
    }

    /// The members without those that never got to join.
    fn established(&self) -> Names {
        self.names().into_iter().filter(|name| !contains(&self.failed_joiners, name)).collect()
    }

    /// If all members leave together, they stay members: they wait for each other at their next start.
    fn set_names(&mut self, names: Names) {
        if !names.is_empty() {
            self.membership = Membership::local(names);
        }
    }
}

/// Whether a node that knows no members takes its view for the cluster: it has no seeds and so starts one, it sees
/// enough nodes for all replicas or all of a smaller cluster, or a leaving node hands over to this view.
fn is_first_membership(observation: Observation<'_>) -> bool {
    let succeeds =
        observation.live.iter().any(Peer::is_leaving) && !is_disabled(Rule::SucceedLeavingNode);
    let has_all_replicas = observation.view.len() >= observation.copies.into();
    let is_cluster = has_all_replicas || succeeds || knows_all_members(observation);
    !observation.has_seeds || !observation.stalled && observation.live.len() > 1 && is_cluster
}

/// Whether the view and the members that a peer misses are that peer's whole cluster. A node that didn't count them
/// would never serve if they died before it has joined.
fn knows_all_members(observation: Observation<'_>) -> bool {
    let is_complete = |peer: &Peer<'_>| {
        let known = observation.view.len() + peer.state.missing.len();
        peer.state.size.is_some_and(|size| (1..=known).contains(&size.into()))
    };
    let mut members =
        observation.live.iter().filter(|peer| observation.view.contains(peer.id.incarnation));
    members.any(is_complete) && !is_disabled(Rule::CountSmallCluster)
}

fn names_of(observation: Observation<'_>, is_included: impl Fn(&Peer<'_>) -> bool) -> Names {
    sorted(observation.live.iter().filter(|peer| is_included(peer)).map(Peer::name))
}
