//! The response to a claimant that requests a promise.
use serde::{Deserialize, Serialize};

use super::replicas::KnownReplicaSet;
use super::slots::{SlotDigest, SlotEpoch};
use crate::ids::Incarnation;

/// One part of the response to a claim. `R` is a report that replication carries, but never reads.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ClaimResponse<R> {
    /// The claimant's number for its claim.
    pub claim: u64,
    /// The `attempt` of the `Prepare` that this responds to.
    pub attempt: u32,
    /// Numbers the parts from 0, so that the claimant detects a lost one.
    pub part: u32,
    /// Slots for which the sender has promised a higher epoch, and that epoch.
    pub rejected: Vec<SlotEpoch>,
    /// The digests of the slots for which the sender has data.
    pub digests: Vec<SlotDigest>,
    /// What the sender's application reports to the next owner of the slots.
    pub reports: Vec<R>,
    /// The live nodes in the sender's view, and others that depend on the slots. See [`ClaimOmissions::same_live_nodes`].
    pub live: Vec<Incarnation>,
    /// Members that the sender recently saw fail.
    pub failed: Vec<FailedMember>,
    /// Whether this is the last part.
    pub last: bool,
    /// Set in the last part, if the `Prepare` allowed it (version 4).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub omissions: Option<ClaimOmissions>,
    /// The replica sets that the sender knows for the slots. Only sent together with `omissions` (version 5).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replica_sets: Vec<KnownReplicaSet>,
    /// The earlier runs whose data the sender has from its disk. Only sent together with `replica_sets` (version 6).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub predecessors: Vec<Predecessor>,
}

impl<R> ClaimResponse<R> {
    /// Converts the reports.
    pub fn map_reports<T>(self, convert: impl FnMut(R) -> T) -> ClaimResponse<T> {
        ClaimResponse {
            claim: self.claim,
            attempt: self.attempt,
            part: self.part,
            rejected: self.rejected,
            digests: self.digests,
            reports: self.reports.into_iter().map(convert).collect(),
            live: self.live,
            failed: self.failed,
            last: self.last,
            omissions: self.omissions,
            replica_sets: self.replica_sets,
            predecessors: self.predecessors,
        }
    }
}

/// Flags for what a response omits, and for what the claimant may omit. In a large cluster, most responses set both.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ClaimOmissions {
    /// The sender sees the same live nodes as the claimant, so the response doesn't list them.
    pub same_live_nodes: bool,
    /// The sender has no data of the slots, no report and no pending request for them. So it needs no `Owned`
    /// when the claim succeeds.
    pub is_unaffected: bool,
}

/// A member that a node has seen fail.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FailedMember {
    /// The incarnation that has failed. The same node may have restarted since.
    pub node: Incarnation,
    /// Milliseconds since the failure.
    pub ago_ms: u32,
}

/// An earlier run of a node, whose disk the node has restored.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Predecessor {
    /// The id under which replica sets list that run.
    pub incarnation: Incarnation,
    /// Whether the disk has every change that the run has acknowledged: it synced before each acknowledgement, or shut
    /// down cleanly.
    pub is_complete: bool,
}
