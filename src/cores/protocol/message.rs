//! Publications and their senders, as they travel between nodes and to clients.
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::ids::{ClientId, Incarnation, Position, StreamEpoch};

/// Most bytes of a publication's payload: as many as fit into a message of a client.
pub const DATA_BYTES_MAX: usize = 64 * 1024;

/// Bytes of all tags of a publication together.
pub const TAG_BYTES_MAX: usize = 4096;
/// Most bytes that a publication takes in a frame beside its content: names, times, lengths.
pub const PUBLICATION_OVERHEAD_BYTES: usize = 160;
/// Further bytes of a client in a presence as JSON, which names its id twice.
const PRESENCE_OVERHEAD_BYTES: usize = 100;

/// The client that published something or is present in a channel.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct ClientInfo {
    /// The user id; empty for anonymous.
    pub user: Arc<str>,
    /// The connection.
    pub client: ClientId,
    /// JSON given by the connect token's `info`; empty = none.
    pub conn_info: Bytes,
    /// JSON given for the channel; empty = none.
    pub chan_info: Bytes,
}

impl ClientInfo {
    /// Most bytes that it takes in a frame.
    pub fn size_bytes(&self) -> usize {
        self.user.len() + self.conn_info.len() + self.chan_info.len() + 48
    }

    /// Bytes to reserve for an answer that lists these clients. See [`Publication::reply_capacity`].
    pub fn reply_capacity(clients: &[Self]) -> usize {
        clients.iter().map(|client| client.size_bytes() + PRESENCE_OVERHEAD_BYTES).sum()
    }
}

/// Identifies an operation for ever: the gateway that sent it, and its number among those that this gateway
/// sent to the slot.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct OperationId {
    /// The sender's incarnation.
    pub gateway: Incarnation,
    /// Counts from 1 in each slot.
    pub number: u64,
}

/// A published message, without its place in a stream.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize, Default)]
pub struct Message {
    /// The payload: JSON text from JSON clients, carried as it came.
    pub data: Bytes,
    /// The publishing client, absent for the server API.
    pub info: Option<ClientInfo>,
    /// Tags given by the server API.
    pub tags: BTreeMap<String, String>,
    /// Wall-clock milliseconds at the gateway that took it; for display only.
    pub time_ms: u64,
}

impl Message {
    /// Bytes of its content.
    pub fn size_bytes(&self) -> usize {
        let tags = self.tags.iter().map(|(name, value)| name.len() + value.len() + 10);
        self.data.len() + self.info.as_ref().map_or(0, ClientInfo::size_bytes) + tags.sum::<usize>()
    }
}

/// One publication of a stream with its position.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Publication {
    /// The epoch in which it got its offset.
    pub epoch: StreamEpoch,
    /// Its offset, from 1, counting on across epochs.
    pub offset: u64,
    /// The message; shared, never copied on the way to clients.
    pub message: Arc<Message>,
}

impl Publication {
    /// Most bytes that it takes in a frame.
    pub fn size_bytes(&self) -> usize {
        self.message.size_bytes() + PUBLICATION_OVERHEAD_BYTES
    }

    /// Bytes to reserve for an answer that lists these publications. A buffer that grows is copied several times, and the
    /// blocks that it leaves stay with the process for a moment.
    pub fn reply_capacity(publications: &[Self]) -> usize {
        publications.iter().map(Self::size_bytes).sum()
    }

    /// Its position in the stream.
    pub fn position(&self) -> Position {
        Position { epoch: self.epoch, offset: self.offset }
    }
}

/// How much a subscribing client has seen.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum Recover {
    /// Nothing: it starts now.
    No,
    /// Everything up to here.
    From(Position),
    /// Everything up to this offset, in the present epoch.
    Offset(u64),
    /// Its position isn't one that a node of this cluster gave, so nothing is recovered.
    Unknown,
}

/// Which part of a stream to read.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct HistoryQuery {
    /// Most publications to return; 0 = only the position.
    pub limit: u32,
    /// Start behind this position (before it if reversed).
    pub since: Option<Position>,
    /// Newest first.
    pub reverse: bool,
    /// Most bytes of publications to return; the first is returned whatever its size.
    pub bytes: u32,
}
