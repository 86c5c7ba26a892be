//! The nouns of the bus: spaces, topics, messages, and why it refuses one.
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::memory::MemoryBudget;

/// Longest name or pattern in bytes. Every node keeps the names of all subscriptions.
pub const NAME_BYTES_MAX: usize = 64 << 10;
/// Longest payload in bytes: more than the longest frame of Workerman, and half of the longest between nodes.
pub const PAYLOAD_BYTES_MAX: usize = 11 << 20;
/// Most different patterns of one space in the cluster. Each message is compared with all of them.
pub(super) const PATTERNS_MAX: usize = 100_000;
/// A message begins with its space, and the length of its name in four bytes.
const HEADER_BYTES: usize = 5;

/// Whether a pattern fits a name. It runs under the lock of the bus, so its time must be bounded.
pub type PatternMatcher = fn(pattern: &[u8], name: &[u8]) -> bool;

/// Names of different spaces have nothing to do with each other. Nodes tell each other the number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum BusSpace {
    /// `PUBLISH` of Redis.
    Redis = 0,
    /// `SPUBLISH` of Redis.
    RedisSharded = 1,
    /// `Channel` of Workerman.
    Workerman = 2,
}

impl BusSpace {
    /// All spaces, by number.
    pub const ALL: [Self; 3] = [Self::Redis, Self::RedisSharded, Self::Workerman];
}

/// Whether a topic stands for one name or for many.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum TopicKind {
    /// One name.
    Name,
    /// All names that a pattern fits.
    Pattern,
}

impl TopicKind {
    /// Both kinds.
    pub const ALL: [Self; 2] = [Self::Name, Self::Pattern];
}

/// What a subscriber listens to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BusTopic<'a> {
    /// Its space.
    pub space: BusSpace,
    /// Whether `name` is a pattern.
    pub kind: TopicKind,
    /// Any bytes.
    pub name: &'a [u8],
}

impl<'a> BusTopic<'a> {
    /// The messages with this name.
    pub fn name(space: BusSpace, name: &'a [u8]) -> Self {
        Self { space, kind: TopicKind::Name, name }
    }

    /// The messages whose name this pattern fits.
    pub fn pattern(space: BusSpace, pattern: &'a [u8]) -> Self {
        Self { space, kind: TopicKind::Pattern, name: pattern }
    }
}

/// Why the bus refuses. Nothing has changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum BusError {
    /// The name has so many bytes.
    #[error("the name has {0} bytes, and may have {NAME_BYTES_MAX}")]
    NameTooLong(usize),
    /// The payload has so many bytes.
    #[error("the message has {0} bytes, and may have {PAYLOAD_BYTES_MAX}")]
    PayloadTooLarge(usize),
    /// There is no room for a subscription.
    #[error(
        "the node has no memory for another subscription (memory_max), or the cluster has {PATTERNS_MAX} patterns"
    )]
    Full,
}

/// A message in one buffer, which all subscribers and all letters share.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(try_from = "Bytes")]
pub struct BusMessage(Bytes);

impl BusMessage {
    /// Copies name and payload. They count in `memory` as long as anybody holds the message.
    pub fn new(
        space: BusSpace,
        name: &[u8],
        payload: &[u8],
        memory: &MemoryBudget,
    ) -> Result<Self, BusError> {
        if name.len() > NAME_BYTES_MAX {
            return Err(BusError::NameTooLong(name.len()));
        }
        if payload.len() > PAYLOAD_BYTES_MAX {
            return Err(BusError::PayloadTooLarge(payload.len()));
        }
        let length = (name.len() as u32).to_be_bytes();
        Ok(Self(memory.track_unsent([&[space as u8][..], &length, name, payload].concat())))
    }

    /// Lets a message of another node count in `memory`.
    pub(super) fn tracked(self, memory: &MemoryBudget) -> Self {
        Self(memory.track_unsent(self.0.into()))
    }

    /// Its space.
    pub fn space(&self) -> BusSpace {
        BusSpace::ALL[usize::from(self.0[0])]
    }

    /// Its name.
    pub fn name(&self) -> &[u8] {
        &self.0[HEADER_BYTES..self.name_end()]
    }

    /// Its payload.
    pub fn payload(&self) -> &[u8] {
        &self.0[self.name_end()..]
    }

    /// Its payload, without a copy.
    pub fn shared_payload(&self) -> Bytes {
        self.0.slice(self.name_end()..)
    }

    /// The bytes that it takes.
    pub(super) fn size_bytes(&self) -> usize {
        self.0.len()
    }

    fn name_end(&self) -> usize {
        let length = u32::from_be_bytes([self.0[1], self.0[2], self.0[3], self.0[4]]);
        HEADER_BYTES.saturating_add(length as usize)
    }
}

impl TryFrom<Bytes> for BusMessage {
    type Error = &'static str;

    fn try_from(bytes: Bytes) -> Result<Self, Self::Error> {
        if bytes.len() < HEADER_BYTES || usize::from(bytes[0]) >= BusSpace::ALL.len() {
            return Err("a message must begin with a known space and the length of its name");
        }
        let message = Self(bytes);
        match message.name_end() <= message.size_bytes() {
            true => Ok(message),
            false => Err("a message is shorter than its name"),
        }
    }
}
