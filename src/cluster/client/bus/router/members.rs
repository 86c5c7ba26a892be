//! Peer lifecycle in the router: adds new peers, buffers messages for missing ones, and expires them. A peer is
//! *missing* while the membership does not list it as live. Its subscribers still count until it has *failed*.
use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use super::peer::BusPeer;
use super::{BusPacket, Router};
use crate::mutant::{Rule, is_disabled};
use orbweb_members::roster::{Observation, Standing};
use orbweb_protocol::ids::Incarnation;

/// How long a starting node waits to discover all members. Its seeds may be down.
pub(super) const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(3);
/// A missing peer whose process isn't known to have exited has failed after this time.
pub(super) const FAILURE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long messages are buffered for a missing peer. It may only be stalled or partitioned.
pub(super) const MISSING_TIMEOUT: Duration = Duration::from_secs(30);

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

impl Router {
    /// Updates the set of peers.
    pub fn set_members(&mut self, members: &BusMembers, now: Instant) {
        self.handover.resumable_as = members.resumable_as;
        self.startup_buffer.expire(now);
        for node in &members.peers {
            if !self.peers.contains_key(node) {
                self.add_peer(*node, now);
            }
        }

        // Without names or drains, a queue outlives its process. The next process may ask for it.
        let observation =
            Observation { exited: &members.exited, ..Observation::of(&members.peers) };
        self.roster.observe(observation, now);
        self.peers.set_standings(|node| self.roster.standing(node), now);

        if members.is_complete {
            self.discovery_deadline = None;
        }
        self.update_synced_round();
    }

    /// Whether [`Self::poll_packets`] may have work to do, now or later.
    pub fn has_pending_work(&self) -> bool {
        let has_pending_work =
            |it: &BusPeer| !it.channel.is_idle() || it.acked_round < self.round || !it.is_live();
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
        if self.roster.poll(now) {
            self.peers.set_standings(|node| self.roster.standing(node), now);
        }
        for node in self.peers.select(|peer| peer.standing == Standing::Gone) {
            self.give_up(node);
        }
        for node in
            self.peers.select(|it| it.is_overflowing(|| !self.memory.has_unsent_capacity(0)))
        {
            self.drop_overflowing_backlog(node);
        }
        self.peers.retransmit_lost(|_| !is_disabled(Rule::BusRetransmits), now);

        let mut packets = Vec::new();
        for (node, peer) in self.peers.iter_mut().filter(|(_, peer)| peer.is_live()) {
            packets.extend(peer.poll_packets(self.round, now).map(|packet| (node, packet)));
        }
        self.update_synced_round();
        packets
    }

    /// Drops the backlog of a peer, and closes its channel.
    pub(super) fn reset_peer(&mut self, node: Incarnation) {
        let peer = self.peers.get_mut(node).expect("only a peer has a backlog");
        self.backlog_drops += u64::from(peer.prepare_reset());
        self.peers.reset(node);
    }

    fn add_peer(&mut self, node: Incarnation, now: Instant) {
        let peer = self.peers.add(node);
        if let Some(published) = peer.given_up_after.take() {
            if published < self.published {
                peer.mark_messages_dropped();
            }
            peer.open(&self.table);
        } else if self.round > 0 {
            peer.open(&self.table);
            for message in self.startup_buffer.replay(now) {
                peer.send(message);
            }
        }

        if let Some(request) = self.handover.request_for(node) {
            peer.send(request);
        }
    }

    fn drop_overflowing_backlog(&mut self, node: Incarnation) {
        // Log only once while the peer acknowledges nothing.
        if self.peers[&node].channel.acked() > 0 {
            tracing::warn!(%node, "bus.messages_dropped");
        }
        self.reset_peer(node);

        let peer = self.peers.get_mut(node).expect("a reset keeps the peer");
        peer.open(&self.table);
        if let Some(request) = self.handover.request_for(node) {
            peer.send(request);
        }
    }

    /// Keeps neither messages nor subscriptions for a peer.
    fn give_up(&mut self, node: Incarnation) {
        if !self.peers[&node].is_open {
            self.peers.remove(node);
            return;
        }
        self.reset_peer(node);

        let peer = self.peers.get_mut(node).expect("a reset keeps the peer");
        peer.forget_subscriptions();
        peer.given_up_after = Some(self.published);
        self.table.remove_node(node);
        self.peers.give_up(node);
    }
}
