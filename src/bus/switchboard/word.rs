//! What the buses of two nodes say to each other. Nodes of different releases read it: `tests/golden/bus-4.txt`.
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::bus::{BusMessage, BusSpace, TopicKind};
use crate::line::{LineLetter, LineWord};
use crate::protocol::packed;

/// One word of a line.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum BusWord {
    /// The subscriptions that the sender has told are void. It tells all of them now, up to `Told`.
    Begin(Apology),
    /// So many subscribers a topic has at the sender.
    Count { space: BusSpace, kind: TopicKind, name: Bytes, subscribers: u32 },
    /// The sender has told all its subscriptions.
    Told,
    /// Asks for an `Answer` with this round.
    Ask(u64),
    /// The sender has taken all words before the `Ask` of this round.
    Answer(u64),
    /// For all subscribers.
    All(BusMessage),
    /// The same, but it was published before the sender knew the receiver.
    Early { message: BusMessage, age_ms: u64 },
    /// For one subscriber. If the receiver has none any more, it hands the message on, at most `hops` times.
    One { message: BusMessage, hops: u8 },
}

/// What a node has lost of a line before it begins another.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Apology {
    /// It has dropped messages for the receiver.
    pub(super) has_skipped: bool,
    /// It has forgotten the receiver's subscriptions.
    pub(super) has_forgotten: bool,
}

impl BusWord {
    pub(super) fn message(&self) -> Option<&BusMessage> {
        match self {
            Self::All(message) | Self::Early { message, .. } | Self::One { message, .. } => {
                Some(message)
            }
            _ => None,
        }
    }
}

impl LineWord for BusWord {
    /// With its place in the queue, which is larger than its head in a letter.
    fn bytes(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Count { name, .. } => name.len(),
                word => word.message().map_or(0, BusMessage::bytes),
            }
    }
}

/// A letter from one bus to another. It may get lost, be late, or come twice.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BusLetter(pub(super) LineLetter<BusWord>);

impl BusLetter {
    /// The letter as MessagePack.
    pub fn encode(&self) -> Result<Bytes, rmp_serde::encode::Error> {
        rmp_serde::to_vec(&self.0).map(Bytes::from)
    }

    /// Reads a letter.
    pub fn decode(bytes: &[u8]) -> Result<Self, rmp_serde::decode::Error> {
        packed::read(bytes).map(Self)
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::Write as _;

    use tokio::time::Instant;

    use super::*;
    use crate::line::WordLine;
    use crate::memory::Memory;

    #[test]
    fn letters_are_those_of_released_versions() {
        let message = |space| BusMessage::new(space, b"news", b"hi", &Memory::default()).unwrap();
        let count = |space, kind| BusWord::Count { space, kind, name: "n*".into(), subscribers: 2 };
        let mut line = WordLine::new(1);
        for word in [
            BusWord::Begin(Apology { has_skipped: true, has_forgotten: false }),
            count(BusSpace::Redis, TopicKind::Pattern),
            count(BusSpace::RedisSharded, TopicKind::Name),
            count(BusSpace::Workerman, TopicKind::Name),
            BusWord::Told,
            BusWord::Ask(7),
            BusWord::Answer(8),
            BusWord::All(message(BusSpace::Redis)),
            BusWord::Early { message: message(BusSpace::RedisSharded), age_ms: 300 },
            BusWord::One { message: message(BusSpace::Workerman), hops: 2 },
        ] {
            line.push(word);
        }
        let letter = BusLetter(line.letter(Instant::now()).unwrap());
        let bytes = letter.encode().unwrap();
        let mut hex = String::new();
        bytes.iter().for_each(|byte| write!(hex, "{byte:02x}").unwrap());
        assert_eq!(hex, include_str!("../../../tests/golden/bus-4.txt").trim());
        assert_eq!(BusLetter::decode(&bytes).unwrap(), letter);
    }

    #[test]
    fn a_message_that_is_cut_short_is_refused() {
        for bytes in
            [&b""[..], b"\0\0\0\0", b"\x03\0\0\0\0", b"\0\0\0\0\x02a", b"\0\xff\xff\xff\xff"]
        {
            let packed = rmp_serde::to_vec(&Bytes::from_static(bytes)).unwrap();
            assert!(packed::read::<BusMessage>(&packed).is_err(), "{bytes:?}");
        }
    }
}
