//! Idempotency keys of a slot. Publications with the same key are one message. A key stands for one
//! operation, or for several if nodes took the same publication without knowing of each other.
//!
//! The [version](crate::protocol::version) of a publication is a key, too. It also stands for all later versions, so a
//! publication that comes late is taken for a repetition of the newer one.
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use smallvec::SmallVec;

use super::{ALLOC_OVERHEAD, SlotData};
use crate::mutant::{Rule, without};
use crate::ownership::data::lazy_box::{HasEmpty, LazyBox};
use crate::protocol::channel::Channel;
use crate::protocol::ids::{Position, StreamEpoch};
use crate::protocol::message::OperationId;
use crate::protocol::time::Millis;
use crate::protocol::version::{epoch_prefix, is_version, max_equivalent_key};

/// Idempotency keys remembered for a slot. Above it, publications with a new key are refused for now.
pub const IDEMPOTENCY_KEYS_MAX: usize = 131_072;
/// Idempotency keys remembered for a slot after copies are merged: two parts of a split may each have
/// remembered [`IDEMPOTENCY_KEYS_MAX`]. Above it, the keys that expire first are forgotten.
pub(super) const KEYS_AFTER_MERGE_MAX: usize = 2 * IDEMPOTENCY_KEYS_MAX;
/// How long an idempotency key is remembered.
pub const IDEMPOTENCY_TTL_MS: u64 = 300_000;
/// Fewer keys of a slot aren't searched for versions that can be forgotten.
const PRUNE_KEYS_MIN: usize = 64;
/// Versions remembered for a channel after later ones have overtaken them, so that several such channels fit into a
/// slot. A part of a split that has published more could show earlier ones again after it.
const SUPERSEDED_MAX: usize = 4_096;
/// Stands for the place of a publication that was shown and never kept. No stream has it.
const NOT_STORED: Position = Position { epoch: StreamEpoch::NONE, offset: 0 };
/// Most operations remembered for one key.
const OPERATIONS_MAX: usize = 8;

/// An operation that used a key.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct KeyUse {
    pub(super) operation: OperationId,
    /// Where its publication is, or was before the stream dropped it, or [`NOT_STORED`].
    pub(super) position: Option<Position>,
    /// When the key is forgotten.
    pub(super) expires_at: Millis,
}

/// The operations that used one key, sorted.
type KeyUses = SmallVec<[KeyUse; 1]>;

/// Bytes of a key with one operation, without its text: its entries in both maps (a third of a map's nodes is
/// empty), and the allocations for the key and for the channel's name.
const KEY_OVERHEAD_BYTES: usize =
    (size_of::<((Channel, Arc<str>), KeyUses)>() + size_of::<(OperationId, Arc<str>)>()) / 2 * 3
        + 2 * ALLOC_OVERHEAD;

/// A slot's keys are looked at again after one millisecond for each so many of them. So the share of time that this
/// takes doesn't grow with their number.
const SWEEP_KEYS_PER_MS: usize = 16;

/// See the module. Those with the same keys are equal.
#[derive(Clone, Debug, Default)]
pub struct IdempotencyKeys {
    uses: BTreeMap<(Channel, Arc<str>), KeyUses>,
    /// The key that each operation used.
    by_operation: BTreeMap<OperationId, Arc<str>>,
    /// Bytes of the keys and their channels' names.
    string_bytes: usize,
    /// When to look which of them can be forgotten.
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

fn string_bytes_of((channel, key): &(Channel, Arc<str>)) -> usize {
    channel.as_str().len() + key.len()
}

impl LazyBox<IdempotencyKeys> {
    /// Notes the key of a publication, if it has one. A version is remembered for as long as the stream may keep
    /// the publication (`ttl_ms`): until then, it may come onto another line after a later version.
    pub(super) fn record(
        &mut self,
        channel: &Channel,
        key: Option<Arc<str>>,
        (operation, position): (OperationId, Position),
        ttl_ms: u64,
        now: Millis,
    ) {
        if let Some(key) = key {
            let retention_ms =
                if is_version(&key) { ttl_ms.max(IDEMPOTENCY_TTL_MS) } else { IDEMPOTENCY_TTL_MS };
            let key_use =
                KeyUse { operation, position: Some(position), expires_at: now + retention_ms };
            self.insert(channel.clone(), key, key_use);
        }
    }

    /// Forgets keys that have expired, if it is time to look at them. Returns whether it was.
    pub(super) fn expire(&mut self, now: Millis) -> bool {
        let is_due = !self.is_empty() && now >= self.next_sweep;
        if is_due {
            self.remove_expired(now);
            self.next_sweep = now + (self.uses.len() / SWEEP_KEYS_PER_MS) as u64;
            self.free_if_empty();
        }
        is_due
    }
}

impl IdempotencyKeys {
    /// Notes that an operation used a key. If nodes differ on when it expires, the later time counts.
    pub(super) fn insert(&mut self, channel: Channel, key: Arc<str>, key_use: KeyUse) {
        let at = (channel, key.clone());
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

    /// Forgets the `count` keys that expire first. It forgets many at once, because it must look at all to
    /// find them.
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
                operations.iter().for_each(|key_use| drop(by_operation.remove(&key_use.operation)));
            }
            keep
        });
    }

    /// Whether an operation has shown its publication and has kept only the key.
    pub(crate) fn is_key_only(&self, channel: &Channel, operation: OperationId) -> bool {
        self.position(channel, operation) == Some(NOT_STORED)
    }

    /// Whether there is room for one more key.
    pub(crate) fn has_capacity(&self) -> bool {
        self.uses.len() < IDEMPOTENCY_KEYS_MAX
    }

    /// Whether a key of this channel is remembered.
    pub(crate) fn has_any_for(&self, channel: &Channel) -> bool {
        if self.is_empty() {
            return false;
        }
        let mut following = self.uses.range((channel.clone(), Arc::from(""))..);
        following.next().is_some_and(|((other, _), _)| other == channel)
    }

    /// The operations that used a key. For a version, also those with later ones; the latest comes first.
    fn operations_for(
        &self,
        channel: &Channel,
        key: &Arc<str>,
        now: Millis,
    ) -> impl Iterator<Item = OperationId> {
        let (first, last) =
            ((channel.clone(), key.clone()), (channel.clone(), max_equivalent_key(key)));
        let known = self.uses.range(first..=last).rev().flat_map(|(_, operations)| operations);
        known.filter(move |key_use| key_use.expires_at > now).map(|key_use| key_use.operation)
    }

    /// The versions that a later one of the same epoch has overtaken, by channel.
    fn superseded(&self) -> BTreeMap<&Channel, Vec<&Arc<str>>> {
        let versions = self.uses.keys().filter(|(_, key)| is_version(key));
        let following = versions.clone().skip(1);
        let mut superseded: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for ((channel, key), (next, later)) in versions.zip(following) {
            if channel == next && epoch_prefix(key) == epoch_prefix(later) {
                superseded.entry(channel).or_default().push(key);
            }
        }
        superseded
    }

    fn remove(&mut self, map_key: &(Channel, Arc<str>)) {
        for key_use in self.uses.remove(map_key).into_iter().flatten() {
            self.by_operation.remove(&key_use.operation);
        }
        self.string_bytes -= string_bytes_of(map_key);
    }

    /// Where the publication of an operation with a key is, or was.
    fn position(&self, channel: &Channel, operation: OperationId) -> Option<Position> {
        let key = self.find(operation)?;
        let operations = self.uses.get(&(channel.clone(), key.clone()))?;
        operations.iter().find(|key_use| key_use.operation == operation)?.position
    }

    /// The key of an operation.
    pub fn find(&self, operation: OperationId) -> Option<&Arc<str>> {
        self.by_operation.get(&operation)
    }

    /// Whether a line with these names has the same message from another operation, which used the same key.
    pub(super) fn has_other(
        &self,
        channel: &Channel,
        operation: OperationId,
        positions: &HashMap<OperationId, Position>,
        now: Millis,
    ) -> bool {
        let Some(key) = self.find(operation).filter(|_| !without(Rule::OneMessagePerKey)) else {
            return false;
        };
        let mut others = self.operations_for(channel, key, now).filter(|other| *other != operation);
        others.any(|other| positions.contains_key(&other))
    }

    /// Each key with each of its operations.
    pub(super) fn all(&self) -> impl Iterator<Item = (&Channel, &Arc<str>, &KeyUse)> {
        self.uses.iter().flat_map(|((channel, key), operations)| {
            operations.iter().map(move |key_use| (channel, key, key_use))
        })
    }

    /// Whether the counted bytes of text are right. Slow, since it looks at all keys.
    pub(super) fn is_size_consistent(&self) -> bool {
        self.string_bytes == self.uses.keys().map(string_bytes_of).sum::<usize>()
    }

    /// Roughly the bytes that they take.
    pub(super) fn bytes(&self) -> usize {
        self.string_bytes + self.by_operation.len() * KEY_OVERHEAD_BYTES
    }

    pub(crate) fn is_empty(&self) -> bool {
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

impl SlotData {
    /// Forgets versions that a later one has overtaken, if their publications are gone. The others are needed to
    /// find out what is late when lines that have parted are united.
    pub(super) fn prune_superseded_versions(&mut self) {
        if self.keys.uses.len() < PRUNE_KEYS_MIN {
            return;
        }
        let mut obsolete = Vec::new();
        for (channel, versions) in self.keys.superseded() {
            let stream = self.stream(channel).into_iter().flat_map(|stream| stream.entries());
            let detached =
                self.detached.get(channel).into_iter().flatten().map(|detached| &detached.entry);
            let stored: BTreeSet<_> = stream.chain(detached).map(|entry| entry.operation).collect();
            let excess = versions.len().saturating_sub(SUPERSEDED_MAX);
            for (number, key) in versions.into_iter().enumerate() {
                let map_key = (channel.clone(), key.clone());
                let key_use = self.keys.uses.get(&map_key).into_iter().flatten();
                if number < excess
                    || !key_use.into_iter().any(|key_use| stored.contains(&key_use.operation))
                {
                    obsolete.push(map_key);
                }
            }
        }
        obsolete.iter().for_each(|map_key| self.keys.remove(map_key));
    }

    /// The operation that an idempotency key stands for. If there are several, this is one that the line has.
    pub fn operation_of_key(
        &self,
        channel: &Channel,
        key: &Arc<str>,
        now: Millis,
    ) -> Option<OperationId> {
        let stream = self.stream(channel);
        let is_stored = |operation: &OperationId| {
            stream.is_some_and(|stream| stream.find(*operation).is_some())
        };
        let mut known = self.keys.operations_for(channel, key, now);
        let first = known.next()?;
        Some(std::iter::once(first).chain(known).find(is_stored).unwrap_or(first))
    }

    /// The position of the publication that an operation made. If it has an idempotency key, the position is
    /// known even after the stream has dropped it.
    pub fn position_of(&self, channel: &Channel, operation: OperationId) -> Option<Position> {
        let stored = self.stream(channel).and_then(|stream| stream.find(operation));
        stored.or_else(|| self.keys.position(channel, operation))
    }

    /// Notes the idempotency key of a publication that was shown and isn't kept.
    pub fn record_key_only(
        &mut self,
        channel: &Channel,
        key: Arc<str>,
        operation: OperationId,
        now: Millis,
    ) {
        self.invalidate_digest();
        self.applied.record(operation);
        self.keys.record(channel, Some(key), (operation, NOT_STORED), 0, now);
    }

    /// All idempotency keys.
    pub fn idempotency_keys(&self) -> &IdempotencyKeys {
        &self.keys
    }
}
