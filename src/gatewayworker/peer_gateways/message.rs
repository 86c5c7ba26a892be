//! The words by which nodes at one address talk to each other.
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Tag;
use crate::gatewayworker::directory::PhpResponse;
use crate::reliable_channel::ChannelMessage;

/// See the module.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::gatewayworker) enum PeerMessage {
    /// The sender begins to use blocks of numbers for its clients, or uses them no more.
    Blocks { acquired: Vec<u16>, released: Vec<u16> },
    /// Users and groups that have clients at the sender now, or have none there any more.
    Names { added: Vec<Tag>, removed: Vec<Tag> },
    /// The workers at the sender.
    Workers(WorkerStatus),
    /// A frame of PHP: a command for the receiver's clients.
    Command(Bytes),
    /// A frame of PHP: a question about the receiver's clients.
    #[serde(rename = "Question")]
    Query { id: u64, frame: Bytes },
    /// A piece of the answer.
    #[serde(rename = "Answer")]
    Response { id: u64, result: PhpResponse, is_last: bool },
    /// An event of one of the sender's clients, for a worker at the receiver.
    Event { client: u32, frame: Bytes },
}

/// The workers at a node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::gatewayworker) struct WorkerStatus {
    /// Whether there is one.
    pub(in crate::gatewayworker) available: bool,
    /// Whether much waits for one of them.
    pub(in crate::gatewayworker) congested: bool,
    /// Whether the node leaves, and they with it.
    pub(in crate::gatewayworker) is_draining: bool,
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
