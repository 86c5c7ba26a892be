//! The bodies of `POST /api/backup` and `POST /api/restore`, in MessagePack. A node keeps no state between two requests,
//! so the commands can repeat each one, also at another node.
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::file::RECORD_ELEMENTS_MAX;
use super::{Cursor, Entry};
use crate::msgpack;
use crate::value::{TRANSACTION_BYTES_MAX, VALUE_KEY_BYTES_MAX};

/// The content type of these bodies. Errors are JSON, as everywhere in the server API.
pub const CONTENT_TYPE: &str = "application/vnd.msgpack";
/// The maximum number of writes in a [`RestoreRequest`].
pub const WRITES_MAX: usize = 2_048;
/// A [`RestoreRequest`] ends with the write that makes it reach this size.
pub const BATCH_BYTES: usize = 512 << 10;
/// The maximum size of an encoded request. Both kinds can have the largest member that the store holds: a
/// [`RestoreRequest`] after a batch of other writes, and a [`BackupRequest`] in its cursor.
pub const REQUEST_BYTES_MAX: usize = TRANSACTION_BYTES_MAX + VALUE_KEY_BYTES_MAX + 2 * BATCH_BYTES;
/// The maximum number of MessagePack elements in a request: several times as many as in a batch and a page of the
/// smallest members.
const REQUEST_ELEMENTS_MAX: usize = BATCH_BYTES;

/// Requests the entries from a place on. The default is the start of the first slot.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct BackupRequest {
    /// From 0, and below [`BackupResponse::slots`].
    pub slot: u16,
    /// The place in that slot.
    pub from: Cursor,
}

/// The response to a [`BackupRequest`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BackupResponse {
    /// The cluster's number of slots.
    pub slots: u16,
    /// The entries from the requested place on, in the order of the backup.
    pub entries: Vec<Entry>,
    /// The slots whose values have changed between two pages.
    pub changed_slots: Vec<u16>,
    /// The request for the next entries; `None` if there are no more.
    pub next: Option<BackupRequest>,
}

/// Adds entries to the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RestoreRequest {
    /// The `id` in the header of the backup file.
    pub backup: u128,
    /// The entries, in the order of the backup.
    pub writes: Vec<Write>,
}

/// An entry with its place. Each attempt to restore a backup computes the same places, so nothing is added twice.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Write {
    /// An entry of the backup file.
    pub entry: Entry,
    /// The number of a job within the backup or of a part within its list, or the new offset of a publication. All
    /// start at 1. A list in one part has 0.
    pub number: u64,
    /// For a publication, the [`fingerprint`](super::fingerprint) of its predecessor. For a part of a list, the
    /// [`element_fingerprint`](super::element_fingerprint) of the element before it.
    pub previous: u64,
}

/// The response to a [`RestoreRequest`]. All entries that it doesn't count are committed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RestoreResponse {
    /// How many entries weren't added, because the cluster had data in their place.
    pub skipped: u64,
}

/// Encodes a request or a response as MessagePack, with fields by position.
pub fn encode(body: &impl Serialize) -> Vec<u8> {
    rmp_serde::to_vec(body).expect("these types can be encoded")
}

/// Decodes an untrusted request, within a bounded amount of memory.
pub fn decode_request<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, msgpack::DecodeError> {
    msgpack::decode_bounded(bytes, REQUEST_ELEMENTS_MAX)
}

/// Decodes an untrusted response, which may be as large as a record of the file.
pub fn decode_response<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, msgpack::DecodeError> {
    msgpack::decode_bounded(bytes, RECORD_ELEMENTS_MAX)
}
