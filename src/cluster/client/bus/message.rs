//! The basic types of the bus: topic spaces, topics, messages and errors.
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use orbweb_runtime::memory::MemoryBudget;

/// Maximum length of a name or pattern in bytes. Every node stores the names of all subscriptions.
pub const NAME_BYTES_MAX: usize = 64 << 10;
/// Maximum payload size in bytes. It exceeds Workerman's largest frame, and is half of the largest frame between nodes.
pub const PAYLOAD_BYTES_MAX: usize = 11 << 20;
/// Maximum number of distinct patterns per topic space in the cluster.
pub(super) const PATTERNS_MAX: usize = 100_000;
/// Maximum number of patterns in one bucket of the pattern index. A message may be matched against all of them.
pub(super) const SIMILAR_PATTERNS_MAX: usize = 1_000;
/// A message starts with its topic space (1 byte) and the length of its name (4 bytes).
const HEADER_BYTES: usize = 5;

/// The syntax of a protocol's patterns. Its functions run under the bus lock, so their running time must be bounded.
#[derive(Clone, Copy, Debug)]
pub struct PatternSyntax {
    /// Returns whether a pattern matches a name.
    pub matches: fn(pattern: &[u8], name: &[u8]) -> bool,
    /// Returns the literal text of a pattern: byte strings that every matching name contains.
    pub literals: fn(pattern: &[u8]) -> Vec<Vec<u8>>,
}

/// By default, a pattern matches the names that start with it.
impl Default for PatternSyntax {
    fn default() -> Self {
        Self {
            matches: |pattern, name| name.starts_with(pattern),
            literals: |pattern| vec![pattern.to_vec()],
        }
    }
}

/// A topic space: an isolated set of names, used by one protocol. The discriminant is part of the wire format.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum BusSpace {
    /// Redis `PUBLISH`.
    Redis = 0,
    /// Redis `SPUBLISH`.
    RedisSharded = 1,
    /// Workerman's Channel.
    Workerman = 2,
}

impl BusSpace {
    /// All topic spaces, indexed by discriminant.
    pub const ALL: [Self; 3] = [Self::Redis, Self::RedisSharded, Self::Workerman];
}

/// Whether a topic is an exact name or a pattern.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum TopicKind {
    /// An exact name.
    Name,
    /// All names that match a pattern.
    Pattern,
}

impl TopicKind {
    /// Both kinds.
    pub const ALL: [Self; 2] = [Self::Name, Self::Pattern];
}

/// The target of a subscription.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BusTopic<'a> {
    /// The topic space.
    pub space: BusSpace,
    /// Whether `name` is a pattern.
    pub kind: TopicKind,
    /// The name or pattern, as arbitrary bytes.
    pub name: &'a [u8],
}

impl<'a> BusTopic<'a> {
    /// The topic for messages with exactly this name.
    pub fn name(space: BusSpace, name: &'a [u8]) -> Self {
        Self { space, kind: TopicKind::Name, name }
    }

    /// The topic for messages whose name matches this pattern.
    pub fn pattern(space: BusSpace, pattern: &'a [u8]) -> Self {
        Self { space, kind: TopicKind::Pattern, name: pattern }
    }
}

/// Why the bus rejected a request. No state has changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum BusError {
    /// The name is too long. Contains its length in bytes.
    #[error("the name has {0} bytes; at most {NAME_BYTES_MAX} are allowed")]
    NameTooLong(usize),
    /// The payload is too large. Contains its size in bytes.
    #[error("the message has {0} bytes; at most {PAYLOAD_BYTES_MAX} are allowed")]
    PayloadTooLarge(usize),
    /// The cluster has reached its limit of patterns.
    #[error("the cluster may have at most {PATTERNS_MAX} distinct patterns")]
    TooManyPatterns,
    /// Too many patterns have the same literal text as this one.
    #[error(
        "the cluster may have at most {SIMILAR_PATTERNS_MAX} patterns with the same literal text: add text outside the wildcards"
    )]
    TooManySimilarPatterns,
    /// There is no memory for another subscription.
    #[error("the node has no memory for another subscription: raise `memory_max`")]
    Full,
}

/// A message in a single buffer that all subscribers and packets share.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(try_from = "Bytes")]
pub struct BusMessage(Bytes);

impl BusMessage {
    /// Copies the name and payload. The buffer is charged to `memory` until its last clone is dropped.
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

    /// Charges a message received from another node to `memory`.
    pub(super) fn tracked(self, memory: &MemoryBudget) -> Self {
        Self(memory.track_unsent(self.0.into()))
    }

    /// The topic space.
    pub fn space(&self) -> BusSpace {
        BusSpace::ALL[usize::from(self.0[0])]
    }

    /// The name that the message was published to.
    pub fn name(&self) -> &[u8] {
        &self.0[HEADER_BYTES..self.name_end()]
    }

    /// The bytes that the publisher sent, without the topic's name.
    pub fn payload(&self) -> &[u8] {
        &self.0[self.name_end()..]
    }

    /// The payload as shared `Bytes`, without copying.
    pub fn shared_payload(&self) -> Bytes {
        self.0.slice(self.name_end()..)
    }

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
            return Err("a message must begin with a known topic space and the length of its name");
        }
        let message = Self(bytes);
        match message.name_end() <= message.size_bytes() {
            true => Ok(message),
            false => Err("a message is shorter than its name"),
        }
    }
}
