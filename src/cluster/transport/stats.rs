//! Link counters for metrics and status. They never affect behaviour.
use std::net::SocketAddr;
use std::time::Duration;

use super::Peers;
use orbweb_protocol::ids::NodeId;
use orbweb_runtime::metrics::{Counter, Encoder, Metrics, gauge, labelled};

/// Counters of one link.
#[derive(Default, Debug)]
pub(super) struct LinkCounters {
    pub(super) sent_frames: Counter,
    pub(super) sent_bytes: Counter,
    pub(super) received_frames: Counter,
    pub(super) received_bytes: Counter,
    pub(super) dropped: Counter,
    pub(super) relayed: Counter,
}

/// The status and statistics of one link.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LinkStatus {
    /// The node at the other end.
    pub id: NodeId,
    /// The peer's advertised address.
    pub address: SocketAddr,
    /// The negotiated peer protocol version.
    pub version: u16,
    /// Whether this node dialled.
    pub dialled: bool,
    /// The round-trip time that QUIC measured.
    pub rtt: Duration,
    /// The path MTU: the size of the largest UDP packets that the path has carried so far.
    pub mtu: u16,
    /// How long the link has been up.
    pub uptime: Duration,
    /// Frames written, gossip included.
    pub sent_frames: u64,
    /// Bytes written.
    pub sent_bytes: u64,
    /// Frames read, gossip included.
    pub received_frames: u64,
    /// Bytes read.
    pub received_bytes: u64,
    /// Frames dropped because the backlog was full.
    pub dropped: u64,
    /// Frames relayed over this link for other nodes.
    pub relayed: u64,
}

orbweb_runtime::metrics! {
    /// Counters summed over all links since the node started.
    #[derive(Default, Debug)]
    pub(super) struct PeersStats {
        /// Peer connections that this node refused because of a different secret, cluster or setting. Any: see
        /// link.refused in the log
        // It includes incoming connections whose dialler refused this node.
        "orbweb_link_refused" => pub(super) refused: Counter,
        /// Connections that other nodes refused. Any: see link.refused in the log
        "orbweb_link_refused_by_peers" => pub(super) refused_by_peers: Counter,
        /// Peer connections rejected because too many handshakes were in progress. Steady growth: something floods the
        /// mesh port
        "orbweb_link_turned_away" => pub(super) throttled: Counter,
        /// Initial packets answered with a QUIC Retry for address validation: one per new link. Many more: something
        /// floods the mesh port
        "orbweb_link_retries" => pub(super) retries: Counter,
        /// Connection attempts to other nodes. Steady growth: a node is unreachable, see dial.failed in the log
        "orbweb_link_dials" => pub(super) dials: Counter,
        /// Frames dropped because a link's queue was full; they are retransmitted. Growing: a slow node or network
        "orbweb_link_frames_dropped" => pub(super) dropped: Counter,
        /// Frames for a node that was unreachable, both directly and by relay. Growth for more than a few seconds: run
        /// orbweb doctor
        "orbweb_link_frames_unreachable" => pub(super) unreachable: Counter,
        /// Gossip messages dropped because a queue was full. Growing: nodes may consider each other dead
        "orbweb_link_gossip_dropped" => pub(super) gossip_dropped: Counter,
        /// Frames that this node couldn't relay for other nodes. Growing: it is overloaded, so repair the direct route
        /// between those nodes
        "orbweb_link_relay_dropped" => pub(super) relay_dropped: Counter,
        /// Liveness connections that closed: a node stopped, crashed or lost its network. Steady growth: the network
        /// fails repeatedly
        "orbweb_lifeline_cut" => pub(super) liveness_closed: Counter,
        /// TCP connections to the mesh port that failed to authenticate. Any: unrelated programs, or a wrong secret
        "orbweb_lifeline_refused" => pub(super) liveness_refused: Counter,
        /// TCP connections to the mesh port rejected because there were too many. Any: something floods that port
        "orbweb_lifeline_turned_away" => pub(super) liveness_throttled: Counter,
    }
}

impl Metrics for Peers {
    fn encode(&self, encoder: &mut Encoder<'_>) {
        self.counters().encode(encoder);
        orbweb_runtime::metrics! { encoder,
            /// Links to other nodes, normally the number of nodes minus one. Fewer: some nodes can't reach each other
            "orbweb_link_up" => gauge(self.links().len()),
            /// TCP liveness connections to other nodes, which detect a dead process immediately. Fewer than
            /// orbweb_link_up: TCP is blocked
            "orbweb_lifeline_up" => gauge(self.liveness_connection_count()),
            /// Direct TCP links that carry GatewayWorker messages to other nodes with the same workers_advertise. Fewer
            /// than such nodes: TCP is blocked, and messages use more CPU
            "orbweb_shortcut_up" => gauge(self.direct_link_count()),
        }
        let expiries = self.certificate_expiries().into_iter();
        let expiries = expiries.map(|(name, seconds)| ([("certificate", name)], gauge(seconds)));
        if expiries.len() > 0 {
            orbweb_runtime::metrics! { encoder,
                /// Seconds until a certificate that this node presents to peers expires. Less than a few days: renew it
                "orbweb_link_certificate_seconds_left" => labelled(expiries),
            }
        }
    }
}
