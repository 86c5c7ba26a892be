//! Exchanges messages with peer gateways; see [`crate::peer_gateways`].
use bytes::Bytes;
use tokio::time::Instant;

use super::queries::PeerQuery;
use super::{EventLoop, EventLoopRef, wait_until};
use crate::envelope::Envelope;
use crate::frame::{Frame, is_close_event};
use crate::peer_gateways::{PacketOutcome, PeerMessage, PeerPacket, block_of};
use crate::request::PhpRequest;
use orbweb_protocol::ids::Incarnation;

/// The close code for clients that must reconnect to get another ID.
pub(super) const SERVICE_RESTART: u16 = 1012;

/// Waits until this node has joined the cluster and has received the state of its peer gateways.
pub(crate) async fn peers_synced(event_loop: &EventLoopRef) {
    wait_until(event_loop, |event_loop| event_loop.joined && event_loop.peers.are_synced()).await;
}

impl EventLoop {
    fn forget_peer(&mut self, peer: Incarnation) {
        self.finish_queries_without(peer);
        self.php_connections.router.remove_peer_clients(|origin| origin == peer);
        self.state_changed.notify_waiters();
    }

    /// Handles a packet from a peer gateway.
    pub(super) fn handle_peer_packet(&mut self, from: Incarnation, packet: PeerPacket) {
        let PacketOutcome { messages, lost_blocks, was_reset } =
            self.peers.handle_packet(from, packet, Instant::now());
        if was_reset {
            self.forget_peer(from);
        }
        for message in messages {
            match message {
                PeerMessage::Command(frame) => {
                    // The peer gateway has already parsed it, and logged any error.
                    if let Ok(frame) = Frame::parse(&frame)
                        && let Ok(command) = PhpRequest::parse(&frame)
                    {
                        self.execute(&command);
                    }
                }
                PeerMessage::Query { id, frame } => {
                    self.handle_peer_query(PeerQuery { peer: from, id, frame });
                }
                PeerMessage::Response { id, result, is_last } => {
                    self.queries.add_chunk(id, from, result, is_last);
                    self.finish_query_if_complete(id);
                }
                PeerMessage::Event { client, frame } => self.handle_peer_event(from, client, frame),
                // These describe the peer gateway itself, and are already applied.
                PeerMessage::Blocks { .. }
                | PeerMessage::Names { .. }
                | PeerMessage::Workers(_) => {}
            }
        }
        if !lost_blocks.is_empty() {
            self.close_clients_in_blocks(&lost_blocks);
        }
        // Clients may be waiting for the workers of this peer gateway.
        self.state_changed.notify_waiters();
    }

    /// Sends an event of a peer gateway's client to a local worker.
    pub(super) fn handle_peer_event(&mut self, origin: Incarnation, client: u32, event: Bytes) {
        let is_last = is_close_event(&event);
        match self.php_connections.router.route_peer_event(origin, client, is_last) {
            Some(connection) => _ = self.php_connections.send(connection, event, &mut self.writes),
            None if is_last => self.outage.buffer_peer_close(client, event, &mut self.writes),
            // The effect is the same as if the worker had disconnected a moment later.
            None => tracing::debug!(of = %origin, client, "gatewayworker.event_dropped"),
        }
    }

    /// Closes the clients whose IDs conflict with those of another node. Their browsers reconnect.
    fn close_clients_in_blocks(&mut self, blocks: &[u16]) {
        let is_conflicting = |id: &u32| blocks.contains(&block_of(*id));
        let clients: Vec<u32> = self.clients.by_id.keys().copied().filter(is_conflicting).collect();
        tracing::info!(clients = clients.len(), "gatewayworker.clients_closed");
        for client in clients {
            self.close_with_reason(client, SERVICE_RESTART, "connect again");
        }
    }

    /// Sends the packets that are due to peer gateways. Also call it periodically, to retransmit lost packets.
    pub(super) fn send_to_peers(&mut self) {
        if self.peers.is_empty() {
            // The last peer may have left a backlog.
            if self.peer_backlog_bytes > 0 {
                self.writes.account(&mut self.peer_backlog_bytes, 0);
            }
            return;
        }
        for query in std::mem::take(&mut self.queries.deferred) {
            self.handle_peer_query(query);
        }
        let Self { peers, directory, direct_links, writes, .. } = self;
        peers.set_workers(self.php_connections.worker_status(self.is_draining));
        peers.sync_names(directory);
        let now = Instant::now();
        direct_links.close_stalled(peers, now, writes);
        for node in direct_links.rerouted.drain(..) {
            peers.retransmit(node);
        }
        for (to, packet) in peers.due_packets(now, |node| direct_links.by_node.contains_key(&node))
        {
            let envelope = Envelope::Packet(packet).encode();
            if !direct_links.send(to, &envelope, writes) {
                // A packet that can't be sent is retransmitted like a lost one.
                self.rpc.send(to, envelope);
            }
        }
        for slow in peers.reset_overflowed(|| writes.is_low_on_memory(), directory) {
            tracing::warn!(node = %slow, "gatewayworker.node_stuck");
            self.finish_queries_without(slow);
        }
        self.writes.account(&mut self.peer_backlog_bytes, self.peers.bytes());
    }
}
