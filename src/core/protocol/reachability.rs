//! Information about peers that the link layer and gossip exchange. Neither imports the other: the node forwards it.
use std::net::SocketAddr;

use super::ids::{Incarnation, NodeId};

/// An address that this node should have a link to.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct DialTarget {
    /// The node at this address; unknown for seeds and for unreachable members.
    pub id: Option<NodeId>,
    /// The address of the peer's QUIC endpoint.
    pub address: SocketAddr,
}

/// The result of probing a peer's port, after its liveness connection was closed or when a new one was opened.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProbeResult {
    /// The incarnation that was expected at the port.
    pub node: NodeId,
    /// The state of the peer's port.
    pub port: PortStatus,
    /// Whether the peer responded to a ping on its link.
    pub link_responds: bool,
}

/// The state of a peer's port, as a probe found it. The diagnostic log shows the names of the variants.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PortStatus {
    /// No process is listening: the kernel refuses connections.
    Refused,
    /// This incarnation is listening, and has proved its identity.
    Opened(Incarnation),
    /// The probe got no response, or an inconclusive one.
    Unclear,
}
