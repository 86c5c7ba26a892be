//! The keys of values, and how they map to slots.
use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use thiserror::Error;
use xxhash_rust::xxh3::xxh3_64;

use super::{GroupId, TRANSACTION_BYTES_MAX, VALUE_BYTES_MAX};
use crate::ids::Slot;
use crate::user::Stamp;

/// Maximum size of a key or a queue name in bytes. Caches use entire URLs and queries as keys.
pub const VALUE_KEY_BYTES_MAX: usize = 16 << 10;
/// The size of a job key's suffix: the stamp of the change that enqueued the job.
const STAMP_BYTES: usize = 32;
/// The size of a job key's prefix: the length of the queue name.
const LENGTH_BYTES: usize = 2;

/// A request on values exceeds a limit. Nothing was changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum ValueLimitError {
    /// A key is too long.
    #[error("the key has {0} bytes; at most {VALUE_KEY_BYTES_MAX} are allowed")]
    Key(usize),
    /// A value is too large.
    #[error("the value has {0} bytes; at most {VALUE_BYTES_MAX} are allowed")]
    Value(usize),
    /// A transaction is too large.
    #[error("the transaction has {0} bytes; at most {TRANSACTION_BYTES_MAX} are allowed")]
    Transaction(usize),
    /// The keys of a transaction hash to different slots.
    #[error("the keys hash to different slots; give them the same {{tag}}")]
    CrossSlot,
}

/// A namespace for keys. Keys in different key spaces are independent.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum KeySpace {
    /// A numbered database. The server API uses number 0.
    Database(u8),
    /// Variables that processes share.
    Variables,
    /// The jobs of all queues.
    Jobs,
}

impl KeySpace {
    /// The number of databases that clients can select. Frontends keep their own data in higher ones.
    pub const DATABASES: u8 = 16;

    /// The [layout](super::ClusterLayout) in each slot, and the state of a conversion. Backups omit them.
    pub const LAYOUT: Self = Self::Database(250);
    /// Members on their way to a collection in another slot. Backups omit them.
    pub const MOVES: Self = Self::Database(251);
    /// Large collections on their way to another key, and the progress of restores. Backups omit them.
    pub const UPLOADS: Self = Self::Database(252);
    /// A marker for each key group whose keys are all in its slot. Backups omit them.
    pub const GROUP_MARKERS: Self = Self::Database(253);

    /// Whether its keys only coordinate the nodes, so that backups omit them.
    pub fn is_internal(self) -> bool {
        [Self::LAYOUT, Self::MOVES, Self::UPLOADS, Self::GROUP_MARKERS].contains(&self)
    }

    /// Whether it is a database that clients can select.
    pub fn is_database(self) -> bool {
        matches!(self, Self::Database(..Self::DATABASES))
    }
}

/// The key of a value: arbitrary bytes. If they contain a hash tag, `{tag}`, only the tag determines the slot. So keys
/// with the same tag can be changed in one transaction, and so can the keys of one group: see [`Layout`](super::Layout).
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ValueKey {
    space: KeySpace,
    cursor: u32,
    /// Half the size of `Bytes`, with one allocation instead of two. A table stores each key up to twice.
    name: Arc<[u8]>,
    group: Option<GroupId>,
}

/// A key as nodes and disks have it. Only version 5 has groups.
#[derive(Deserialize)]
struct EncodedKey<'a>(KeySpace, #[serde(borrow)] Cow<'a, [u8]>, #[serde(default)] Option<GroupId>);

impl ValueKey {
    /// Validates an untrusted name, and copies it.
    pub fn new(space: KeySpace, name: &[u8]) -> Result<Self, ValueLimitError> {
        let key = Self::unchecked(space, name);
        match key.queue_name().unwrap_or(&key.name).len() {
            bytes if bytes > VALUE_KEY_BYTES_MAX => Err(ValueLimitError::Key(bytes)),
            _ => Ok(key),
        }
    }

    /// The smallest possible key at a cursor.
    pub fn first_at_cursor(space: KeySpace, cursor: u32) -> Self {
        Self { space, cursor, name: Arc::default(), group: None }
    }

    /// The key with the same name in a group, or in none. It is another key, in another slot.
    #[must_use]
    pub fn in_group(self, group: Option<GroupId>) -> Self {
        Self { group, ..self }
    }

    /// The key group that determines the slot; `None` if the name does.
    pub fn group(&self) -> Option<GroupId> {
        self.group
    }

    /// Keys with the same name are different keys in different key spaces.
    pub fn space(&self) -> KeySpace {
        self.space
    }

    /// The key as the application wrote it. It needn't be UTF-8.
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// A hash that orders the keys of a slot. So one number is enough as the cursor of a listing.
    pub fn cursor(&self) -> u32 {
        self.cursor
    }

    /// The slot in a cluster of `slots` slots.
    pub fn slot(&self, slots: u16) -> Slot {
        match self.group {
            Some(group) => Slot::for_bytes(&group.to_bytes(), slots),
            None => {
                Slot::for_bytes(self.queue_name().unwrap_or_else(|| hash_tag(&self.name)), slots)
            }
        }
    }

    /// What determines the slot, unless this is the key of a job: the group, or else a part of the name.
    pub fn tag(&self) -> (Option<GroupId>, &[u8]) {
        (self.group, if self.group.is_some() { &[] } else { hash_tag(&self.name) })
    }

    /// Whether it is the key under which its slot stores the layout: a hash tag alone.
    pub fn is_layout(&self) -> bool {
        self.space == KeySpace::LAYOUT && self.name.ends_with(b"}")
    }

    /// The queue, if this is the key of a job.
    pub fn queue(&self) -> Option<QueueName> {
        self.queue_name().map(|name| QueueName(Bytes::copy_from_slice(name)))
    }

    fn queue_name(&self) -> Option<&[u8]> {
        let end = self.name.len().checked_sub(STAMP_BYTES)?;
        self.name.get(LENGTH_BYTES..end).filter(|_| self.space == KeySpace::Jobs)
    }

    fn unchecked(space: KeySpace, name: &[u8]) -> Self {
        let mut key = Self { space, cursor: 0, name: name.into(), group: None };
        // The low bits of the hash determine the slot, so many keys of one slot share them.
        key.cursor = (xxh3_64(key.queue_name().unwrap_or(&key.name)) >> 32) as u32;
        key
    }
}

impl<'de> Deserialize<'de> for ValueKey {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let EncodedKey(space, name, group) = EncodedKey::deserialize(deserializer)?;
        Ok(Self::new(space, &name).map_err(D::Error::custom)?.in_group(group))
    }
}

impl Serialize for ValueKey {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        /// Serializes as a byte string, where a slice would be a sequence of numbers.
        struct Name<'a>(&'a [u8]);

        impl Serialize for Name<'_> {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_bytes(self.0)
            }
        }
        match self.group {
            Some(group) => (self.space, Name(&self.name), group).serialize(serializer),
            None => (self.space, Name(&self.name)).serialize(serializer),
        }
    }
}

impl fmt::Debug for ValueKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}/{}", self.space, self.name.escape_ascii())
    }
}

pub(super) fn has_hash_tag(name: &[u8]) -> bool {
    hash_tag(name).len() < name.len()
}

/// The bytes between the first `{` and the next `}`, if there are any. Otherwise the whole name.
fn hash_tag(name: &[u8]) -> &[u8] {
    let after_brace = name.iter().position(|byte| *byte == b'{').map(|index| &name[index + 1..]);
    let tag =
        after_brace.and_then(|rest| Some(&rest[..rest.iter().position(|byte| *byte == b'}')?]));
    tag.filter(|tag| !tag.is_empty()).unwrap_or(name)
}

/// The name of a queue: arbitrary bytes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(try_from = "Bytes", into = "Bytes")]
pub struct QueueName(Bytes);

impl QueueName {
    /// Validates an untrusted name, and copies it.
    pub fn new(name: &[u8]) -> Result<Self, ValueLimitError> {
        Self::try_from(Bytes::copy_from_slice(name))
    }

    /// The name as the application wrote it. It needn't be UTF-8.
    pub fn name(&self) -> &Bytes {
        &self.0
    }

    /// The slot in a cluster of `slots` slots.
    pub fn slot(&self, slots: u16) -> Slot {
        Slot::for_bytes(&self.0, slots)
    }

    /// The key of the job that the change with this stamp enqueues. The keys of one queue sort together, in stamp
    /// order.
    pub fn job_key(&self, Stamp { epoch, index }: Stamp) -> ValueKey {
        let length = (self.0.len() as u16).to_be_bytes();
        let (term, owner) = (epoch.term.to_be_bytes(), { epoch.owner.0 }.to_be_bytes());
        let name = [&length[..], &self.0, &term, &owner, &index.to_be_bytes()].concat();
        ValueKey::unchecked(KeySpace::Jobs, &name)
    }

    /// Whether a key belongs to a job of this queue.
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
