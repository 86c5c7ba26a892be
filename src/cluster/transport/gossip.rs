//! The gossip transport, which uses the link stream of each link: the QUIC stream next to its three lanes. Messages go
//! to the addresses that nodes advertise or have responded at, and come only from authenticated links. It never blocks:
//! a message is dropped if its queue is full, and the next gossip round makes up for it.
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::mpsc;

use super::Mesh;
use orbweb_protocol::link::{GOSSIP_BYTES_MAX, LinkFrame};

/// The log target of this file; see [`crate::LOG`].
const LOG: &str = "orbweb::peers::gossip";
/// Capacity of each queue between gossip and this layer: one round of 100 nodes.
const QUEUE_CAPACITY: usize = 512;

/// The channel halves that the gossip protocol holds.
#[derive(Debug)]
pub struct GossipQueues {
    /// Messages with their destination address. An address without a link is dialled.
    pub outgoing: mpsc::Sender<(SocketAddr, Bytes)>,
    /// Messages with the advertised address of their sender.
    pub incoming: mpsc::Receiver<(SocketAddr, Bytes)>,
}

/// The channel halves that this layer holds.
pub(super) struct TransportQueues {
    pub(super) outgoing: mpsc::Receiver<(SocketAddr, Bytes)>,
    pub(super) incoming: mpsc::Sender<(SocketAddr, Bytes)>,
}

pub(super) fn channels() -> (GossipQueues, TransportQueues) {
    let (outgoing_tx, outgoing_rx) = mpsc::channel(QUEUE_CAPACITY);
    let (incoming_tx, incoming_rx) = mpsc::channel(QUEUE_CAPACITY);
    let gossip = GossipQueues { outgoing: outgoing_tx, incoming: incoming_rx };
    (gossip, TransportQueues { outgoing: outgoing_rx, incoming: incoming_tx })
}

/// Sends outgoing gossip messages until the channel is closed.
pub(super) async fn send_loop(mesh: Arc<Mesh>, mut outgoing: mpsc::Receiver<(SocketAddr, Bytes)>) {
    while let Some((address, message)) = outgoing.recv().await {
        if !mesh.try_send_gossip(address, message) {
            mesh.counters.gossip_dropped.add(1);
        }
    }
}

impl Mesh {
    fn try_send_gossip(self: &Arc<Self>, address: SocketAddr, message: Bytes) -> bool {
        if message.len() > GOSSIP_BYTES_MAX {
            let (bytes, limit) = (message.len(), GOSSIP_BYTES_MAX);
            tracing::warn!(target: LOG, bytes, limit, "gossip.too_long");
            return false;
        }
        match self.link_at(address) {
            Some(link) => link.push_link_frame(&LinkFrame::Gossip(message)).is_ok(),
            None => self.dial_for_gossip(address, message),
        }
    }

    pub(super) fn handle_gossip(&self, from: SocketAddr, message: Bytes) {
        if self.gossip_in.try_send((from, message)).is_err() {
            self.counters.gossip_dropped.add(1);
        }
    }
}
