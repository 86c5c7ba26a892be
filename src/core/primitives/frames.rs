//! The payloads of the replication protocol's frames. `orbweb_protocol::peer::PeerFrame` puts them on the wire, where
//! fields are positional: a new one goes at the end, and is omitted while it is empty.
mod claim;
mod log;
mod replicas;
mod slots;

use serde::{Deserialize, Serialize};

pub use claim::{ClaimOmissions, ClaimResponse, FailedMember, Predecessor};
pub use log::{Changes, FollowAck, FollowRequest, SlotTail, TailAck};
pub use replicas::{KnownLoss, KnownReplicaSet, LossTracking, Registration, ReplicaSet};
pub use slots::{
    AckedOrphan, RangeTerm, SlotDigest, SlotEpoch, SlotRange, SlotTerm, ranges, ranges_by_term,
};

/// Maximum size of a frame: a response full of publications of the maximum size.
pub const FRAME_BYTES_MAX: usize = 24 << 20;
/// Payload size of one snapshot part. Parts are small, so that other traffic can interleave with them.
pub const SNAPSHOT_PART_BYTES: usize = 256 * 1024;
/// Size counted for each snapshot entry in addition to its payload.
pub const ENTRY_OVERHEAD_BYTES: usize = 96;

/// The QUIC stream of a link that carries a frame. Frames are ordered within a lane.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum Lane {
    /// Claims and acknowledgements. They are small, and never wait behind a backlog.
    Control,
    /// Operations, deliveries, and frames that must stay in order with them.
    Data,
    /// Slot snapshots, and large responses to reads.
    Bulk,
}
