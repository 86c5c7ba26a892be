//! The membership of a cluster, and a node's votes, as gossip and the disk carry them.
//! `orbweb_members::quorum` has the rules.
use std::collections::BTreeSet;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

pub use crate::frames::Predecessor;
use crate::frames::{KnownLoss, KnownReplicaSet, SlotRange};
use crate::ids::{Epoch, NodeName};

/// A hash of a node's name, for the lists that members gossip. It is short because every node stores all lists.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct NameHash(pub u32);

impl NameHash {
    /// Hashes a name. All nodes of a cluster must use the same function.
    pub fn of(name: &NodeName) -> Self {
        Self(xxh3_64(name.as_str().as_bytes()) as u32)
    }
}

/// Sorted node names. Names are used so that a restarted node counts as the same node.
pub type Names = Vec<NameHash>;

/// The nodes from which majorities are counted.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct MemberSet {
    /// Higher than that of each set that its proposer knew. 0 if the set is one node's own record.
    pub version: u64,
    /// Never empty.
    pub names: Names,
}

/// The bit of a version that marks an established set. The lower bits count changes.
const ESTABLISHED: u64 = 1 << 31;
/// A recovery raises the version by this much, so that it also replaces the sets of nodes that are missing.
const RECOVERY: u64 = 1 << 32;

impl MemberSet {
    /// A set that an operator has made to replace all sets up to this version. Its members may have no votes yet.
    pub fn recovered(version: u64, names: Names) -> Self {
        Self { version: (version + RECOVERY) & !ESTABLISHED, names }
    }

    /// The set that follows this one.
    #[must_use]
    pub fn next(&self, names: Names, establishes: bool) -> Self {
        Self { version: (self.version + 1) | if establishes { ESTABLISHED } else { 0 }, names }
    }

    /// Whether the members of this set, or of an earlier one, all had their votes on disks. A node with an empty disk
    /// is then a new one, whatever its name is.
    pub fn is_established(&self) -> bool {
        self.version & ESTABLISHED != 0
    }
}

/// The membership as one node remembers it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Membership {
    /// The version of the last set that is known to be committed. Earlier sets no longer count.
    pub committed: u64,
    /// That set, and those that were proposed since. Empty if the node remembers nothing.
    pub sets: BTreeSet<MemberSet>,
    /// The members that the commit of that set has removed. They don't count.
    #[serde(default)]
    pub removed: Names,
    /// The committed set that the node has seen last, until it has a vote. On a disk, it follows the record.
    #[serde(skip)]
    pub witnessed: Names,
}

impl Membership {
    /// A membership with one committed set.
    pub fn of(set: MemberSet) -> Self {
        Self { committed: set.version, sets: [set].into(), ..Self::default() }
    }

    /// Members on which no majority has agreed.
    pub fn local(names: Names) -> Self {
        if names.is_empty() { Self::default() } else { Self::of(MemberSet { version: 0, names }) }
    }

    /// This membership with other sets, on which no majority has agreed. What the node has found at its start stays.
    #[must_use]
    pub fn with_local_names(&self, names: Names) -> Self {
        Self { witnessed: self.witnessed.clone(), ..Self::local(names) }
    }

    /// Whether a majority has agreed on it, so that its node has a vote.
    pub fn is_agreed(&self) -> bool {
        self.committed > 0 && !self.sets.is_empty()
    }

    /// The members of all sets together with these nodes, sorted.
    pub fn names_with<'a>(&self, others: impl IntoIterator<Item = &'a NodeName>) -> Names {
        let counted = self.sets.iter().flat_map(|set| &set.names).copied();
        let all: BTreeSet<_> = others.into_iter().map(NameHash::of).chain(counted).collect();
        all.into_iter().collect()
    }
}

/// A member, and where a node last saw it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MemberAddress {
    /// The member's `name` setting.
    pub name: NodeName,
    /// The address that it advertised to its peers.
    pub address: SocketAddr,
}

/// Slots that a node has promised to one epoch.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PromisedSlots {
    /// The node rejects all lower epochs for these slots.
    pub epoch: Epoch,
    /// In ascending order.
    pub slots: Vec<SlotRange>,
}

/// Everything that a node has confirmed to claimants and owners, and must remember after a restart.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Votes {
    /// The runs whose data is on the disk, the writing one last.
    pub runs: Vec<Predecessor>,
    /// The highest promise of each slot that has one.
    pub promises: Vec<PromisedSlots>,
    /// The latest replica set of each slot that has one.
    pub replica_sets: Vec<KnownReplicaSet>,
    /// Whether the cluster tracks losses. On a disk, that is a record of its own, which release 0.5 skips.
    #[serde(skip)]
    pub tracks_losses: bool,
    /// For how long, and the losses so far. That is a record of its own, too; release 0.6 wrote none.
    #[serde(skip)]
    pub loss_tracking: Option<StoredLosses>,
}

/// The record of lost changes on a disk. The durations count from the time at which it was written, so a
/// restored node errs towards reporting a loss.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StoredLosses {
    /// Milliseconds until all changes whose loss is tracked have expired.
    pub ttl_ms: u64,
    /// The slots whose replica sets may lack some of them.
    pub losses: Vec<SlotsWithLoss>,
}

/// Slots that have lost changes together.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SlotsWithLoss {
    /// The slots, in order.
    pub slots: Vec<SlotRange>,
    /// When they resumed, and without which replicas.
    pub loss: KnownLoss,
}
