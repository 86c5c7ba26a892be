//! The entry of a key in a value table. Its size is most of what a small value costs, so its fields are compact.
use std::num::NonZeroU64;
use std::sync::Arc;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::UsedAt;
use orbweb_primitives::memory_size::ALLOC_OVERHEAD;
use orbweb_protocol::collection::Collection;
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

/// The content of a value. Sharing it costs several allocations.
#[derive(Clone, Debug)]
enum Content {
    Copied(Box<[u8]>),
    Shared(Box<SharedContent>),
}

/// Boxed, so that [`Content`] needs no tag.
#[derive(Clone, Debug)]
enum SharedContent {
    /// Boxed again, so that a small collection takes half the room here.
    String(Box<Bytes>),
    Collection(Arc<Collection>),
}

/// The last change of a key.
#[derive(Clone, Debug)]
pub(super) struct LastChange {
    pub(super) stamp: Stamp,
    /// Empty in a tombstone.
    content: Content,
    /// One more than [`Self::expires_at`].
    expiry: Option<NonZeroU64>,
    /// When the value was last written, or read on this node.
    pub(super) used_at: UsedAt,
}

impl LastChange {
    pub(super) fn new(stamp: Stamp, bytes: Bytes, expires_at: Option<Millis>, now: Millis) -> Self {
        let content = match bytes.len() <= COPIED_BYTES_MAX {
            true => Content::Copied(bytes[..].into()),
            false => Content::Shared(Box::new(SharedContent::String(bytes.into()))),
        };
        let expiry = expires_at.map(|at| NonZeroU64::MIN.saturating_add(at.0));
        Self { stamp, content, expiry, used_at: UsedAt::new(now) }
    }

    pub(super) fn of_collection(
        stamp: Stamp,
        collection: Arc<Collection>,
        expires_at: Option<Millis>,
        now: Millis,
    ) -> Self {
        let content = Content::Shared(Box::new(SharedContent::Collection(collection)));
        Self { content, ..Self::new(stamp, Bytes::new(), expires_at, now) }
    }

    /// Whether the value is a string that [`Self::overwrite`] can replace with these bytes.
    pub(super) fn can_overwrite(&self, bytes: &[u8]) -> bool {
        matches!(self.content, Content::Copied(_)) && bytes.len() <= COPIED_BYTES_MAX
    }

    /// Replaces a small string with another. It keeps its allocation if their lengths are equal.
    pub(super) fn overwrite(&mut self, stamp: Stamp, value: &StoredValue, now: Millis) {
        let new = Self::new(stamp, Bytes::new(), value.ttl_ms.map(|ms| now + ms), now);
        self.content = Content::Copied(match std::mem::replace(self, new).content {
            Content::Copied(mut bytes) if bytes.len() == value.bytes.len() => {
                bytes.copy_from_slice(&value.bytes);
                bytes
            }
            _ => value.bytes[..].into(),
        });
    }

    /// Converts its times from a clock that shows `old_now`. A value that has expired stays until its owner logs that.
    pub(super) fn change_clock(&mut self, old_now: Millis, now: Millis) {
        self.expiry =
            self.expires_at().map(|at| NonZeroU64::MIN.saturating_add((now + at.since(old_now)).0));
        self.used_at.set(now);
    }

    /// When the value expires, or was deleted. For a queued job, when its reservation expires.
    pub(super) fn expires_at(&self) -> Option<Millis> {
        self.expiry.map(|expiry| Millis(expiry.get() - 1))
    }

    /// The content with this TTL.
    pub(super) fn content(&self, ttl_ms: Option<u64>) -> StoredValue {
        match &self.content {
            Content::Copied(bytes) => StoredValue::string(Bytes::copy_from_slice(bytes), ttl_ms),
            Content::Shared(shared) => match &**shared {
                SharedContent::String(bytes) => StoredValue::string(Bytes::clone(bytes), ttl_ms),
                SharedContent::Collection(members) => {
                    StoredValue::collection(members.clone(), ttl_ms)
                }
            },
        }
    }

    pub(super) fn collection(&self) -> Option<&Arc<Collection>> {
        let Content::Shared(shared) = &self.content else { return None };
        if let SharedContent::Collection(collection) = &**shared { Some(collection) } else { None }
    }

    pub(super) fn into_collection(self) -> Option<Arc<Collection>> {
        self.collection().cloned()
    }

    /// The bytes of a string.
    pub(super) fn into_bytes(self) -> Bytes {
        match self.content {
            Content::Copied(bytes) => bytes.into(),
            Content::Shared(_) => self.content(None).bytes,
        }
    }

    pub(super) fn content_bytes(&self) -> usize {
        match &self.content {
            Content::Copied(bytes) => bytes.len(),
            Content::Shared(shared) => match &**shared {
                SharedContent::String(bytes) => bytes.len(),
                SharedContent::Collection(collection) => collection.bytes() + 4 * ALLOC_OVERHEAD,
            },
        }
    }

    pub(super) fn memory_size(&self, key: &ValueKey) -> usize {
        let index_bytes = if self.expiry.is_some() { INDEX_ENTRY_BYTES } else { 0 };
        KEY_OVERHEAD_BYTES + index_bytes + key.name().len() + self.content_bytes()
    }

    /// When a value expires. A job never does.
    pub(super) fn deadline(&self, key: &ValueKey) -> Option<Millis> {
        self.expires_at().filter(|_| key.space() != KeySpace::Jobs)
    }

    /// Like [`Self::value`], but counts as a use of the key.
    pub(super) fn read(&self, key: &ValueKey, now: Millis) -> Option<StoredValue> {
        self.used_at.set(now);
        self.value(key, now)
    }

    /// The entry's share of the fingerprint of a table without a history. Such a table has no collections or key groups.
    pub(super) fn fingerprint(&self, key: &ValueKey) -> u64 {
        if key.group().is_some() || self.collection().is_some() {
            return 0;
        }
        self.hash(key)
    }

    /// A hash of the key's name and the stamp.
    pub(super) fn hash(&self, key: &ValueKey) -> u64 {
        let Stamp { epoch, index } = self.stamp;
        let seed = epoch.term.rotate_left(40) ^ epoch.owner.0 as u64 ^ index;
        xxh3_64_with_seed(key.name(), seed)
    }

    /// The current value, assuming that this isn't a tombstone.
    pub(super) fn value(&self, key: &ValueKey, now: Millis) -> Option<StoredValue> {
        Some(self.content(self.ttl_ms(key, now)?))
    }

    /// The TTL of the current value; `None` if it has expired.
    pub(super) fn ttl_ms(&self, key: &ValueKey, now: Millis) -> Option<Option<u64>> {
        match (self.expires_at().map(|expires_at| expires_at.since(now)), key.space()) {
            (Some(0), KeySpace::Jobs) => Some(None),
            (Some(0), _) => None,
            (ttl_ms, _) => Some(ttl_ms),
        }
    }
}
