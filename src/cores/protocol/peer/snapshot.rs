//! Copies of what a node holds of a slot, for a node that lacks it. They state times as milliseconds left or
//! passed, because the clocks of two nodes aren't compared.
use std::sync::Arc;

use serde::{Deserialize, Serialize, Serializer};

use super::event::EventsSnapshot;
use super::value::{TablePart, ValuesSnapshot};
use crate::protocol::channel::{Channel, ChannelOptions};
use crate::protocol::ids::{Epoch, Position, Slot, StreamEpoch};
use crate::protocol::message::{OperationId, Publication};
use crate::protocol::user::{Stamp, StampedChange};

/// A copy of what a node holds of a slot, or of a part of that.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct SlotSnapshot {
    /// The slot.
    pub slot: Slot,
    /// For each gateway, the first and the last of each row of operations that were applied. Released nodes tell and use
    /// only the last one.
    pub applied: Vec<OperationId>,
    /// Its streams.
    pub streams: Vec<StreamSnapshot>,
    /// Publications without a place on their channel's line: what they follow is missing, or their line has
    /// parted from it.
    pub detached: Vec<DetachedSnapshot>,
    /// The idempotency keys that were used.
    pub keys: Vec<KeySnapshot>,
    /// Records of users.
    pub users: Vec<UserSnapshot>,
    /// Data that few slots have.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub extras: Option<Box<SnapshotExtras>>,
}

impl SlotSnapshot {
    /// The same, to add to it.
    pub fn extras_mut(&mut self) -> &mut SnapshotExtras {
        self.extras.get_or_insert_default()
    }
}

/// The part of a copy that few slots have.
#[derive(Clone, PartialEq, Debug, Default, Deserialize)]
pub struct SnapshotExtras {
    /// The publications that were removed from histories.
    pub removed: Vec<RemovalSnapshot>,
    /// Events for the operator's backend.
    #[serde(default)]
    pub events: Option<EventsSnapshot>,
    /// Values and jobs (version 4).
    #[serde(default)]
    pub values: Option<ValuesSnapshot>,
    /// Only beside `values`, if these have a history (version 5).
    #[serde(default)]
    pub table_part: Option<TablePart>,
    /// Only in the parts with records and idempotency keys, if the holding has ranges (version 5).
    #[serde(default)]
    pub records_part: Option<RecordsPart>,
}

/// Fields have no names on the wire, and earlier versions read fewer. So only empty fields at the end are left out.
impl Serialize for SnapshotExtras {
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

/// Marks the records in a copy as a part of all that their holder has. These are merged as a whole.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RecordsPart {
    /// More parts follow.
    More,
    /// This is the last part. The holder has had these changes.
    Last(Vec<ChangeRange>),
}

/// The changes of attributes, subscriptions and idempotency keys that one owner has made between two indexes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct ChangeRange {
    /// The term of the owner's epoch.
    pub term: u64,
    /// A hash of the owner.
    pub owner: u64,
    /// The range begins behind this index.
    pub after: u64,
    /// Its last index.
    pub last: u64,
}

impl ChangeRange {
    /// Whether the change with this stamp is in it.
    pub fn contains(&self, Stamp { epoch, index }: Stamp) -> bool {
        epoch.compact() == (self.term, self.owner) && self.after < index && index <= self.last
    }
}

impl SnapshotExtras {
    /// The values, to add to them.
    pub fn values_mut(&mut self, epoch: Epoch) -> &mut ValuesSnapshot {
        // Version 4 writes it so.
        self.events.get_or_insert_default();
        self.values.get_or_insert_with(|| ValuesSnapshot::new(epoch))
    }

    /// Adds events to those that it has.
    pub fn add_events(&mut self, other: EventsSnapshot) {
        let events = self.events.get_or_insert_default();
        events.pending.extend(other.pending);
        events.watermarks.extend(other.watermarks);
    }
}

/// The publications that were removed from the history of a channel.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct RemovalSnapshot {
    /// The channel.
    pub channel: Channel,
    /// The publications.
    pub removal: Removal,
}

/// Publications that are removed from a history.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Removal {
    /// For each epoch, the position of the last of them.
    pub last_positions: Vec<Position>,
    /// Milliseconds until no node can hold them any more.
    pub ttl_ms: u64,
}

/// A copy of a user's record, or of a part of it.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct UserSnapshot {
    /// The user's inbox.
    pub user: Channel,
    /// How long the record is kept, in milliseconds.
    pub ttl_ms: u64,
    /// Its fields.
    pub fields: Vec<FieldSnapshot>,
}

/// The last change of a field of a record.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct FieldSnapshot {
    /// The change.
    pub stamped: StampedChange,
    /// Whether it is committed.
    pub committed: bool,
    /// Milliseconds since it was made.
    pub age_ms: u64,
}

/// A publication without a place on its channel's line.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct DetachedSnapshot {
    /// The channel.
    pub channel: Channel,
    /// The publication.
    pub publication: DetachedPublication,
}

/// A publication without a place on its channel's line, as its own line has it.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct DetachedPublication {
    /// The channel's configuration when it was published.
    pub options: ChannelOptions,
    /// The position that it follows on its own line.
    pub follows: Position,
    /// The publication.
    pub entry: EntrySnapshot,
}

/// An idempotency key that was used.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct KeySnapshot {
    /// The channel.
    pub channel: Channel,
    /// The key.
    pub key: Arc<str>,
    /// An operation that used it. A key with several operations is sent once for each.
    pub operation: OperationId,
    /// Milliseconds until it is forgotten.
    pub ttl_ms: u64,
    /// The position of the publication, even if the stream has dropped it since; offset 0 if it was never kept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub position: Option<Position>,
}

/// A copy of a stream, or of its end.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct StreamSnapshot {
    /// The channel.
    pub channel: Channel,
    /// Its configuration as of the last publication.
    pub options: ChannelOptions,
    /// Its epochs, oldest first.
    pub lineage: Vec<EpochStart>,
    /// The offset of its last publication.
    pub top: u64,
    /// Publications up to here are gone.
    pub low: u64,
    /// Publications up to here are committed.
    pub committed: u64,
    /// Milliseconds since something was published or the stream was followed.
    pub idle_ms: u64,
    /// `entries` starts behind this offset.
    pub after: u64,
    /// The publications behind `after`, in order.
    pub entries: Vec<EntrySnapshot>,
    /// Whether the next part begins with more of them: a stream may be longer than a part.
    pub has_more: bool,
    /// Lines that parted from this one.
    pub forks: ForksSnapshot,
    /// No client can resume from a position before this offset. Other lines had dropped publications there,
    /// and which lines they were is forgotten.
    pub gap: u64,
}

/// The sides of a stream: lines that parted from its own, as far as they are known.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct ForksSnapshot {
    /// Their epochs, and where each begins.
    pub epochs: Vec<ForkEpoch>,
    /// The positions of their publications.
    pub aliases: Vec<ForkAlias>,
    /// The sides that had dropped publications before these were known here.
    pub truncated: Vec<TruncatedFork>,
    /// The epochs of which publications were taken in.
    pub merged: Vec<MergedEpoch>,
}

/// An epoch of a side.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ForkEpoch {
    /// The epoch.
    pub epoch: StreamEpoch,
    /// Where it begins.
    pub start: ForkStart,
}

/// A position on a side.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ForkAlias {
    /// The position.
    pub position: Position,
    /// The operation that made the publication.
    pub operation: OperationId,
}

/// A side that had dropped publications. A client whose offset is lower than `gap_offset` can resume only if it
/// has already passed the dropped publications.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TruncatedFork {
    /// The position of the last dropped publication.
    pub last: Position,
    /// The offset that the stream was to give next when it learned of them; 0 = clients needn't be told.
    pub gap_offset: u64,
}

/// An epoch whose publications were taken in up to an offset: they are on the stream, or were announced as
/// gone.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MergedEpoch {
    /// The epoch.
    pub epoch: StreamEpoch,
    /// The offset.
    pub up_to: u64,
}

/// The beginning of an epoch on a side.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ForkStart {
    /// Its first offset.
    pub first: u64,
    /// The position before its first publication; `None` if the channel began with it.
    pub follows: Option<Position>,
}

/// An epoch of a stream and the first offset that it names.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EpochStart {
    /// The epoch.
    pub epoch: StreamEpoch,
    /// Its first offset.
    pub first: u64,
}

/// A publication with its operation and the time that it has left.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct EntrySnapshot {
    /// The publication.
    pub publication: Publication,
    /// The operation that made it.
    pub operation: OperationId,
    /// Milliseconds until it expires.
    pub ttl_ms: u64,
}
