//! The wire format between the buses of two nodes. It must stay compatible across releases; see
//! `tests/fixtures/golden/bus-4.txt`.
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::bus::{BusMessage, BusSpace, TopicKind};
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::msgpack;
use orbweb_protocol::reliable_channel::{ChannelMessage, Packet, ReceivePosition};

/// A message on the reliable channel between two buses.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum PeerMessage {
    /// Invalidates the sender's earlier subscription counts. A full snapshot follows, up to `PeerMessage::SnapshotEnd`.
    #[serde(rename = "Begin")]
    SnapshotBegin(LossReport),
    /// The number of subscribers of a topic on the sender.
    Count { space: BusSpace, kind: TopicKind, name: Bytes, subscribers: u32 },
    /// Ends the snapshot of the sender's subscriptions.
    #[serde(rename = "Told")]
    SnapshotEnd,
    /// Requests a `PeerMessage::SyncAck` for this sync round.
    #[serde(rename = "Ask")]
    SyncRequest(u64),
    /// The sender has processed all messages before the `PeerMessage::SyncRequest` of this round.
    #[serde(rename = "Answer")]
    SyncAck(u64),
    /// A message for all subscribers.
    #[serde(rename = "All")]
    Broadcast(BusMessage),
    /// Like `PeerMessage::Broadcast`, but published before the sender discovered the receiver.
    Early { message: BusMessage, age_ms: u64 },
    /// A message for one subscriber. A receiver that has none left forwards it, until the hop limit is reached.
    #[serde(rename = "One")]
    Anycast { message: BusMessage, hops_left: u8 },

    // Version 7.
    /// The sender has inherited the subscribers of a process, and requests the messages that it didn't get.
    Resume { predecessor: Incarnation, position: ReceivePosition },
    /// The response to `PeerMessage::Resume`. If the sender has all those messages, they follow.
    Resumed { is_complete: bool },
}

/// The data that the sender lost when it reset the reliable channel.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct LossReport {
    /// The sender dropped messages for the receiver.
    pub(super) dropped_messages: bool,
    /// The sender discarded the receiver's subscriptions.
    pub(super) lost_subscriptions: bool,
}

impl PeerMessage {
    /// Returns the published message that this carries, if any.
    pub(super) fn message(&self) -> Option<&BusMessage> {
        match self {
            Self::Broadcast(message)
            | Self::Early { message, .. }
            | Self::Anycast { message, .. } => Some(message),
            _ => None,
        }
    }
}

impl ChannelMessage for PeerMessage {
    /// Includes the queue entry, which is larger than the message's header in a packet.
    fn bytes(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Count { name, .. } => name.len(),
                peer_message => peer_message.message().map_or(0, BusMessage::size_bytes),
            }
    }
}

/// A packet from one bus to another. It may be lost, delayed or duplicated.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BusPacket(pub(super) Packet<PeerMessage>);

impl BusPacket {
    /// Encodes the packet as MessagePack.
    pub fn encode(&self) -> Result<Bytes, rmp_serde::encode::Error> {
        rmp_serde::to_vec(&self.0).map(Bytes::from)
    }

    /// Decodes a packet.
    pub fn decode(bytes: &[u8]) -> Result<Self, msgpack::DecodeError> {
        msgpack::decode(bytes).map(Self)
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::Write as _;

    use tokio::time::Instant;

    use super::*;
    use orbweb_protocol::reliable_channel::ReliableChannel;
    use orbweb_runtime::memory::MemoryBudget;

    #[test]
    fn packets_match_the_golden_file() {
        let message =
            |space| BusMessage::new(space, b"news", b"hi", &MemoryBudget::default()).unwrap();
        let count =
            |space, kind| PeerMessage::Count { space, kind, name: "n*".into(), subscribers: 2 };
        let mut channel = ReliableChannel::new(1);
        for peer_message in [
            PeerMessage::SnapshotBegin(LossReport {
                dropped_messages: true,
                lost_subscriptions: false,
            }),
            count(BusSpace::Redis, TopicKind::Pattern),
            count(BusSpace::RedisSharded, TopicKind::Name),
            count(BusSpace::Workerman, TopicKind::Name),
            PeerMessage::SnapshotEnd,
            PeerMessage::SyncRequest(7),
            PeerMessage::SyncAck(8),
            PeerMessage::Broadcast(message(BusSpace::Redis)),
            PeerMessage::Early { message: message(BusSpace::RedisSharded), age_ms: 300 },
            PeerMessage::Anycast { message: message(BusSpace::Workerman), hops_left: 2 },
        ] {
            channel.push(peer_message);
        }
        assert_golden(channel, include_str!("../../../../../tests/fixtures/golden/bus-4.txt"));
    }

    #[test]
    fn packets_of_a_handover_match_the_golden_file() {
        let mut channel = ReliableChannel::new(1);
        channel.push(PeerMessage::Resume {
            predecessor: Incarnation(3),
            position: channel.position(),
        });
        channel.push(PeerMessage::Resumed { is_complete: true });
        assert_golden(channel, include_str!("../../../../../tests/fixtures/golden/bus-7.txt"));
    }

    fn assert_golden(mut channel: ReliableChannel<PeerMessage, Instant>, golden: &str) {
        let packet = BusPacket(channel.next_packet(Instant::now()).unwrap());
        let bytes = packet.encode().unwrap();
        let mut hex = String::new();
        for byte in &bytes {
            write!(hex, "{byte:02x}").unwrap();
        }
        assert_eq!(hex, golden.trim());
        assert_eq!(BusPacket::decode(&bytes).unwrap(), packet);
    }

    #[test]
    fn a_truncated_message_is_rejected() {
        for bytes in
            [&b""[..], b"\0\0\0\0", b"\x03\0\0\0\0", b"\0\0\0\0\x02a", b"\0\xff\xff\xff\xff"]
        {
            let encoded = rmp_serde::to_vec(&Bytes::from_static(bytes)).unwrap();
            assert!(msgpack::decode::<BusMessage>(&encoded).is_err(), "{bytes:?}");
        }
    }
}
