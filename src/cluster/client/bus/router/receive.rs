//! Handles packets and messages from peers.
use std::time::Duration;

use tokio::time::Instant;

use super::peer::SnapshotState;
use super::subscriptions::RemoteCount;
use super::wire::{LossReport, PeerMessage};
use super::{BusPacket, LocalSubscribers, Router};
use crate::bus::{BusMessage, BusTopic};
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::ids::Incarnation;

impl Router {
    /// Handles a packet. A packet from an unknown node is dropped; that node will retransmit it.
    pub fn handle_packet(
        &mut self,
        from: Incarnation,
        packet: BusPacket,
        now: Instant,
        local: &mut impl LocalSubscribers,
    ) {
        if self.handover.is_frozen {
            return;
        }
        let Some(peer) = self.peers.get_mut(from) else { return };
        let event = peer.channel.handle_packet(packet.0, now);
        if event.peer_lost_state {
            self.reset_peer(from);
        }
        self.peers.get_mut(from).expect("a reset keeps the peer").open(&self.table);
        if event.peer_reset || event.peer_lost_state {
            // The reset may have dropped the request for a queue, or its response.
            self.finish_resume(from, false, local);
        }
        for peer_message in event.messages {
            self.handle_message(from, peer_message, now, local);
        }
        self.update_synced_round();
    }

    fn handle_message(
        &mut self,
        from: Incarnation,
        peer_message: PeerMessage,
        now: Instant,
        local: &mut impl LocalSubscribers,
    ) {
        let Some(peer) = self.peers.get_mut(from) else { return };
        match peer_message {
            PeerMessage::SnapshotBegin(LossReport { dropped_messages, lost_subscriptions }) => {
                if std::mem::take(&mut peer.topic_counts).iter().any(|topics| *topics > 0) {
                    self.table.remove_node(from);
                }
                peer.snapshot_state = SnapshotState::Receiving;
                if lost_subscriptions {
                    peer.send_snapshot(LossReport::default(), &self.table);
                }
                if dropped_messages && !is_disabled(Rule::BusReportsGaps) {
                    self.finish_resume(from, true, local);
                    self.report_gap(from, local);
                }
            }
            PeerMessage::Count { space, kind, name, subscribers } => {
                let topic = BusTopic { space, kind, name: &name };
                let existed = self.table.set_remote(topic, RemoteCount { node: from, subscribers });
                let topics = &mut peer.topic_counts[space as usize];
                *topics = *topics + usize::from(subscribers > 0) - usize::from(existed);
            }
            // If this node has discarded the start of the snapshot, the rest is incomplete.
            PeerMessage::SnapshotEnd if peer.snapshot_state == SnapshotState::Receiving => {
                peer.snapshot_state = SnapshotState::Complete
            }
            PeerMessage::SnapshotEnd => {}
            PeerMessage::SyncRequest(round) => peer.send_sync_ack(round),
            PeerMessage::SyncAck(round) => peer.handle_sync_ack(round.min(self.round)),
            PeerMessage::Resume { predecessor, position } => {
                self.handle_resume(from, predecessor, position)
            }
            PeerMessage::Resumed { is_complete } => self.finish_resume(from, is_complete, local),
            PeerMessage::Broadcast(_) | PeerMessage::Early { .. } if self.handover.awaits(from) => {
            }
            PeerMessage::Broadcast(message) => {
                _ = self.deliver(&message.tracked(&self.memory), local)
            }
            PeerMessage::Early { message, age_ms } => {
                // Skip the message if all local subscribers subscribed after it was published.
                let subscribed_for = now - self.subscribed_since[message.space() as usize];
                if subscribed_for >= Duration::from_millis(age_ms) {
                    self.deliver(&message.tracked(&self.memory), local);
                }
            }
            PeerMessage::Anycast { message, hops_left } => {
                self.handle_anycast(&message.tracked(&self.memory), hops_left, local);
            }
        }
    }

    /// Disconnects all subscribers, because messages of a node are lost.
    pub(super) fn report_gap(&self, node: Incarnation, local: &mut impl LocalSubscribers) {
        tracing::warn!(%node, "bus.messages_missed");
        for key in self.table.local_subscribers() {
            local.report_gap(key);
        }
    }

    fn handle_anycast(
        &mut self,
        message: &BusMessage,
        hops_left: u8,
        local: &mut impl LocalSubscribers,
    ) {
        let subscribers = self.table.get_mut(BusTopic::name(message.space(), message.name()));
        match subscribers.and_then(|subscribers| subscribers.next_local()) {
            Some(key) => local.deliver(key, message, None),
            None if hops_left > 0 => _ = self.route_to_one(message, hops_left - 1, local),
            None => {}
        }
    }
}
