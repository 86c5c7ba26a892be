//! Counters of the links, for metrics and status. Nothing here decides anything.
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::protocol::ids::NodeId;

/// A number that only grows.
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

/// A link as status and metrics show it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LinkStatus {
    /// The node at the other end.
    pub id: NodeId,
    /// The address at which it is reached.
    pub address: SocketAddr,
    /// The version of peer frames that both ends speak.
    pub version: u16,
    /// Whether this node dialled.
    pub dialled: bool,
    /// Round-trip time as QUIC sees it.
    pub rtt: Duration,
    /// Bytes of the longest UDP packets that the path has carried so far.
    pub mtu: u16,
    /// How long the link has been up.
    pub uptime: Duration,
    /// Frames written, gossip included.
    pub sent_frames: u64,
    /// Bytes of them.
    pub sent_bytes: u64,
    /// Frames read, gossip included.
    pub received_frames: u64,
    /// Bytes of them.
    pub received_bytes: u64,
    /// Frames that found the backlog full.
    pub dropped: u64,
    /// Frames passed on over this link for other nodes.
    pub relayed: u64,
}

/// Defines the counters of all links together from the list of them.
macro_rules! totals {
    ($($(#[$about:meta])* $name:ident,)+) => {
        /// Counters of all links together.
        #[derive(Default, Debug)]
        pub(super) struct Counters {
            $(pub(super) $name: Counter,)+
        }

        /// Counters of all links together since the start.
        #[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
        pub struct PeersStats {
            $($(#[$about])* pub $name: u64,)+
            /// Lifelines now.
            pub liveness_connections: u64,
            /// Shortcuts now.
            pub direct_links: u64,
        }

        impl Counters {
            /// Reads the counters. The shell fills in what is there now.
            pub(super) fn read(&self) -> PeersStats {
                PeersStats { $($name: self.$name.get(),)+ ..PeersStats::default() }
            }
        }
    };
}

totals! {
    /// Connections that this node refused, and incoming ones whose dialler refused this node: wrong secret,
    /// other configuration, name taken.
    refused,
    /// Connections that this node dialled and that peers refused.
    refused_by_peers,
    /// Connections turned away because too many were being made.
    throttled,
    /// First packets answered with a Retry.
    retries,
    /// Connections begun.
    dials,
    /// Frames that found a backlog full.
    dropped,
    /// Frames for nodes without a link or a relay.
    unreachable,
    /// Gossip messages dropped: too long, queue full, or nobody reached.
    gossip_dropped,
    /// Frames to be passed on that weren't: no link, backlog full, or relayed before.
    relay_dropped,
    /// Lifelines that ended, each a hint that its node may be dead.
    liveness_closed,
    /// TCP connections whose other end didn't prove that it is a node of this cluster.
    liveness_refused,
    /// TCP connections turned away because too many were being made.
    liveness_throttled,
}
