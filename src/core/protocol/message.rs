//! Publications and their senders, as nodes send them to each other and to clients.
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::ids::{ClientId, Incarnation, Position, StreamEpoch};
use super::peer::FRAME_BYTES_MAX;

/// Maximum size of a publication's payload in bytes. It equals the limit of a client message.
pub const DATA_BYTES_MAX: usize = 64 * 1024;

/// Maximum total size of a publication's tags in bytes.
pub const TAG_BYTES_MAX: usize = 4096;
/// Maximum overhead of a publication in a frame, in bytes: names, times and lengths.
pub const PUBLICATION_OVERHEAD_BYTES: usize = 160;

/// Maximum number of publications in one response. Centrifuge servers have the same limit.
pub const READ_LEN_MAX: usize = 300;
/// Assumed size of a publisher's info. If no info is larger, `READ_LEN_MAX` publications always fit.
const INFO_BYTES: usize = 4096;
/// Maximum total size of the publications in one response.
pub const READ_BYTES_MAX: usize = 22 << 20;
const _: () = assert!(
    READ_LEN_MAX * (DATA_BYTES_MAX + TAG_BYTES_MAX + INFO_BYTES + PUBLICATION_OVERHEAD_BYTES)
        <= READ_BYTES_MAX,
    "a response must fit publications of the maximum size"
);
const _: () =
    assert!(READ_BYTES_MAX + (1 << 20) <= FRAME_BYTES_MAX, "a response must fit in a frame");

/// The maximum number of clients in the presence of a channel. Further clients are subscribed, but not listed.
pub const PRESENCE_CLIENTS_MAX: usize = 20_000;
/// Extra bytes for each client in a JSON presence reply, which contains the client id twice.
const PRESENCE_OVERHEAD_BYTES: usize = 100;

/// The client that published something or is present in a channel.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct ClientInfo {
    /// The user id; empty for anonymous.
    #[serde(deserialize_with = "crate::deserialize::arc_str")]
    pub user: Arc<str>,
    /// The id that the client got in its connect reply.
    pub client: ClientId,
    /// JSON from the `info` claim of the connect token; empty = none.
    pub conn_info: Bytes,
    /// JSON that is specific to the channel; empty = none.
    pub chan_info: Bytes,
}

impl ClientInfo {
    /// An upper bound of the encoded size in bytes.
    pub fn size_bytes(&self) -> usize {
        self.user.len() + self.conn_info.len() + self.chan_info.len() + 48
    }

    /// The client's part of the fingerprint of a member list, which is the wrapping sum of all parts.
    pub fn digest(&self) -> u64 {
        let parts = [self.user.as_bytes(), &self.conn_info, &self.chan_info];
        let client = xxh3_64(&self.client.0.to_le_bytes());
        parts.into_iter().fold(client, |seed, part| xxh3_64_with_seed(part, seed))
    }

    /// The buffer capacity to reserve for a reply that lists these clients. See [`Publication::reply_capacity`].
    pub fn reply_capacity(clients: &[Self]) -> usize {
        clients.iter().map(|client| client.size_bytes() + PRESENCE_OVERHEAD_BYTES).sum()
    }
}

/// Uniquely identifies an operation by the requester that sent it, and by that requester's sequence number for the slot.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct OperationId {
    /// The incarnation of the sending node. A node is a *requester* when it sends a request to an owner, for any frontend.
    pub requester: Incarnation,
    /// The sequence number. It starts at 1 in each slot.
    pub number: u64,
}

/// A published message, without its position in a stream.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize, Default)]
pub struct Message {
    /// The payload. JSON from JSON clients is passed through unchanged.
    #[serde(with = "crate::repeated_payload")]
    pub data: Bytes,
    /// The publishing client, absent for the server API.
    pub info: Option<ClientInfo>,
    /// Tags set through the server API.
    pub tags: BTreeMap<String, String>,
    /// The wall-clock time in milliseconds at the requester that accepted the message. It orders nothing.
    pub time_ms: u64,
}

impl Message {
    /// The size of the content in bytes.
    pub fn size_bytes(&self) -> usize {
        let tags = self.tags.iter().map(|(name, value)| name.len() + value.len() + 10);
        self.data.len() + self.info.as_ref().map_or(0, ClientInfo::size_bytes) + tags.sum::<usize>()
    }
}

/// One publication of a stream with its position.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Publication {
    /// The epoch in which the offset was assigned.
    pub epoch: StreamEpoch,
    /// The offset. It starts at 1 and keeps increasing across epochs.
    pub offset: u64,
    /// The message; shared, never copied on the way to clients.
    #[serde(deserialize_with = "crate::deserialize::arc")]
    pub message: Arc<Message>,
}

impl Publication {
    /// An upper bound of the encoded size in bytes.
    pub fn size_bytes(&self) -> usize {
        self.message.size_bytes() + PUBLICATION_OVERHEAD_BYTES
    }

    /// The buffer capacity to reserve for a reply that lists these publications. A growing buffer is copied several
    /// times, and the process retains the freed blocks for a while.
    pub fn reply_capacity(publications: &[Self]) -> usize {
        publications.iter().map(Self::size_bytes).sum()
    }

    /// The publication's position in the stream.
    pub fn position(&self) -> Position {
        Position { epoch: self.epoch, offset: self.offset }
    }
}

/// The point from which a subscribing client recovers missed publications.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum Recover {
    /// No recovery: the client starts at the current position.
    No,
    /// The client has seen everything up to this position.
    From(Position),
    /// The client has seen everything up to this offset, in the current epoch.
    Offset(u64),
    /// No node of this cluster issued the client's position, so nothing is recovered.
    Unknown,
    // Version 6.
    /// The client starts with the last publication.
    Last,
    /// A stored subscription began at this position. The client gets what the stream retains of the later publications.
    Since(Position),
    /// For an inbox: the client recovers from its position. If it has none, or that fails, it gets the retained
    /// publications that no connection of its user has received.
    Unread(Option<Position>),
    // Version 8.
    /// Like `From`, or `No` without a position. The client has received publications of the channel on this connection,
    /// and must not get them again even if it can't resume.
    Again(Option<Position>),
}

impl Recover {
    /// The position up to which the client has seen everything, if it has one.
    pub fn position(self) -> Option<Position> {
        match self {
            Self::From(position) => Some(position),
            Self::Unread(position) | Self::Again(position) => position,
            Self::No | Self::Offset(_) | Self::Unknown | Self::Last | Self::Since(_) => None,
        }
    }

    /// The same for a client that has received publications on this connection.
    #[must_use]
    pub fn again(self) -> Self {
        match self {
            Self::No | Self::From(_) => Self::Again(self.position()),
            other => other,
        }
    }
}

/// Which part of a stream to read.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct HistoryQuery {
    /// Maximum number of publications to return; 0 = only the position.
    pub limit: u32,
    /// Start after this position (before it if reversed).
    pub since: Option<Position>,
    /// Whether to read from the newest publication to the oldest.
    pub reverse: bool,
    /// Maximum total size of the returned publications in bytes. The first one is returned whatever its size.
    pub bytes: u32,
}
