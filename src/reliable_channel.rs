//! The line to another node. Letters may get lost on the way or come twice. The words in them arrive once and in their
//! order, as long as both nodes know each other. The caller brings the words and the time, and sends the letters.
use std::collections::VecDeque;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::mutant::{Rule, without};

/// About how many bytes of words go into one letter.
const PACKET_BYTES: usize = 256 * 1024;
/// With more bytes on their way, further words wait. They would only fill the queue of the link.
const WINDOW_BYTES: usize = 8 << 20;
/// With more unconfirmed bytes, the sender confirms at once.
const ACK_THRESHOLD_BYTES: usize = 1 << 20;
/// How long a confirmation may wait for words that go the same way. A letter with nothing else costs as much as one with
/// a message.
const ACK_DELAY: Duration = Duration::from_millis(100);
/// After so long without a confirmation, everything on its way is sent again.
pub(crate) const RETRANSMIT_TIMEOUT: Duration = Duration::from_millis(300);

/// What a line carries.
pub(crate) trait ChannelMessage: Clone {
    /// About how long it is in a letter.
    fn bytes(&self) -> usize;
}

/// The content of a letter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Packet<W> {
    /// The sender's line. A later one has a higher number.
    generation: u64,
    /// Counts the letters of the line.
    number: u64,
    /// The number of the first word. The first one of a line has 0.
    first_seq: u64,
    messages: Vec<W>,
    /// The receiver's line, and how many of its words have come.
    ack: (u64, u64),
    /// How many words the line has, with those behind this letter. What follows from the receiver's words is among them.
    end_seq: u64,
}

/// See the module.
#[derive(Debug)]
pub(crate) struct ReliableChannel<W> {
    generation: u64,
    /// The words that the other node hasn't confirmed.
    unacked: VecDeque<W>,
    /// How many came before them.
    acked: u64,
    unacked_bytes: usize,
    /// How many of them are on their way, and their bytes.
    in_flight: usize,
    in_flight_bytes: usize,
    /// When a word was last sent first or confirmed.
    last_progress: Option<Instant>,
    packets_sent: u64,
    /// The other node's line, and how many of its words have come.
    received: (u64, u64),
    /// The newest letter of that line.
    newest_packet: u64,
    /// Whether everything has come that the other node had to say when it wrote its first letter.
    is_synced: bool,
    /// The other node has told all that follows from so many of our words.
    processed: u64,
    /// When so many of its words have come, it will have done so for as many of ours.
    pending_processed: Option<(u64, u64)>,
    /// Letters that the other node hasn't confirmed: since when, and how many bytes.
    pending_ack: Option<(Instant, usize)>,
}

/// The content of a letter that has come.
#[derive(Debug)]
pub(crate) struct ChannelEvent<W> {
    pub(crate) messages: Vec<W>,
    /// Whether the other node has begun a new line, and what it told before is void.
    pub(crate) peer_reset: bool,
    /// Whether the other node doesn't know any more what it was told.
    pub(crate) peer_lost_state: bool,
}

impl<W: ChannelMessage> ReliableChannel<W> {
    /// `number`: higher than those of all lines before it.
    pub(crate) fn new(generation: u64) -> Self {
        Self {
            generation,
            unacked: VecDeque::new(),
            acked: 0,
            unacked_bytes: 0,
            in_flight: 0,
            in_flight_bytes: 0,
            last_progress: None,
            packets_sent: 0,
            received: (0, 0),
            newest_packet: 0,
            is_synced: false,
            processed: 0,
            pending_processed: None,
            pending_ack: None,
        }
    }

    /// Begins a new line to the same node.
    pub(crate) fn reset(&mut self, generation: u64) {
        let Self { received, newest_packet, is_synced, pending_ack, .. } = *self;
        *self = Self { received, newest_packet, is_synced, pending_ack, ..Self::new(generation) };
    }

    /// Returns the word's number.
    pub(crate) fn push(&mut self, message: W) -> u64 {
        self.unacked_bytes += message.bytes();
        self.unacked.push_back(message);
        self.acked + self.unacked.len() as u64 - 1
    }

    /// Bytes of words that the other node hasn't confirmed.
    pub(crate) fn unacked_bytes(&self) -> usize {
        self.unacked_bytes
    }

    /// Bytes of words that are on their way.
    pub(crate) fn in_flight_bytes(&self) -> usize {
        self.in_flight_bytes
    }

    /// Whether all words are confirmed, by both nodes.
    pub(crate) fn is_idle(&self) -> bool {
        self.unacked.is_empty() && self.pending_ack.is_none()
    }

    /// How many words the other node has confirmed.
    pub(crate) fn acked(&self) -> u64 {
        self.acked
    }

    /// Whether the other node has told what it has.
    pub(crate) fn is_synced(&self) -> bool {
        self.is_synced
    }

    /// The other node has told all that follows from so many words.
    pub(crate) fn processed(&self) -> u64 {
        self.processed
    }

    /// Whether the other node hasn't confirmed anything for so long, though it should have.
    pub(crate) fn is_stalled(&self, now: Instant, timeout: Duration) -> bool {
        self.in_flight > 0
            && self.last_progress.is_some_and(|last_progress| now - last_progress >= timeout)
    }

    /// Puts into the next letters what the other node hasn't confirmed.
    pub(crate) fn retransmit(&mut self) {
        (self.in_flight, self.in_flight_bytes) = (0, 0);
    }

    /// The next letter; `None` if there is nothing to tell now.
    pub(crate) fn next_packet(&mut self, now: Instant) -> Option<Packet<W>> {
        let first_seq = self.acked + self.in_flight as u64;
        let (mut messages, mut bytes) = (Vec::new(), 0);
        while bytes < PACKET_BYTES
            && self.in_flight_bytes < WINDOW_BYTES
            && let Some(message) = self.unacked.get(self.in_flight)
        {
            if self.in_flight == 0 {
                self.last_progress = Some(now);
            }
            bytes += message.bytes();
            self.in_flight_bytes += message.bytes();
            self.in_flight += 1;
            messages.push(message.clone());
        }
        let is_ack_due = |(since, bytes): (Instant, usize)| {
            bytes >= ACK_THRESHOLD_BYTES || now - since >= ACK_DELAY
        };
        if messages.is_empty() && !self.pending_ack.is_some_and(is_ack_due) {
            return None;
        }
        self.pending_ack = None;
        self.packets_sent += 1;
        let (generation, number) = (self.generation, self.packets_sent);
        let end_seq = self.acked + self.unacked.len() as u64;
        Some(Packet { generation, number, first_seq, messages, ack: self.received, end_seq })
    }

    /// Takes a letter of the other node.
    pub(crate) fn handle_packet(&mut self, packet: Packet<W>, now: Instant) -> ChannelEvent<W> {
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
        // It is late, or something before it got lost and will be sent again.
        let has_gap = first_seq > self.received.1 && !without(Rule::ChannelDeliversInOrder);
        if generation != self.received.0 || has_gap || end < self.received.1 {
            return event;
        }
        let duplicates = if without(Rule::ChannelDeliversOnce) {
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
                // The first letters came before that node knew this one. Many may still be on their way.
                _ if self.in_flight_bytes <= PACKET_BYTES => self.retransmit(),
                _ => {}
            }
        }
        event
    }

    fn handle_ack(&mut self, count: u64, now: Instant) {
        while self.acked < count
            && let Some(message) = self.unacked.pop_front()
        {
            self.acked += 1;
            self.unacked_bytes -= message.bytes();
            if self.in_flight > 0 {
                self.in_flight -= 1;
                self.in_flight_bytes -= message.bytes();
            }
            self.last_progress = Some(now);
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
        // Some are so long that they need letters of their own.
        let length = if number.is_multiple_of(31) { PACKET_BYTES } else { 8 };
        let mut frame = number.to_be_bytes().to_vec();
        frame.resize(length, 0);
        frame.into()
    }

    fn retransmit_if_stalled(channel: &mut ReliableChannel<Message>, now: Instant) {
        if channel.is_stalled(now, RETRANSMIT_TIMEOUT) {
            channel.retransmit();
        }
    }

    proptest! {
        /// Two nodes talk, and their letters get lost, are late, or come twice.
        #[test]
        fn messages_are_delivered_once_and_in_order(steps in vec((0..2_usize, 0..7_u8, any::<prop::sample::Index>()), 0..200)) {
            let mut now = Instant::now();
            let mut channels = [ReliableChannel::new(1), ReliableChannel::new(1)];
            let (mut sent, mut received) = ([0, 0], [vec![], vec![]]);
            let mut in_transit: [Vec<Packet<Message>>; 2] = Default::default();
            let deliver = |channels: &mut [ReliableChannel<Message>; 2], received: &mut [Vec<Message>; 2], to: usize, packet, now| {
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
        let now = Instant::now();
        let (mut local, mut remote) = (ReliableChannel::new(1), ReliableChannel::new(1));
        local.push(message(1));
        remote.push(message(31));
        remote.handle_packet(local.next_packet(now).expect("a word"), now);
        remote.push(message(2));
        local.handle_packet(remote.next_packet(now).expect("a long word"), now);
        assert_eq!((local.acked(), local.processed(), local.is_synced()), (1, 0, false));
        local.handle_packet(remote.next_packet(now).expect("the answer"), now);
        assert_eq!((local.processed(), local.is_synced()), (1, true));
    }

    #[test]
    fn a_node_learns_that_its_peer_lost_its_state() {
        let now = Instant::now();
        let (mut local, mut remote) = (ReliableChannel::new(1), ReliableChannel::new(1));
        local.push(message(1));
        let packet = local.next_packet(now).expect("a word");
        assert_eq!(remote.handle_packet(packet, now).messages, [message(1)]);
        let ack = remote.next_packet(now + ACK_DELAY).expect("owed");
        assert!(!local.handle_packet(ack, now).peer_lost_state);
        // The other node takes this one for dead, and then learns that it lives.
        let mut remote = ReliableChannel::new(2);
        remote.push(message(2));
        let event = local.handle_packet(remote.next_packet(now).expect("a word"), now);
        assert!(event.peer_lost_state && event.messages == [message(2)]);
        local.reset(2);
        local.push(message(3));
        let packet = local.next_packet(now).expect("a word");
        let event = remote.handle_packet(packet, now);
        assert_eq!(event.messages, [message(3)]);
        assert_eq!(remote.acked(), 1);
    }
}
