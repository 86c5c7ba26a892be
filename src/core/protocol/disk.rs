//! The on-disk format. The crate `orbweb-storage` manages the files; this module defines their contents.
//!
//! A restarted node is a new incarnation, and treats the data on its disk like a snapshot pulled from another node. It
//! also gets back its membership and its votes. `ownership::replay` applies the records the way a follower applies changes.
//!
//! **Segments.** A file is a sequence of frames: a 4-byte length, an 8-byte checksum, and a [`Record`] in MessagePack.
//! The first record is a [`SegmentHeader`]. It states the format, so that every later version can read the file. Times
//! are relative milliseconds, as in the snapshots that nodes send each other. They count from the last
//! [`Record::ClusterTime`], so the time during which all nodes were down doesn't count, except for values.
//!
//! **Corruption.** A power loss can truncate a file anywhere, and a disk can flip bits. Reading a segment stops at the
//! first unreadable frame, and the records before it are used. So each record must leave its slot in a state that the
//! slot once had. Changes after the corruption are ignored until the next full snapshot of their slot: a stream with a
//! hole could make other nodes believe that it has evicted publications because of its limits. A manifest
//! beside the segments distinguishes lost records from an interrupted write: see `orbweb_wal`.
mod segment;

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::identity::Identity;
use crate::ids::{Epoch, NodeName, Slot};
use crate::membership::{MemberAddress, Membership, Names, StoredLosses, Votes};
use crate::peer::{Change, SlotSnapshot};
pub use segment::{SIGNATURE_BYTES, SegmentReader, append, has_signature};

/// The format that this version writes at first. Format 2 adds the version vector of values to format 1.
pub const FORMAT: u8 = 2;
/// The newest format. It adds [`Record::SlotPart`], and is written only once a node needs that. Until then, the node
/// can be rolled back with its data.
pub const FORMAT_MAX: u8 = 3;

/// One record of a segment.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum Record {
    /// The first record of each segment.
    #[serde(rename = "Head")]
    Header(SegmentHeader),
    /// Nodes of the cluster. These records come in pairs. The first lists the stable membership, which earlier versions
    /// neither write nor need. The second lists the nodes that wait for each other after a full cluster restart.
    Members {
        /// Names, not incarnations, because a node has a new incarnation after each restart.
        names: Vec<NodeName>,
    },
    /// The cluster time at which the following records were written.
    #[serde(rename = "Lived")]
    ClusterTime {
        /// The cluster's running time in milliseconds, excluding periods when all nodes were down.
        ms: u64,
    },
    /// One part of a full snapshot of a slot. Once the last part is read, the snapshot replaces all earlier records of
    /// that slot.
    Slot {
        /// The highest epoch that the node promised for the slot.
        promised: Epoch,
        /// The number of the part, from 0.
        part: u32,
        /// The total number of parts.
        parts: u32,
        /// The data of this part.
        snapshot: SlotSnapshot,
    },
    /// Changes that the slot's owner made, in order.
    Changes {
        /// The slot whose log has the changes.
        slot: Slot,
        /// The epoch in which the owner made them. With an index, it gives the stamp of each.
        epoch: Epoch,
        /// The index of the change before the first of these.
        after: u64,
        /// Consecutive changes, from the index `after + 1` on. There are none if only `committed` is new.
        changes: Vec<Arc<Change>>,
        /// Changes up to this index were committed.
        committed: u64,
    },
    /// A snapshot from another node, which was merged into the local slot data.
    #[serde(rename = "Merged")]
    MergedSnapshot {
        /// The data as this node received it, so that a replay repeats the merge.
        snapshot: SlotSnapshot,
        /// Whether it came from the slot's owner.
        from_owner: bool,
    },
    /// All local data of a slot was committed.
    #[serde(rename = "Settled")]
    Committed {
        /// Applies to all earlier records of this slot.
        slot: Slot,
    },
    /// The node shut down cleanly, so no record before this one is missing.
    #[serde(rename = "End")]
    CleanShutdown,
    // Release 0.4 skips the following records: see `disk/segment.rs`. Each file repeats them before its first
    // `ClusterTime`. A file without them makes the earlier ones invalid, because its node has run without updating them.
    /// The membership, and where its nodes were last seen.
    Membership {
        /// Release 0.5 leaves it empty unless `partition` is `majority`.
        membership: Membership,
        /// The node dials them at its next start, like seeds.
        addresses: Vec<MemberAddress>,
        /// See [`Members::layout`]. It follows the record, like [`Membership::witnessed`].
        #[serde(skip)]
        layout: Option<String>,
    },
    /// All promises and replica sets.
    Votes(Arc<Votes>),

    // Release 0.5 skips the following records, too.
    /// The wall-clock time at which the cluster time was 0, if it had never paused. It precedes each `ClusterTime`, and
    /// grows with each outage. From it, the TTLs of values run on while all nodes are down.
    WallClock {
        /// Milliseconds since the Unix epoch.
        origin_ms: i64,
    },
    /// The identities of the cluster and of this disk. It follows each `Membership`.
    Identity(Identity),
    /// The cluster has revoked a token. [`append`] writes it after each `Votes` that says so.
    HasRevocations,
    /// It takes the place of `HasRevocations`, which release 0.6 reads instead.
    Revocations(StoredLosses),

    // Format 3.
    /// Like `Slot`, for a large slot: other records lie between the parts. The snapshot has the state at its first part,
    /// and the slot's records since then apply to it. Only one such snapshot is written at a time.
    SlotPart {
        /// The highest epoch that the node promised for the slot.
        promised: Epoch,
        /// The number of the part, from 0.
        part: u32,
        /// Whether no part follows.
        is_last: bool,
        /// Whether the earlier records have the same state, so that the later ones also apply to those.
        is_compaction: bool,
        /// The data of this part.
        snapshot: SlotSnapshot,
    },
}

impl Record {
    fn snapshot(&self) -> Option<&SlotSnapshot> {
        match self {
            Self::Slot { snapshot, .. }
            | Self::SlotPart { snapshot, .. }
            | Self::MergedSnapshot { snapshot, .. } => Some(snapshot),
            _ => None,
        }
    }

    fn snapshot_mut(&mut self) -> Option<&mut SlotSnapshot> {
        match self {
            Self::Slot { snapshot, .. }
            | Self::SlotPart { snapshot, .. }
            | Self::MergedSnapshot { snapshot, .. } => Some(snapshot),
            _ => None,
        }
    }
}

/// The time of a write, on both clocks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct WriteTime {
    /// The cluster's running time in milliseconds.
    pub cluster_time_ms: u64,
    /// Milliseconds since the Unix epoch.
    pub unix_ms: u64,
}

impl WriteTime {
    /// The records that store it.
    pub fn records(self) -> [Record; 2] {
        let origin_ms = self.unix_ms.wrapping_sub(self.cluster_time_ms).cast_signed();
        [Record::WallClock { origin_ms }, Record::ClusterTime { ms: self.cluster_time_ms }]
    }
}

/// The nodes that are recorded on a disk. At the next start, the node uses them to decide what it may have missed.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Members {
    /// The nodes that wait for each other after a full cluster restart.
    pub last_known: Vec<NodeName>,
    /// The names of the members, as far as they are known. Up to release 0.5, they may be all that a disk has.
    pub stable: Vec<NodeName>,
    /// The members that the node counts.
    pub membership: Membership,
    /// Where the members were last seen, including this node. Empty if it was alone.
    pub addresses: Vec<MemberAddress>,
    /// Which cluster they are, and which disk this is.
    pub identity: Identity,
    /// The layout of the cluster's keys, as the node gossips it. The slots that store it may all be on other nodes. The
    /// next run would then take the keys on this disk for those of release 0.4.
    pub layout: Option<String>,
}

impl Members {
    /// The nodes of both lists.
    pub fn all(&self) -> BTreeSet<&NodeName> {
        self.last_known.iter().chain(&self.stable).collect()
    }

    /// The nodes of both lists, and of the membership.
    pub fn name_hashes(&self) -> Names {
        self.membership.names_with(self.all())
    }

    /// A copy without the member lists, for a node that must not take them for its cluster.
    #[must_use]
    pub fn without_names(&self) -> Self {
        Self {
            membership: self.membership.with_local_names(Names::new()),
            identity: self.identity,
            layout: self.layout.clone(),
            ..Self::default()
        }
    }

    /// The records that store these lists.
    pub fn records(&self) -> [Record; 4] {
        let Self { last_known, stable, membership, addresses, identity, layout } = self.clone();
        [
            Record::Members { names: stable },
            Record::Members { names: last_known },
            Record::Membership { membership, addresses, layout },
            Record::Identity(identity),
        ]
    }
}

/// Says which node of which cluster wrote a segment, and in which format.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SegmentHeader {
    /// The format version of the following records.
    pub format: u8,
    /// The `cluster` setting of the node that wrote the segment.
    pub cluster: String,
    /// The cluster's number of slots.
    pub slots: u16,
    /// The node that wrote the segment.
    pub node: NodeName,
    /// The cluster's running time, in milliseconds.
    pub cluster_time_ms: u64,
    /// The number of the first file of this run. A run starts when the node begins to write from memory: at startup,
    /// and after a failure. It doesn't continue any earlier file.
    pub first_file_of_run: u64,
}

/// Why a segment can't be read to its end.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum SegmentError {
    /// The segment is truncated in the middle of a frame.
    #[error("the file is truncated after {0} bytes")]
    Truncated(u64),
    /// The checksum of a frame is wrong.
    #[error("checksum mismatch at byte {0}")]
    ChecksumMismatch(u64),
    /// The checksum is correct, but the record can't be decoded.
    #[error("unknown record at byte {0}: {1}")]
    UnknownRecord(u64, String),
    /// The segment has no header.
    #[error("not an Orbweb data file: the header is missing")]
    MissingHeader,
    /// Nothing proves that this is the last segment, and that it has its whole length.
    #[error("the manifest, which lists its length, is missing or damaged")]
    MissingManifest,
    /// An I/O error occurred.
    #[error("the file can't be read: {0}")]
    Io(String),
    /// A newer version wrote the segment.
    #[error("the file has format {0}, but this version supports only formats up to {FORMAT_MAX}")]
    UnsupportedFormat(u8),
}
