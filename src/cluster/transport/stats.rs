//! Link counters for metrics and status. They never affect behaviour.
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use orbweb_protocol::ids::NodeId;

/// A monotonic counter.
#[derive(Default, Debug)]
pub(super) struct Counter(AtomicU64);

impl Counter {
    pub(super) fn add(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }

    pub(super) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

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
    /// The peer.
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

/// Defines the aggregate counters and their snapshot type from one list.
macro_rules! totals {
    ($($(#[$about:meta])* $name:ident,)+) => {
        /// Counters summed over all links.
        #[derive(Default, Debug)]
        pub(super) struct Counters {
            $(pub(super) $name: Counter,)+
        }

        /// Counters summed over all links since the node started.
        #[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
        pub struct PeersStats {
            $($(#[$about])* pub $name: u64,)+
            /// The number of open liveness connections.
            pub liveness_connections: u64,
            /// The number of open direct links.
            pub direct_links: u64,
        }

        impl Counters {
            /// Reads the counters. The caller fills in the gauges.
            pub(super) fn read(&self) -> PeersStats {
                PeersStats { $($name: self.$name.get(),)+ ..PeersStats::default() }
            }
        }
    };
}

totals! {
    /// Connections that this node refused, and incoming ones whose dialler refused this node: wrong secret,
    /// configuration mismatch, or duplicate name.
    refused,
    /// Connections that this node dialled and that peers refused.
    refused_by_peers,
    /// Connections rejected because too many handshakes were in progress.
    throttled,
    /// Initial packets answered with a QUIC Retry.
    retries,
    /// Outgoing connection attempts.
    dials,
    /// Frames dropped because a backlog was full.
    dropped,
    /// Frames for nodes without a link or a relay.
    unreachable,
    /// Gossip messages dropped: too large, queue full, or the dial failed.
    gossip_dropped,
    /// Frames that could not be relayed: no link, backlog full, or already relayed once.
    relay_dropped,
    /// Liveness connections that closed, each a hint that its node may be dead.
    liveness_closed,
    /// TCP connections that failed to authenticate as a node of this cluster.
    liveness_refused,
    /// TCP connections rejected because too many handshakes were in progress.
    liveness_throttled,
}
