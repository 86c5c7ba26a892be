//! The keys of values, and the slots in which they lie.
use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thiserror::Error;
use xxhash_rust::xxh3::xxh3_64;

use super::{TRANSACTION_BYTES_MAX, VALUE_BYTES_MAX};
use crate::protocol::ids::Slot;
use crate::protocol::user::Stamp;

/// Bytes of a key, and of the name of a queue. Caches use whole URLs and queries as keys.
pub const VALUE_KEY_BYTES_MAX: usize = 16 << 10;
/// The key of a job ends with the stamp of the change that added it, in so many bytes.
const STAMP_BYTES: usize = 32;
/// The key of a job begins with the length of its queue's name, in so many bytes.
const LENGTH_BYTES: usize = 2;

/// Something about values is over its limit. Nothing was changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum ValueLimitError {
    /// The length of a key.
    #[error("the key has {0} bytes; at most {VALUE_KEY_BYTES_MAX} are allowed")]
    Key(usize),
    /// The length of a value.
    #[error("the value has {0} bytes; at most {VALUE_BYTES_MAX} are allowed")]
    Value(usize),
    /// The bytes of a transaction.
    #[error("the transaction has {0} bytes; at most {TRANSACTION_BYTES_MAX} are allowed")]
    Transaction(usize),
    /// The keys of a transaction.
    #[error("the keys lie in several slots; give them the same {{tag}}")]
    CrossSlot,
}

/// Keys of different spaces have nothing to do with each other.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum KeySpace {
    /// A numbered database. The server API uses number 0.
    Database(u8),
    /// Variables that processes share.
    Variables,
    /// The jobs of all queues.
    Jobs,
}

/// The key of a value: any bytes. If they contain `{tag}`, only the tag gives the slot, so keys with the same tag can be
/// changed together.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "(KeySpace, Bytes)", into = "(KeySpace, Bytes)")]
pub struct ValueKey {
    space: KeySpace,
    cursor: u32,
    name: Bytes,
}

impl ValueKey {
    /// Checks a name from outside, and copies it.
    pub fn new(space: KeySpace, name: &[u8]) -> Result<Self, ValueLimitError> {
        Self::try_from((space, Bytes::copy_from_slice(name)))
    }

    /// The least key that could stand at a place.
    pub fn first_at_cursor(space: KeySpace, cursor: u32) -> Self {
        Self { space, cursor, name: Bytes::new() }
    }

    /// Its space.
    pub fn space(&self) -> KeySpace {
        self.space
    }

    /// Its bytes.
    pub fn name(&self) -> &Bytes {
        &self.name
    }

    /// A hash that orders the keys of a slot. So a number is enough to say where a listing goes on.
    pub fn cursor(&self) -> u32 {
        self.cursor
    }

    /// The slot in a cluster of `slots` slots.
    pub fn slot(&self, slots: u16) -> Slot {
        Slot::for_bytes(self.queue_name().unwrap_or_else(|| hash_tag(&self.name)), slots)
    }

    /// The part of its name that gives its slot, unless it is the key of a job.
    pub fn tag(&self) -> &[u8] {
        hash_tag(&self.name)
    }

    /// The queue, if this is the key of a job.
    pub fn queue(&self) -> Option<QueueName> {
        self.queue_name().map(|name| QueueName(self.name.slice_ref(name)))
    }

    fn queue_name(&self) -> Option<&[u8]> {
        let end = self.name.len().checked_sub(STAMP_BYTES)?;
        self.name.get(LENGTH_BYTES..end).filter(|_| self.space == KeySpace::Jobs)
    }

    fn unchecked(space: KeySpace, name: Bytes) -> Self {
        let mut key = Self { space, cursor: 0, name };
        // The low bits of the hash give the slot, so they are the same for many keys of one slot.
        key.cursor = (xxh3_64(key.queue_name().unwrap_or(&key.name)) >> 32) as u32;
        key
    }
}

impl TryFrom<(KeySpace, Bytes)> for ValueKey {
    type Error = ValueLimitError;

    fn try_from((space, name): (KeySpace, Bytes)) -> Result<Self, ValueLimitError> {
        let key = Self::unchecked(space, name);
        match key.queue_name().unwrap_or(&key.name).len() {
            bytes if bytes > VALUE_KEY_BYTES_MAX => Err(ValueLimitError::Key(bytes)),
            _ => Ok(key),
        }
    }
}

impl From<ValueKey> for (KeySpace, Bytes) {
    fn from(key: ValueKey) -> Self {
        (key.space, key.name)
    }
}

impl fmt::Debug for ValueKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}/{}", self.space, self.name.escape_ascii())
    }
}

/// The bytes between the first `{` and the next `}`, if there are any. Otherwise all of the name.
fn hash_tag(name: &[u8]) -> &[u8] {
    let after_brace = name.iter().position(|byte| *byte == b'{').map(|index| &name[index + 1..]);
    let tag =
        after_brace.and_then(|rest| Some(&rest[..rest.iter().position(|byte| *byte == b'}')?]));
    tag.filter(|tag| !tag.is_empty()).unwrap_or(name)
}

/// The name of a queue: any bytes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(try_from = "Bytes", into = "Bytes")]
pub struct QueueName(Bytes);

impl QueueName {
    /// Checks a name from outside, and copies it.
    pub fn new(name: &[u8]) -> Result<Self, ValueLimitError> {
        Self::try_from(Bytes::copy_from_slice(name))
    }

    /// Its bytes.
    pub fn name(&self) -> &Bytes {
        &self.0
    }

    /// The slot in a cluster of `slots` slots.
    pub fn slot(&self, slots: u16) -> Slot {
        Slot::for_bytes(&self.0, slots)
    }

    /// The key of the job that a change adds. The keys of one queue stand together, in the order of their stamps.
    pub fn job_key(&self, Stamp { epoch, index }: Stamp) -> ValueKey {
        let length = (self.0.len() as u16).to_be_bytes();
        let (term, owner) = (epoch.term.to_be_bytes(), { epoch.owner.0 }.to_be_bytes());
        let name = [&length[..], &self.0, &term, &owner, &index.to_be_bytes()].concat();
        ValueKey::unchecked(KeySpace::Jobs, name.into())
    }

    /// Whether a key is that of one of its jobs.
    pub fn contains(&self, key: &ValueKey) -> bool {
        key.queue_name() == Some(&self.0)
    }
}

impl TryFrom<Bytes> for QueueName {
    type Error = ValueLimitError;

    fn try_from(name: Bytes) -> Result<Self, ValueLimitError> {
        match name.len() {
            bytes if bytes > VALUE_KEY_BYTES_MAX => Err(ValueLimitError::Key(bytes)),
            _ => Ok(Self(name)),
        }
    }
}

impl From<QueueName> for Bytes {
    fn from(queue: QueueName) -> Self {
        queue.0
    }
}
