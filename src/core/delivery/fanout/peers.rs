//! The fan-out's peers. A missing node's messages wait for it, within limits; then it is given up.
use std::time::Duration;

use super::Context;
use super::missed::Missed;
use crate::mutant::{Rule, is_disabled};
use crate::peer_table::{Peer, PeerTable};
use orbweb_members::departures::DEPARTURE_TTL_MS;
use orbweb_members::roster::{Observation, Roster, Standing, Timeouts};
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::peer::{FanoutMessage, Lane, PeerFrame};
use orbweb_protocol::reliable_channel::{ChannelEvent, Packet, ReliableChannel};
use orbweb_protocol::time::Millis;

/// How long messages wait for a missing node. For this long, each new owner also relays to it.
const MISSING_TIMEOUT: Duration = Duration::from_millis(DEPARTURE_TTL_MS);

#[derive(Debug)]
pub(super) struct Peers {
    roster: Roster<Duration>,
    table: PeerTable<FanoutPeer>,
}

#[derive(Debug)]
struct FanoutPeer {
    channel: ReliableChannel<FanoutMessage, Duration>,
    standing: Standing,
    /// Whether it is live or new, or has sent a packet since it went missing. Otherwise its messages are only queued.
    is_reachable: bool,
    /// Whether a packet has arrived. Otherwise the node has no publications to send again.
    has_sent: bool,
    missed: Missed,
}

impl Peers {
    pub(super) fn new() -> Self {
        let roster = Roster::new(Timeouts { failed: MISSING_TIMEOUT, gone: MISSING_TIMEOUT });
        Self { roster, table: PeerTable::default() }
    }

    /// Queues a message. Returns its sequence number, or `None` if the node was given up.
    pub(super) fn push(
        &mut self,
        node: Incarnation,
        message: FanoutMessage,
        now: Millis,
    ) -> Option<u64> {
        if let Some(peer) = self.table.get_mut(node) {
            return Some(peer.channel.push(message));
        }
        if let Some((_, peer)) = self.table.given_up().find(|(given_up, _)| *given_up == node) {
            peer.missed.record(&message);
            return None;
        }
        Some(self.add_unlisted(node, now).channel.push(message))
    }

    /// Sends the packets that are due for a node.
    pub(super) fn flush(&mut self, node: Incarnation, cx: &mut Context<'_>) {
        if let Some(peer) = self.table.get_mut(node) {
            peer.flush(node, cx);
        }
    }

    pub(super) fn receive(
        &mut self,
        node: Incarnation,
        packet: Packet<FanoutMessage>,
        now: Millis,
    ) -> ChannelEvent<FanoutMessage> {
        let peer = match self.table.get_mut(node) {
            Some(peer) => peer,
            None => self.add_unlisted(node, now),
        };
        peer.is_reachable = true;
        peer.has_sent = true;
        peer.channel.handle_packet(packet, now.into())
    }

    /// Applies a new cluster state.
    pub(super) fn set_members(&mut self, me: Incarnation, cx: &Context<'_>) {
        let cluster = cx.ownership.cluster_state();
        for node in cluster.live.iter().copied() {
            if node != me && !self.table.contains_key(&node) {
                self.table.add(node);
            }
        }

        let observation = Observation { names: &cluster.names, ..Observation::of(&cluster.live) };
        self.roster.observe(observation, cx.now.into());
        self.table.set_standings(|node| self.roster.standing(node), cx.now.into());
    }

    /// Advances the timers of missing nodes. Returns the nodes whose queue must be dropped.
    pub(super) fn exceeding_limit(
        &mut self,
        bytes_max: usize,
        cx: &Context<'_>,
    ) -> Vec<Incarnation> {
        self.roster.poll(cx.now.into());
        self.table.set_standings(|node| self.roster.standing(node), cx.now.into());

        // Publishers keep what all owners have queued. A dead node must not fill their queues, and so refuse clients.
        let share = bytes_max / (2 * cx.ownership.cluster_state().live.len().max(1));
        self.table.select(|peer| match peer.standing {
            // This node's own publications are refused at `bytes_max`, before any is dropped here.
            Standing::Live => peer.channel.unacked_bytes() > 2 * bytes_max,
            Standing::Suspected | Standing::Failed => peer.channel.unacked_bytes() > share,
            Standing::Gone => true,
        })
    }

    /// Drops a node's queue.
    pub(super) fn reset(&mut self, node: Incarnation) {
        let peer = self.table.get_mut(node).expect("only a peer has a queue");
        for message in peer.channel.unacked() {
            peer.missed.record(message);
        }

        let peer = self.table.reset(node);
        if peer.has_sent {
            // The node learns of the reset from this message, and sends its unconfirmed publications again.
            peer.channel.push(FanoutMessage::Confirmed(Vec::new()));
        }
    }

    /// Drops the further messages for a node, unless it is live.
    pub(super) fn give_up(&mut self, node: Incarnation) {
        let peer = self.table.get_mut(node).expect("only a peer has a queue");
        if peer.standing == Standing::Live {
            return;
        }

        // The roster forgets only those nodes that have been missing for longest.
        let since = self.roster.missing_since(node).unwrap_or_default();
        peer.missed.presume_dead(Millis::from(since + MISSING_TIMEOUT));
        self.table.give_up(node);
    }

    /// Sends acknowledgements and retransmissions.
    pub(super) fn tick(&mut self, cx: &mut Context<'_>) {
        self.table.retransmit_lost(|_| true, cx.now.into());
        for (node, peer) in self.table.iter_mut() {
            peer.report_missed(cx);
            peer.flush(node, cx);
        }
    }

    /// Returns how many more dropped publications count. A dead node has no subscribers, so those for a node that is
    /// presumed dead count only if it returns.
    pub(super) fn count_missed(&mut self) -> u64 {
        let may_be_running = |node| match self.roster.standing(node) {
            Standing::Live => true,
            Standing::Suspected | Standing::Failed => {
                !self.roster.is_replaced(node) && !is_disabled(Rule::CountDropsAtOnce)
            }
            Standing::Gone => false,
        };
        let count = |(node, peer): (Incarnation, &mut FanoutPeer)| {
            let counts = peer.missed.uncounted > 0 && may_be_running(node);
            if counts { std::mem::take(&mut peer.missed.uncounted) } else { 0 }
        };
        self.table.iter_mut().map(count).sum::<u64>()
            + self.table.given_up().map(count).sum::<u64>()
    }

    pub(super) fn retransmit(&mut self, node: Incarnation) {
        self.table.retransmit(node);
    }

    /// How many messages a node has acknowledged since its queue was last dropped.
    pub(super) fn acked(&self, node: Incarnation) -> u64 {
        self.table.get(&node).map_or(0, |peer| peer.channel.acked())
    }

    /// Adds a node that membership doesn't list. It is probably reachable: it is new, or has sent a packet.
    fn add_unlisted(&mut self, node: Incarnation, now: Millis) -> &mut FanoutPeer {
        self.roster.suspect(node, now.into());
        let peer = self.table.add(node);
        peer.standing = Standing::Suspected;
        peer
    }
}

impl Peer for FanoutPeer {
    type Message = FanoutMessage;
    type Time = Duration;

    const DOUBLINGS_MAX: u32 = 3;
    /// Each has the names of the channels that it has missed.
    const GIVEN_UP_MAX: usize = 64;

    fn new(channel: ReliableChannel<FanoutMessage, Duration>) -> Self {
        Self {
            channel,
            standing: Standing::Live,
            is_reachable: true,
            has_sent: false,
            missed: Missed::default(),
        }
    }

    fn channel(&mut self) -> &mut ReliableChannel<FanoutMessage, Duration> {
        &mut self.channel
    }

    fn standing(&self) -> Standing {
        self.standing
    }

    fn set_standing(&mut self, standing: Standing, _: Duration) {
        self.standing = standing;
        self.is_reachable = standing == Standing::Live;
    }
}

impl FanoutPeer {
    /// Notifies a live node of its channels that have a gap.
    fn report_missed(&mut self, cx: &Context<'_>) {
        if self.standing != Standing::Live {
            return;
        }

        let reports = self.missed.take_reports(cx.ownership);
        if !is_disabled(Rule::ReportMissedChannels) {
            for channels in reports {
                self.channel.push(FanoutMessage::Missed(channels));
            }
        }
    }

    fn flush(&mut self, node: Incarnation, cx: &mut Context<'_>) {
        if !self.is_reachable {
            return;
        }
        while let Some(packet) = self.channel.next_packet(cx.now.into()) {
            cx.out.send(node, Lane::Data, PeerFrame::Reliable(packet));
        }
    }
}
