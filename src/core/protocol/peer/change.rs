//! The entries of a slot's replication log. Only the slot's owner makes changes.
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::event::EventWatermark;
use super::snapshot::{ChangeRange, EntrySnapshot, ForkGap, Removal};
use super::value::{ChangeLink, PurgedKey, ValuesSnapshot};
use crate::channel::{Channel, ChannelOptions};
use crate::ids::{Epoch, Incarnation, Position, StreamEpoch};
use crate::message::OperationId;
use crate::user::{Stamp, StampedChange};

/// Consecutive changes of a slot.
pub type Changes = orbweb_primitives::frames::Changes<Change>;
/// The newest changes of a slot, for a follower.
pub type SlotTail = orbweb_primitives::frames::SlotTail<Change>;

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

impl Change {
    /// Whether it only stores the reply of an operation on values: see [`ChangeLink::is_reply_only`].
    #[inline]
    pub fn is_reply_only(&self) -> bool {
        matches!(self, Self::Values { link: Some(link), .. } if link.is_reply_only())
    }

    /// Whether it makes a new version of the values.
    #[inline]
    pub fn writes_values(&self) -> bool {
        matches!(self, Self::Values { .. }) && !self.is_reply_only()
    }
}
