//! Another node, as the bus sees it: the line to it, what it has told, and whether it keeps up.
use std::time::Duration;

use tokio::time::Instant;

use super::subscriptions::SubscriptionTable;
use super::wire::{BusPacket, LossReport, PeerMessage};
use crate::bus::BusSpace;
use crate::mutant::{Rule, without};
use crate::reliable_channel::{ChannelMessage, RETRANSMIT_TIMEOUT, ReliableChannel};

/// How long a node may take to answer, or to confirm anything. After that, nobody waits for it. Socket.IO gives up after
/// 5 s.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// With more bytes waiting for a node, publishers wait.
const BACKPRESSURE_BYTES: usize = 16 << 20;
/// With more bytes waiting for a node that is stuck or missing, they are given up.
const STALLED_BACKLOG_BYTES_MAX: usize = 64 << 20;
/// With more, they are given up in any case. Only many of the longest messages at once come so far.
const BACKLOG_BYTES_MAX: usize = 256 << 20;
/// Stands for the first two while the node is short of memory.
const LOW_MEMORY_BACKLOG_BYTES: usize = 1 << 20;
/// Bytes that a link is expected to carry in a millisecond. Words aren't repeated while they may be on their way.
const BYTES_PER_MS: usize = 8 << 10;
/// The pause before words are repeated doubles so often, so that copies don't fill the queue of a slow link.
const BACKOFF_EXPONENT_MAX: u32 = 2;

/// How much this node knows of the other one's subscriptions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum SnapshotState {
    Pending,
    Receiving,
    Complete,
}

/// See the module.
#[derive(Debug)]
pub(super) struct BusPeer {
    pub(super) channel: ReliableChannel<PeerMessage>,
    /// Whether this node has said anything. Nodes whose buses nobody uses exchange no letters.
    pub(super) is_open: bool,
    /// Since when it is no member.
    pub(super) missing_since: Option<Instant>,
    pub(super) snapshot_state: SnapshotState,
    /// How many topics have subscribers there, by space.
    pub(super) topic_counts: [usize; BusSpace::ALL.len()],
    /// The last round of this node that it has answered.
    pub(super) acked_round: u64,
    /// Since when a question waits for its answer. There is one at a time.
    sync_requested_at: Option<Instant>,
    /// Whether that answer is overdue.
    is_unresponsive: bool,
    /// Its own last round.
    remote_round: u64,
    /// What the first word of the line says.
    loss_report: LossReport,
    /// The line has a message that isn't confirmed until so many words are.
    messages_end_seq: u64,
    /// The bytes of this node's subscriptions, when it last told all. They are no sign of a slow node.
    snapshot_bytes: usize,
    /// Since when it has confirmed nothing though it should have, and how many words it had confirmed then.
    last_progress: Option<(Instant, u64)>,
    is_stalled: bool,
    /// How often words were repeated since then.
    backoff_exponent: u32,
}

impl BusPeer {
    pub(super) fn new(generation: u64) -> Self {
        Self {
            channel: ReliableChannel::new(generation),
            is_open: false,
            missing_since: None,
            snapshot_state: SnapshotState::Pending,
            topic_counts: Default::default(),
            acked_round: 0,
            sync_requested_at: None,
            is_unresponsive: false,
            remote_round: 0,
            loss_report: LossReport::default(),
            messages_end_seq: 0,
            snapshot_bytes: 0,
            last_progress: None,
            is_stalled: false,
            backoff_exponent: 0,
        }
    }

    /// Begins the line, unless that is done.
    pub(super) fn open(&mut self, table: &SubscriptionTable) {
        if !std::mem::replace(&mut self.is_open, true) {
            self.send_snapshot(self.loss_report, table);
        }
    }

    /// Tells all subscriptions of this node.
    pub(super) fn send_snapshot(&mut self, loss_report: LossReport, table: &SubscriptionTable) {
        self.channel.push(PeerMessage::SnapshotBegin(loss_report));
        self.snapshot_bytes = 0;
        for message in table.count_messages() {
            self.snapshot_bytes += message.bytes();
            self.channel.push(message);
        }
        self.channel.push(PeerMessage::SnapshotEnd);
        // An earlier line may have ended with a question or an answer in it.
        self.channel.push(PeerMessage::SyncAck(self.remote_round));
        self.sync_requested_at = None;
    }

    /// Drops what waits, and prepares a line with this number. Returns whether messages were dropped.
    pub(super) fn reset(&mut self, generation: u64) -> bool {
        let acked = self.channel.acked();
        if acked > 0 {
            self.loss_report = LossReport::default();
        }
        let drops_messages = acked < self.messages_end_seq;
        self.loss_report.dropped_messages |= drops_messages;
        // The new line asks anew. That gives a node that is stuck no new time to answer.
        self.is_unresponsive |= self.is_stalled && self.sync_requested_at.is_some();
        self.channel.reset(generation);
        (self.is_open, self.messages_end_seq, self.snapshot_bytes) = (false, 0, 0);
        self.last_progress = self.last_progress.map(|(since, _)| (since, 0));
        drops_messages
    }

    /// Notes for the next greeting that messages weren't sent.
    pub(super) fn mark_messages_dropped(&mut self) {
        self.loss_report.dropped_messages = true;
    }

    /// Notes for the next greeting that its subscriptions are needed again.
    pub(super) fn forget_subscriptions(&mut self) {
        self.loss_report.lost_subscriptions = !without(Rule::BusResyncsSubscriptions);
        (self.snapshot_state, self.topic_counts) = (SnapshotState::Pending, Default::default());
    }

    /// It is a member again, and gets its time anew.
    pub(super) fn mark_present(&mut self, now: Instant) {
        if self.missing_since.take().is_some() {
            self.sync_requested_at = self.sync_requested_at.map(|_| now);
            (self.is_unresponsive, self.is_stalled, self.last_progress, self.backoff_exponent) =
                (false, false, None, 0);
            self.channel.retransmit();
        }
    }

    pub(super) fn send(&mut self, message: PeerMessage) {
        let has_payload = message.message().is_some();
        let seq = self.channel.push(message);
        if has_payload {
            self.messages_end_seq = seq + 1;
        }
    }

    pub(super) fn send_sync_ack(&mut self, round: u64) {
        self.remote_round = round;
        self.channel.push(PeerMessage::SyncAck(round));
    }

    pub(super) fn handle_sync_ack(&mut self, round: u64) {
        if round > self.acked_round {
            (self.acked_round, self.sync_requested_at, self.is_unresponsive) = (round, None, false);
        }
    }

    /// Whether it gets the messages of a space.
    pub(super) fn is_interested(&self, space: BusSpace) -> bool {
        let is_interest_unknown =
            self.snapshot_state != SnapshotState::Complete && !without(Rule::BusSendsToUnannounced);
        let is_excluded = self.missing_since.is_some() && without(Rule::BusWaitsForMissing);
        (is_interest_unknown || self.topic_counts[space as usize] > 0) && !is_excluded
    }

    /// Whether it is a member that answers in time.
    pub(super) fn is_responsive(&self) -> bool {
        self.missing_since.is_none() && !self.is_unresponsive
    }

    /// Whether publishers must wait for it.
    pub(super) fn needs_backpressure(&self, is_low_on_memory: impl Fn() -> bool) -> bool {
        self.is_healthy() && self.backlog_exceeds(BACKPRESSURE_BYTES, is_low_on_memory)
    }

    /// Whether too much waits for it.
    pub(super) fn is_overflowing(&self, is_low_on_memory: impl Fn() -> bool) -> bool {
        match self.is_healthy() {
            true => self.backlog_exceeds(BACKLOG_BYTES_MAX, || false),
            false => self.backlog_exceeds(STALLED_BACKLOG_BYTES_MAX, is_low_on_memory),
        }
    }

    /// Asks it for an answer to `round` if need be, and returns the letters that are due.
    pub(super) fn poll_packets(
        &mut self,
        round: u64,
        now: Instant,
    ) -> impl Iterator<Item = BusPacket> {
        if self.acked_round < round && self.sync_requested_at.is_none() {
            self.sync_requested_at = Some(now);
            self.channel.push(PeerMessage::SyncRequest(round));
        }
        let is_within_timeout =
            |since: Instant| now - since < RESPONSE_TIMEOUT || without(Rule::BusSkipsStalledNodes);
        self.is_unresponsive |= !self.sync_requested_at.is_none_or(is_within_timeout);
        let acked = self.channel.acked();
        if self.channel.unacked_bytes() == 0
            || self.last_progress.is_none_or(|(_, acked_before)| acked_before != acked)
        {
            self.last_progress = (self.channel.unacked_bytes() > 0).then_some((now, acked));
            self.backoff_exponent = 0;
        }
        self.is_stalled = self.last_progress.is_some_and(|(since, _)| !is_within_timeout(since));
        let transfer_time =
            Duration::from_millis((self.channel.in_flight_bytes() / BYTES_PER_MS) as u64);
        let retransmit_timeout = RETRANSMIT_TIMEOUT * (1 << self.backoff_exponent) + transfer_time;
        if self.channel.is_stalled(now, retransmit_timeout) && !without(Rule::BusRetransmits) {
            self.backoff_exponent = BACKOFF_EXPONENT_MAX.min(self.backoff_exponent + 1);
            self.channel.retransmit();
        }
        std::iter::from_fn(move || self.channel.next_packet(now).map(BusPacket))
    }

    fn is_healthy(&self) -> bool {
        self.missing_since.is_none() && !self.is_stalled
    }

    fn backlog_exceeds(&self, bytes_max: usize, is_low_on_memory: impl Fn() -> bool) -> bool {
        let bytes = self.channel.unacked_bytes().saturating_sub(self.snapshot_bytes);
        bytes > bytes_max || (bytes > LOW_MEMORY_BACKLOG_BYTES && is_low_on_memory())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::MemoryBudget;

    #[test]
    fn a_channel_reset_does_not_extend_the_timeout_of_a_stalled_peer() {
        let (mut peer, start) = (BusPeer::new(1), Instant::now());
        let table = SubscriptionTable::new(&MemoryBudget::default());
        peer.open(&table);
        peer.poll_packets(0, start).for_each(drop);
        peer.poll_packets(1, start + RESPONSE_TIMEOUT).for_each(drop);
        assert!(peer.is_responsive() && !peer.is_healthy());
        peer.reset(2);
        peer.open(&table);
        assert!(!peer.is_responsive());
        peer.handle_sync_ack(1);
        assert!(peer.is_responsive());
    }
}
