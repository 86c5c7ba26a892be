//! One reliable channel to each other node. A missing node's messages wait for it, within limits.
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Context;
use super::missed::Missed;
use crate::mutant::{Rule, is_disabled};
use orbweb_members::departures::DEPARTURE_TTL_MS;
use orbweb_protocol::ids::{Incarnation, NodeName};
use orbweb_protocol::peer::{FanoutMessage, Lane, PROTOCOL_OF_MISSED_CHANNELS, PeerFrame};
use orbweb_protocol::reliable_channel::{
    ChannelEvent, Packet, RETRANSMIT_TIMEOUT, ReliableChannel,
};
use orbweb_protocol::time::Millis;

/// How many nodes are remembered after they were given up. The oldest channels are dropped first.
const GIVEN_UP_MAX: usize = 64;
/// How often the retransmission timeout doubles. Copies for a stalled node would only fill its link.
const DOUBLINGS_MAX: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct Peers {
    peers: BTreeMap<Incarnation, Peer>,
    last_generation: u64,
}

#[derive(Debug)]
struct Peer {
    channel: ReliableChannel<FanoutMessage, Duration>,
    standing: Standing,
    /// `None` until it is live.
    name: Option<NodeName>,
    /// Whether another run of its name has followed it. Late gossip may list it as live again.
    is_replaced: bool,
    /// Whether a packet has arrived. Otherwise the node has no publications to send again.
    has_sent: bool,
    /// Retransmissions since the last acknowledgement.
    retries: u32,
    /// Whether a packet seemed lost at the last tick. After a stall, its acknowledgement may only be unread.
    was_overdue: bool,
    missed: Missed,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Standing {
    Live,
    /// Not live, but probably reachable: it is new, or has sent a packet. It is given up at this time.
    Unlisted(Millis),
    /// Its messages are only queued. It is given up at this time.
    Missing(Millis),
    /// Its messages are dropped. From this time on, it is presumed dead; a full queue gives it up earlier.
    GivenUp(Millis),
}

impl Peers {
    /// Queues a message. Returns its sequence number, or `None` if the node was given up.
    pub(super) fn push(
        &mut self,
        node: Incarnation,
        message: FanoutMessage,
        now: Millis,
    ) -> Option<u64> {
        let peer = self.get_or_insert(node, now);
        if let Standing::GivenUp(_) = peer.standing {
            peer.missed.record(&message);
            return None;
        }
        Some(peer.channel.push(message))
    }

    /// Sends the packets that are due for a node.
    pub(super) fn flush(&mut self, node: Incarnation, cx: &mut Context<'_>) {
        self.get_or_insert(node, cx.now).flush(node, cx);
    }

    pub(super) fn receive(
        &mut self,
        node: Incarnation,
        packet: Packet<FanoutMessage>,
        now: Millis,
    ) -> ChannelEvent<FanoutMessage> {
        let peer = self.get_or_insert(node, now);
        peer.has_sent = true;
        match peer.standing {
            Standing::Live | Standing::Unlisted(_) => {}
            Standing::Missing(until) => peer.standing = Standing::Unlisted(until),
            Standing::GivenUp(_) => peer.standing = Standing::Unlisted(now + DEPARTURE_TTL_MS),
        }

        let acked = peer.channel.acked();
        let event = peer.channel.handle_packet(packet, Duration::from_millis(now.0));
        if peer.channel.acked() > acked {
            peer.retries = 0;
        }
        event
    }

    /// Applies a new cluster state.
    pub(super) fn set_members(&mut self, me: Incarnation, cx: &Context<'_>) {
        let cluster = cx.ownership.cluster_state();
        for node in cluster.live.iter().filter(|node| **node != me) {
            let peer = self.get_or_insert(*node, cx.now);
            if peer.standing != Standing::Live {
                peer.standing = Standing::Live;
                peer.name = cluster.names.get(node).cloned();
                peer.retries = 0;
            }
        }

        // An earlier run must not make its successor count as restarted: the successor would lose its queue.
        let is_current = |node: &Incarnation| {
            self.peers.get(node).is_none_or(|peer| !peer.is_replaced)
                || is_disabled(Rule::IgnoreEarlierRuns)
        };
        let current = cluster.names.iter().filter(|(node, _)| is_current(node));
        let live_names: BTreeSet<&NodeName> = current.map(|(_, name)| name).collect();

        let mut given_up = Vec::new();
        for (node, peer) in self.peers.iter_mut().filter(|(node, _)| !cluster.is_live(**node)) {
            let has_restarted = peer.name.as_ref().is_some_and(|name| live_names.contains(name));
            peer.is_replaced |= has_restarted;
            match peer.standing {
                Standing::GivenUp(at) => given_up.push((at, *node)),
                _ if has_restarted => peer.standing = Standing::Missing(cx.now),
                // For this long, each new owner also relays to it.
                Standing::Live => peer.standing = Standing::Missing(cx.now + DEPARTURE_TTL_MS),
                Standing::Unlisted(_) | Standing::Missing(_) => {}
            }
        }

        given_up.sort_unstable();
        for (_, node) in given_up.iter().rev().skip(GIVEN_UP_MAX) {
            self.peers.remove(node);
        }
    }

    /// Returns a node whose queue must be dropped.
    pub(super) fn exceeding_limit(
        &self,
        bytes_max: usize,
        cx: &Context<'_>,
    ) -> Option<Incarnation> {
        // Publishers keep what all owners have queued. A dead node must not fill their queues, and so refuse clients.
        let share = bytes_max / (2 * cx.ownership.cluster_state().live.len().max(1));
        let exceeds_limit = |peer: &Peer| match peer.standing {
            // This node's own publications are refused at `bytes_max`, before any is dropped here.
            Standing::Live => peer.channel.unacked_bytes() > 2 * bytes_max,
            Standing::Unlisted(until) | Standing::Missing(until) => {
                cx.now >= until || peer.channel.unacked_bytes() > share
            }
            Standing::GivenUp(_) => false,
        };
        self.peers.iter().find(|(_, peer)| exceeds_limit(peer)).map(|(node, _)| *node)
    }

    /// Drops a node's queue.
    pub(super) fn reset(&mut self, node: Incarnation) {
        self.last_generation += 1;
        let peer = self.peers.get_mut(&node).expect("only a known node has a queue");
        for message in peer.channel.unacked() {
            peer.missed.record(message);
        }

        peer.channel.reset(self.last_generation);
        if peer.has_sent {
            // The node learns of the reset from this message, and sends its unconfirmed publications again.
            peer.channel.push(FanoutMessage::Confirmed(Vec::new()));
        }
    }

    /// Drops the further messages for a node, unless it is live.
    pub(super) fn give_up(&mut self, node: Incarnation) {
        let peer = self.peers.get_mut(&node).expect("only a known node has a queue");
        if let Standing::Unlisted(until) | Standing::Missing(until) = peer.standing {
            peer.standing = Standing::GivenUp(until);
            peer.missed.presume_dead(until);
        }
    }

    /// Sends acknowledgements and retransmissions. Returns how many more dropped publications count.
    pub(super) fn tick(&mut self, cx: &mut Context<'_>) -> u64 {
        let mut missed = 0;
        for (node, peer) in &mut self.peers {
            let timeout = RETRANSMIT_TIMEOUT * (1 << peer.retries);
            let is_overdue = peer.channel.is_lost(Duration::from_millis(cx.now.0), timeout);
            if std::mem::replace(&mut peer.was_overdue, is_overdue) && is_overdue {
                peer.channel.retransmit();
                peer.retries = DOUBLINGS_MAX.min(peer.retries + 1);
            }

            missed += peer.count_missed(cx.now);
            peer.report_missed(cx);
            peer.flush(*node, cx);
        }
        missed
    }

    pub(super) fn retransmit(&mut self, node: Incarnation) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.channel.retransmit();
        }
    }

    /// How many messages a node has acknowledged since its queue was last dropped.
    pub(super) fn acked(&self, node: Incarnation) -> u64 {
        self.peers.get(&node).map_or(0, |peer| peer.channel.acked())
    }

    fn get_or_insert(&mut self, node: Incarnation, now: Millis) -> &mut Peer {
        self.peers.entry(node).or_insert_with(|| {
            self.last_generation += 1;
            Peer {
                channel: ReliableChannel::new(self.last_generation),
                standing: Standing::Unlisted(now + DEPARTURE_TTL_MS),
                name: None,
                is_replaced: false,
                has_sent: false,
                retries: 0,
                was_overdue: false,
                missed: Missed::default(),
            }
        })
    }
}

impl Peer {
    /// A dead node has no subscribers. So what is dropped for a node that is presumed dead counts only if it returns.
    fn count_missed(&mut self, now: Millis) -> u64 {
        let may_be_running = match self.standing {
            Standing::Live => true,
            Standing::Unlisted(until) | Standing::Missing(until) | Standing::GivenUp(until) => {
                now < until && !self.is_replaced && !is_disabled(Rule::CountDropsAtOnce)
            }
        };
        if may_be_running { std::mem::take(&mut self.missed.uncounted) } else { 0 }
    }

    /// Tells a live node which of its channels have a gap. The cluster's version includes its own only once it is live.
    fn report_missed(&mut self, cx: &Context<'_>) {
        if self.standing != Standing::Live {
            return;
        }

        let reports = self.missed.take_reports(cx.ownership);
        if cx.ownership.cluster_state().protocol_version >= PROTOCOL_OF_MISSED_CHANNELS
            && !is_disabled(Rule::ReportMissedChannels)
        {
            for channels in reports {
                self.channel.push(FanoutMessage::Missed(channels));
            }
        }
    }

    fn flush(&mut self, node: Incarnation, cx: &mut Context<'_>) {
        let is_reachable = matches!(self.standing, Standing::Live | Standing::Unlisted(_));
        if !is_reachable {
            return;
        }
        while let Some(packet) = self.channel.next_packet(Duration::from_millis(cx.now.0)) {
            cx.out.send(node, Lane::Data, PeerFrame::Reliable(packet));
        }
    }
}
