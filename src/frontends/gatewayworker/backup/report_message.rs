//! The messages with which nodes agree on `onClose` for the clients of a failed node; see [`super::CloseReports`].
use std::net::SocketAddrV4;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::ClientBackup;
use orbweb_protocol::ids::Incarnation;

/// A message about a close report. It may be lost. The reporting node numbers its *rounds*: one check and one delivery.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReportMessage {
    /// Starts a round: asks which of these users have a client at the receiver.
    Check(u64, Vec<Bytes>),
    /// The response to `Check`.
    Checked {
        /// The number that `Check` carried.
        round: u64,
        /// The users that have a client at the sender.
        present: Vec<Bytes>,
        /// Whether a client has connected moments ago. It may be one of the other users, or they may follow.
        has_logins: bool,
    },
    /// Ends a round: the receiver is to send its workers `onClose`.
    Deliver(u64, CloseBatch),
    /// The response to `Deliver`. With false, nothing was sent, and the batch needs another round.
    Delivered(u64, bool),
    /// Workers got `onClose` for these clients of this node. The node itself closes them; all others remind it.
    Reported(Incarnation, Vec<u32>),
    /// The response of that node: these clients are closed.
    Closed(Vec<u32>),
}

/// Some clients of a failed node, all with the same [`super::WorkerRef`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CloseBatch {
    /// The failed node.
    pub node: Incarnation,
    /// The address at which workers reached it.
    pub address: SocketAddrV4,
    /// Whether workers that never saw a client may get its `onClose`.
    pub any_worker: bool,
    /// The clients whose users aren't back.
    pub clients: Vec<ClientBackup>,
}
