//! The peer-facing side of the bus: membership updates, incoming packets, and the task that sends packets.
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout};

use super::router::BusPacket;
use super::{Bus, BusMembers};
use orbweb_protocol::ids::Incarnation;

/// How often the bus checks its timers while it waits for a peer.
const TICK_INTERVAL: Duration = Duration::from_millis(50);

impl Bus {
    /// Updates the set of peers.
    pub fn set_members(&self, members: &BusMembers) {
        self.update(|state| {
            state.router.set_members(members, Instant::now());
            self.update_synced_round(&state.router);
        });
    }

    /// Handles a packet from a peer.
    pub fn handle_packet(&self, from: Incarnation, packet: &[u8]) {
        let packet = match BusPacket::decode(packet) {
            Ok(packet) => packet,
            Err(error) => return tracing::warn!(%from, %error, "bus.letter_unreadable"),
        };
        self.update(|state| {
            state.router.handle_packet(from, packet, Instant::now(), &mut state.queues);
            self.update_synced_round(&state.router);
        });
    }

    /// Passes packets to `send` as they become due, and never returns. All messages published since the previous
    /// iteration are sent as one batch.
    pub async fn send_packets(self, send: impl Fn(Incarnation, Bytes)) {
        loop {
            let (packets, has_pending_work) = self.poll_packets();
            for (to, packet) in packets {
                match packet.encode() {
                    Ok(packet) => send(to, packet),
                    Err(error) => tracing::error!(%error, "frame.not_encoded"),
                }
            }
            match has_pending_work {
                true => _ = timeout(TICK_INTERVAL, self.0.packets_due.notified()).await,
                false => self.0.packets_due.notified().await,
            }
        }
    }

    fn poll_packets(&self) -> (Vec<(Incarnation, BusPacket)>, bool) {
        let state = &mut *self.state();
        state.router.expire_resume(Instant::now(), &mut state.queues);
        let packets = state.router.poll_packets(Instant::now());
        self.update_capacity(state);
        self.update_synced_round(&state.router);
        (packets, state.router.has_pending_work())
    }
}
