//! The answer to a claimant that asks for a promise.
use serde::{Deserialize, Serialize};

use super::{KnownReplicaSet, SlotDigest, SlotEpoch, SlotInterest};
use crate::protocol::ids::Incarnation;

/// One part of the answer.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ClaimAnswer {
    /// The claimant's number for its claim.
    pub claim: u64,
    /// The `attempt` of the `Prepare` that this answers.
    pub attempt: u32,
    /// Counts the parts from 0, so that the claimant notices a lost one.
    pub part: u32,
    /// Slots for which the sender has promised a higher epoch, and that epoch.
    pub rejected: Vec<SlotEpoch>,
    /// Slots of which the sender holds something.
    pub digests: Vec<SlotDigest>,
    /// The sender's interest in the slots.
    pub interest: Vec<SlotInterest>,
    /// Live nodes as the sender sees them, and gateways that it has served. See [`BriefAnswer::sees_same`].
    pub live: Vec<Incarnation>,
    /// Members that it saw vanish a moment ago.
    pub vanished: Vec<Vanished>,
    /// Whether this is the last part.
    pub last: bool,
    /// In the last part, if the `Prepare` has allowed it (version 4).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub brief: Option<BriefAnswer>,
    /// Only beside `brief`: the replica sets that the sender knows for the slots (version 5).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replica_sets: Vec<KnownReplicaSet>,
}

/// Says what an answer leaves out, and what the claimant may leave out. In a large cluster, most answers say both.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct BriefAnswer {
    /// The sender sees the same live nodes as the claimant, so the answer doesn't name them.
    pub sees_same: bool,
    /// The sender holds nothing of the slots, and its clients neither want nor wait for anything there. So it needs no
    /// `Owned` when they are won.
    pub is_unconcerned: bool,
}

/// A member that a node has seen vanish.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Vanished {
    /// Its incarnation.
    pub node: Incarnation,
    /// Milliseconds since then.
    pub ago_ms: u32,
}
