//! Peer lifecycle in the router: adds new peers, buffers messages for missing ones, and expires them. A peer is
//! *missing* while the membership does not list it as live. Its subscribers still count until it has *failed*.
use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use super::peer::BusPeer;
use super::{BusPacket, Router};
use orbweb_protocol::ids::Incarnation;

/// How long a starting node waits to discover all members. Its seeds may be down.
pub(super) const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(3);
/// A missing peer whose process isn't known to have exited has failed after this time.
pub(super) const FAILURE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long messages are buffered for a missing peer. It may only be stalled or partitioned.
pub(super) const MISSING_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of expired peers to remember, so that no message of a returning peer is processed twice.
const FORMER_PEERS_MAX: usize = 1_024;

/// The other nodes that run a bus.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct BusMembers {
    /// The live peers.
    pub peers: BTreeSet<Incarnation>,
    /// The nodes whose process is known to have exited.
    pub exited: BTreeSet<Incarnation>,
    /// Whether this node has no reason to expect further members.
    pub is_complete: bool,
    /// This process. The members pass their queues for it on to a successor that names it.
    pub resumable_as: Option<Incarnation>,
}

/// A peer that has been missing for too long. Neither messages nor subscriptions are kept for it.
#[derive(Debug)]
pub(super) struct FormerPeer {
    pub(super) peer: BusPeer,
    /// The number of messages that this node had published when the peer expired.
    published: u64,
}

impl Router {
    /// Updates the set of peers.
    pub fn set_members(&mut self, members: &BusMembers, now: Instant) {
        self.handover.resumable_as = members.resumable_as;
        self.startup_buffer.expire(now);
        for (node, peer) in &mut self.peers {
            match members.peers.contains(node) {
                true => peer.mark_present(now),
                false => {
                    peer.missing_since.get_or_insert(now);
                    peer.has_failed |= members.exited.contains(node);
                }
            }
        }
        for node in &members.peers {
            if !self.peers.contains_key(node) {
                let mut peer = self.connect_peer(*node, now);
                if let Some(request) = self.handover.request_for(*node) {
                    peer.send(request);
                }
                self.peers.insert(*node, peer);
            }
        }
        if members.is_complete {
            self.discovery_deadline = None;
        }
        self.update_synced_round();
    }

    /// Whether [`Self::poll_packets`] may have work to do, now or later.
    pub fn has_pending_work(&self) -> bool {
        let has_pending_work = |it: &BusPeer| {
            !it.channel.is_idle() || it.acked_round < self.round || it.missing_since.is_some()
        };
        self.synced_round < self.round
            || !self.startup_buffer.is_empty()
            || self.handover.deadline.is_some()
            || self.peers.values().any(has_pending_work)
    }

    /// Advances the timers and returns the packets that are due. Call it after each change, and periodically while
    /// [`Self::has_pending_work`] is true.
    pub fn poll_packets(&mut self, now: Instant) -> Vec<(Incarnation, BusPacket)> {
        if self.handover.is_frozen {
            return Vec::new();
        }

        self.discovery_deadline.take_if(|deadline| now >= *deadline);
        self.startup_buffer.expire(now);
        self.expire_missing_peers(now);
        let mut packets = Vec::new();
        for (node, peer) in &mut self.peers {
            peer.has_failed |=
                peer.missing_since.is_some_and(|since| now - since >= FAILURE_TIMEOUT);
            if peer.is_overflowing(|| !self.memory.has_unsent_capacity(0)) {
                // Log only once while the peer acknowledges nothing.
                if peer.channel.acked() > 0 {
                    tracing::warn!(%node, "bus.messages_dropped");
                }
                self.last_generation += 1;
                self.backlog_drops += u64::from(peer.reset(self.last_generation));
                peer.open(&self.table);
                if let Some(request) = self.handover.request_for(*node) {
                    peer.send(request);
                }
            }
            if peer.missing_since.is_none() {
                packets.extend(peer.poll_packets(self.round, now).map(|packet| (*node, packet)));
            }
        }
        self.update_synced_round();
        packets
    }

    fn connect_peer(&mut self, node: Incarnation, now: Instant) -> BusPeer {
        if let Some(FormerPeer { mut peer, published }) = self.former_peers.remove(&node) {
            if published < self.published {
                peer.mark_messages_dropped();
            }
            peer.mark_present(now);
            peer.open(&self.table);
            return peer;
        }
        self.last_generation += 1;
        let mut peer = BusPeer::new(self.last_generation);
        if self.round > 0 {
            peer.open(&self.table);
            for message in self.startup_buffer.replay(now) {
                peer.send(message);
            }
        }
        peer
    }

    fn expire_missing_peers(&mut self, now: Instant) {
        let is_expired = |_: &Incarnation, peer: &mut BusPeer| {
            peer.missing_since.is_some_and(|since| now - since >= MISSING_TIMEOUT)
        };
        for (node, mut peer) in self.peers.extract_if(.., is_expired) {
            if !peer.is_open {
                continue;
            }
            self.last_generation += 1;
            self.backlog_drops += u64::from(peer.reset(self.last_generation));
            peer.forget_subscriptions();
            self.table.remove_node(node);
            self.former_peers.insert(node, FormerPeer { peer, published: self.published });
        }
        while self.former_peers.len() > FORMER_PEERS_MAX
            && let Some((&node, _)) =
                self.former_peers.iter().min_by_key(|(_, it)| it.peer.missing_since)
        {
            self.former_peers.remove(&node);
        }
    }
}
