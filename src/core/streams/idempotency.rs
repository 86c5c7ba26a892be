//! The idempotency keys of a slot. Publications with the same key are one message. A key maps to one operation, or to
//! several if nodes accepted the same publication independently.
//!
//! The [version](orbweb_protocol::version) of a publication is a key, too. A lookup also matches all later versions, so
//! a late publication is treated as a duplicate of the newer one.
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use smallvec::SmallVec;

use crate::mutant::{Rule, is_disabled};
use orbweb_primitives::lazy_box::HasEmpty;
use orbweb_primitives::memory_size::ALLOC_OVERHEAD;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::{Position, StreamEpoch};
use orbweb_protocol::message::OperationId;
use orbweb_protocol::time::Millis;
use orbweb_protocol::version::{epoch_prefix, is_version, max_equivalent_key};

/// Maximum number of idempotency keys per slot. Above it, publications with a new key are temporarily refused.
pub const IDEMPOTENCY_KEYS_MAX: usize = 131_072;
/// Maximum number of idempotency keys per slot after snapshots are merged: two sides of a partition may each have
/// stored [`IDEMPOTENCY_KEYS_MAX`]. Above it, the keys that expire first are evicted.
pub const KEYS_AFTER_MERGE_MAX: usize = 2 * IDEMPOTENCY_KEYS_MAX;
/// The TTL of an idempotency key.
pub const IDEMPOTENCY_TTL_MS: u64 = 300_000;
/// A slot with fewer keys isn't scanned for superseded versions.
const PRUNE_KEYS_MIN: usize = 64;
/// Maximum number of superseded versions per channel, so that several such channels fit in a slot. If one side of a
/// partition has published more, earlier versions could be delivered again after the partition heals.
const SUPERSEDED_MAX: usize = 4_096;
/// Placeholder position of a publication that was delivered but never stored. It occurs in no stream.
pub const NOT_STORED: Position = Position { epoch: StreamEpoch::NONE, offset: 0 };
/// Maximum number of operations tracked for one key.
const OPERATIONS_MAX: usize = 8;

/// One use of a key by an operation.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct KeyUse {
    /// The operation that published with the key.
    pub operation: OperationId,
    /// The position of its publication, even if the stream has dropped it since, or [`NOT_STORED`].
    pub position: Option<Position>,
    /// When the key expires.
    pub expires_at: Millis,
}

/// An idempotency key, which is valid only in its channel.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct ChannelKey {
    channel: Channel,
    key: Arc<str>,
}

impl ChannelKey {
    fn new(channel: &Channel, key: Arc<str>) -> Self {
        Self { channel: channel.clone(), key }
    }
}

/// The operations that used one key, sorted.
type KeyUses = SmallVec<[KeyUse; 1]>;

/// Size of a key with one operation, excluding its strings: its entries in both maps (B-tree nodes are one third
/// empty), and the allocations for the key and the channel name.
const KEY_OVERHEAD_BYTES: usize =
    (size_of::<(ChannelKey, KeyUses)>() + size_of::<(OperationId, Arc<str>)>()) / 2 * 3
        + 2 * ALLOC_OVERHEAD;

/// The interval between expiry sweeps is one millisecond for every this many keys. So the share of time spent on sweeps
/// doesn't grow with the number of keys.
const SWEEP_KEYS_PER_MS: usize = 16;

/// The idempotency keys of one slot. Two sets with the same keys are equal.
#[derive(Clone, Debug, Default)]
pub struct IdempotencyKeys {
    uses: BTreeMap<ChannelKey, KeyUses>,
    /// The key that each operation used.
    by_operation: BTreeMap<OperationId, Arc<str>>,
    /// Total length of the keys and their channel names.
    string_bytes: usize,
    /// When the next expiry sweep is due.
    next_sweep: Millis,
}

impl PartialEq for IdempotencyKeys {
    fn eq(&self, other: &Self) -> bool {
        (&self.uses, &self.by_operation) == (&other.uses, &other.by_operation)
    }
}

impl HasEmpty for IdempotencyKeys {
    const EMPTY: &'static Self = &Self {
        uses: BTreeMap::new(),
        by_operation: BTreeMap::new(),
        string_bytes: 0,
        next_sweep: Millis(0),
    };
}

fn string_bytes_of(ChannelKey { channel, key }: &ChannelKey) -> usize {
    channel.as_str().len() + key.len()
}

impl IdempotencyKeys {
    /// Records the key of a publication. A version is kept for as long as the stream may retain the publication
    /// (`ttl_ms`): until then, it may be appended to another branch after a later version.
    pub fn record(
        &mut self,
        channel: &Channel,
        key: Arc<str>,
        operation: OperationId,
        position: Position,
        ttl_ms: u64,
        now: Millis,
    ) {
        let retention_ms =
            if is_version(&key) { ttl_ms.max(IDEMPOTENCY_TTL_MS) } else { IDEMPOTENCY_TTL_MS };
        let key_use =
            KeyUse { operation, position: Some(position), expires_at: now + retention_ms };
        self.insert(channel.clone(), key, key_use);
    }

    /// Removes expired keys if a sweep is due. Returns whether it was.
    pub fn expire(&mut self, now: Millis) -> bool {
        let is_due = !self.is_empty() && now >= self.next_sweep;
        if is_due {
            self.remove_expired(now);
            self.next_sweep = now + (self.uses.len() / SWEEP_KEYS_PER_MS) as u64;
        }
        is_due
    }

    /// Prunes superseded versions whose publications were dropped. The others are needed to detect outdated
    /// publications when diverged branches are merged. `stored_in` returns the operations whose publications a channel
    /// still has.
    pub fn prune_superseded(&mut self, stored_in: impl Fn(&Channel) -> BTreeSet<OperationId>) {
        if self.uses.len() < PRUNE_KEYS_MIN {
            return;
        }

        let mut obsolete = Vec::new();
        for (channel, versions) in self.superseded() {
            let stored = stored_in(channel);
            let excess = versions.len().saturating_sub(SUPERSEDED_MAX);
            for (number, key) in versions.into_iter().enumerate() {
                let map_key = ChannelKey::new(channel, key.clone());
                let mut uses = self.uses.get(&map_key).into_iter().flatten();
                if number < excess || !uses.any(|key_use| stored.contains(&key_use.operation)) {
                    obsolete.push(map_key);
                }
            }
        }

        for map_key in &obsolete {
            self.remove(map_key);
        }
    }

    /// Records that an operation used a key. If nodes disagree on the expiry, the later one wins.
    pub fn insert(&mut self, channel: Channel, key: Arc<str>, key_use: KeyUse) {
        let at = ChannelKey { channel, key: key.clone() };
        let string_bytes = string_bytes_of(&at);
        let operations = self.uses.entry(at).or_default();
        if operations.is_empty() {
            self.string_bytes += string_bytes;
        }
        match operations.binary_search_by_key(&key_use.operation, |other| other.operation) {
            Ok(at) => {
                let known = &mut operations[at];
                known.expires_at = key_use.expires_at.max(known.expires_at);
                known.position = key_use.position.max(known.position);
            }
            Err(at) => {
                operations.insert(at, key_use);
                self.by_operation.insert(key_use.operation, key);
                if operations.len() > OPERATIONS_MAX {
                    self.by_operation.remove(&operations.remove(0).operation);
                }
            }
        }
        if self.uses.len() > KEYS_AFTER_MERGE_MAX {
            self.evict_earliest(KEYS_AFTER_MERGE_MAX / 4);
        }
    }

    /// Evicts the `count` keys that expire first. Eviction is batched, because it has to scan all keys.
    fn evict_earliest(&mut self, mut count: usize) {
        let expiry =
            |operations: &KeyUses| operations.iter().map(|key_use| key_use.expires_at).max();
        let mut expiries: Vec<_> = self.uses.values().map(expiry).collect();
        let (_, last, _) = expiries.select_nth_unstable(count);
        let last = *last;
        let Self { uses, by_operation, string_bytes, .. } = self;
        uses.retain(|map_key, operations| {
            let keep = count == 0 || expiry(operations) > last;
            if !keep {
                (count, *string_bytes) = (count - 1, *string_bytes - string_bytes_of(map_key));
                for key_use in operations {
                    by_operation.remove(&key_use.operation);
                }
            }
            keep
        });
    }

    /// Whether an operation's publication was delivered without being stored, so that only its key remains.
    pub fn is_key_only(&self, channel: &Channel, operation: OperationId) -> bool {
        self.position(channel, operation) == Some(NOT_STORED)
    }

    /// Whether one more key fits.
    pub fn has_capacity(&self) -> bool {
        self.uses.len() < IDEMPOTENCY_KEYS_MAX
    }

    /// Whether this channel has any keys.
    pub fn has_any_for(&self, channel: &Channel) -> bool {
        if self.is_empty() {
            return false;
        }
        let mut following = self.uses.range(ChannelKey::new(channel, Arc::from(""))..);
        following.next().is_some_and(|(other, _)| other.channel == *channel)
    }

    /// The operations that used a key. For a version, this includes those with later versions, latest first.
    pub fn operations_for(
        &self,
        channel: &Channel,
        key: &Arc<str>,
        now: Millis,
    ) -> impl Iterator<Item = OperationId> {
        let (first, last) = (
            ChannelKey::new(channel, key.clone()),
            ChannelKey::new(channel, max_equivalent_key(key)),
        );
        let known = self.uses.range(first..=last).rev().flat_map(|(_, operations)| operations);
        known.filter(move |key_use| key_use.expires_at > now).map(|key_use| key_use.operation)
    }

    /// About how long ago an operation has used a key that is no version.
    pub fn age_ms(
        &self,
        channel: &Channel,
        key: &Arc<str>,
        operation: OperationId,
        now: Millis,
    ) -> Option<u64> {
        let uses = self.uses.get(&ChannelKey::new(channel, key.clone()))?;
        let key_use = uses.iter().find(|key_use| key_use.operation == operation)?;
        Some(IDEMPOTENCY_TTL_MS.saturating_sub(key_use.expires_at.since(now)))
    }

    /// The versions that a later one of the same version epoch has superseded, by channel.
    fn superseded(&self) -> BTreeMap<&Channel, Vec<&Arc<str>>> {
        let versions = self.uses.keys().filter(|it| is_version(&it.key));
        let following = versions.clone().skip(1);
        let mut superseded: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (ChannelKey { channel, key }, ChannelKey { channel: next, key: later }) in
            versions.zip(following)
        {
            if channel == next && epoch_prefix(key) == epoch_prefix(later) {
                superseded.entry(channel).or_default().push(key);
            }
        }
        superseded
    }

    fn remove(&mut self, map_key: &ChannelKey) {
        for key_use in self.uses.remove(map_key).into_iter().flatten() {
            self.by_operation.remove(&key_use.operation);
        }
        self.string_bytes -= string_bytes_of(map_key);
    }

    /// The current or former position of the publication of an operation that used a key.
    pub fn position(&self, channel: &Channel, operation: OperationId) -> Option<Position> {
        let key = self.find(operation)?;
        let operations = self.uses.get(&ChannelKey::new(channel, key.clone()))?;
        operations.iter().find(|key_use| key_use.operation == operation)?.position
    }

    /// The operations that have used the same key as this one.
    pub fn equivalents(
        &self,
        channel: &Channel,
        operation: OperationId,
    ) -> impl Iterator<Item = OperationId> + use<'_> {
        let key = self.find(operation).filter(|_| !is_disabled(Rule::SeenKeyIsSeen));
        let uses = key.and_then(|key| self.uses.get(&ChannelKey::new(channel, key.clone())));
        uses.into_iter().flatten().map(|key_use| key_use.operation)
    }

    /// The key of an operation.
    pub fn find(&self, operation: OperationId) -> Option<&Arc<str>> {
        self.by_operation.get(&operation)
    }

    /// Whether a branch with these positions has the same message from another operation that used the same key.
    pub fn has_other(
        &self,
        channel: &Channel,
        operation: OperationId,
        positions: &HashMap<OperationId, Position>,
        now: Millis,
    ) -> bool {
        let Some(key) = self.find(operation).filter(|_| !is_disabled(Rule::OneMessagePerKey))
        else {
            return false;
        };
        let mut others = self.operations_for(channel, key, now).filter(|other| *other != operation);
        others.any(|other| positions.contains_key(&other))
    }

    /// Each key with each of its operations.
    pub fn all(&self) -> impl Iterator<Item = (&Channel, &Arc<str>, &KeyUse)> {
        self.uses.iter().flat_map(|(ChannelKey { channel, key }, operations)| {
            operations.iter().map(move |key_use| (channel, key, key_use))
        })
    }

    /// Whether the tracked string length is correct. Slow: it scans all keys.
    pub fn is_size_consistent(&self) -> bool {
        self.string_bytes == self.uses.keys().map(string_bytes_of).sum::<usize>()
    }

    /// Approximate memory usage in bytes.
    pub fn bytes(&self) -> usize {
        self.string_bytes + self.by_operation.len() * KEY_OVERHEAD_BYTES
    }

    /// Whether there are no keys.
    pub fn is_empty(&self) -> bool {
        self.uses.is_empty()
    }

    fn remove_expired(&mut self, now: Millis) {
        let Self { uses, by_operation, string_bytes, .. } = self;
        uses.retain(|map_key, operations| {
            operations.retain(|key_use| {
                let keep = key_use.expires_at > now;
                if !keep {
                    by_operation.remove(&key_use.operation);
                }
                keep
            });
            if operations.is_empty() {
                *string_bytes -= string_bytes_of(map_key);
            }
            !operations.is_empty()
        });
    }
}
