//! Changes of a slot's data, and how far followers hold them. Only the slot's owner makes changes.
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::event::EventWatermark;
use super::snapshot::{ChangeRange, EntrySnapshot, Removal};
use super::value::{ChangeLink, PurgedKey, ValuesSnapshot};
use crate::protocol::channel::{Channel, ChannelOptions};
use crate::protocol::ids::{Epoch, Incarnation, Position, Slot, StreamEpoch};
use crate::protocol::message::OperationId;
use crate::protocol::user::{Stamp, StampedChange};

/// Changes of one slot, in order.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct SlotTail {
    /// The slot.
    pub slot: Slot,
    /// The term of the owner's epoch.
    pub term: u64,
    /// The receiver gets the changes behind this index in tails, and all earlier ones in a whole copy.
    pub from: u64,
    /// The index of the change before the first of these.
    pub after: u64,
    /// The changes.
    pub changes: Vec<Arc<Change>>,
    /// Changes up to this index are committed.
    pub committed: u64,
    /// Whether the changes are committed as soon as the receiver holds them, too. It can then show them to
    /// its clients at once.
    pub commit_on_receipt: bool,
}

/// How far a node holds the changes of a slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TailAck {
    /// The slot.
    pub slot: Slot,
    /// The term of the owner's epoch.
    pub term: u64,
    /// `from` of the tail that this answers.
    pub from: u64,
    /// The node holds all changes from there to this index.
    pub index: u64,
    /// Whether changes are missing before those of the tail.
    pub has_gap: bool,
    /// The node has shown the publications behind this index to its clients, and has told their senders.
    pub delivered_after: u64,
}

/// A slot of which a node must hold a whole copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FollowRequest {
    /// The slot.
    pub slot: Slot,
    /// The term of the owner's epoch.
    pub term: u64,
    /// The owner's number for the copy; a later one replaces it.
    pub number: u64,
    /// The fingerprint of what the owner holds.
    pub digest: u64,
    /// Whether all of it is committed.
    pub committed: bool,
    /// Whether requests wait for the copy, so that it goes before others (version 5).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub urgent: bool,
}

/// One change of a slot's data. The owner gives each an index.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum Change {
    /// A publication is appended to a stream.
    Publish {
        /// The channel.
        channel: Channel,
        /// Its configuration.
        options: ChannelOptions,
        /// The position before it; `None` if that is the previous offset of the same epoch.
        follows: Option<Position>,
        /// The publication, with the operation that made it.
        entry: EntrySnapshot,
        /// The idempotency key that it used.
        key: Option<Arc<str>>,
        /// The stamp of the event that it makes for the operator's backend.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        event: Option<Box<Stamp>>,
    },
    /// A new, empty stream begins.
    #[serde(rename = "Begin")]
    CreateStream {
        /// The channel.
        channel: Channel,
        /// Its configuration.
        options: ChannelOptions,
        /// Its first epoch.
        epoch: StreamEpoch,
    },
    /// A stream is forgotten, because it was empty for a long time.
    #[serde(rename = "Forget")]
    DeleteStream {
        /// The channel.
        channel: Channel,
        /// Its last position.
        position: Position,
    },
    /// A user's record is changed.
    User {
        /// The user's inbox.
        user: Channel,
        /// How long the user's record is kept, in milliseconds.
        ttl_ms: u64,
        /// The gateway's operation that asked for it; `None` if there is none, or if it was noted before.
        operation: Option<OperationId>,
        /// The change.
        stamped: StampedChange,
        /// From the owner's last tracked change up to this one, if this one is tracked and new (version 5).
        #[serde(default, skip_serializing_if = "Option::is_none")]
        range: Option<ChangeRange>,
    },
    /// The owner forgets what was deleted of a user's record, up to a stamp.
    #[serde(rename = "ForgetUser")]
    PurgeUserTombstones {
        /// The user's inbox.
        user: Channel,
        /// The stamp of the last deletion that is forgotten.
        up_to: Stamp,
    },

    // Version 2.
    /// Publications are removed from a channel's history.
    Remove {
        /// The channel.
        channel: Channel,
        /// The publications.
        removal: Removal,
        /// The operation that asked for it.
        operation: OperationId,
    },
    /// The operator's backend was told events.
    #[serde(rename = "Told")]
    EventsDelivered {
        /// The inbox or channel of the last of them.
        subject: Channel,
        /// How far events needn't be told any more.
        watermarks: Vec<EventWatermark>,
    },

    // Version 3.
    /// A publication was shown and isn't kept. Its idempotency key is.
    #[serde(rename = "Key")]
    IdempotencyKey {
        /// The channel.
        channel: Channel,
        /// The key.
        key: Arc<str>,
        /// The operation that used it.
        operation: OperationId,
        /// From the owner's last tracked change up to this one, if no node of version 4 is there (version 5).
        #[serde(default, skip_serializing_if = "Option::is_none")]
        range: Option<ChangeRange>,
    },

    // Version 4.
    /// Values are written, and operations get their replies.
    Values {
        /// The values and the replies.
        change: Arc<ValuesSnapshot>,
        /// The gateways of these operations wait for none below this number.
        lowest_pending: u64,
        /// Its place in the history of the values (version 5).
        #[serde(default, skip_serializing_if = "Option::is_none")]
        link: Option<ChangeLink>,
    },
    /// The owner forgets tombstones of values that have no history.
    #[serde(rename = "ForgetValues")]
    PurgeValueTombstones {
        /// The keys.
        keys: Vec<PurgedKey>,
    },

    // Version 5.
    /// The owner goes on from the values that it has. Uncommitted changes that it lacks no longer count.
    TakeOverValues {
        /// The owner's epoch.
        epoch: Epoch,
        /// The fingerprint of its values; 0 if it has none.
        base: u64,
    },
    /// The owner forgets which operations of these gateways were applied, because they are gone.
    ForgetGateways {
        /// The gateways.
        gateways: Vec<Incarnation>,
    },
}
