//! The two rules for the nodes on one side of a network partition. [`decide`] says whether they may *serve* channels and
//! users, which several sides may do at once. [`check_quorum`] says whether they may also serve values, which only one
//! side may. Both are pure: [`crate::quorum`] calls them for the running nodes, and for those that are still starting.
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::mutant::{Rule, is_disabled};
use crate::names::{NameHash, Names, contains, count_in, is_majority};
pub use orbweb_primitives::serving::Serving;

/// How long a node waits for missing members before it acknowledges with fewer replicas. A paused process or a
/// restarted peer is back sooner.
pub const DEGRADED_AFTER_MS: u64 = 3_000;

/// How a node behaves if its view has fewer nodes than the replication factor.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DegradedPolicy {
    /// It serves if it sees at least half of the members. In an even partition, both sides serve, and their
    /// data is merged when the partition heals.
    #[default]
    Half,
    /// It doesn't serve. Only a standalone node still acknowledges with fewer replicas than configured.
    Refuse,
    /// It serves with any view. This is always available, and leaves the most data to merge afterwards.
    Accept,
}

/// The settings that decide which nodes are enough.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Policy {
    /// Whether the setting `partition` is `majority`, so that only a side with a quorum serves.
    pub needs_majority: bool,
    /// The setting `degraded`.
    pub degraded: DegradedPolicy,
    /// How many nodes that remember nothing may found a cluster. `None`: all their seeds must answer.
    pub bootstrap_expect: Option<usize>,
}

/// The members that count.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MemberSets {
    /// There are several while a majority agrees on a change, and none if no node remembers a cluster.
    pub sets: BTreeSet<Names>,
    /// Whether a majority has agreed on them. Otherwise they are this node's own record.
    pub are_agreed: bool,
    /// See [`MemberSet::is_established`](crate::quorum::MemberSet::is_established).
    pub are_established: bool,
}

/// The nodes on one side of a network partition.
#[derive(Clone, Debug, Default)]
pub struct Side {
    /// Their current names.
    pub names: Names,
    /// Those that remember their votes.
    pub voters: Names,
    /// Those that have a disk, and no vote on it.
    pub blank: Names,
    /// The names under which their disks were written, where those differ.
    pub former_names: Names,
    /// How many of them can store replicas.
    pub replicas: usize,
    /// Whether the deciding node has a seed other than itself.
    pub has_seeds: bool,
    /// How many of its seeds aren't on this side.
    pub missing_seeds: usize,
    /// Whether it has ever known another node.
    pub had_peer: bool,
    /// Whether it has just started without seeds or members. The peers of an earlier run may be about to dial it.
    pub awaits_dialers: bool,
    /// Whether one of them abstains. It runs release 0.7, in a cluster that is being upgraded.
    pub has_abstainer: bool,
}

/// Whether a side may claim slots and acknowledge writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Decision {
    /// It may, with the full replication factor.
    Serve,
    /// It may, with fewer replicas.
    Degraded,
    /// Requests wait, and are then refused.
    Wait(WaitReason),
}

/// Why a side doesn't serve, or has no quorum.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WaitReason {
    /// No node is up, or a new node hasn't found its seeds.
    NoCluster,
    /// Its nodes remember no cluster, and may not found one yet.
    Bootstrap,
    /// It lacks a majority of the members.
    NoMajority,
    /// It has fewer nodes than the replication factor, and less than half of the members.
    LessThanHalf,
    /// It has fewer nodes than the replication factor, and `degraded` is `refuse`.
    TooFewReplicas,
}

impl Default for Decision {
    fn default() -> Self {
        Self::Wait(WaitReason::NoCluster)
    }
}

/// Checks whether a side has a quorum. Two majorities share a node, so two sides can't grant the same lock.
///
/// # Errors
/// With the reason why it has none.
pub fn check_quorum(members: &MemberSets, side: &Side, policy: Policy) -> Result<(), WaitReason> {
    if !side.has_found_cluster(members) {
        return Err(WaitReason::NoCluster);
    }
    if !members.sets.iter().all(|set| side.has_majority(set, members)) {
        return Err(WaitReason::NoMajority);
    }

    // Nodes without votes may be a minority that has restarted empty.
    if !members.are_agreed && !side.may_found_cluster(policy) {
        return Err(WaitReason::Bootstrap);
    }
    Ok(())
}

/// Decides whether a side may serve with the replication factor `copies`.
pub fn decide(members: &MemberSets, side: &Side, policy: Policy, copies: u8) -> Decision {
    let quorum = check_quorum(members, side, policy);
    if let Err(reason) = quorum
        && (policy.needs_majority || reason == WaitReason::NoCluster)
    {
        return Decision::Wait(reason);
    }

    if side.replicas >= usize::from(copies) {
        return Decision::Serve;
    }

    // With less than half, a node would acknowledge writes alone while the rest of its cluster serves.
    let has_half = quorum.is_ok() || side.has_half(members) || is_disabled(Rule::DegradedNeedsHalf);
    match policy.degraded {
        _ if side.is_standalone() => Decision::Degraded,
        DegradedPolicy::Refuse => Decision::Wait(WaitReason::TooFewReplicas),
        DegradedPolicy::Half if !has_half => Decision::Wait(WaitReason::LessThanHalf),
        DegradedPolicy::Half | DegradedPolicy::Accept => Decision::Degraded,
    }
}

impl Side {
    /// Whether the node is alone by its configuration.
    pub(super) fn is_standalone(&self) -> bool {
        !self.has_seeds && !self.had_peer
    }

    /// A node that served before it has found its seeds would start a second, empty cluster.
    fn has_found_cluster(&self, members: &MemberSets) -> bool {
        let awaits_seeds = members.sets.is_empty() && self.has_seeds && !self.had_peer;
        self.replicas > 0 && !awaits_seeds
    }

    /// Whether it has at least half of the members, counting its own nodes as such. It doesn't if they are unknown.
    pub(super) fn has_half(&self, members: &MemberSets) -> bool {
        let outnumbers_missing =
            |set: &Names| self.names.len() + self.count_disks(set) >= set.len();
        !members.sets.is_empty() && members.sets.iter().all(outnumbers_missing)
    }

    /// The members that aren't here.
    pub(super) fn missing<'a>(
        &'a self,
        members: &'a MemberSets,
    ) -> impl Iterator<Item = &'a NameHash> {
        members.sets.iter().flatten().filter(|name| !self.has_disk_of(name))
    }

    /// Whether a member is here, under its own name or a new one.
    fn has_disk_of(&self, name: &NameHash) -> bool {
        contains(&self.names, name) || contains(&self.former_names, name)
    }

    fn count_disks(&self, set: &Names) -> usize {
        set.iter().filter(|name| self.has_disk_of(name)).count()
    }

    fn has_majority(&self, set: &Names, members: &MemberSets) -> bool {
        let is_renamed = !self.former_names.is_empty();
        if !members.are_agreed || is_renamed && is_disabled(Rule::VoteNeedsConsent) {
            return 2 * self.count_disks(set) > set.len();
        }

        // Two kinds of nodes have no vote. One that remembers nothing may have accepted a set with which others serve.
        // One with a new name may be a copy, whose original votes on another side.
        if is_majority(&self.voters, set) {
            return true;
        }

        // The disk that has the vote of a blank node's name may be running on another side.
        let has_blank = members.are_established && count_in(&self.blank, set) > 0;
        if has_blank && !is_disabled(Rule::VoteBelongsToDisk) {
            return false;
        }

        // The others count if no member is missing, and a majority has its own names: two halves could each have copies of
        // the other. Nodes that all have new names take no node from the cluster of their originals.
        let with_own_name = count_in(&self.names, set);
        self.count_disks(set) == set.len() && (2 * with_own_name > set.len() || with_own_name == 0)
    }

    /// Whether nodes that remember nothing are a new cluster. A seed that doesn't answer may be a member of the old one.
    fn may_found_cluster(&self, policy: Policy) -> bool {
        match policy.bootstrap_expect {
            // That release has served with seeds that are long gone, and with any `bootstrap_expect`.
            _ if self.has_abstainer => true,
            Some(expected) => self.names.len() >= expected || is_disabled(Rule::BootstrapExpect),
            None if self.awaits_dialers => is_disabled(Rule::WaitForDialers),
            None => self.missing_seeds == 0 || is_disabled(Rule::AllSeedsAnswer),
        }
    }
}
