//! News of other nodes that links and gossip pass to each other. Neither imports the other: the node passes
//! the news on.
use std::net::SocketAddr;

use super::ids::{Incarnation, NodeId};

/// An address that this node should have a link to.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct DialTarget {
    /// The node at this address; unknown for seeds and for lost members.
    pub id: Option<NodeId>,
    /// The address.
    pub address: SocketAddr,
}

/// The result of a look at a peer's port, after its lifeline had ended or when a new one was made.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProbeResult {
    /// The peer.
    pub node: NodeId,
    /// The answer at its port.
    pub port: PortStatus,
    /// Whether its link answered a ping.
    pub link_responds: bool,
}

/// The answer at a peer's port.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PortStatus {
    /// No process is there: the kernel refuses connections.
    Refused,
    /// This incarnation, which proved its identity.
    Open(Incarnation),
    /// Nothing is known: no answer, or none that proves anything.
    Unknown,
}
