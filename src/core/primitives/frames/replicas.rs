//! Replica sets: the nodes on which an owner commits the registered data of a slot. The owner registers the set with a majority
//! before it relies on it. So the next owner, which gets responses from a majority, knows where the latest data is.
use std::sync::Arc;

use serde::{Deserialize, Serialize, Serializer};

use super::slots::{RangeTerm, SlotRange};
use crate::ids::{Epoch, Incarnation, NodeId};

/// The nodes that store every change of a slot's registered data that is committed while this set is the latest.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReplicaSet {
    /// The epoch of the owner that chose it.
    pub epoch: Epoch,
    /// Later sets of the same epoch have higher numbers.
    pub number: u64,
    /// The owner and its followers; none if the cluster has never had registered data.
    pub replicas: Vec<NodeId>,
    /// Former replicas whose data the slot has lacked since an unclean failover.
    pub missing: Vec<NodeId>,
}

impl ReplicaSet {
    /// Whether this set replaces another one.
    pub fn supersedes(&self, other: &Self) -> bool {
        (self.epoch, self.number) > (other.epoch, other.number)
    }
}

/// Slots that the sender owns, and their replica set.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
pub struct Registration {
    /// The set. While the sender is waiting for the data, it is the set of an earlier owner.
    pub set: Arc<ReplicaSet>,
    /// The slots, with the terms of the sender's epochs.
    pub slots: Vec<RangeTerm>,
    /// Whether the sender knows that the cluster tracks losses (version 7).
    #[serde(default)]
    pub tracks_losses: bool,
    /// For how long, and the loss of this set (version 8). Set only with `tracks_losses`.
    #[serde(default)]
    pub loss_tracking: Option<LossTracking>,
    /// For how many milliseconds the slots have waited for the replicas of this set, under any owners (version 8).
    #[serde(default)]
    pub waited_ms: Option<u64>,
}

/// Fields are positional on the wire, and earlier versions read fewer of them. So only trailing empty fields are
/// omitted.
impl Serialize for Registration {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { set, slots, tracks_losses, loss_tracking, waited_ms } = self;
        match (tracks_losses, loss_tracking, waited_ms) {
            (false, None, None) => (set, slots).serialize(serializer),
            (_, None, None) => (set, slots, tracks_losses).serialize(serializer),
            (_, _, None) => (set, slots, tracks_losses, loss_tracking).serialize(serializer),
            _ => (set, slots, tracks_losses, loss_tracking, waited_ms).serialize(serializer),
        }
    }
}

/// The latest replica set that a node knows for some slots of a claim.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
pub struct KnownReplicaSet {
    /// The claimant looks for the latest data on the nodes of this set.
    pub set: Arc<ReplicaSet>,
    /// The claimed slots that have this set.
    pub slots: Vec<SlotRange>,
    /// Whether the node received this set, or an earlier one, directly from the owner that chose it. If not, the node
    /// may have lost a later one.
    pub is_from_owner: bool,
    /// Milliseconds until the last read lease that the node granted to that owner expires.
    pub lease_remaining_ms: u32,
    /// Whether the sender knows that the cluster tracks losses (version 7). Never set on a disk.
    #[serde(default)]
    pub tracks_losses: bool,
    /// For how long, and the loss of this set (version 8). Set only with `tracks_losses`.
    #[serde(default)]
    pub loss_tracking: Option<LossTracking>,
    /// For how many milliseconds the slots have waited for the replicas of this set, under any owners (version 8).
    #[serde(default)]
    pub waited_ms: Option<u64>,
}

/// Omits trailing empty fields, like [`Registration`].
impl Serialize for KnownReplicaSet {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { set, slots, is_from_owner: direct, lease_remaining_ms: lease, .. } = self;
        match (self.tracks_losses, &self.loss_tracking, self.waited_ms) {
            (false, None, None) => (set, slots, direct, lease).serialize(serializer),
            (flag, None, None) => (set, slots, direct, lease, flag).serialize(serializer),
            (flag, known, None) => (set, slots, direct, lease, flag, known).serialize(serializer),
            (flag, known, waited) => {
                (set, slots, direct, lease, flag, known, waited).serialize(serializer)
            }
        }
    }
}

/// A node's record of lost changes, for the slots of one replica set. Some committed changes matter only until they
/// expire. While any of them exists, the cluster *tracks losses*: it records which slots have resumed without them.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LossTracking {
    /// Milliseconds until all such changes of the cluster have expired.
    pub ttl_ms: u64,
    /// Set if the replica set may lack some of them.
    pub loss: Option<KnownLoss>,
}

/// A slot has resumed without the replicas that had its committed changes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KnownLoss {
    /// Milliseconds since it resumed. Each transfer makes this too small, never too large.
    pub age_ms: u64,
    /// Milliseconds until all lost changes have expired.
    pub ttl_ms: u64,
    /// The loss ends if one of these returns with its data.
    pub replicas: Vec<Incarnation>,
}
