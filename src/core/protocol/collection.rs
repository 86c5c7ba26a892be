//! Collections: values that consist of *members*. A member has a name and a value, whose meaning depends on the type:
//!
//! | type | name | value | order |
//! | --- | --- | --- | --- |
//! | hash | the field | its value | by a hash of the name |
//! | set | the member | empty | by a hash of the name |
//! | list | a position | the element | by position |
//! | sorted set | the member | a [`Score`] | by score, then by name |
//! | stream | an [`EntryId`] | the fields | by id |
//!
//! A [`CollectionOp`] reads a collection and returns [`MemberChange`]s. The owner replicates only these, and every
//! replica applies them. Each member has the stamp of its last change, so two collections can be merged.
//!
//! - `hash.rs`, `set.rs`, `list.rs`, `sorted_set.rs` and `stream.rs` have the operations of each type, and `members.rs`
//!   the shared ones.
//! - `editor.rs` collects the changes of one operation, and `batch.rs` applies many at once.
//! - `merge.rs` merges two collections, and `insertion.rs` rebuilds one.
//! - `packed_map.rs` stores the members. A clone shares its memory, so it is a snapshot at almost no cost.
mod batch;
mod editor;
mod hash;
mod insertion;
mod list;
mod member;
mod members;
mod merge;
mod op;
mod packed_map;
mod selection;
mod set;
mod sorted_set;
mod stream;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::fmt;
use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::named_enum;
use crate::value::TRANSACTION_BYTES_MAX;
pub use editor::Edits;
pub use hash::HashOp;
pub use insertion::Insertion;
pub use list::{End, ListOp, Search, position_in_parts};
pub use member::{Member, MemberStamp};
pub use members::{MemberOp, Parts, RangeRead};
pub use op::{
    CollectionOp, CollectionOutput, Evaluation, MEMBERS_PER_STEP, OverBudget, PAGE_BYTES, Returned,
};
use packed_map::PackedMap;
pub use selection::Selection;
pub use set::SetOp;
pub use sorted_set::{AddOptions, Score, SortedSetOp};
pub use stream::{EntryId, NewId, StreamOp, Trim};

/// The length of the hash that precedes a name in its key.
const PREFIX_BYTES: usize = 4;
/// A hash up to this length returns its fields in the order of their insertion. Applications rely on that.
const ORDERED_FIELDS_MAX: usize = 128;

named_enum! {
    /// The Redis type of a collection. It determines what the name and the value of a member mean.
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
    pub enum CollectionKind,
    /// The name in metrics and in the server API.
    name {
        /// A map from fields to values.
        Hash: "hash",
        /// Distinct names without values.
        Set: "set",
        /// A sequence of elements. The name of each member is its position.
        List: "list",
        /// Distinct members, ordered by their scores.
        SortedSet: "zset",
        /// Entries in the order of their ids (version 7).
        Stream: "stream",
    }
}

impl CollectionKind {
    /// Whether members are in the order of their names, so that one change can remove a range.
    fn is_sequence(self) -> bool {
        matches!(self, Self::List | Self::Stream)
    }

    /// Whether an untrusted member is valid in this type.
    pub fn accepts(self, name: &[u8], value: &[u8]) -> bool {
        name.len() + value.len() <= TRANSACTION_BYTES_MAX
            && match self {
                Self::Hash => true,
                Self::Stream => name.len() == EntryId::BYTES,
                Self::Set => value.is_empty(),
                Self::List => list::is_position(name),
                Self::SortedSet => {
                    value.len() == Score::BYTES && !Score::from_bytes(value).get().is_nan()
                }
            }
    }
}

/// The name and the value of a member.
pub type Pair = (Bytes, Bytes);

/// A change of a collection.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MemberChange {
    /// Adds or replaces the member with this name.
    Put(Bytes, Bytes),
    /// Removes the member with this name.
    Remove(Bytes),
    /// Removes the members of a list or a stream between two names, inclusive.
    RemoveRange(Bytes, Bytes),
}

impl MemberChange {
    /// The size of the names and the value.
    pub fn payload_bytes(&self) -> usize {
        match self {
            Self::Put(first, second) | Self::RemoveRange(first, second) => {
                first.len() + second.len()
            }
            Self::Remove(name) => name.len(),
        }
    }
}

/// A hash, a set, a list, a sorted set or a stream. A stored one is never empty, so an empty one stands for omitted members.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Collection {
    kind: CollectionKind,
    /// The change with which this collection has replaced another value. No member counts as older.
    floor: MemberStamp,
    /// By name. Except in a sequence, a hash precedes the name, so that a number can be the cursor of a scan.
    members: PackedMap,
    /// For a sorted set: the score and the name of each member. Snapshots carry it, so that no node must sort it.
    by_score: PackedMap,
}

impl fmt::Debug for Collection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}", self.kind.name(), self.len())
    }
}

// Queries.
impl Collection {
    /// Determines what the names and the values of the members mean.
    pub fn kind(&self) -> CollectionKind {
        self.kind
    }

    /// The number of members.
    pub fn len(&self) -> usize {
        self.members.len()
    }

    /// Whether there are no members.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Approximate memory usage in bytes.
    pub fn bytes(&self) -> usize {
        size_of::<Self>() + self.members.bytes() + self.by_score.bytes()
    }

    /// The member with this name.
    pub fn get(&self, name: &[u8]) -> Option<Member<'_>> {
        let entry = self.members.get(&self.key_of(name))?;
        Some(Member::decode(entry, self.prefix_bytes()))
    }

    /// All members in order.
    pub fn iter(&self) -> impl Iterator<Item = Member<'_>> {
        self.range(0..self.len(), false)
    }

    /// The members with these ranks, in order or in reverse.
    fn range(&self, ranks: Range<usize>, reverse: bool) -> impl Iterator<Item = Member<'_>> {
        self.ordered().range(ranks, reverse).map(|entry| match self.kind {
            CollectionKind::SortedSet => Member::decode_by_score(entry),
            _ => Member::decode(entry, self.prefix_bytes()),
        })
    }

    fn at(&self, rank: usize) -> Option<Member<'_>> {
        self.range(rank..rank + 1, false).next()
    }

    /// The members that follow a name, which needn't exist. This order doesn't depend on values, so a reader that
    /// continues after each page gets each member once.
    pub fn after(&self, name: Option<&[u8]>) -> impl Iterator<Item = Member<'_>> {
        let key = name.map(|name| self.key_of(name));
        let first = key.map_or(0, |key| self.members.rank(|other| other <= &*key));
        self.by_name(first)
    }

    fn by_name(&self, first_rank: usize) -> impl Iterator<Item = Member<'_>> {
        let entries = self.members.range(first_rank..self.len(), false);
        entries.map(|entry| Member::decode(entry, self.prefix_bytes()))
    }

    /// Sorts the fields of a small hash by their insertion.
    pub fn sort_by_insertion(&self, members: &mut [Member<'_>]) {
        if self.kind == CollectionKind::Hash && self.len() <= ORDERED_FIELDS_MAX {
            members.sort_by_key(|member| member.order);
        }
    }

    /// Whether a new member records its position among the insertions.
    fn orders_new_fields(&self) -> bool {
        self.kind == CollectionKind::Hash && self.len() < ORDERED_FIELDS_MAX
    }

    /// The map that defines the ranks.
    fn ordered(&self) -> &PackedMap {
        if self.kind == CollectionKind::SortedSet { &self.by_score } else { &self.members }
    }

    fn prefix_bytes(&self) -> usize {
        if self.kind.is_sequence() { 0 } else { PREFIX_BYTES }
    }

    fn key_of<'a>(&self, name: &'a [u8]) -> Cow<'a, [u8]> {
        match self.kind {
            CollectionKind::List | CollectionKind::Stream => name.into(),
            _ => [&xxh3_64(name).to_be_bytes()[..PREFIX_BYTES], name].concat().into(),
        }
    }

    /// Splits the collection into parts of about this size, for a snapshot. They share its memory.
    pub fn split(&self, part_bytes: usize) -> Vec<Self> {
        if self.bytes() <= part_bytes {
            return vec![self.clone()];
        }
        let empty = || Self::replacing(self.kind, self.floor);
        let by_name = self.members.split(part_bytes).map(|members| Self { members, ..empty() });
        let by_score = self.by_score.split(part_bytes).map(|by_score| Self { by_score, ..empty() });
        by_name.chain(by_score).collect()
    }
}

// Mutations.
impl Collection {
    /// Creates an empty collection.
    pub fn new(kind: CollectionKind) -> Self {
        Self::replacing(kind, MemberStamp::default())
    }

    /// Creates an empty collection in place of a value that was deleted by the change with this stamp.
    pub fn replacing(kind: CollectionKind, floor: MemberStamp) -> Self {
        Self { kind, floor, members: PackedMap::default(), by_score: PackedMap::default() }
    }

    /// A copy whose members count as written by the change with this stamp.
    #[must_use]
    pub fn copied_at(&self, floor: MemberStamp) -> Self {
        Self { floor, ..self.clone() }
    }

    /// Adds the next of the parts that [`Self::split`] made. A part that it already has changes nothing.
    pub fn append_part(&mut self, part: &Self) {
        self.members.append(&part.members);
        self.by_score.append(&part.by_score);
    }

    /// Applies a change with this stamp.
    pub fn apply(&mut self, change: &MemberChange, stamp: MemberStamp) {
        match change {
            MemberChange::Put(name, value) => self.put(name, value, stamp),
            MemberChange::Remove(name) => self.remove(name),
            MemberChange::RemoveRange(first, last) if self.kind.is_sequence() => {
                self.members.remove_ranks(self.members.ranks_between(first, last));
            }
            MemberChange::RemoveRange(..) => {}
        }
    }

    fn put(&mut self, name: &[u8], value: &[u8], stamp: MemberStamp) {
        let key = self.key_of(name);
        let (ranks, entry) = self.members.locate(&key);
        let previous = entry.map(|entry| Member::decode(entry, self.prefix_bytes()));
        let order = match previous {
            Some(previous) => previous.order,
            None if self.orders_new_fields() => {
                self.iter().map(|field| field.order.saturating_add(1)).max().unwrap_or(0)
            }
            None => 0,
        };
        if self.kind == CollectionKind::SortedSet {
            if let Some(previous) = previous {
                self.by_score.remove(&[previous.value, name].concat());
            }
            let key = [value, name].concat();
            self.by_score.replace(self.by_score.locate(&key).0, &key, &[]);
        }
        self.members.replace(ranks, &key, &[&Member::encode_header(stamp, order), value]);
    }

    fn remove(&mut self, name: &[u8]) {
        let (ranks, Some(entry)) = self.members.locate(&self.key_of(name)) else { return };
        if self.kind == CollectionKind::SortedSet {
            self.by_score.remove(&[Member::decode(entry, PREFIX_BYTES).value, name].concat());
        }
        self.members.remove_ranks(ranks);
    }
}
