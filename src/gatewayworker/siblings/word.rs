//! The words by which nodes at one address talk to each other.
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Tag;
use crate::gatewayworker::directory::PhpAnswer;
use crate::line::LineWord;

/// See the module.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::gatewayworker) enum Word {
    /// The sender begins to use blocks of numbers for its clients, or uses them no more.
    Blocks { taken: Vec<u16>, left: Vec<u16> },
    /// Users and groups that have clients at the sender now, or have none there any more.
    Names { here: Vec<Tag>, gone: Vec<Tag> },
    /// The workers at the sender.
    Workers(Workers),
    /// A frame of PHP: a command for the receiver's clients.
    Command(Bytes),
    /// A frame of PHP: a question about the receiver's clients.
    Question { number: u64, frame: Bytes },
    /// A piece of the answer.
    Answer { number: u64, found: PhpAnswer, is_last: bool },
    /// An event of one of the sender's clients, for a worker at the receiver.
    Event { client: u32, frame: Bytes },
}

/// The workers at a node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::gatewayworker) struct Workers {
    /// Whether there is one.
    pub(in crate::gatewayworker) are_there: bool,
    /// Whether much waits for one of them.
    pub(in crate::gatewayworker) are_behind: bool,
    /// Whether the node leaves, and they with it.
    pub(in crate::gatewayworker) leave: bool,
}

impl LineWord for Word {
    fn bytes(&self) -> usize {
        const HEAD: usize = 16;
        HEAD + match self {
            Self::Blocks { taken, left } => 3 * (taken.len() + left.len()),
            Self::Names { here, gone } => 9 * (here.len() + gone.len()),
            Self::Workers(_) => 0,
            Self::Command(frame) | Self::Question { frame, .. } | Self::Event { frame, .. } => {
                frame.len()
            }
            Self::Answer { found, .. } => found.bytes(),
        }
    }
}
