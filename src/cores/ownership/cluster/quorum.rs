//! Decides whether this node is in the part of a cut cluster that may serve, if `partition` is `majority`.
//! Membership tells it what the node sees. It reads no clock, and changes nothing but its own memory.
//!
//! Each member remembers the *stable membership*, and gossips it. A view may serve if it holds more than half
//! of each stable membership that one of its members remembers. So a node that restarts in the smaller part
//! learns from its neighbours that they are few.
//!
//! A view that may serve becomes a stable membership: at once if nobody is missing in it, otherwise after 10 s
//! without a change. A node that announces that it leaves is removed from all of them. Older stable memberships
//! go on counting until all members of the view remember the new one. Otherwise a member that remembers five
//! nodes could serve with two others, while the rest goes on as three.
//!
//! A node that restarts has forgotten whether it agreed to a smaller membership, with which others may go on. So while
//! members are missing, only nodes that remember something count for the majority.
//!
//! If no member remembers anything, the cluster is new, or all nodes of this part have restarted. They can't tell which,
//! so their seeds stand for the stable membership.
use std::collections::{BTreeMap, BTreeSet};

use crate::mutant::{self, Rule};
use crate::ownership::cluster::serving::STABLE_AFTER_MS;
use crate::ownership::cluster::view::{NameHash, View};
use crate::protocol::ids::{Incarnation, NodeName};
use crate::protocol::time::Millis;

#[cfg(test)]
mod tests;

/// Maximum number of names in all stable memberships of a node together: the gossip codec would corrupt a value
/// longer than 64 KiB. A node that would have to remember more doesn't serve.
pub const NAMES_MAX: usize = 8_000;

/// Names of nodes, sorted. Names, because a restarted node counts as the same one.
pub type Names = Vec<NameHash>;

/// The cluster as one node sees it at one moment.
#[derive(Clone, Copy, Debug)]
pub struct QuorumObservation<'a> {
    /// This node.
    pub me: Incarnation,
    /// Whether this node's own ticks come late. Its sight of the cluster may then be old.
    pub stalled: bool,
    /// The nodes that count for the placement.
    pub view: &'a View,
    /// The names of the nodes that have announced that they leave.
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
    /// The last view that might serve, and since when it is the same.
    unchanged: Option<(Names, Millis)>,
}

impl Quorum {
    /// The stable memberships that this node counts, to be gossiped.
    pub fn stable(&self) -> &BTreeSet<Names> {
        &self.stable
    }

    /// Takes in what is seen, and returns whether this node may serve.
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
            stable.is_some_and(|it| !it.is_empty()) || mutant::without(Rule::RestartedDontVote)
        };
        let voters = view.members().iter().filter(|member| remembers(member.id.incarnation));
        let voters = sorted(voters.map(|member| &member.id.name));
        let counted: BTreeSet<Names> =
            others.values().flatten().chain(&self.stable).cloned().collect();
        let within_limit = counted.iter().map(Vec::len).sum::<usize>() + seen.len() <= NAMES_MAX;
        let has_majority = match counted.is_empty() {
            true => seen.len() > observation.missing_seeds || mutant::without(Rule::OutnumberSeeds),
            false => counted
                .iter()
                .all(|stable| contains_majority(&voters, stable) || contains_all(&seen, stable)),
        };
        if seen.is_empty() || !within_limit || !has_majority {
            self.unchanged = None;
            return false;
        }
        if !stalled && view.contains(me) {
            // A member that counts nothing has another `partition`, or has just started.
            let knows = |stable: &BTreeSet<Names>| stable.is_empty() || stable.contains(&seen);
            let all_know = others.values().chain([&self.stable]).all(knows);
            self.stable = if all_know { BTreeSet::new() } else { counted };
            self.update_stable(now, seen);
        }
        true
    }

    /// Remembers a view that may serve, at once or later on.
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

/// These stable memberships without the nodes that leave.
fn without_leaving(stable: &BTreeSet<Names>, leaving: &Names) -> BTreeSet<Names> {
    let stays = |name: &NameHash| leaving.binary_search(name).is_err();
    let stable = stable.iter().map(|names| names.iter().copied().filter(stays).collect());
    stable.filter(|names: &Names| !names.is_empty()).collect()
}

fn contains_all(seen: &Names, stable: &Names) -> bool {
    stable.iter().all(|name| seen.binary_search(name).is_ok())
}

/// Whether these nodes are more than half of a stable membership.
fn contains_majority(seen: &Names, stable: &Names) -> bool {
    2 * stable.iter().filter(|name| seen.binary_search(name).is_ok()).count() > stable.len()
}
