//! The requests to the owner of a slot: read its entries page by page, and restore one entry (version 5). An owner
//! keeps no state between two requests, so the next owner can continue.
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Entry;
use crate::channel::Channel;
use crate::codes::ErrorCode;
use crate::ids::Slot;
use crate::message::Message;
use crate::user::UserChange;
use crate::value::ValueKey;

/// A page ends with the entry that makes it reach this size. This bounds the time that an owner spends on one request.
pub const PAGE_BYTES: usize = 1 << 20;
/// A slot that uses at most this much memory is small. Many small slots can be read at once.
pub const SMALL_SLOT_BYTES: usize = 128 << 10;

/// Requests one page of a slot's entries.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct ExportQuery {
    /// The query goes to the owner of this slot.
    pub slot: Slot,
    /// Where the page starts.
    pub from: Cursor,
    /// If set, and the slot is larger than [`SMALL_SLOT_BYTES`], the page is empty and its `next` is `from`.
    pub only_if_small: bool,
}

/// A place among the entries of a slot. Values and jobs come first, then users, then streams.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
pub enum Cursor {
    /// Before the first entry.
    #[default]
    Start,
    /// After a value or a job.
    AfterValue {
        /// The last key that was exported.
        key: ValueKey,
        /// The fingerprint of the slot's values at that time.
        fingerprint: u64,
    },
    /// After a member of a collection.
    AfterMember {
        /// The collection that was exported in part.
        key: ValueKey,
        /// The last of its members that was exported.
        name: Bytes,
        /// The fingerprint of the slot's values at that time.
        fingerprint: u64,
    },
    /// After the record of the user with this inbox.
    AfterUser(Channel),
    /// Within the history of a channel.
    AfterPublication {
        /// The channel whose stream was exported in part.
        channel: Channel,
        /// The offset of its last publication that was exported.
        offset: u64,
        /// The stream's last offset when the export reached it. Without this end, a busy stream might never be finished.
        last: u64,
    },
}

/// The response to an [`ExportQuery`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ExportPage {
    /// The entries after the query's cursor, about [`PAGE_BYTES`] at most.
    pub entries: Vec<Entry>,
    /// Where the next page starts; `None` if this one is the last.
    pub next: Option<Cursor>,
    /// Whether the page continues the slot's values, and these have changed since the previous page.
    pub values_changed: bool,
}

/// An operation that adds an entry of a backup, unless the cluster has data in its place. So it can be repeated. Values
/// and jobs need no such operation: they are set on the condition that their key is absent.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Restore {
    /// Append a publication, if the stream ends with its predecessor. It triggers no webhook event.
    Publication {
        /// The message from the backup. It gets a position in the stream's current epoch.
        message: Arc<Message>,
        /// Milliseconds until it expires, which can be less than the channel's TTL.
        ttl_ms: u64,
        /// The offset that it must get.
        offset: u64,
        /// The [`fingerprint`] of its predecessor; ignored at offset 1.
        previous: u64,
    },
    /// Set a field of a user's record, if the field isn't set.
    User(UserChange),
}

impl Restore {
    /// The error with which an owner reports that it has kept the data that it had.
    pub const SKIPPED: ErrorCode = ErrorCode::UnrecoverablePosition;

    /// The approximate size in bytes.
    pub fn size_bytes(&self) -> usize {
        match self {
            Self::Publication { message, .. } => message.size_bytes(),
            Self::User(change) => change.len(),
        }
    }
}

/// Distinguishes a restored message from one that was published at the same offset.
pub fn fingerprint(message: &Message) -> u64 {
    xxh3_64_with_seed(&message.data, message.time_ms)
}

/// Distinguishes a restored element of a list from one that was pushed.
pub fn element_fingerprint(position: &[u8], value: &[u8]) -> u64 {
    xxh3_64_with_seed(value, xxh3_64_with_seed(position, 0))
}
