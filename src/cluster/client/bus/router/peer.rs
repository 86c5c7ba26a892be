//! The bus's state for one peer: the reliable channel to it, its subscriptions, and its health.
use std::time::Duration;

use tokio::time::Instant;

use super::subscriptions::SubscriptionTable;
use super::wire::{BusPacket, LossReport, PeerMessage};
use crate::bus::BusSpace;
use crate::mutant::{Rule, is_disabled};
use orbweb_delivery::peer_table::Peer;
use orbweb_members::roster::Standing;
use orbweb_protocol::reliable_channel::{ChannelMessage, ReliableChannel};

/// How long a peer may take to acknowledge a sync round or any message. After that, nothing waits for it. Socket.IO
/// times out after 5 s.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Publishers wait while a peer's backlog exceeds this size.
const BACKPRESSURE_BYTES: usize = 16 << 20;
/// The backlog of a stalled or missing peer is dropped above this size.
const STALLED_BACKLOG_BYTES_MAX: usize = 64 << 20;
/// Any backlog is dropped above this size. Only a burst of the largest messages can reach it.
const BACKLOG_BYTES_MAX: usize = 256 << 20;
/// Replaces `BACKPRESSURE_BYTES` and `STALLED_BACKLOG_BYTES_MAX` while the node is low on memory.
const LOW_MEMORY_BACKLOG_BYTES: usize = 1 << 20;

/// How much of the peer's subscription snapshot this node has received.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum SnapshotState {
    Pending,
    Receiving,
    Complete,
}

/// The state of one peer.
#[derive(Debug)]
pub(super) struct BusPeer {
    pub(super) channel: ReliableChannel<PeerMessage, Instant>,
    /// Whether this node has opened the channel by sending its snapshot. Nodes with unused buses exchange no packets.
    pub(super) is_open: bool,
    pub(super) standing: Standing,
    /// The number of messages that this node had published when it gave the peer up. `None` unless it is given up.
    pub(super) given_up_after: Option<u64>,
    pub(super) snapshot_state: SnapshotState,
    /// The number of topics with subscribers on the peer, by topic space.
    pub(super) topic_counts: [usize; BusSpace::ALL.len()],
    /// The last sync round of this node that the peer has acknowledged.
    pub(super) acked_round: u64,
    /// When the outstanding sync request was sent. At most one is outstanding.
    sync_requested_at: Option<Instant>,
    /// Whether the acknowledgement of that request is overdue.
    is_unresponsive: bool,
    /// The peer's own latest sync round.
    remote_round: u64,
    /// The loss report that the first message on the channel carries.
    loss_report: LossReport,
    /// The sequence number after the last message with a payload. A payload is unacknowledged until this many messages
    /// are acknowledged.
    messages_end_seq: u64,
    /// Size of the last subscription snapshot sent. It doesn't count as backlog, because it is no sign of a slow peer.
    snapshot_bytes: usize,
    /// Since when the peer has acknowledged nothing despite a backlog, and its number of acknowledged messages at that
    /// time.
    last_progress: Option<(Instant, u64)>,
    /// Whether the peer has acknowledged nothing of its backlog for `RESPONSE_TIMEOUT`.
    is_stalled: bool,
}

impl Peer for BusPeer {
    type Message = PeerMessage;
    type Time = Instant;

    const DOUBLINGS_MAX: u32 = 2;
    const GIVEN_UP_MAX: usize = 1_024;

    fn new(channel: ReliableChannel<PeerMessage, Instant>) -> Self {
        Self {
            channel,
            is_open: false,
            standing: Standing::Live,
            given_up_after: None,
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
        }
    }

    fn channel(&mut self) -> &mut ReliableChannel<PeerMessage, Instant> {
        &mut self.channel
    }

    fn standing(&self) -> Standing {
        self.standing
    }

    /// The timeouts of a peer that returns start again.
    fn set_standing(&mut self, standing: Standing, now: Instant) {
        self.standing = standing;
        if standing == Standing::Live {
            self.sync_requested_at = self.sync_requested_at.map(|_| now);
            self.is_unresponsive = false;
            self.is_stalled = false;
            self.last_progress = None;
        }
    }
}

impl BusPeer {
    /// Opens the reliable channel by sending a subscription snapshot, unless it is already open.
    pub(super) fn open(&mut self, table: &SubscriptionTable) {
        if !std::mem::replace(&mut self.is_open, true) {
            self.send_snapshot(self.loss_report, table);
        }
    }

    /// Sends a snapshot of all local subscriptions.
    pub(super) fn send_snapshot(&mut self, loss_report: LossReport, table: &SubscriptionTable) {
        self.channel.push(PeerMessage::SnapshotBegin(loss_report));
        self.snapshot_bytes = 0;
        for message in table.count_messages() {
            self.snapshot_bytes += message.bytes();
            self.channel.push(message);
        }
        self.channel.push(PeerMessage::SnapshotEnd);
        // A reset may have dropped a sync request or acknowledgement.
        self.channel.push(PeerMessage::SyncAck(self.remote_round));
        self.sync_requested_at = None;
    }

    /// Call it before the channel is reset. Returns whether that drops payloads.
    pub(super) fn prepare_reset(&mut self) -> bool {
        let acked = self.channel.acked();
        if acked > 0 {
            self.loss_report = LossReport::default();
        }
        let drops_payloads = acked < self.messages_end_seq;
        self.loss_report.dropped_messages |= drops_payloads;
        // The new channel repeats the sync request. That must not extend the timeout of a stalled peer.
        self.is_unresponsive |= self.is_stalled && self.sync_requested_at.is_some();
        (self.is_open, self.messages_end_seq, self.snapshot_bytes) = (false, 0, 0);
        self.last_progress = self.last_progress.map(|(since, _)| (since, 0));
        drops_payloads
    }

    /// Records for the next snapshot that messages weren't sent.
    pub(super) fn mark_messages_dropped(&mut self) {
        self.loss_report.dropped_messages = true;
    }

    /// Discards the peer's subscriptions, so that the next snapshot requests them again.
    pub(super) fn forget_subscriptions(&mut self) {
        self.loss_report.lost_subscriptions = !is_disabled(Rule::BusResyncsSubscriptions);
        (self.snapshot_state, self.topic_counts) = (SnapshotState::Pending, Default::default());
    }

    pub(super) fn is_live(&self) -> bool {
        self.standing == Standing::Live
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

    /// Whether the peer receives the messages of a topic space.
    pub(super) fn is_interested(&self, space: BusSpace) -> bool {
        let is_interest_unknown = self.snapshot_state != SnapshotState::Complete
            && !is_disabled(Rule::BusSendsToUnannounced);
        let is_excluded = !self.is_live() && is_disabled(Rule::BusWaitsForMissing);
        (is_interest_unknown || self.topic_counts[space as usize] > 0) && !is_excluded
    }

    /// Whether the peer is a member and acknowledges sync rounds in time.
    pub(super) fn is_responsive(&self) -> bool {
        self.is_live() && !self.is_unresponsive
    }

    /// Whether the peer's subscribers count. A slow or missing peer gets its messages late, so they do until it fails.
    pub(super) fn is_counted(&self) -> bool {
        match is_disabled(Rule::BusKeepsSuspected) {
            true => self.is_responsive(),
            false => self.standing < Standing::Failed || is_disabled(Rule::BusCountsLiveNodes),
        }
    }

    /// Whether publishers must wait for the peer.
    pub(super) fn needs_backpressure(&self, is_low_on_memory: impl Fn() -> bool) -> bool {
        self.is_healthy() && self.backlog_exceeds(BACKPRESSURE_BYTES, is_low_on_memory)
    }

    /// Whether the peer's backlog must be dropped.
    pub(super) fn is_overflowing(&self, is_low_on_memory: impl Fn() -> bool) -> bool {
        match self.is_healthy() {
            true => self.backlog_exceeds(BACKLOG_BYTES_MAX, || false),
            false => self.backlog_exceeds(STALLED_BACKLOG_BYTES_MAX, is_low_on_memory),
        }
    }

    /// Sends a sync request for `round` if needed, and returns the packets that are due.
    pub(super) fn poll_packets(
        &mut self,
        round: u64,
        now: Instant,
    ) -> impl Iterator<Item = BusPacket> {
        if self.acked_round < round && self.sync_requested_at.is_none() {
            self.sync_requested_at = Some(now);
            self.channel.push(PeerMessage::SyncRequest(round));
        }
        let is_within_timeout = |since: Instant| {
            now - since < RESPONSE_TIMEOUT || is_disabled(Rule::BusSkipsStalledNodes)
        };
        self.is_unresponsive |= !self.sync_requested_at.is_none_or(is_within_timeout);
        let acked = self.channel.acked();
        if self.channel.unacked_bytes() == 0
            || self.last_progress.is_none_or(|(_, acked_before)| acked_before != acked)
        {
            self.last_progress = (self.channel.unacked_bytes() > 0).then_some((now, acked));
        }
        self.is_stalled = self.last_progress.is_some_and(|(since, _)| !is_within_timeout(since));
        std::iter::from_fn(move || self.channel.next_packet(now).map(BusPacket))
    }

    /// Whether the peer is a member and its backlog is not stalled.
    fn is_healthy(&self) -> bool {
        self.is_live() && !self.is_stalled
    }

    fn backlog_exceeds(&self, bytes_max: usize, is_low_on_memory: impl Fn() -> bool) -> bool {
        let bytes = self.channel.unacked_bytes().saturating_sub(self.snapshot_bytes);
        bytes > bytes_max || (bytes > LOW_MEMORY_BACKLOG_BYTES && is_low_on_memory())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweb_runtime::memory::MemoryBudget;

    #[test]
    fn a_channel_reset_does_not_extend_the_timeout_of_a_stalled_peer() {
        let (mut peer, start) = (BusPeer::new(ReliableChannel::new(1)), Instant::now());
        let table = SubscriptionTable::new(&MemoryBudget::default());
        peer.open(&table);
        peer.poll_packets(0, start).for_each(drop);
        peer.poll_packets(1, start + RESPONSE_TIMEOUT).for_each(drop);
        assert!(peer.is_responsive() && !peer.is_healthy());
        peer.prepare_reset();
        peer.channel.reset(2);
        peer.open(&table);
        assert!(!peer.is_responsive());
        peer.handle_sync_ack(1);
        assert!(peer.is_responsive());
    }
}
