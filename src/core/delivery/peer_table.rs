//! The table of peers: a [`ReliableChannel`] to each other node, whose backlog waits while that node is missing.
//!
//! The fan-out, the bus and GatewayWorker each have one. The table numbers the generations of the channels, retransmits
//! with a backoff, applies the standings of a [roster](orbweb_members::roster), and remembers the peers that were given
//! up. Its user chooses the messages, the timeouts and the limit of a backlog.
use std::collections::{BTreeMap, VecDeque};
use std::ops::{Deref, Sub};
use std::time::Duration;

use orbweb_members::roster::Standing;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::reliable_channel::{ChannelMessage, ReliableChannel};

#[cfg(test)]
mod tests;

/// The state that a user of the table keeps for one node.
pub trait Peer {
    /// The messages on the channel.
    type Message: ChannelMessage;
    /// A time of the user's clock.
    type Time: Copy + Sub<Output = Duration>;

    /// How often the retransmission timeout doubles. Copies for a stalled node would only fill its link.
    const DOUBLINGS_MAX: u32;
    /// How many peers are remembered after they were given up. A forgotten one that returns gets a new channel, so its
    /// retransmissions may be processed twice.
    const GIVEN_UP_MAX: usize;

    /// Creates a peer that is live.
    fn new(channel: ReliableChannel<Self::Message, Self::Time>) -> Self;
    /// The channel that [`Self::new`] has got.
    fn channel(&mut self) -> &mut ReliableChannel<Self::Message, Self::Time>;
    /// The standing that was set last.
    fn standing(&self) -> Standing;
    /// Stores a standing that differs from the last one, and reacts to it.
    fn set_standing(&mut self, standing: Standing, now: Self::Time);
}

/// Dereferences to the peers for which messages are queued.
#[derive(Debug)]
pub struct PeerTable<P> {
    peers: BTreeMap<Incarnation, P>,
    /// The oldest comes first.
    given_up: VecDeque<(Incarnation, P)>,
    /// One counter for all channels, because a node may be removed and added again.
    last_generation: u64,
}

impl<P> Default for PeerTable<P> {
    fn default() -> Self {
        Self { peers: BTreeMap::new(), given_up: VecDeque::new(), last_generation: 0 }
    }
}

impl<P> Deref for PeerTable<P> {
    type Target = BTreeMap<Incarnation, P>;

    fn deref(&self) -> &Self::Target {
        &self.peers
    }
}

impl<P: Peer> PeerTable<P> {
    /// Adds a node that is new or was given up. The latter keeps its state, also its last standing.
    pub fn add(&mut self, node: Incarnation) -> &mut P {
        assert!(!self.peers.contains_key(&node), "{node} would lose its backlog");

        let position = self.given_up.iter().position(|(given_up, _)| *given_up == node);
        let peer = match position.and_then(|position| self.given_up.remove(position)) {
            Some((_, peer)) => peer,
            None => P::new(ReliableChannel::new(self.next_generation())),
        };
        self.peers.entry(node).or_insert(peer)
    }

    /// Gives each peer its current standing. Returns the nodes whose standing has changed.
    pub fn set_standings(
        &mut self,
        standing_of: impl Fn(Incarnation) -> Standing,
        now: P::Time,
    ) -> Vec<Incarnation> {
        let mut changed = Vec::new();
        for (node, peer) in &mut self.peers {
            let standing = standing_of(*node);
            if standing == peer.standing() {
                continue;
            }

            if standing == Standing::Live {
                peer.channel().reset_backoff();
            }
            peer.set_standing(standing, now);
            changed.push(*node);
        }
        changed
    }

    /// Schedules lost packets again, for the nodes whose transport `may_lose` them. Call it several times a second. It
    /// includes missing peers, so their backlog is due as soon as they return.
    pub fn retransmit_lost(&mut self, may_lose: impl Fn(Incarnation) -> bool, now: P::Time) {
        for (node, peer) in &mut self.peers {
            if may_lose(*node) {
                peer.channel().retransmit_if_lost(now, P::DOUBLINGS_MAX);
            }
        }
    }

    /// Schedules a node's whole backlog again, because the link that carried it has closed.
    pub fn retransmit(&mut self, node: Incarnation) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.channel().retransmit();
        }
    }

    /// Drops the backlog of a peer. That node learns of it from the next packet.
    pub fn reset(&mut self, node: Incarnation) -> &mut P {
        let generation = self.next_generation();
        let peer = self.peers.get_mut(&node).expect("only a peer has a backlog");
        peer.channel().reset(generation);
        peer
    }

    /// Stops queueing for a peer, until it is added again. Call [`Self::reset`] first.
    pub fn give_up(&mut self, node: Incarnation) {
        let peer = self.peers.remove(&node).expect("only a peer can be given up");
        self.given_up.push_back((node, peer));
        if self.given_up.len() > P::GIVEN_UP_MAX {
            self.given_up.pop_front();
        }
    }

    /// Forgets a peer, and returns it with its backlog.
    pub fn remove(&mut self, node: Incarnation) -> Option<P> {
        self.peers.remove(&node)
    }

    /// The nodes whose peer satisfies a condition, for a caller that then changes the table.
    pub fn select(&self, condition: impl Fn(&P) -> bool) -> Vec<Incarnation> {
        self.peers.iter().filter(|(_, peer)| condition(peer)).map(|(node, _)| *node).collect()
    }

    /// `None` if the node is unknown, or was given up.
    pub fn get_mut(&mut self, node: Incarnation) -> Option<&mut P> {
        self.peers.get_mut(&node)
    }

    /// The peers for which messages are queued.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (Incarnation, &mut P)> {
        self.peers.iter_mut().map(|(node, peer)| (*node, peer))
    }

    /// The same, without their nodes.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut P> {
        self.peers.values_mut()
    }

    /// The peers that were given up.
    pub fn given_up(&mut self) -> impl Iterator<Item = (Incarnation, &mut P)> {
        self.given_up.iter_mut().map(|(node, peer)| (*node, peer))
    }

    fn next_generation(&mut self) -> u64 {
        self.last_generation += 1;
        self.last_generation
    }
}
