//! The answer to a claimant that asks for a promise.
use serde::{Deserialize, Serialize};

use super::{KnownReplicaSet, SlotDigest, SlotEpoch, SlotInterest};
use crate::protocol::ids::Incarnation;

/// One part of the answer.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ClaimResponse {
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
    /// Live nodes as the sender sees them, and gateways that it has served. See [`CompactResponse::same_live_nodes`].
    pub live: Vec<Incarnation>,
    /// Members that it saw vanish a moment ago.
    pub failed: Vec<FailedMember>,
    /// Whether this is the last part.
    pub last: bool,
    /// In the last part, if the `Prepare` has allowed it (version 4).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compact: Option<CompactResponse>,
    /// Only beside `compact`: the replica sets that the sender knows for the slots (version 5).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replica_sets: Vec<KnownReplicaSet>,
}

/// Says what an answer leaves out, and what the claimant may leave out. In a large cluster, most answers say both.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct CompactResponse {
    /// The sender sees the same live nodes as the claimant, so the answer doesn't name them.
    pub same_live_nodes: bool,
    /// The sender holds nothing of the slots, and its clients neither want nor wait for anything there. So it needs no
    /// `Owned` when they are won.
    pub is_unaffected: bool,
}

/// A member that a node has seen vanish.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FailedMember {
    /// Its incarnation.
    pub node: Incarnation,
    /// Milliseconds since then.
    pub ago_ms: u32,
}
