//! Decides whether this node is on the side of a network partition that may serve, if the setting `partition` is
//! `majority`, and changes the membership. Membership passes in the node's observations. This module reads no clock and
//! changes only its own state.
//!
//! **Counting.** Each node gossips the member sets that it remembers: the last committed one, and those proposed since.
//! The nodes that are *present*, in the view or leaving it, may serve if they have a majority of each of these sets. A
//! node that remembers nothing may have accepted a set with which others are serving. So it counts only if all members
//! of a set are present. If no node remembers anything, they must be as many as a new cluster expects.
//!
//! **Changing.** This is joint consensus, as in Raft. A member of a view that may serve proposes that view as the
//! next set: at once if nodes are leaving or have joined, and otherwise after 10 s without a change. The set is
//! committed when all present nodes have it, and a majority of each set has it on disk. Earlier sets then no longer
//! count, however many nodes still remember them.
use std::collections::BTreeSet;

use crate::cluster::serving::STABLE_AFTER_MS;
use crate::cluster::view::View;
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::ids::{Incarnation, NodeId, NodeName};
pub use orbweb_protocol::membership::{MemberSet, Membership, NameHash, Names};
use orbweb_protocol::time::Millis;

#[cfg(test)]
mod tests;

/// Maximum number of names in all sets of a node together: the gossip codec would corrupt a value longer than 64 KiB.
/// A node that would have to remember more doesn't serve.
pub const NAMES_MAX: usize = 7_000;
/// Maximum number of sets of a node, for the same reason.
pub const SETS_MAX: usize = 256;
/// Maximum number of removed members that a node remembers.
pub const REMOVED_MAX: usize = 16;
/// A recovery raises the version by this much, so that it also replaces the sets of nodes that are missing.
const RECOVERY_VERSIONS: u64 = 1 << 32;

/// Whether a node would remember its membership after a restart.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Durability {
    /// It has no disk, and so wouldn't count after a restart.
    #[default]
    Memory,
    /// Its disk doesn't have all its sets yet.
    Unsaved,
    /// Its disk has all its sets.
    Saved,
}

/// The state of a node's quorum, as it gossips it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct QuorumState {
    /// Empty if the node has another `partition` setting, or hasn't served since it lost its memory.
    pub membership: Membership,
    /// Whether the node's disk has the membership.
    pub durability: Durability,
    /// The name under which the node is a member, if it has restarted with its disk under a new one.
    pub former_name: Option<NameHash>,
}

impl QuorumState {
    /// Whether the node counts towards a majority.
    pub fn remembers(&self) -> bool {
        !self.membership.sets.is_empty()
    }
}

/// A live node.
#[derive(Clone, Copy, Debug)]
pub struct Peer<'a> {
    /// Its current name and incarnation.
    pub id: &'a NodeId,
    /// Whether it has announced its departure.
    pub is_leaving: bool,
    /// Its gossip. Ignored for the observing node.
    pub state: &'a QuorumState,
}

/// The cluster as one node sees it at one moment.
#[derive(Clone, Copy, Debug)]
pub struct QuorumObservation<'a> {
    /// The incarnation of the node that counts.
    pub me: Incarnation,
    /// Whether this node's own ticks are delayed. Its observation may then be stale.
    pub stalled: bool,
    /// The nodes that take part in the placement.
    pub view: &'a View,
    /// All live nodes, including this one.
    pub live: &'a [Peer<'a>],
    /// How many of this node's seeds aren't in the view.
    pub missing_seeds: usize,
}

/// The result of an observation.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Majority {
    /// Whether this node may serve.
    pub is_present: bool,
    /// Whether the live nodes will have a majority once they have all started. `None` if none remembers a membership.
    pub is_live: Option<bool>,
    /// The sets of which a majority is needed.
    pub sets: BTreeSet<Names>,
}

impl Majority {
    /// Whether a set has a node of this name.
    pub fn counts(&self, name: &NodeName) -> bool {
        let name = NameHash::of(name);
        self.sets.iter().any(|set| contains(set, &name))
    }
}

/// Remembers the membership for one node.
#[derive(Clone, Debug, Default)]
pub struct Quorum {
    state: QuorumState,
    /// The setting `bootstrap_expect`.
    expected: Option<usize>,
    /// The sets on this node's disk; `None` without a disk.
    saved: Option<BTreeSet<MemberSet>>,
    /// Missing members that an operator has removed.
    forgotten: BTreeSet<NameHash>,
    /// The last view that was allowed to serve, the latest version, and since when both have been unchanged.
    unchanged: Option<(Names, u64, Millis)>,
}

impl Quorum {
    /// Creates the quorum of a node that remembers nothing. `expected` is the setting `bootstrap_expect`.
    pub fn new(expected: Option<usize>) -> Self {
        Self { expected, ..Self::default() }
    }

    /// Gives the node a disk, from which it has read this membership.
    #[must_use]
    pub fn with_disk(self, membership: Membership, former_name: Option<NameHash>) -> Self {
        let saved = Some(membership.sets.clone());
        let durability = Durability::Saved;
        let state = QuorumState { membership, durability, former_name };
        Self { state, saved, ..self }
    }

    /// The state to gossip.
    pub fn state(&self) -> &QuorumState {
        &self.state
    }

    /// The membership to write to the disk.
    pub fn to_save(&self) -> Membership {
        match self.state.durability {
            Durability::Memory => Membership::default(),
            Durability::Unsaved | Durability::Saved => self.state.membership.clone(),
        }
    }

    /// Records that the disk has this membership.
    pub fn record_saved(&mut self, membership: Membership) {
        self.saved = self.saved.as_ref().map(|_| membership.sets);
    }

    /// Removes a missing member without the usual delay, as soon as this node has a majority.
    pub fn forget(&mut self, name: NameHash) {
        self.forgotten.insert(name);
    }

    /// Makes the live nodes the whole cluster, without asking a majority. Only an operator can know that the others
    /// don't serve.
    pub fn recover(&mut self, live: &[Peer<'_>]) {
        let states = live.iter().map(|peer| peer.state).chain([&self.state]);
        let latest = states.filter_map(|state| state.membership.sets.last());
        let committed = latest.map(|set| set.version).max().unwrap_or(0) + RECOVERY_VERSIONS;
        let names = sorted(live.iter().map(|peer| NameHash::of(&peer.id.name)));
        let sets = [MemberSet { version: committed, names }].into();
        self.state.membership = Membership { committed, sets, removed: Names::new() };
    }

    /// Processes an observation, and returns whether this node may serve.
    pub fn observe(&mut self, now: Millis, observation: QuorumObservation<'_>) -> Majority {
        let QuorumObservation { me, stalled, view, live, .. } = observation;
        self.update_durability();
        // These leaving nodes won't count after a restart, so they can be removed without their consent.
        let is_removed = |peer: &Peer<'_>| peer.is_leaving && !peer.state.remembers();
        let own = self.state.clone();
        let with_own = |peer: &Peer<'_>| peer.id.incarnation == me;
        let live: Vec<Peer<'_>> = live
            .iter()
            .map(|it| if with_own(it) { Peer { state: &own, ..*it } } else { *it })
            .collect();
        let removed = sorted(live.iter().filter(|it| is_removed(it)).map(name));
        self.state.membership.sets = without(&own.membership.sets, &removed).collect();
        let live: Vec<Peer<'_>> = live.into_iter().filter(|it| !is_removed(it)).collect();
        let is_present = |peer: &Peer<'_>| peer.is_leaving || view.contains(peer.id.incarnation);
        let present: Vec<Peer<'_>> = live.iter().copied().filter(is_present).collect();

        let (membership, sets) = merge(&present, &self.state.membership, &removed);
        let is_present = !view.is_empty()
            && fits(&membership.sets)
            && match sets.is_empty() {
                true => self.may_bootstrap(observation),
                false => has_quorum(&present, &sets),
            };
        let (_, live_sets) = merge(&live, &self.state.membership, &removed);
        let is_live = (!live_sets.is_empty()).then(|| has_quorum(&live, &live_sets));
        if !is_present {
            self.unchanged = None;
            let sets = if sets.is_empty() { live_sets } else { sets };
            return Majority { is_present, is_live, sets };
        }
        if stalled || !present.iter().any(with_own) {
            return Majority { is_present, is_live, sets };
        }
        self.state.membership = membership;
        self.update_durability();
        if view.contains(me) {
            let own = self.state.clone();
            let present = present
                .iter()
                .map(|it| if with_own(it) { Peer { state: &own, ..*it } } else { *it });
            self.change(now, me, &present.collect::<Vec<_>>());
            self.update_durability();
        }
        let (_, sets) = merge(&present, &self.state.membership, &removed);
        Majority { is_present, is_live, sets }
    }

    fn update_durability(&mut self) {
        self.state.durability = match &self.saved {
            None => Durability::Memory,
            Some(saved) if self.state.membership.sets.is_subset(saved) => Durability::Saved,
            Some(_) => Durability::Unsaved,
        };
    }

    /// Whether a view of nodes that remember nothing is a new cluster. Without `bootstrap_expect`, only the seeds
    /// indicate its size.
    fn may_bootstrap(
        &self,
        QuorumObservation { view, missing_seeds, .. }: QuorumObservation<'_>,
    ) -> bool {
        match self.expected {
            Some(expected) => view.len() >= expected || is_disabled(Rule::BootstrapExpect),
            None => view.len() > missing_seeds || is_disabled(Rule::OutnumberSeeds),
        }
    }

    /// Takes the next step towards a membership that equals the view: commits the latest set, or proposes another.
    fn change(&mut self, now: Millis, me: Incarnation, present: &[Peer<'_>]) {
        let staying = sorted(present.iter().filter(|it| !it.is_leaving).map(name));
        let sets = &self.state.membership.sets;
        let Some(latest) = sets.last().cloned() else {
            let sets = [MemberSet { version: 1, names: staying }].into();
            self.state.membership = Membership { committed: 1, sets, removed: Names::new() };
            return;
        };
        let since = match self.unchanged.take() {
            Some((names, version, since)) if names == staying && version == latest.version => since,
            _ => now,
        };
        self.unchanged = Some((staying.clone(), latest.version, since));
        let seen = all_names(present.iter());
        self.forgotten.retain(|it| contains(&latest.names, it) && !contains(&seen, it));

        let names = self.next_names(&latest.names, staying, present);
        let is_only_latest = sets.iter().filter(|set| set.version == latest.version).count() == 1;
        let is_pending = is_only_latest && self.state.membership.committed < latest.version;
        if is_pending && is_accepted(&latest, sets, present) {
            let earlier = sets.iter().flat_map(|set| &set.names).copied();
            let mut removed = sorted(earlier.filter(|it| !contains(&latest.names, it)));
            removed.truncate(REMOVED_MAX);
            let committed = latest.version;
            self.state.membership = Membership { committed, sets: [latest].into(), removed };
            return;
        }
        if names == latest.names && is_only_latest {
            self.state.former_name.take_if(|_| sets.len() == 1);
            return;
        }
        // While many nodes join, each member sees them in another order. If all proposed each of their views, the sets
        // wouldn't fit. So one member does, and waits for each commit.
        let voters = present.iter().filter(|it| !it.is_leaving && it.state.remembers());
        let is_first = voters.map(|it| it.id).min().is_some_and(|first| first.incarnation == me);
        let is_due = is_first
            && !is_pending
            && latest.names.iter().all(|it| contains(&seen, it) || contains(&names, it))
            || present.iter().any(|it| it.is_leaving && contains(&latest.names, &name(it)))
            || !self.forgotten.is_empty()
            || now.since(since) >= STABLE_AFTER_MS;
        let mut sets = sets.clone();
        sets.insert(MemberSet { version: latest.version + 1, names });
        if is_due && fits(&sets) {
            self.state.membership.sets = sets;
        }
    }

    /// The set that should follow `latest`. An even number of nodes needs the same majority as one node more. So a set of
    /// an even size also gets a node that is leaving or has gone: it counts at once if it returns with its disk.
    fn next_names(&self, latest: &Names, mut staying: Names, present: &[Peer<'_>]) -> Names {
        let have_disks = present.iter().all(|it| it.state.durability != Durability::Memory);
        if !have_disks || !staying.len().is_multiple_of(2) || is_disabled(Rule::RetainMembers) {
            return staying;
        }
        // A leaving node is the most likely to return.
        let leaving = present.iter().filter(|it| it.is_leaving).map(name).min();
        let seen = all_names(present.iter());
        let removed = &self.state.membership.removed;
        let candidates = if staying.len() < latest.len() {
            latest
        } else if removed.iter().any(|it| contains(&staying, it)) {
            // One commit removed these members, and one of them has returned. So the others may return, too.
            removed
        } else {
            &Names::new()
        };
        let gone =
            candidates.iter().find(|it| !contains(&seen, it) && !self.forgotten.contains(it));
        staying.extend(leaving.or(gone.copied()));
        sorted(staying.into_iter())
    }
}

/// Merges the memberships of these nodes with this node's own. Also returns all sets that count.
fn merge(peers: &[Peer<'_>], own: &Membership, excluded: &Names) -> (Membership, BTreeSet<Names>) {
    let gossiped = || peers.iter().map(|peer| &peer.state.membership);
    let remembered = || gossiped().chain([own]).filter(|it| !it.sets.is_empty());
    let last_commit = remembered().map(|it| (it.committed, &it.removed)).max();
    let committed = last_commit.map_or(0, |(committed, _)| committed);
    let current: BTreeSet<&MemberSet> =
        remembered().flat_map(|it| &it.sets).filter(|set| set.version >= committed).collect();
    let sets: BTreeSet<MemberSet> = without(current, excluded).collect();

    let counted = sets.iter().map(|set| set.names.clone()).collect();
    let removed = last_commit.map(|(_, removed)| removed.clone()).unwrap_or_default();
    (Membership { committed, sets, removed }, counted)
}

/// Whether these nodes may serve.
fn has_quorum(peers: &[Peer<'_>], sets: &BTreeSet<Names>) -> bool {
    let counts = |peer: &&Peer<'_>| peer.state.remembers() || is_disabled(Rule::RestartedDontVote);
    let (voters, seen) = (all_names(peers.iter().filter(counts)), all_names(peers.iter()));
    sets.iter().all(|set| is_majority(&voters, set) || set.iter().all(|it| contains(&seen, it)))
}

/// Whether `latest` may replace all other sets.
fn is_accepted(latest: &MemberSet, sets: &BTreeSet<MemberSet>, present: &[Peer<'_>]) -> bool {
    let voters = || present.iter().filter(|peer| peer.state.remembers());
    let knows = |peer: &Peer<'_>| peer.state.membership.sets.contains(latest);
    let has_stored = |peer: &&Peer<'_>| {
        peer.state.durability != Durability::Unsaved || is_disabled(Rule::StoreMembership)
    };
    // A node whose disk fails doesn't block the change.
    let stored = all_names(voters().filter(has_stored));
    let is_stored = voters().all(|it| has_stored(&it))
        || sets.iter().all(|set| is_majority(&stored, &set.names));
    voters().all(knows) && is_stored || is_disabled(Rule::JointMajority)
}

fn fits(sets: &BTreeSet<MemberSet>) -> bool {
    sets.len() <= SETS_MAX && sets.iter().map(|set| set.names.len()).sum::<usize>() <= NAMES_MAX
}

/// These sets without the `removed` names, except those that become empty.
fn without<'a>(
    sets: impl IntoIterator<Item = &'a MemberSet>,
    removed: &Names,
) -> impl Iterator<Item = MemberSet> {
    let shrink = |set: &MemberSet| MemberSet {
        version: set.version,
        names: set.names.iter().copied().filter(|it| !contains(removed, it)).collect(),
    };
    sets.into_iter().map(shrink).filter(|set| !set.names.is_empty())
}

fn name(peer: &Peer<'_>) -> NameHash {
    NameHash::of(&peer.id.name)
}

/// The current and former names of these nodes.
fn all_names<'a>(peers: impl Iterator<Item = &'a Peer<'a>>) -> Names {
    sorted(peers.flat_map(|peer| [Some(name(peer)), peer.state.former_name]).flatten())
}

fn sorted(names: impl Iterator<Item = NameHash>) -> Names {
    let mut names: Names = names.collect();
    names.sort_unstable();
    names.dedup();
    names
}

fn contains(names: &Names, name: &NameHash) -> bool {
    names.binary_search(name).is_ok()
}

fn is_majority(voters: &Names, set: &Names) -> bool {
    2 * set.iter().filter(|name| contains(voters, name)).count() > set.len()
}
