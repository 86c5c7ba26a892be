//! The one rule for whether some nodes may serve. [`decide`] is pure: [`crate::quorum`] calls it for the running nodes,
//! and for those that are still starting.
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::mutant::{Rule, is_disabled};
use crate::names::{Names, contains, count_in, is_majority};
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
    /// Whether the setting `partition` is `majority`.
    pub needs_majority: bool,
    /// The setting `degraded`.
    pub degraded: DegradedPolicy,
    /// With `majority`, how many nodes that remember nothing may start a cluster.
    pub bootstrap_expect: Option<usize>,
}

/// The members that count.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MemberSets {
    /// There are several while a majority agrees on a change, and none if no node remembers a cluster.
    pub sets: BTreeSet<Names>,
    /// Whether a majority has agreed on them. Otherwise they are this node's own record.
    pub are_agreed: bool,
}

/// The nodes on one side of a network partition.
#[derive(Clone, Debug, Default)]
pub struct Side {
    /// Their current names.
    pub names: Names,
    /// Those that remember their votes.
    pub voters: Names,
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

/// Why a side doesn't serve.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WaitReason {
    /// No node is up, or a new node hasn't found its seeds.
    NoCluster,
    /// Its nodes remember no cluster, and are too few to start one.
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

/// Decides whether a side may serve with the replication factor `copies`.
pub fn decide(members: &MemberSets, side: &Side, policy: Policy, copies: u8) -> Decision {
    // A node that served before it has found its seeds would start a second, empty cluster.
    let awaits_seeds = members.sets.is_empty() && side.has_seeds && !side.had_peer;
    if side.replicas == 0 || awaits_seeds {
        return Decision::Wait(WaitReason::NoCluster);
    }

    if policy.needs_majority {
        // Two majorities share a node, so two sides can't grant the same lock.
        if !members.sets.iter().all(|set| side.has_majority(set, members.are_agreed)) {
            return Decision::Wait(WaitReason::NoMajority);
        }
        // Nodes without votes may be a minority that has restarted empty.
        if !members.are_agreed && !side.may_bootstrap(policy) {
            return Decision::Wait(WaitReason::Bootstrap);
        }
    }

    if side.replicas >= usize::from(copies) {
        return Decision::Serve;
    }

    // With less than half, a node would acknowledge writes alone while the rest of its cluster serves.
    let has_half =
        policy.needs_majority || side.has_half(members) || is_disabled(Rule::DegradedNeedsHalf);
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

    /// Whether it has at least half of the members. It doesn't if they are unknown.
    pub(super) fn has_half(&self, members: &MemberSets) -> bool {
        !members.sets.is_empty()
            && members.sets.iter().all(|set| 2 * self.count_disks(set) >= set.len())
    }

    /// Whether no member is missing.
    pub(super) fn has_all(&self, members: &MemberSets) -> bool {
        members.sets.iter().all(|set| self.count_disks(set) == set.len())
    }

    /// How many members are here, under their own names or new ones.
    fn count_disks(&self, set: &Names) -> usize {
        set.iter()
            .filter(|name| contains(&self.names, name) || contains(&self.former_names, name))
            .count()
    }

    fn has_majority(&self, set: &Names, is_agreed: bool) -> bool {
        if !is_agreed || !self.former_names.is_empty() && is_disabled(Rule::VoteNeedsConsent) {
            return 2 * self.count_disks(set) > set.len();
        }

        // Two kinds of nodes have no vote. One that remembers nothing may have accepted a set with which others serve.
        // One with a new name may be a copy, whose original votes on another side.
        if is_majority(&self.voters, set) {
            return true;
        }

        // They count if no member is missing, and a majority has its own names: two halves could each have copies of the
        // other. Nodes that all have new names take no node from the cluster of their originals.
        let with_own_name = count_in(&self.names, set);
        self.count_disks(set) == set.len() && (2 * with_own_name > set.len() || with_own_name == 0)
    }

    /// Whether nodes that remember nothing are a new cluster. Without `bootstrap_expect`, only the seeds indicate its
    /// size.
    fn may_bootstrap(&self, policy: Policy) -> bool {
        match policy.bootstrap_expect {
            Some(expected) => self.replicas >= expected || is_disabled(Rule::BootstrapExpect),
            None => self.replicas > self.missing_seeds || is_disabled(Rule::OutnumberSeeds),
        }
    }
}
