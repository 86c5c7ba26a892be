//! Idempotency keys of a slot. Publications with the same key are one message. A key stands for one
//! operation, or for several if nodes took the same publication without knowing of each other.
//!
//! The [version](crate::protocol::version) of a publication is a key, too. It also stands for all later versions, so a
//! publication that comes late is taken for a repetition of the newer one.
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use smallvec::SmallVec;

use super::{ALLOCATION, Holding};
use crate::mutant::{Rule, without};
use crate::ownership::data::rare::{HasNothing, Rare};
use crate::protocol::channel::Channel;
use crate::protocol::ids::{Position, StreamEpoch};
use crate::protocol::message::OperationId;
use crate::protocol::time::Millis;
use crate::protocol::version::{epoch_of, is_version, last_like};

/// Idempotency keys remembered for a slot. Above it, publications with a new key are refused for now.
pub const KEYS_MAX: usize = 131_072;
/// Idempotency keys remembered for a slot after copies are merged: two parts of a split may each have
/// remembered [`KEYS_MAX`]. Above it, the keys that expire first are forgotten.
pub(super) const KEYS_HELD_MAX: usize = 2 * KEYS_MAX;
/// How long an idempotency key is remembered.
pub const KEY_MS: u64 = 300_000;
/// Fewer keys of a slot aren't searched for versions that can be forgotten.
const SEARCHED_MIN: usize = 64;
/// Versions remembered for a channel after later ones have overtaken them, so that several such channels fit into a
/// slot. A part of a split that has published more could show earlier ones again after it.
const OVERTAKEN_MAX: usize = 4_096;
/// Stands for the place of a publication that was shown and never kept. No stream has it.
const NOWHERE: Position = Position { epoch: StreamEpoch::NONE, offset: 0 };
/// Most operations remembered for one key.
const OPERATIONS_MAX: usize = 8;

/// An operation that used a key.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct Used {
    pub(super) operation: OperationId,
    /// Where its publication is, or was before the stream dropped it, or [`NOWHERE`].
    pub(super) position: Option<Position>,
    /// When the key is forgotten.
    pub(super) expires: Millis,
}

/// The operations that used one key, sorted.
type KeyUses = SmallVec<[Used; 1]>;

/// Bytes of a key with one operation, without its text: its entries in both maps (a third of a map's nodes is
/// empty), and the allocations for the key and for the channel's name.
const KEY_BYTES: usize =
    (size_of::<((Channel, Arc<str>), KeyUses)>() + size_of::<(OperationId, Arc<str>)>()) / 2 * 3
        + 2 * ALLOCATION;

/// A slot's keys are looked at again after one millisecond for each so many of them. So the share of time that this
/// takes doesn't grow with their number.
const KEYS_PER_MS: usize = 16;

/// See the module. Those with the same keys are equal.
#[derive(Clone, Debug, Default)]
pub struct Keys {
    known: BTreeMap<(Channel, Arc<str>), KeyUses>,
    /// The key that each operation used.
    of_operations: BTreeMap<OperationId, Arc<str>>,
    /// Bytes of the keys and their channels' names.
    text: usize,
    /// When to look which of them can be forgotten.
    look_at: Millis,
}

impl PartialEq for Keys {
    fn eq(&self, other: &Self) -> bool {
        (&self.known, &self.of_operations) == (&other.known, &other.of_operations)
    }
}

impl HasNothing for Keys {
    const NOTHING: &'static Self = &Self {
        known: BTreeMap::new(),
        of_operations: BTreeMap::new(),
        text: 0,
        look_at: Millis(0),
    };
}

fn text_of((channel, key): &(Channel, Arc<str>)) -> usize {
    channel.as_str().len() + key.len()
}

impl Rare<Keys> {
    /// Notes the key of a publication, if it has one. A version is remembered for as long as the stream may keep
    /// the publication (`ttl_ms`): until then, it may come onto another line after a later version.
    pub(super) fn remember(
        &mut self,
        channel: &Channel,
        key: Option<Arc<str>>,
        (operation, position): (OperationId, Position),
        ttl_ms: u64,
        now: Millis,
    ) {
        if let Some(key) = key {
            let kept_ms = if is_version(&key) { ttl_ms.max(KEY_MS) } else { KEY_MS };
            let used = Used { operation, position: Some(position), expires: now + kept_ms };
            self.insert(channel.clone(), key, used);
        }
    }

    /// Forgets keys that have expired, if it is time to look at them. Returns whether it was.
    pub(super) fn expire(&mut self, now: Millis) -> bool {
        let looks = !self.is_empty() && now >= self.look_at;
        if looks {
            self.forget_ended(now);
            self.look_at = now + (self.known.len() / KEYS_PER_MS) as u64;
            self.tidy();
        }
        looks
    }
}

impl Keys {
    /// Notes that an operation used a key. If nodes differ on when it expires, the later time counts.
    pub(super) fn insert(&mut self, channel: Channel, key: Arc<str>, used: Used) {
        let at = (channel, key.clone());
        let text = text_of(&at);
        let operations = self.known.entry(at).or_default();
        if operations.is_empty() {
            self.text += text;
        }
        match operations.binary_search_by_key(&used.operation, |other| other.operation) {
            Ok(at) => {
                let known = &mut operations[at];
                known.expires = used.expires.max(known.expires);
                known.position = used.position.max(known.position);
            }
            Err(at) => {
                operations.insert(at, used);
                self.of_operations.insert(used.operation, key);
                if operations.len() > OPERATIONS_MAX {
                    self.of_operations.remove(&operations.remove(0).operation);
                }
            }
        }
        if self.known.len() > KEYS_HELD_MAX {
            self.forget_first(KEYS_HELD_MAX / 4);
        }
    }

    /// Forgets the `count` keys that expire first. It forgets many at once, because it must look at all to
    /// find them.
    fn forget_first(&mut self, mut count: usize) {
        let end = |operations: &KeyUses| operations.iter().map(|used| used.expires).max();
        let mut ends: Vec<_> = self.known.values().map(end).collect();
        let (_, last, _) = ends.select_nth_unstable(count);
        let last = *last;
        let Self { known, of_operations, text, .. } = self;
        known.retain(|at, operations| {
            let keeps = count == 0 || end(operations) > last;
            if !keeps {
                (count, *text) = (count - 1, *text - text_of(at));
                operations.iter().for_each(|used| drop(of_operations.remove(&used.operation)));
            }
            keeps
        });
    }

    /// Whether an operation has shown its publication and has kept only the key.
    pub(crate) fn has_only_shown(&self, channel: &Channel, operation: OperationId) -> bool {
        self.position(channel, operation) == Some(NOWHERE)
    }

    /// Whether there is room for one more key.
    pub(crate) fn has_room(&self) -> bool {
        self.known.len() < KEYS_MAX
    }

    /// Whether a key of this channel is remembered.
    pub(crate) fn any_of(&self, channel: &Channel) -> bool {
        if self.is_empty() {
            return false;
        }
        let mut behind = self.known.range((channel.clone(), Arc::from(""))..);
        behind.next().is_some_and(|((other, _), _)| other == channel)
    }

    /// The operations that used a key. For a version, also those with later ones; the latest comes first.
    fn of(
        &self,
        channel: &Channel,
        key: &Arc<str>,
        now: Millis,
    ) -> impl Iterator<Item = OperationId> {
        let (first, last) = ((channel.clone(), key.clone()), (channel.clone(), last_like(key)));
        let known = self.known.range(first..=last).rev().flat_map(|(_, operations)| operations);
        known.filter(move |used| used.expires > now).map(|used| used.operation)
    }

    /// The versions that a later one of the same epoch has overtaken, by channel.
    fn overtaken(&self) -> BTreeMap<&Channel, Vec<&Arc<str>>> {
        let versions = self.known.keys().filter(|(_, key)| is_version(key));
        let behind = versions.clone().skip(1);
        let mut overtaken: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for ((channel, key), (next, later)) in versions.zip(behind) {
            if channel == next && epoch_of(key) == epoch_of(later) {
                overtaken.entry(channel).or_default().push(key);
            }
        }
        overtaken
    }

    fn forget(&mut self, at: &(Channel, Arc<str>)) {
        for used in self.known.remove(at).into_iter().flatten() {
            self.of_operations.remove(&used.operation);
        }
        self.text -= text_of(at);
    }

    /// Where the publication of an operation with a key is, or was.
    fn position(&self, channel: &Channel, operation: OperationId) -> Option<Position> {
        let key = self.find(operation)?;
        let operations = self.known.get(&(channel.clone(), key.clone()))?;
        operations.iter().find(|used| used.operation == operation)?.position
    }

    /// The key of an operation.
    pub fn find(&self, operation: OperationId) -> Option<&Arc<str>> {
        self.of_operations.get(&operation)
    }

    /// Whether a line with these names has the same message from another operation, which used the same key.
    pub(super) fn has_other(
        &self,
        channel: &Channel,
        operation: OperationId,
        names: &HashMap<OperationId, Position>,
        now: Millis,
    ) -> bool {
        let Some(key) = self.find(operation).filter(|_| !without(Rule::OneMessageAKey)) else {
            return false;
        };
        let mut others = self.of(channel, key, now).filter(|other| *other != operation);
        others.any(|other| names.contains_key(&other))
    }

    /// Each key with each of its operations.
    pub(super) fn all(&self) -> impl Iterator<Item = (&Channel, &Arc<str>, &Used)> {
        self.known.iter().flat_map(|((channel, key), operations)| {
            operations.iter().map(move |used| (channel, key, used))
        })
    }

    /// Whether the counted bytes of text are right. Slow, since it looks at all keys.
    pub(super) fn is_weighed(&self) -> bool {
        self.text == self.known.keys().map(text_of).sum::<usize>()
    }

    /// Roughly the bytes that they take.
    pub(super) fn bytes(&self) -> usize {
        self.text + self.of_operations.len() * KEY_BYTES
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.known.is_empty()
    }

    fn forget_ended(&mut self, now: Millis) {
        let Self { known, of_operations, text, .. } = self;
        known.retain(|at, operations| {
            operations.retain(|used| {
                let keeps = used.expires > now;
                if !keeps {
                    of_operations.remove(&used.operation);
                }
                keeps
            });
            if operations.is_empty() {
                *text -= text_of(at);
            }
            !operations.is_empty()
        });
    }
}

impl Holding {
    /// Forgets versions that a later one has overtaken, if their publications are gone. The others are needed to
    /// find out what is late when lines that have parted are united.
    pub(super) fn forget_overtaken(&mut self) {
        if self.keys.known.len() < SEARCHED_MIN {
            return;
        }
        let mut gone = Vec::new();
        for (channel, versions) in self.keys.overtaken() {
            let stream = self.stream(channel).into_iter().flat_map(|stream| stream.entries());
            let loose = self.loose.get(channel).into_iter().flatten().map(|loose| &loose.entry);
            let held: BTreeSet<_> = stream.chain(loose).map(|entry| entry.operation).collect();
            let beyond = versions.len().saturating_sub(OVERTAKEN_MAX);
            for (number, key) in versions.into_iter().enumerate() {
                let at = (channel.clone(), key.clone());
                let used = self.keys.known.get(&at).into_iter().flatten();
                if number < beyond || !used.into_iter().any(|used| held.contains(&used.operation)) {
                    gone.push(at);
                }
            }
        }
        gone.iter().for_each(|at| self.keys.forget(at));
    }

    /// The operation that an idempotency key stands for. If there are several, this is one that the line has.
    pub fn operation_of_key(
        &self,
        channel: &Channel,
        key: &Arc<str>,
        now: Millis,
    ) -> Option<OperationId> {
        let stream = self.stream(channel);
        let held = |of: &OperationId| stream.is_some_and(|stream| stream.find(*of).is_some());
        let mut known = self.keys.of(channel, key, now);
        let first = known.next()?;
        Some(std::iter::once(first).chain(known).find(held).unwrap_or(first))
    }

    /// The position of the publication that an operation made. If it has an idempotency key, the position is
    /// known even after the stream has dropped it.
    pub fn place_of(&self, channel: &Channel, operation: OperationId) -> Option<Position> {
        let held = self.stream(channel).and_then(|stream| stream.find(operation));
        held.or_else(|| self.keys.position(channel, operation))
    }

    /// Notes the idempotency key of a publication that was shown and isn't kept.
    pub fn note_shown(
        &mut self,
        channel: &Channel,
        key: Arc<str>,
        operation: OperationId,
        now: Millis,
    ) {
        self.changed();
        self.applied.note(operation);
        self.keys.remember(channel, Some(key), (operation, NOWHERE), 0, now);
    }

    /// All idempotency keys.
    pub fn keys(&self) -> &Keys {
        &self.keys
    }
}
