//! The messages that peer gateways exchange over their reliable channels.
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::NameHash;
use crate::directory::PhpResponse;
use orbweb_protocol::reliable_channel::ChannelMessage;

/// A message to a peer gateway.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PeerMessage {
    /// The sender has acquired or released blocks of client IDs.
    Blocks { acquired: Vec<u16>, released: Vec<u16> },
    /// Users and groups that got their first client at the sender, or lost their last one.
    Names { added: Vec<NameHash>, removed: Vec<NameHash> },
    /// The status of the sender's workers.
    Workers(WorkerStatus),
    /// A frame from PHP: a command for the receiver's clients.
    Command(Bytes),
    /// A frame from PHP: a query about the receiver's clients.
    #[serde(rename = "Question")]
    Query { id: u64, frame: Bytes },
    /// A chunk of the response to a query.
    #[serde(rename = "Answer")]
    Response { id: u64, result: PhpResponse, is_last: bool },
    /// An event of one of the sender's clients, for a worker at the receiver.
    Event { client: u32, frame: Bytes },
}

/// The status of a node's workers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WorkerStatus {
    /// Whether at least one is connected.
    pub(crate) available: bool,
    /// Whether the backlog of one of them has reached the limit.
    pub(crate) congested: bool,
    /// Whether the node is draining, so that its workers will go away.
    pub(crate) is_draining: bool,
}

impl ChannelMessage for PeerMessage {
    fn bytes(&self) -> usize {
        const HEADER_BYTES: usize = 16;
        HEADER_BYTES
            + match self {
                Self::Blocks { acquired, released } => 3 * (acquired.len() + released.len()),
                Self::Names { added, removed } => 9 * (added.len() + removed.len()),
                Self::Workers(_) => 0,
                Self::Command(frame) | Self::Query { frame, .. } | Self::Event { frame, .. } => {
                    frame.len()
                }
                Self::Response { result, .. } => result.bytes(),
            }
    }
}
