//! The replication log of a slot, and the followers' replication progress. Only the slot's owner makes changes.
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use super::event::EventWatermark;
use super::snapshot::{ChangeRange, EntrySnapshot, ForkGap, Removal};
use super::value::{ChangeLink, PurgedKey, ValuesSnapshot};
use crate::channel::{Channel, ChannelOptions};
use crate::ids::{Epoch, Incarnation, Position, Slot, StreamEpoch};
use crate::message::OperationId;
use crate::user::{Stamp, StampedChange};

/// Consecutive changes of a slot. Under a load that is spread over many slots, a tail has one.
pub type Changes = SmallVec<[Arc<Change>; 1]>;

/// The tail of one slot's replication log, in order.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct SlotTail {
    /// The slot whose log this is.
    pub slot: Slot,
    /// The term of the owner's epoch.
    pub term: u64,
    /// The receiver gets the changes after this index in tails, and all earlier ones in a full snapshot.
    pub from: u64,
    /// The index of the change before the first of these.
    pub after: u64,
    /// Consecutive changes, from the index `after + 1` on. There may be none.
    #[serde(deserialize_with = "crate::deserialize::arcs")]
    pub changes: Changes,
    /// Changes up to this index are committed.
    pub committed: u64,
    /// Whether the changes are committed as soon as the receiver has stored them, too. It can then deliver them to its
    /// clients immediately.
    pub commit_on_receipt: bool,
}

/// Acknowledges the changes of a slot that a node has stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TailAck {
    /// The slot whose replication log the indexes refer to.
    pub slot: Slot,
    /// The term of the owner's epoch.
    pub term: u64,
    /// The `from` of the acknowledged tail.
    pub from: u64,
    /// The node has all changes after `from`, up to this index.
    pub index: u64,
    /// Whether changes are missing before those of the tail.
    pub has_gap: bool,
    /// The node has delivered the publications after this index to its clients, and has acknowledged them to their
    /// senders.
    pub delivered_after: u64,
    /// Set if the node has dropped data, or can't apply some of the changes: the number of the last snapshot that it has
    /// acknowledged, or 0. It isn't a full replica until it has a later one (version 6).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revoked_snapshot: Option<u64>,
}

/// Asks a node to keep a full replica of a slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
pub struct FollowRequest {
    /// A slot that the sender owns.
    pub slot: Slot,
    /// The term of the owner's epoch.
    pub term: u64,
    /// The owner's number for this request; a later request replaces it.
    pub number: u64,
    /// The fingerprint of the owner's slot data.
    pub digest: u64,
    /// Whether all of that data is committed.
    pub committed: bool,
    /// Whether requests are waiting for this replica, so that its transfer has priority (version 5).
    #[serde(default)]
    pub urgent: bool,
    /// Whether the slot is large, so that no other transfer should wait behind it (version 6).
    #[serde(default)]
    pub is_large: bool,
}

/// Earlier versions read fewer fields, so those at the end are omitted while they are false.
impl Serialize for FollowRequest {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { slot, term, number, digest, committed, urgent, is_large } = *self;
        match (urgent, is_large) {
            (false, false) => (slot, term, number, digest, committed).serialize(serializer),
            (true, false) => (slot, term, number, digest, committed, urgent).serialize(serializer),
            _ => (slot, term, number, digest, committed, urgent, is_large).serialize(serializer),
        }
    }
}

/// One change of a slot's data. The owner assigns an index to each.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum Change {
    /// A publication is appended to a stream.
    Publish {
        /// The channel whose stream grows.
        channel: Channel,
        /// The requester's configuration of the channel, which sets the limits of its history.
        options: ChannelOptions,
        /// The preceding position; `None` if that is the previous offset of the same epoch.
        previous: Option<Position>,
        /// The publication, with the operation that created it.
        entry: EntrySnapshot,
        /// The publication's idempotency key.
        key: Option<Arc<str>>,
        /// The stamp of the webhook event that the publication triggers.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        event: Option<Box<Stamp>>,
    },
    /// A new, empty stream is created.
    #[serde(rename = "Begin")]
    CreateStream {
        /// The channel that gets the stream.
        channel: Channel,
        /// The requester's configuration of the channel, which sets the limits of its history.
        options: ChannelOptions,
        /// The stream's first epoch.
        epoch: StreamEpoch,
    },
    /// A stream is deleted, because it was empty for a long time.
    #[serde(rename = "Forget")]
    DeleteStream {
        /// The channel that loses its stream.
        channel: Channel,
        /// The stream's last position.
        position: Position,
    },
    /// A user's record is changed.
    User {
        /// The inbox name identifies the user.
        user: Channel,
        /// The TTL of the user's record, in milliseconds.
        ttl_ms: u64,
        /// The requester's operation that requested the change; `None` if there is none, or if it is recorded already.
        operation: Option<OperationId>,
        /// The new state of one field. Of two changes of a field, the one with the later stamp wins.
        stamped: StampedChange,
        /// The change range from the owner's last tracked change to this one, if this one is new and
        /// [`is_tracked`](crate::user::UserChange::is_tracked) (version 5).
        #[serde(default, skip_serializing_if = "Option::is_none")]
        range: Option<ChangeRange>,
    },
    /// The owner purges the tombstones of a user's record, up to a stamp.
    #[serde(rename = "ForgetUser")]
    PurgeUserTombstones {
        /// The inbox name identifies the user.
        user: Channel,
        /// The stamp of the last purged tombstone.
        up_to: Stamp,
    },

    // Version 2.
    /// Publications are removed from a channel's history.
    Remove {
        /// The channel whose history is removed.
        channel: Channel,
        /// Up to where each epoch is removed. Later publications stay.
        removal: Removal,
        /// The operation that requested the removal.
        operation: OperationId,
    },
    /// Webhook events were delivered to the backend.
    #[serde(rename = "Told")]
    EventsDelivered {
        /// The inbox or channel of the last delivered event.
        subject: Channel,
        /// For each epoch, the index up to which no event needs to be sent any more.
        watermarks: Vec<EventWatermark>,
    },

    // Version 3.
    /// A publication was delivered but isn't stored. Only its idempotency key is stored.
    #[serde(rename = "Key")]
    IdempotencyKey {
        /// Keys are unique only within a channel.
        channel: Channel,
        /// The key that the publisher chose. Another publication with it is a duplicate.
        key: Arc<str>,
        /// The operation that used it.
        operation: OperationId,
        /// The change range from the owner's previous one to this change (version 5).
        #[serde(default, skip_serializing_if = "Option::is_none")]
        range: Option<ChangeRange>,
    },

    // Version 4.
    /// Values are written, and operations get their replies.
    Values {
        /// The values and the replies.
        #[serde(deserialize_with = "crate::deserialize::arc")]
        change: Arc<ValuesSnapshot>,
        /// The requesters of these operations have no pending operation below this number.
        lowest_pending: u64,
        /// Links the change to the previous change of values (version 5).
        #[serde(default, skip_serializing_if = "Option::is_none")]
        link: Option<ChangeLink>,
    },
    /// The owner purges tombstones of a value table that has no version vector.
    #[serde(rename = "ForgetValues")]
    PurgeValueTombstones {
        /// Each key with the stamp of its tombstone.
        keys: Vec<PurgedKey>,
    },

    // Version 5.
    /// The owner continues from the values that it has. Uncommitted changes that it doesn't have are discarded.
    TakeOverValues {
        /// The epoch in which the values continue.
        epoch: Epoch,
        /// The fingerprint of the owner's values; 0 if it has none.
        base: u64,
    },
    /// These requesters are gone, so the owner discards its record of their applied operations.
    #[serde(rename = "ForgetGateways")]
    ForgetRequesters {
        /// The incarnations that send no more operations.
        requesters: Vec<Incarnation>,
    },

    // Version 6.
    /// One part of a change of values that is too large for a frame. It has no effect of its own. The parts are followed
    /// by a `Values` with the replies, whose link refers to the last part: a node that lacks one can't apply it.
    /// From version 7, changes of channels may come between the parts.
    ValuesPart {
        /// One of the results of [`ValuesSnapshot::split`].
        #[serde(deserialize_with = "crate::deserialize::arc")]
        change: Arc<ValuesSnapshot>,
        /// The link of the whole change.
        link: ChangeLink,
        /// The number of the part, from 0.
        number: u32,
    },

    // Version 8.
    /// A stream gets gaps or a loss marker. Disks have them only in snapshots, so that release 0.6 can read them.
    Gaps {
        /// The channel of the stream.
        channel: Channel,
        /// The stream's last position. A replica that ends elsewhere gets the gaps with its snapshot.
        position: Position,
        /// The gaps, which may include known ones.
        gaps: Vec<ForkGap>,
        /// With a new loss marker: the stream's next epoch, which starts without a publication.
        epoch: Option<StreamEpoch>,
    },
}
