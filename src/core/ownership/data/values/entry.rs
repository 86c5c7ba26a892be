//! The entry of a key in a value table. Its size is most of what a small value costs, so its fields are compact.
use std::cell::Cell;
use std::num::NonZeroU64;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::UsedAt;
use crate::data::memory_size::ALLOC_OVERHEAD;
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::Stamp;
use orbweb_protocol::value::{KeySpace, StoredValue, ValueKey};

/// Size of a map entry, excluding the key's name and the value. B-tree nodes are one third empty. The name's reference
/// counts take as much as an allocation's overhead.
const KEY_OVERHEAD_BYTES: usize = size_of::<(ValueKey, LastChange)>() / 2 * 3 + 3 * ALLOC_OVERHEAD;
/// Size of an entry in a [`super::DeadlineIndex`]. It shares the key's name.
const INDEX_ENTRY_BYTES: usize = size_of::<(Millis, ValueKey)>() / 2 * 3;
/// A read copies a value up to this size, and shares a larger one.
const COPIED_BYTES_MAX: usize = 1 << 10;

/// The bytes of a value. Sharing them costs 64 more bytes.
#[derive(Clone, Debug)]
enum ValueBytes {
    Copied(Box<[u8]>),
    Shared(Box<Bytes>),
}

/// The last change of a key.
#[derive(Clone, Debug)]
pub(super) struct LastChange {
    pub(super) stamp: Stamp,
    /// Empty in a tombstone.
    bytes: ValueBytes,
    /// One more than [`Self::expires_at`].
    expiry: Option<NonZeroU64>,
    /// See [`orbweb_protocol::peer::ValueSnapshot::in_transaction`].
    pub(super) in_transaction: bool,
    /// When the value was last written, or read on this node.
    pub(super) used_at: Cell<UsedAt>,
}

impl LastChange {
    pub(super) fn new(
        stamp: Stamp,
        bytes: Bytes,
        expires_at: Option<Millis>,
        in_transaction: bool,
        now: Millis,
    ) -> Self {
        let bytes = match bytes.len() <= COPIED_BYTES_MAX {
            true => ValueBytes::Copied(bytes[..].into()),
            false => ValueBytes::Shared(Box::new(bytes)),
        };
        let expiry = expires_at.map(|at| NonZeroU64::MIN.saturating_add(at.0));
        Self { stamp, bytes, expiry, in_transaction, used_at: Cell::new(UsedAt::new(now)) }
    }

    /// When the value expires, or was deleted. For a queued job, when its reservation expires.
    pub(super) fn expires_at(&self) -> Option<Millis> {
        self.expiry.map(|expiry| Millis(expiry.get() - 1))
    }

    pub(super) fn bytes(&self) -> Bytes {
        match &self.bytes {
            ValueBytes::Copied(bytes) => Bytes::copy_from_slice(bytes),
            ValueBytes::Shared(bytes) => Bytes::clone(bytes),
        }
    }

    pub(super) fn into_bytes(self) -> Bytes {
        match self.bytes {
            ValueBytes::Copied(bytes) => bytes.into(),
            ValueBytes::Shared(bytes) => *bytes,
        }
    }

    pub(super) fn value_len(&self) -> usize {
        match &self.bytes {
            ValueBytes::Copied(bytes) => bytes.len(),
            ValueBytes::Shared(bytes) => bytes.len(),
        }
    }

    pub(super) fn memory_size(&self, key: &ValueKey) -> usize {
        let index_bytes = if self.expiry.is_some() { INDEX_ENTRY_BYTES } else { 0 };
        KEY_OVERHEAD_BYTES + index_bytes + key.name().len() + self.value_len()
    }

    /// When a value expires. A job never does.
    pub(super) fn deadline(&self, key: &ValueKey) -> Option<Millis> {
        self.expires_at().filter(|_| key.space() != KeySpace::Jobs)
    }

    /// Like [`Self::value`], but counts as a use of the key.
    pub(super) fn read(&self, key: &ValueKey, now: Millis) -> Option<StoredValue> {
        self.used_at.set(UsedAt::new(now));
        self.value(key, now)
    }

    pub(super) fn fingerprint(&self, key: &ValueKey) -> u64 {
        let Stamp { epoch, index } = self.stamp;
        let seed = epoch.term.rotate_left(40) ^ epoch.owner.0 as u64 ^ index;
        xxh3_64_with_seed(key.name(), seed)
    }

    /// The current value, assuming that this isn't a tombstone.
    pub(super) fn value(&self, key: &ValueKey, now: Millis) -> Option<StoredValue> {
        let ttl_ms = self.expires_at().map(|expires_at| expires_at.since(now));
        let ttl_ms = match (ttl_ms, key.space()) {
            (Some(0), KeySpace::Jobs) => None,
            (Some(0), _) => return None,
            (ttl_ms, _) => ttl_ms,
        };
        Some(StoredValue { bytes: self.bytes(), ttl_ms })
    }
}
