//! Snapshots of slot data, for a node that is missing it. Times are remaining or elapsed milliseconds, because the
//! clocks of two nodes are never compared.
use std::sync::Arc;

use serde::{Deserialize, Serialize, Serializer};

use super::event::EventsSnapshot;
use super::value::{EpochChanges, TablePart, ValuesSnapshot};
use crate::channel::{Channel, ChannelOptions};
use crate::ids::{Epoch, Position, Slot, StreamEpoch};
use crate::message::{OperationId, Publication};
use crate::user::{Stamp, StampedChange};

/// A snapshot of a node's data for one slot, or one part of such a snapshot.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct SlotSnapshot {
    /// The slot that all of this data belongs to.
    pub slot: Slot,
    /// For each requester, the first and the last id of each contiguous range of applied operations. Released versions
    /// send and use only the last one.
    pub applied: Vec<OperationId>,
    /// The histories of channels. A long one continues in the next part.
    pub streams: Vec<StreamSnapshot>,
    /// Detached publications, which aren't on their channel's branch: their predecessor is missing, or their branch has
    /// diverged.
    pub detached: Vec<DetachedSnapshot>,
    /// The idempotency keys that were used.
    pub keys: Vec<KeySnapshot>,
    /// The records of the users whose inboxes are in the slot.
    pub users: Vec<UserSnapshot>,
    /// Data that few slots have.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub extensions: Option<Box<SnapshotExtensions>>,
}

impl SlotSnapshot {
    /// A snapshot without data.
    pub fn empty(slot: Slot) -> Self {
        Self {
            slot,
            applied: Vec::new(),
            streams: Vec::new(),
            detached: Vec::new(),
            keys: Vec::new(),
            users: Vec::new(),
            extensions: None,
        }
    }

    /// The extensions, created if there are none yet.
    pub fn extensions_mut(&mut self) -> &mut SnapshotExtensions {
        self.extensions.get_or_insert_default()
    }

    /// The archive of the value table's history, if this is the table's last part.
    pub fn archive(&self) -> &[EpochChanges] {
        match self.extensions.as_ref().and_then(|it| it.table_part.as_ref()) {
            Some(TablePart::Last(version)) => &version.history.archive,
            _ => &[],
        }
    }

    /// Replaces that archive. Release 0.6 can't decode a snapshot that has one.
    pub fn set_archive(&mut self, archive: Vec<EpochChanges>) {
        let part = self.extensions.as_mut().and_then(|it| it.table_part.as_mut());
        if let Some(TablePart::Last(version)) = part {
            version.history.archive = archive;
        }
    }
}

/// The optional part of a snapshot, with data that few slots have.
#[derive(Clone, PartialEq, Debug, Default, Deserialize)]
pub struct SnapshotExtensions {
    /// The publications that were removed from histories.
    pub removed: Vec<RemovalSnapshot>,
    /// The webhook events that the backend hasn't acknowledged, and how far it has.
    #[serde(default)]
    pub events: Option<EventsSnapshot>,
    /// Values and jobs (version 4).
    #[serde(default)]
    pub values: Option<ValuesSnapshot>,
    /// Only sent together with `values`, if these have a version vector (version 5).
    #[serde(default)]
    pub table_part: Option<TablePart>,
    /// Only sent in the parts with records and idempotency keys, if the slot data has change ranges (version 5).
    #[serde(default)]
    pub records_part: Option<RecordsPart>,
}

/// Fields are positional on the wire, and earlier versions read fewer of them. So only trailing empty fields are
/// omitted.
impl Serialize for SnapshotExtensions {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { removed, events, values, table_part, records_part } = self;
        match (events, values, table_part, records_part) {
            (None, None, None, None) => (removed,).serialize(serializer),
            (_, None, None, None) => (removed, events).serialize(serializer),
            (_, _, None, None) => (removed, events, values).serialize(serializer),
            (_, _, _, None) => (removed, events, values, table_part).serialize(serializer),
            _ => (removed, events, values, table_part, records_part).serialize(serializer),
        }
    }
}

/// Marks the records in a snapshot as one part of all records of a replica. All parts are merged together.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RecordsPart {
    /// More parts follow.
    More,
    /// This is the last part. The replica has applied these changes.
    Last(Vec<ChangeRange>),
}

/// The *tracked* changes that one owner has made between two indexes: those of attributes, subscriptions and
/// idempotency keys.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct ChangeRange {
    /// The term of the owner's epoch.
    pub term: u64,
    /// A hash of the epoch's owner, from [`Epoch::compact`].
    pub owner: u64,
    /// The range starts after this index.
    pub after: u64,
    /// The last index of the range.
    pub last: u64,
}

impl ChangeRange {
    /// Whether the range contains the change with this stamp.
    pub fn contains(&self, Stamp { epoch, index }: Stamp) -> bool {
        epoch.compact() == (self.term, self.owner) && self.after < index && index <= self.last
    }
}

impl SnapshotExtensions {
    /// The values, created if there are none yet.
    pub fn values_mut(&mut self, epoch: Epoch) -> &mut ValuesSnapshot {
        // Version 4 always encodes the events when there are values.
        self.events.get_or_insert_default();
        self.values.get_or_insert_with(|| ValuesSnapshot::new(epoch))
    }

    /// Appends webhook events.
    pub fn add_events(&mut self, other: EventsSnapshot) {
        let events = self.events.get_or_insert_default();
        events.pending.extend(other.pending);
        events.watermarks.extend(other.watermarks);
    }
}

/// The publications that were removed from the history of a channel.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct RemovalSnapshot {
    /// The channel whose history was removed.
    pub channel: Channel,
    /// Up to where each epoch is removed, so that a merge doesn't bring the publications back.
    pub removal: Removal,
}

/// Publications that are removed from a history.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Removal {
    /// For each epoch, the position of the last removed publication.
    pub last_positions: Vec<Position>,
    /// Milliseconds until the publications have expired on all nodes.
    pub ttl_ms: u64,
}

/// A snapshot of a user's record, or of a part of it.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct UserSnapshot {
    /// The inbox name identifies the user.
    pub user: Channel,
    /// The TTL of the record, in milliseconds.
    pub ttl_ms: u64,
    /// The last change of each field, including tombstones.
    pub fields: Vec<FieldSnapshot>,
}

/// The last change of a field of a record.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct FieldSnapshot {
    /// Of two changes of a field, the one with the later stamp wins.
    pub stamped: StampedChange,
    /// Whether it is committed.
    pub committed: bool,
    /// Milliseconds since it was made.
    pub age_ms: u64,
}

/// A detached publication with its channel.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct DetachedSnapshot {
    /// The channel to which it was published.
    pub channel: Channel,
    /// It waits until it can be attached to that channel's stream.
    pub publication: DetachedPublication,
}

/// A publication that isn't on its channel's branch, with its position on its own branch.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct DetachedPublication {
    /// The channel's configuration when it was published.
    pub options: ChannelOptions,
    /// The preceding position on its own branch.
    pub previous: Position,
    /// The publication, with the operation that created it and its remaining TTL.
    pub entry: EntrySnapshot,
}

/// An idempotency key that was used.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct KeySnapshot {
    /// Keys are unique only within a channel.
    pub channel: Channel,
    /// The key that the publisher chose. Another publication with it is a duplicate.
    pub key: Arc<str>,
    /// An operation that used it. A key with several operations is sent once for each.
    pub operation: OperationId,
    /// Milliseconds until the key expires.
    pub ttl_ms: u64,
    /// The position of the publication, even if the stream has evicted it since; offset 0 if it was never stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub position: Option<Position>,
}

/// A snapshot of a stream, or of its tail.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct StreamSnapshot {
    /// The channel name identifies the stream.
    pub channel: Channel,
    /// The channel's configuration as of the last publication.
    pub options: ChannelOptions,
    /// The stream's epochs, oldest first.
    pub epoch_history: Vec<EpochStart>,
    /// The offset of the last publication.
    pub last_offset: u64,
    /// The low watermark: publications up to this offset are evicted.
    pub low: u64,
    /// Publications up to this offset are committed.
    pub committed: u64,
    /// Milliseconds since the stream last had a publication or a subscriber.
    pub idle_ms: u64,
    /// `entries` starts after this offset.
    pub after: u64,
    /// The publications with offsets greater than `after`, in order.
    pub entries: Vec<EntrySnapshot>,
    /// Whether the next part starts with more entries of this stream, which may be longer than one part.
    pub has_more: bool,
    /// Branches that diverged from this one.
    pub forks: ForksSnapshot,
    /// No client can resume from a position before this offset. Other branches had evicted publications there, and the
    /// stream no longer knows which branches.
    pub gap: u64,
}

/// The known forks of a stream: branches that diverged from its own.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct ForksSnapshot {
    /// The epochs of the forks, and where each starts.
    pub epochs: Vec<ForkEpoch>,
    /// The positions that publications had on the forks.
    pub positions: Vec<ForkPosition>,
    /// The forks that had evicted publications before this node received them.
    pub gaps: Vec<ForkGap>,
    /// The epochs whose publications were merged.
    pub merged: Vec<MergedEpoch>,
}

/// An epoch that isn't on the stream's own branch. Clients may still have positions in it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ForkEpoch {
    /// The epoch as clients have it in their positions.
    pub epoch: StreamEpoch,
    /// Where the epoch starts.
    pub start: ForkStart,
}

/// The position that a publication had on a fork.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ForkPosition {
    /// A client that was on the fork may resume from this position.
    pub position: Position,
    /// The operation that created the publication.
    pub operation: OperationId,
}

/// A fork that had evicted publications. A client whose offset is lower than `gap_offset` can resume only if it has
/// already passed the evicted publications.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ForkGap {
    /// The position of the last evicted publication.
    pub last: Position,
    /// The stream's next offset at the time when it learned of the eviction; 0 = clients needn't be notified.
    pub gap_offset: u64,
}

/// An epoch whose publications were merged up to an offset: they are in the stream, or were reported as lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MergedEpoch {
    /// An epoch of a fork.
    pub epoch: StreamEpoch,
    /// The last merged offset in that epoch.
    pub up_to: u64,
}

/// The start of an epoch on a fork.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ForkStart {
    /// The epoch's first offset.
    pub first: u64,
    /// The position before the epoch's first publication; `None` if the channel started with this epoch.
    pub previous: Option<Position>,
}

/// An epoch of a stream and its first offset.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EpochStart {
    /// It lasts until the first offset of the stream's next epoch.
    pub epoch: StreamEpoch,
    /// The epoch's first offset.
    pub first: u64,
}

/// A publication with its operation and its remaining TTL.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct EntrySnapshot {
    /// The message with its position.
    pub publication: Publication,
    /// The operation that created the publication.
    pub operation: OperationId,
    /// Milliseconds until it expires.
    pub ttl_ms: u64,
}
