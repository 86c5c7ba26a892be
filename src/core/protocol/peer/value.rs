//! Values as replicas exchange them, in an owner's changes and in snapshots. The owner logs the result of a request,
//! not the request, so no other node decides anything.
use std::num::NonZeroU64;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use crate::collection::{CollectionKind, MemberChange};
use crate::ids::Epoch;
use crate::message::OperationId;
use crate::user::Stamp;
use crate::value::{Patch, STEP_OVERHEAD_BYTES, StoredValue, ValueKey, ValueReply};

/// The last change of a key.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ValueSnapshot {
    /// The key of a value or of a job.
    pub key: ValueKey,
    /// The stamp of the change. Of two changes of a key, the later one wins.
    pub stamp: Stamp,
    /// The value; `None` if it was deleted or has expired. For a job, `ttl_ms` is the remaining time of its lease. A
    /// large collection comes in consecutive parts with the same key and stamp.
    pub value: Option<StoredValue>,
    /// Milliseconds since the value was deleted or expired.
    pub deleted_ago_ms: u64,
    /// Whether the change is known to be committed.
    pub committed: bool,
    /// Release 0.7 sets it for a key that a transaction has written together with others. Nothing reads it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_transaction: bool,
}

impl ValueSnapshot {
    /// The approximate size in bytes.
    pub fn size_bytes(&self) -> usize {
        self.key.name().len()
            + self.value.as_ref().map_or(0, StoredValue::size_bytes)
            + STEP_OVERHEAD_BYTES
    }
}

/// A change that refers to the current value of a key, and so doesn't carry its bytes. It needs a [`ChangeLink`], which
/// ensures that every replica applies it to the same value.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum ValueDelta {
    /// Appends to a value, and sets its TTL.
    Update {
        /// The key whose current value is changed.
        key: ValueKey,
        /// The bytes to append, if any.
        appended: Bytes,
        /// The new TTL; `None` = the value never expires.
        ttl_ms: Option<u64>,
        /// See [`ValueSnapshot::in_transaction`].
        in_transaction: bool,
    },
    /// Removes a value that has expired or is evicted. Unlike a deletion, it doesn't override a write on the other side
    /// of a partition: its tombstone has the stamp of the value.
    Remove {
        /// The key whose current value is removed.
        key: ValueKey,
        /// Whether a tombstone is needed, because unreachable nodes may have an earlier value.
        needs_tombstone: bool,
    },
    /// Changes the members of a collection, and sets its TTL. If no member is left, the key is removed without a
    /// tombstone: it doesn't override the members that the other side of a partition has added.
    Members {
        /// The key that has the collection afterwards.
        key: ValueKey,
        /// The type of the collection, which is needed if the change creates it.
        kind: CollectionKind,
        /// The members that the changes apply to.
        base: MemberBase,
        /// The changes, in order.
        changes: Vec<MemberChange>,
        /// The new TTL; `None` = the collection never expires.
        ttl_ms: Option<u64>,
    },

    // Version 6.
    /// Removes all values of a key space, without tombstones. It is applied before the rest of its change.
    FlushSpace {
        /// Any key of that space in the slot.
        key: ValueKey,
    },

    // Version 8.
    /// Like `Update`, but it changes any parts of the value.
    Patch {
        /// The key whose current value is changed.
        key: ValueKey,
        /// The changes, in order.
        patches: Vec<Patch>,
        /// The new TTL; `None` = the value never expires.
        ttl_ms: Option<u64>,
        /// See [`ValueSnapshot::in_transaction`].
        in_transaction: bool,
    },
}

/// The members that a collection has before a change.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum MemberBase {
    /// Those that the key has.
    Stored,
    /// None, because the key had no value.
    New,
    /// None, because the change also deletes the key's value.
    Replaced,
    /// Those that another key had before the change.
    CopyOf(ValueKey),
}

impl ValueDelta {
    /// The key that the delta changes.
    pub fn key(&self) -> &ValueKey {
        let (Self::Update { key, .. }
        | Self::Patch { key, .. }
        | Self::Remove { key, .. }
        | Self::Members { key, .. }
        | Self::FlushSpace { key }) = self;
        key
    }

    /// The approximate size in bytes.
    pub fn size_bytes(&self) -> usize {
        let content = match self {
            Self::Update { appended, .. } => appended.len(),
            Self::Patch { patches, .. } => patches.iter().map(Patch::size_bytes).sum(),
            Self::Remove { .. } | Self::FlushSpace { .. } => 0,
            Self::Members { changes, .. } => {
                changes.iter().map(|change| change.payload_bytes() + STEP_OVERHEAD_BYTES).sum()
            }
        };
        self.key().name().len() + content + STEP_OVERHEAD_BYTES
    }

    /// Divides the changes of members into deltas of about this size.
    fn split(&self, part_bytes: usize) -> Vec<Self> {
        let Self::Members { key, kind, base, changes, ttl_ms } = self else {
            return vec![self.clone()];
        };
        if changes.is_empty() {
            return vec![self.clone()];
        }
        let mut bytes = 0;
        let fits = move |previous: &MemberChange, _: &MemberChange| {
            bytes += previous.payload_bytes() + STEP_OVERHEAD_BYTES;
            let fits = bytes < part_bytes;
            bytes = if fits { bytes } else { 0 };
            fits
        };
        let to_delta = |changes: &[MemberChange]| Self::Members {
            key: key.clone(),
            kind: *kind,
            base: base.clone(),
            changes: changes.to_vec(),
            ttl_ms: *ttl_ms,
        };
        changes.chunk_by(fits).map(to_delta).collect()
    }
}

/// An operation on values that was applied, with its reply.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ReplySnapshot {
    /// A retry of this operation gets the reply, and doesn't run again.
    pub operation: OperationId,
    /// The reply; `None` if it is uncertain whether the operation took effect.
    pub reply: Option<ValueReply>,
    /// Milliseconds until the reply expires.
    pub ttl_ms: u64,
}

impl ReplySnapshot {
    /// The approximate size in bytes.
    pub fn size_bytes(&self) -> usize {
        self.reply.as_ref().map_or(STEP_OVERHEAD_BYTES, ValueReply::size_bytes)
    }
}

/// A change of values, or one part of a snapshot of them.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ValuesSnapshot {
    /// The epoch of the last owner that operated on these values.
    pub epoch: Epoch,
    /// The last change of each key.
    pub values: SmallVec<[ValueSnapshot; 1]>,
    /// The applied operations with their replies.
    pub replies: SmallVec<[ReplySnapshot; 1]>,
    /// Changes of other keys than those in `values`. Snapshots have none (version 5).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub deltas: Vec<ValueDelta>,
}

impl ValuesSnapshot {
    /// Creates an empty snapshot.
    pub fn new(epoch: Epoch) -> Self {
        Self { epoch, values: SmallVec::new(), replies: SmallVec::new(), deltas: Vec::new() }
    }

    /// The approximate size in bytes.
    pub fn size_bytes(&self) -> usize {
        let replies = self.replies.iter().map(ReplySnapshot::size_bytes);
        let deltas = self.deltas.iter().map(ValueDelta::size_bytes);
        self.values.iter().map(ValueSnapshot::size_bytes).chain(replies).chain(deltas).sum()
    }

    /// Whether it writes no key.
    pub fn changes_nothing(&self) -> bool {
        self.values.is_empty() && self.deltas.is_empty()
    }

    /// Subtracts `ms` from the TTLs of its keys, down to 0. If it is applied `ms` late, they then expire on time.
    pub fn age(&mut self, ms: u64) {
        let values = self.values.iter_mut().filter_map(|it| it.value.as_mut()?.ttl_ms.as_mut());
        let deltas = self.deltas.iter_mut().filter_map(|delta| match delta {
            ValueDelta::Update { ttl_ms, .. }
            | ValueDelta::Patch { ttl_ms, .. }
            | ValueDelta::Members { ttl_ms, .. } => ttl_ms.as_mut(),
            ValueDelta::Remove { .. } | ValueDelta::FlushSpace { .. } => None,
        });

        for ttl_ms in values.chain(deltas) {
            *ttl_ms = ttl_ms.saturating_sub(ms);
        }
    }

    /// The number of keys and members that it writes, but at least 1.
    pub fn entry_count(&self) -> usize {
        let count = |delta: &ValueDelta| match delta {
            ValueDelta::Members { changes, .. } => changes.len().max(1),
            _ => 1,
        };
        (self.values.len() + self.deltas.iter().map(count).sum::<usize>()).max(1)
    }

    /// Divides the values and deltas into parts of about this size. The first has the flushes, and none the replies.
    pub fn split(&self, part_bytes: usize) -> Vec<Self> {
        let (mut parts, mut bytes) = (vec![Self::new(self.epoch)], 0);
        let mut index_for = |parts: &mut Vec<Self>, size: usize| {
            if bytes > 0 && bytes + size > part_bytes {
                parts.push(Self::new(self.epoch));
                bytes = 0;
            }
            bytes += size;
            parts.len() - 1
        };
        for value in &self.values {
            let index = index_for(&mut parts, value.size_bytes());
            parts[index].values.push(value.clone());
        }
        for delta in self.deltas.iter().flat_map(|delta| delta.split(part_bytes)) {
            let index = match delta {
                ValueDelta::FlushSpace { .. } => 0,
                _ => index_for(&mut parts, delta.size_bytes()),
            };
            parts[index].deltas.push(delta);
        }
        parts
    }

    /// Adds the next of the parts that [`Self::split`] made.
    pub fn append(&mut self, part: &Self) {
        self.values.extend(part.values.iter().cloned());
        for delta in &part.deltas {
            match (self.deltas.last_mut(), delta) {
                (
                    Some(ValueDelta::Members { key, changes, .. }),
                    ValueDelta::Members { key: next_key, changes: more, .. },
                ) if key == next_key => changes.extend_from_slice(more),
                _ => self.deltas.push(delta.clone()),
            }
        }
    }
}

/// An old tombstone to purge from a value table without a [`VersionVector`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct PurgedKey {
    /// The key whose value was deleted or has expired.
    pub key: ValueKey,
    /// The stamp of the key's last change.
    pub stamp: Stamp,
}

/// Describes which changes a *value table*, all values of one slot, includes.
#[derive(Clone, PartialEq, Eq, Debug, Default, Deserialize)]
pub struct VersionVector {
    /// The origins of the table, sorted by id. A table has several after it was merged with another one.
    pub origins: Vec<HistoryOrigin>,
    /// The latest epochs in which the table was changed, in order.
    pub epochs: Vec<EpochChanges>,
    /// Identifies the last merge by key since the table was taken over. The result of merges depends on their order, so
    /// two tables with the same changes can differ.
    #[serde(default)]
    pub merge_id: Option<NonZeroU64>,
    /// The epochs before `epochs`, in order, as far as this replica remembers them. They are no part of the fingerprint,
    /// and only travel with a whole table (version 8).
    #[serde(default)]
    pub archive: Vec<EpochChanges>,
}

/// The origin of a value table: the event of its creation, which all copies of the table share.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HistoryOrigin {
    /// Tables with a common origin have the same id.
    pub id: u64,
    /// The table's epochs before this term are no longer in [`VersionVector::epochs`], or precede the origin.
    pub horizon: u64,
}

/// The changes of one epoch that a table has.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EpochChanges {
    /// The term of the epoch. With `owner`, it is the result of [`Epoch::compact`].
    pub term: u64,
    /// A hash of the epoch's owner.
    pub owner: u64,
    /// The table has all changes up to this index.
    pub last: u64,
}

/// Links a change of values to the previous one in its epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ChangeLink {
    /// The index of the previous change; 0 = none.
    pub previous: u64,
    /// The index of this change, or the same as `previous`: see [`ChangeLink::is_reply_only`].
    pub index: u64,
    /// The [`VersionVector::merge_id`] of the table that the owner applied the change to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub merge_id: Option<NonZeroU64>,
}

/// The first protocol version whose nodes keep the reply of a change that [has only that](ChangeLink::is_reply_only).
/// Earlier ones take it for a change that they have applied already.
pub const PROTOCOL_OF_LONE_REPLIES: u16 = 9;

impl ChangeLink {
    /// The link of a change in the same place that has only a reply.
    #[must_use]
    pub fn to_reply_only(self) -> Self {
        Self { index: self.previous, ..self }
    }

    /// Whether the change only stores a reply for retries. It leaves the table at its version, so no disk needs it.
    pub fn is_reply_only(self) -> bool {
        self.index == self.previous
    }
}

/// The version of a value table.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TableVersion {
    /// The changes that the table includes.
    pub history: VersionVector,
    /// Changes up to this stamp are known to be committed.
    pub committed: Stamp,
}

/// Marks the values in a snapshot as one part of a table with a history. All parts are merged together.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum TablePart {
    /// More parts follow.
    More,
    /// This is the last part.
    Last(TableVersion),

    // Version 6. These parts have no values, because the receiver has most of them.
    /// Changes that continue the receiver's [`KnownTable`]. More parts follow.
    Changes(Vec<RecentChange>),
    /// This is the last part. The receiver's table should now include the sender's, which has this version.
    Omitted(TableVersion),
}

/// The value table that a node has when it pulls a snapshot.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KnownTable {
    /// See [`ValuesSnapshot::epoch`].
    pub epoch: Epoch,
    /// The changes that it includes.
    pub version: TableVersion,
}

/// A change of a value table that continues the one before it.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum TableChange {
    /// The fields of [`Change::TakeOverValues`](super::Change::TakeOverValues).
    TakeOver(Epoch, u64),
    /// The fields of [`Change::Values`](super::Change::Values).
    Values(
        #[serde(deserialize_with = "crate::deserialize::arc")] Arc<ValuesSnapshot>,
        u64,
        ChangeLink,
    ),
}

impl TableChange {
    /// The approximate size in memory.
    pub fn size_bytes(&self) -> usize {
        match self {
            Self::TakeOver(..) => size_of::<Self>(),
            Self::Values(change, ..) => size_of::<(Self, ValuesSnapshot)>() + change.size_bytes(),
        }
    }
}

/// A change that the sender of a snapshot has applied recently.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct RecentChange {
    /// The change as its owner has made it.
    pub change: TableChange,
    /// Milliseconds since then. Its TTLs count from that time.
    pub age_ms: u64,
}
