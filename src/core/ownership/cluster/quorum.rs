//! Decides whether this node is on the side of a network partition that may serve, if the setting `partition` is
//! `majority`. Membership passes in the node's observations. This module reads no clock and changes only its own state.
//!
//! Each member remembers the *stable membership* and gossips it. A view may serve if it contains a majority of every
//! stable membership that any of its members remembers. So a node that restarts on the minority side learns from its
//! peers that they are a minority.
//!
//! A view that may serve becomes a stable membership: immediately if no member is missing, otherwise after 10 s without
//! a change. A node that announces its departure is removed from all of them. Older stable memberships still count
//! until all members of the view remember the new one. Otherwise a member that remembers five nodes could serve with
//! two others, while the rest continues as a cluster of three.
//!
//! A restarted node doesn't know whether it agreed to a smaller membership, with which others may be serving. So while
//! members are missing, only nodes that remember a membership count towards the majority.
//!
//! If no member remembers a membership, either the cluster is new or all nodes on this side have restarted. The nodes
//! can't distinguish these cases, so they use their seeds as the stable membership.
use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::serving::STABLE_AFTER_MS;
use crate::cluster::view::{NameHash, View};
use orbweb_protocol::ids::{Incarnation, NodeName};
use orbweb_protocol::mutant::{self, Rule};
use orbweb_protocol::time::Millis;

#[cfg(test)]
mod tests;

/// Maximum number of names in all stable memberships of a node together: the gossip codec would corrupt a value
/// longer than 64 KiB. A node that would have to remember more doesn't serve.
pub const NAMES_MAX: usize = 8_000;

/// Sorted node names. Names are used so that a restarted node counts as the same node.
pub type Names = Vec<NameHash>;

/// The cluster as one node sees it at one moment.
#[derive(Clone, Copy, Debug)]
pub struct QuorumObservation<'a> {
    /// The incarnation of the node that counts.
    pub me: Incarnation,
    /// Whether this node's own ticks are delayed. Its observation may then be stale.
    pub stalled: bool,
    /// The nodes that take part in the placement.
    pub view: &'a View,
    /// The names of the nodes that have announced their departure.
    pub leaving: &'a [NodeName],
    /// How many of this node's seeds aren't in the view.
    pub missing_seeds: usize,
    /// The stable memberships that each live node gossips.
    pub gossiped: &'a [(Incarnation, &'a BTreeSet<Names>)],
}

/// Remembers the stable memberships of one node.
#[derive(Clone, Debug, Default)]
pub struct Quorum {
    stable: BTreeSet<Names>,
    /// The last view that was allowed to serve, and since when it has been unchanged.
    unchanged: Option<(Names, Millis)>,
}

impl Quorum {
    /// The stable memberships that this node takes into account, for gossip.
    pub fn stable(&self) -> &BTreeSet<Names> {
        &self.stable
    }

    /// Processes an observation, and returns whether this node may serve.
    pub fn observe(&mut self, now: Millis, observation: QuorumObservation<'_>) -> bool {
        let QuorumObservation { me, stalled, view, .. } = observation;
        let leaving = sorted(observation.leaving.iter());
        let seen = sorted(view.members().iter().map(|member| &member.id.name));
        self.stable = without_leaving(&self.stable, &leaving);
        let others =
            observation.gossiped.iter().filter(|(node, _)| *node != me && view.contains(*node));
        let others: BTreeMap<_, _> =
            others.map(|(node, stable)| (*node, without_leaving(stable, &leaving))).collect();
        let remembers = |node: Incarnation| {
            let stable = if node == me { Some(&self.stable) } else { others.get(&node) };
            stable.is_some_and(|it| !it.is_empty()) || mutant::is_disabled(Rule::RestartedDontVote)
        };
        let voters = view.members().iter().filter(|member| remembers(member.id.incarnation));
        let voters = sorted(voters.map(|member| &member.id.name));
        let counted: BTreeSet<Names> =
            others.values().flatten().chain(&self.stable).cloned().collect();
        let within_limit = counted.iter().map(Vec::len).sum::<usize>() + seen.len() <= NAMES_MAX;
        let has_majority = match counted.is_empty() {
            true => {
                seen.len() > observation.missing_seeds || mutant::is_disabled(Rule::OutnumberSeeds)
            }
            false => counted
                .iter()
                .all(|stable| contains_majority(&voters, stable) || contains_all(&seen, stable)),
        };
        if seen.is_empty() || !within_limit || !has_majority {
            self.unchanged = None;
            return false;
        }
        if !stalled && view.contains(me) {
            // A member without a stable membership has a different `partition` setting, or has just started.
            let knows = |stable: &BTreeSet<Names>| stable.is_empty() || stable.contains(&seen);
            let all_know = others.values().chain([&self.stable]).all(knows);
            self.stable = if all_know { BTreeSet::new() } else { counted };
            self.update_stable(now, seen);
        }
        true
    }

    /// Adds a view that may serve to the stable memberships, immediately or once it has been stable for long enough.
    fn update_stable(&mut self, now: Millis, seen: Names) {
        let since = match self.unchanged.take() {
            Some((same, since)) if same == seen => since,
            _ => now,
        };
        let all_present = self.stable.iter().all(|stable| contains_all(&seen, stable));
        if all_present || now.since(since) >= STABLE_AFTER_MS {
            self.stable.insert(seen.clone());
        }
        self.unchanged = Some((seen, since));
    }
}

fn sorted<'a>(names: impl Iterator<Item = &'a NodeName>) -> Names {
    let mut names: Names = names.map(NameHash::of).collect();
    names.sort_unstable();
    names
}

/// Returns these stable memberships without the leaving nodes.
fn without_leaving(stable: &BTreeSet<Names>, leaving: &Names) -> BTreeSet<Names> {
    let stays = |name: &NameHash| leaving.binary_search(name).is_err();
    let stable = stable.iter().map(|names| names.iter().copied().filter(stays).collect());
    stable.filter(|names: &Names| !names.is_empty()).collect()
}

fn contains_all(seen: &Names, stable: &Names) -> bool {
    stable.iter().all(|name| seen.binary_search(name).is_ok())
}

/// Whether these nodes are a majority of a stable membership.
fn contains_majority(seen: &Names, stable: &Names) -> bool {
    2 * stable.iter().filter(|name| seen.binary_search(name).is_ok()).count() > stable.len()
}
