//! A reliable, ordered channel to a peer, unrelated to pub/sub channels. Packets may be lost or duplicated; each
//! message is delivered once and in order, as long as both nodes know each other. It does no I/O: the caller supplies
//! the messages and the time, and sends the packets.
use std::collections::VecDeque;
use std::ops::Sub;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::mutant::{Rule, is_disabled};

/// Approximate size of the messages in one packet.
const PACKET_BYTES: usize = 256 * 1024;
/// The send window. With more bytes in flight, further messages wait, because they would only fill the link's queue.
const WINDOW_BYTES: usize = 8 << 20;
/// Once this many received bytes are unacknowledged, the ack is sent at once.
const ACK_THRESHOLD_BYTES: usize = 1 << 20;
/// How long an ack may wait to be piggybacked on outgoing messages. A packet with only an ack costs as much as one with
/// a message.
const ACK_DELAY: Duration = Duration::from_millis(100);
/// How long after a packet should have arrived it counts as lost.
pub const RETRANSMIT_TIMEOUT: Duration = Duration::from_millis(300);
/// The throughput of the slowest supported link, 8 Mbit/s. A retransmission would only queue behind the original.
const LINK_BYTES_PER_MS: usize = 1_000;

/// A message that a channel carries.
pub trait ChannelMessage: Clone {
    /// Its approximate encoded size in bytes.
    fn bytes(&self) -> usize;
}

/// A batch of messages, with an ack for the opposite direction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Packet<W> {
    /// The generation of the sender's channel. It grows with each reset.
    generation: u64,
    /// The packet number within this generation.
    number: u64,
    /// The sequence number of the first message. Each generation starts at 0.
    first_seq: u64,
    messages: Vec<W>,
    /// The generation of the receiver's channel, and how many of its messages have arrived.
    ack: (u64, u64),
    /// How many messages the sender has queued in this generation, including those after this packet. Its responses to
    /// the acknowledged messages are among them.
    end_seq: u64,
}

impl<W> Packet<W> {
    /// Its messages, which may include duplicates.
    pub fn messages(&self) -> &[W] {
        &self.messages
    }
}

/// How far an endpoint has received the messages of its peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReceivePosition {
    generation: u64,
    count: u64,
}

/// One endpoint of a reliable, ordered channel. `T` is a time of the caller's clock.
#[derive(Debug)]
pub struct ReliableChannel<W, T> {
    generation: u64,
    /// The messages that the peer hasn't acknowledged.
    unacked: VecDeque<W>,
    /// How many messages the peer has acknowledged.
    acked: u64,
    unacked_bytes: usize,
    /// How many of the unacknowledged messages are in flight, and their size.
    in_flight: usize,
    in_flight_bytes: usize,
    /// When the oldest message in flight was sent, or a message was last acknowledged.
    last_progress: Option<T>,
    /// How often the retransmission timeout has doubled since a message was last acknowledged.
    doublings: u32,
    /// Whether a packet seemed lost at the last check.
    was_overdue: bool,
    packets_sent: u64,
    /// Whether the first packets were sent again, because the peer hadn't got them.
    has_restarted: bool,
    /// The generation of the peer's channel, and how many of its messages have arrived.
    received: (u64, u64),
    /// The highest packet number received in that generation.
    newest_packet: u64,
    /// Whether all messages have arrived that the peer had queued when it sent its first packet.
    is_synced: bool,
    /// How many of our messages the peer has processed. Its responses to them have all arrived.
    processed: u64,
    /// `(n, count)`: once `n` messages of the peer have arrived, it is known to have processed `count` of ours.
    pending_processed: Option<(u64, u64)>,
    /// The ack that is still to be sent: since when it is pending, and for how many bytes.
    pending_ack: Option<(T, usize)>,
}

/// The result of handling a received packet.
#[derive(Debug)]
pub struct ChannelEvent<W> {
    /// The messages, in order.
    pub messages: Vec<W>,
    /// Whether the peer has started a new generation, which invalidates its earlier messages.
    pub peer_reset: bool,
    /// Whether the peer has lost the messages that it had acknowledged.
    pub peer_lost_state: bool,
}

impl<W: ChannelMessage, T: Copy + Sub<Output = Duration>> ReliableChannel<W, T> {
    /// `generation` must be higher than that of every earlier channel.
    pub fn new(generation: u64) -> Self {
        Self {
            generation,
            unacked: VecDeque::new(),
            acked: 0,
            unacked_bytes: 0,
            in_flight: 0,
            in_flight_bytes: 0,
            last_progress: None,
            doublings: 0,
            was_overdue: false,
            packets_sent: 0,
            has_restarted: false,
            received: (0, 0),
            newest_packet: 0,
            is_synced: false,
            processed: 0,
            pending_processed: None,
            pending_ack: None,
        }
    }

    /// Starts a new generation to the same peer, and drops all unacknowledged messages.
    pub fn reset(&mut self, generation: u64) {
        let Self { doublings, received, newest_packet, is_synced, pending_ack, .. } = *self;
        let new = Self::new(generation);
        *self = Self { doublings, received, newest_packet, is_synced, pending_ack, ..new };
    }

    /// Queues a message, and returns its sequence number.
    pub fn push(&mut self, message: W) -> u64 {
        self.unacked_bytes += message.bytes();
        self.unacked.push_back(message);
        self.acked + self.unacked.len() as u64 - 1
    }

    /// The messages that the peer hasn't acknowledged, which a reset would drop.
    pub fn unacked(&self) -> impl Iterator<Item = &W> {
        self.unacked.iter()
    }

    /// The size of the messages that the peer hasn't acknowledged.
    pub fn unacked_bytes(&self) -> usize {
        self.unacked_bytes
    }

    /// The size of the messages in flight.
    pub fn in_flight_bytes(&self) -> usize {
        self.in_flight_bytes
    }

    /// Whether all messages are acknowledged, in both directions.
    pub fn is_idle(&self) -> bool {
        self.unacked.is_empty() && self.pending_ack.is_none()
    }

    /// How many messages the peer has acknowledged.
    pub fn acked(&self) -> u64 {
        self.acked
    }

    /// How many messages have been queued in this generation.
    pub fn queued(&self) -> u64 {
        self.acked + self.unacked.len() as u64
    }

    /// How far this endpoint has received. It has acknowledged no more.
    pub fn position(&self) -> ReceivePosition {
        ReceivePosition { generation: self.received.0, count: self.received.1 }
    }

    /// The messages that a peer at this position lacks. `None` if some of them may have been dropped.
    pub fn messages_after(&self, position: ReceivePosition) -> Option<impl Iterator<Item = &W>> {
        let received = usize::try_from(position.count.checked_sub(self.acked)?).ok()?;
        (position.generation == self.generation).then(|| self.unacked.iter().skip(received))
    }

    /// Whether the peer's initial state has arrived completely.
    pub fn is_synced(&self) -> bool {
        self.is_synced
    }

    /// How many messages the peer has processed. Its responses to them have all arrived.
    pub fn processed(&self) -> u64 {
        self.processed
    }

    /// Whether messages are in flight and the peer has acknowledged none for `timeout`.
    pub fn is_stalled(&self, now: T, timeout: Duration) -> bool {
        self.in_flight > 0
            && self.last_progress.is_some_and(|last_progress| now - last_progress >= timeout)
    }

    /// Whether the oldest packet in flight is unacknowledged `timeout` after it would have crossed the slowest link.
    fn is_lost(&self, now: T, timeout: Duration) -> bool {
        if !self.is_stalled(now, timeout) {
            return false;
        }
        let mut bytes = 0;
        for message in self.unacked.iter().take(self.in_flight) {
            bytes += message.bytes();
            if bytes >= PACKET_BYTES {
                break;
            }
        }
        self.is_stalled(now, timeout + Duration::from_millis((bytes / LINK_BYTES_PER_MS) as u64))
    }

    /// Retransmits if a packet seems lost at this call and the previous one: after a stall of this node, the
    /// acknowledgement may only be unread. The timeout then doubles, at most `doublings_max` times in a row.
    pub fn retransmit_if_lost(&mut self, now: T, doublings_max: u32) {
        let is_overdue = self.is_lost(now, RETRANSMIT_TIMEOUT * (1 << self.doublings));
        let was_overdue = std::mem::replace(&mut self.was_overdue, is_overdue);
        if was_overdue && is_overdue {
            self.retransmit();
            self.doublings = doublings_max.min(self.doublings + 1);
        }
    }

    /// Returns to the shortest retransmission timeout.
    pub fn reset_backoff(&mut self) {
        self.doublings = 0;
    }

    /// Schedules all unacknowledged messages for the next packets.
    pub fn retransmit(&mut self) {
        (self.in_flight, self.in_flight_bytes) = (0, 0);
    }

    /// Returns the next packet to send, or `None` if nothing is due.
    pub fn next_packet(&mut self, now: T) -> Option<Packet<W>> {
        let first_seq = self.acked + self.in_flight as u64;
        let (mut messages, mut bytes) = (Vec::new(), 0);
        while bytes < PACKET_BYTES
            && self.in_flight_bytes < WINDOW_BYTES
            && let Some(message) = self.unacked.get(self.in_flight)
        {
            if self.in_flight == 0 {
                self.last_progress = Some(now);
            }
            let message_bytes = message.bytes();
            bytes += message_bytes;
            self.in_flight_bytes += message_bytes;
            self.in_flight += 1;
            messages.push(message.clone());
        }
        let is_ack_due =
            |(since, bytes): (T, usize)| bytes >= ACK_THRESHOLD_BYTES || now - since >= ACK_DELAY;
        if messages.is_empty() && !self.pending_ack.is_some_and(is_ack_due) {
            return None;
        }
        self.pending_ack = None;
        self.packets_sent += 1;
        let (generation, number) = (self.generation, self.packets_sent);
        let end_seq = self.queued();
        Some(Packet { generation, number, first_seq, messages, ack: self.received, end_seq })
    }

    /// Handles a packet from the peer.
    pub fn handle_packet(&mut self, packet: Packet<W>, now: T) -> ChannelEvent<W> {
        let Packet { generation, number, first_seq, messages, ack, end_seq } = packet;
        let mut event =
            ChannelEvent { messages: Vec::new(), peer_reset: false, peer_lost_state: false };
        if generation > self.received.0 && first_seq == 0 {
            event.peer_reset = self.received.0 > 0;
            (self.received, self.newest_packet) = ((generation, 0), 0);
            (self.is_synced, self.pending_processed) = (false, None);
        }
        let end = first_seq.saturating_add(messages.len() as u64);
        let bytes = messages.iter().map(W::bytes).sum::<usize>();
        if !messages.is_empty() || generation != self.received.0 {
            let pending_ack = self.pending_ack.get_or_insert((now, 0));
            pending_ack.1 += bytes;
        }
        // The packet is stale, or an earlier one was lost and will be retransmitted.
        let has_gap = first_seq > self.received.1 && !is_disabled(Rule::ChannelDeliversInOrder);
        if generation != self.received.0 || has_gap || end < self.received.1 {
            return event;
        }
        let duplicates = if is_disabled(Rule::ChannelDeliversOnce) {
            0
        } else {
            self.received.1.saturating_sub(first_seq) as usize
        };
        event.messages = messages.into_iter().skip(duplicates).collect();
        self.received.1 = end;
        self.is_synced |= end >= end_seq;
        if let Some((_, count)) = self.pending_processed.take_if(|(end_seq, _)| end >= *end_seq) {
            self.processed = count;
        }
        if number > self.newest_packet {
            self.newest_packet = number;
            match ack {
                (generation, count) if generation == self.generation => {
                    self.handle_ack(count, now);
                    if end >= end_seq {
                        (self.processed, self.pending_processed) = (count, None);
                    } else {
                        self.pending_processed.get_or_insert((end_seq, count));
                    }
                }
                _ if self.acked > 0 => event.peer_lost_state = true,
                // The first packets arrived before the peer knew this node. If many were sent, some may still be in
                // flight.
                _ if (1..=PACKET_BYTES).contains(&self.in_flight_bytes) && !self.has_restarted => {
                    self.has_restarted = true;
                    self.retransmit();
                }
                _ => {}
            }
        }
        event
    }

    fn handle_ack(&mut self, count: u64, now: T) {
        while self.acked < count
            && let Some(message) = self.unacked.pop_front()
        {
            let bytes = message.bytes();
            self.acked += 1;
            self.unacked_bytes -= bytes;
            if self.in_flight > 0 {
                self.in_flight -= 1;
                self.in_flight_bytes -= bytes;
            }
            self.last_progress = Some(now);
            self.reset_backoff();
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    type Message = bytes::Bytes;

    impl ChannelMessage for Message {
        fn bytes(&self) -> usize {
            self.len()
        }
    }

    fn message(number: u64) -> Message {
        // Some messages are large enough to need a packet of their own.
        let length = if number.is_multiple_of(31) { PACKET_BYTES } else { 8 };
        let mut frame = number.to_be_bytes().to_vec();
        frame.resize(length, 0);
        frame.into()
    }

    fn retransmit_if_stalled(channel: &mut ReliableChannel<Message, Duration>, now: Duration) {
        if channel.is_stalled(now, RETRANSMIT_TIMEOUT) {
            channel.retransmit();
        }
    }

    proptest! {
        /// Two nodes exchange messages while packets are lost, delayed and duplicated.
        #[test]
        fn messages_are_delivered_once_and_in_order(steps in vec((0..2_usize, 0..7_u8, any::<prop::sample::Index>()), 0..200)) {
            let mut now = Duration::ZERO;
            let mut channels = [ReliableChannel::new(1), ReliableChannel::new(1)];
            let (mut sent, mut received) = ([0, 0], [vec![], vec![]]);
            let mut in_transit: [Vec<Packet<Message>>; 2] = Default::default();
            let deliver = |channels: &mut [ReliableChannel<Message, Duration>; 2], received: &mut [Vec<Message>; 2], to: usize, packet, now| {
                let event = channels[to].handle_packet(packet, now);
                assert!(!event.peer_reset && !event.peer_lost_state);
                received[to].extend(event.messages);
            };
            for (node, step, index) in steps {
                let other = 1 - node;
                match step {
                    0 | 1 => {
                        channels[node].push(message(sent[node]));
                        sent[node] += 1;
                    }
                    2 => {
                        retransmit_if_stalled(&mut channels[node], now);
                        in_transit[other].extend(channels[node].next_packet(now));
                    }
                    3 => now += RETRANSMIT_TIMEOUT / 3,
                    4 => channels[node].retransmit(),
                    5 if !in_transit[node].is_empty() => _ = in_transit[node].remove(index.index(in_transit[node].len())),
                    _ if !in_transit[node].is_empty() => {
                        let packet = in_transit[node][index.index(in_transit[node].len())].clone();
                        deliver(&mut channels, &mut received, node, packet, now);
                    }
                    _ => {}
                }
            }
            for _ in 0..20 {
                now += RETRANSMIT_TIMEOUT;
                for node in [0, 1] {
                    retransmit_if_stalled(&mut channels[node], now);
                    while let Some(packet) = channels[node].next_packet(now) {
                        deliver(&mut channels, &mut received, 1 - node, packet, now);
                    }
                }
            }
            for node in [0, 1] {
                let expected: Vec<Message> = (0..sent[1 - node]).map(message).collect();
                prop_assert!(received[node] == expected, "{} of {}", received[node].len(), expected.len());
                prop_assert_eq!((channels[node].unacked_bytes(), channels[node].acked()), (0, sent[node]));
            }
        }
    }

    #[test]
    fn the_response_to_a_message_may_arrive_after_its_ack() {
        let now = Duration::ZERO;
        let (mut local, mut remote) = (ReliableChannel::new(1), ReliableChannel::new(1));
        local.push(message(1));
        remote.push(message(31));
        remote.handle_packet(local.next_packet(now).expect("a packet"), now);
        remote.push(message(2));
        local.handle_packet(remote.next_packet(now).expect("a large message"), now);
        assert_eq!((local.acked(), local.processed(), local.is_synced()), (1, 0, false));
        local.handle_packet(remote.next_packet(now).expect("the response"), now);
        assert_eq!((local.processed(), local.is_synced()), (1, true));
    }

    #[test]
    fn a_large_message_is_not_lost_while_a_slow_link_may_still_carry_it() {
        let (mut channel, now) = (ReliableChannel::new(1), Duration::ZERO);
        channel.push(Message::from(vec![0; 4_000_000]));
        channel.push(Message::from(vec![0; 4_000_000]));
        while channel.next_packet(now).is_some() {}
        let is_lost_after = |s| channel.is_lost(now + Duration::from_secs(s), RETRANSMIT_TIMEOUT);
        assert_eq!([4, 5].map(is_lost_after), [false, true]);
    }

    #[test]
    fn a_node_learns_that_its_peer_lost_its_state() {
        let now = Duration::ZERO;
        let (mut local, mut remote) = (ReliableChannel::new(1), ReliableChannel::new(1));
        local.push(message(1));
        let packet = local.next_packet(now).expect("a packet");
        assert_eq!(remote.handle_packet(packet, now).messages, [message(1)]);
        let ack = remote.next_packet(now + ACK_DELAY).expect("an ack is due");
        assert!(!local.handle_packet(ack, now).peer_lost_state);
        // The peer declares this node dead, and then learns that it is alive.
        let mut remote = ReliableChannel::new(2);
        remote.push(message(2));
        let event = local.handle_packet(remote.next_packet(now).expect("a packet"), now);
        assert!(event.peer_lost_state && event.messages == [message(2)]);
        local.reset(2);
        local.push(message(3));
        let packet = local.next_packet(now).expect("a packet");
        let event = remote.handle_packet(packet, now);
        assert_eq!(event.messages, [message(3)]);
        assert_eq!(remote.acked(), 1);
    }
}
