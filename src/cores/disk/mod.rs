//! The bytes that a node keeps on its disk. The shell `data_dir` has the files; here is what stands in them.
//!
//! A disk carries data, never identity: a node that starts again is a new incarnation, and begins with what its disk
//! has as if it had pulled a copy from another node. `ownership::replay` reads the records as a follower takes changes.
//!
//! **Segments.** A file is a row of frames: four bytes of length, eight of checksum, and a [`Record`] in MessagePack.
//! The first record is a [`Head`]. It names the format, so that every later version can read it. Times are
//! milliseconds left or passed, as in the copies that nodes send each other, counted from the last [`Record::ClusterTime`]:
//! the time in which all nodes were down counts for nothing.
//!
//! **Damage.** A power loss can cut a file anywhere, and a disk can lose bits. A frame that can't be read ends its
//! segment. What stands before it counts. So each record must leave its slot in a state in which the slot once was.
//! Changes behind damage aren't used before the next whole copy of their slot: with a hole in it, a stream could make
//! other nodes believe that it has dropped publications by its limits.
mod segment;

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::protocol::ids::{Epoch, NodeName, Slot};
use crate::protocol::peer::{Change, SlotSnapshot};
pub use segment::{SegmentReader, append};

/// The format that this version writes. Format 2 adds the history of values to format 1.
pub const FORMAT: u8 = 2;

/// A piece of what is kept.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum Record {
    /// The first of each segment.
    #[serde(rename = "Head")]
    Header(SegmentHeader),
    /// Nodes of the cluster. Of two such records in a row, the first has the stable membership, which earlier versions
    /// neither write nor miss. The last has the nodes that wait for each other when all of them start again.
    Members {
        /// Their names.
        names: Vec<NodeName>,
    },
    /// The records behind this one were written when the cluster had lived for so long.
    #[serde(rename = "Lived")]
    ClusterTime {
        /// In milliseconds, without the times when all nodes were down.
        ms: u64,
    },
    /// A part of all that the node held of a slot. Once the last part is read, they take the place of everything before
    /// them of the same slot.
    Slot {
        /// The highest epoch that the node promised for the slot.
        promised: Epoch,
        /// The number of the part, from 0.
        part: u32,
        /// How many parts there are.
        parts: u32,
        /// The part.
        snapshot: SlotSnapshot,
    },
    /// Changes that the slot's owner made, in order.
    Changes {
        /// The slot.
        slot: Slot,
        /// The owner's epoch.
        epoch: Epoch,
        /// The index of the change before the first of these.
        after: u64,
        /// The changes.
        changes: Vec<Arc<Change>>,
        /// Changes up to this index were committed.
        committed: u64,
    },
    /// A copy from another node, which was united with what the node held.
    Merged {
        /// The copy.
        snapshot: SlotSnapshot,
        /// Whether it came from the slot's owner.
        from_owner: bool,
    },
    /// All that the node held of a slot was committed.
    #[serde(rename = "Settled")]
    Committed {
        /// The slot.
        slot: Slot,
    },
    /// Nothing is missing before this: the node shut down cleanly.
    #[serde(rename = "End")]
    CleanShutdown,
}

/// The nodes that a disk names. They tell its node at the next start what it may have missed.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Members {
    /// Those that were there lately.
    pub recent: Vec<NodeName>,
    /// The stable membership.
    pub stable: Vec<NodeName>,
}

impl Members {
    /// All of them.
    pub fn all(&self) -> BTreeSet<&NodeName> {
        self.recent.iter().chain(&self.stable).collect()
    }

    /// Notes that a node has another name now.
    pub fn rename(&mut self, old_name: &NodeName, new_name: &NodeName) {
        if !self.all().contains(new_name) {
            let names = self.recent.iter_mut().chain(&mut self.stable);
            names.filter(|name| *name == old_name).for_each(|name| *name = new_name.clone());
        }
    }

    /// The records that say so.
    pub fn records(&self) -> [Record; 2] {
        [&self.stable, &self.recent].map(|names| Record::Members { names: names.clone() })
    }
}

/// Says what a segment is.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SegmentHeader {
    /// The format of the records behind it.
    pub format: u8,
    /// The name of the cluster.
    pub cluster: String,
    /// The number of its slots.
    pub slots: u16,
    /// The name of the node.
    pub node: NodeName,
    /// How long the cluster had lived, in milliseconds.
    pub cluster_time_ms: u64,
    /// The number of the first file that was written since the node began to write from memory: at its start, and after
    /// a failure. Nothing before it is continued.
    pub run: u64,
}

/// Why a segment can't be read to its end.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum SegmentError {
    /// It ends in the middle of a frame.
    #[error("it is cut off after {0} bytes")]
    Truncated(u64),
    /// The checksum of a frame is wrong.
    #[error("its bytes have changed after the first {0}")]
    ChecksumMismatch(u64),
    /// The checksum is right, and the record can't be read.
    #[error("it has a record that this version doesn't know after {0} bytes: {1}")]
    UnknownRecord(u64, String),
    /// It has no head.
    #[error("it doesn't begin as a file of Orbweb")]
    MissingHeader,
    /// The system can't read it.
    #[error("it can't be read: {0}")]
    Io(String),
    /// A later version wrote it.
    #[error("it has format {0}, and this version reads up to {FORMAT}")]
    UnsupportedFormat(u8),
}

#[cfg(test)]
mod tests;
