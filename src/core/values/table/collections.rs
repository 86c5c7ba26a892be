//! The collections in a value table: applies changes of their members, and merges them member by member.
use std::collections::BTreeSet;
use std::sync::Arc;

use super::{LastChange, ValueTable};
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::collection::{Collection, CollectionKind, MemberChange, MemberStamp};
use orbweb_protocol::peer::{MemberBase, ValueDelta, VersionVector};
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::Stamp;
use orbweb_protocol::value::{KeySpace, ValueCounts, ValueKey};

impl ValueTable {
    /// The collection of a key, even if it has expired.
    pub fn collection(&self, key: &ValueKey) -> Option<&Arc<Collection>> {
        self.live.get(key)?.collection()
    }

    /// Whether a key has a collection of this type that hasn't expired.
    pub fn has_members(&self, key: &ValueKey, kind: CollectionKind, now: Millis) -> bool {
        self.collection(key).is_some_and(|it| it.kind() == kind) && !self.has_expired(key, now)
    }

    /// Counts the values and the collections.
    pub fn total_counts(&self) -> ValueCounts {
        let layout_keys = self.counts.get(&KeySpace::LAYOUT).map_or(0, |count| count.keys);
        let mut total =
            ValueCounts { all: self.live.len() as u64 - layout_keys, ..ValueCounts::default() };
        for (kind, count) in &self.collection_counts {
            total.collections[*kind as usize] = *count;
        }
        total
    }

    /// Counts an entry of `live` that was added, or with `is_added = false` removed.
    pub(super) fn count_collection(&mut self, last: &LastChange, is_added: bool) {
        let update = |sum: &mut u64, n: u64| *sum = if is_added { *sum + n } else { *sum - n };
        if let Some(collection) = last.collection() {
            let count = self.collection_counts.get_or_default(collection.kind());
            update(&mut count.keys, 1);
            update(&mut count.members, collection.len() as u64);
        }
    }

    /// The collection that a delta copies. Call this before any part of the change is applied.
    pub(super) fn source_of(&self, delta: &ValueDelta) -> Option<Arc<Collection>> {
        let ValueDelta::Members { base: MemberBase::CopyOf(source), .. } = delta else {
            return None;
        };
        self.collection(source).cloned()
    }

    /// Takes a key's entry out of the table, and returns the members that a delta's changes apply to.
    pub(super) fn take_base(
        &mut self,
        key: &ValueKey,
        kind: CollectionKind,
        base: &MemberBase,
        source: Option<Arc<Collection>>,
        stamp: Stamp,
    ) -> Arc<Collection> {
        let deleted_at = self.tombstones.get(key).map(|tombstone| tombstone.stamp.into());
        let stored = self.remove(key).and_then(LastChange::into_collection);
        let members = match base {
            MemberBase::Stored => stored,
            MemberBase::New => {
                Some(Collection::replacing(kind, deleted_at.unwrap_or_default()).into())
            }
            MemberBase::Replaced => None,
            MemberBase::CopyOf(_) => source.map(|source| source.copied_at(stamp.into()).into()),
        };
        members.unwrap_or_else(|| Collection::replacing(kind, stamp.into()).into())
    }

    /// Applies changes to a collection that is out of the table, and stores it unless it is empty.
    pub(super) fn apply_members(
        &mut self,
        key: &ValueKey,
        mut collection: Arc<Collection>,
        changes: &[MemberChange],
        stamp: Stamp,
        ttl_ms: Option<u64>,
        now: Millis,
    ) {
        if !changes.is_empty() {
            Arc::make_mut(&mut collection).apply_all(changes, stamp.into());
        }
        if collection.is_empty() {
            self.last_removal = stamp;
            self.record_forgotten(key, stamp);
        } else {
            self.insert(
                key.clone(),
                LastChange::of_collection(stamp, collection, ttl_ms.map(|ms| now + ms), now),
                true,
            );
        }
    }

    /// Adds a further part of a snapshot's collection.
    pub(super) fn append_part(&mut self, key: &ValueKey, part: &Collection, now: Millis) {
        let entry = self.collection(key).is_some().then(|| self.remove(key)).flatten();
        let Some((stamp, expires_at)) = entry.as_ref().map(|it| (it.stamp, it.expires_at())) else {
            return;
        };
        if let Some(mut collection) = entry.and_then(LastChange::into_collection) {
            Arc::make_mut(&mut collection).append_part(part);
            self.insert(
                key.clone(),
                LastChange::of_collection(stamp, collection, expires_at, now),
                true,
            );
        }
    }

    /// Removes from each table's collections the members that the other table has removed. If both have a collection of
    /// one type under a key, this table gets their union, with the TTL of the later one.
    pub(super) fn merge_collections(&mut self, other: &mut Self, now: Millis) {
        if is_disabled(Rule::MergeMembers) {
            return;
        }

        let entries = self.live.iter().chain(&other.live);
        let collections = entries.filter(|(_, last)| last.collection().is_some());
        let keys: BTreeSet<_> = collections.map(|(key, _)| key.clone()).collect();
        let is_known_there = self.member_known_to(other);
        let is_known_here = other.member_known_to(self);

        // If the later collection won as a whole, the members that the other side has added would be lost.
        for key in &keys {
            match (self.collection(key), other.collection(key)) {
                (Some(ours), Some(theirs)) if ours.kind() == theirs.kind() => {
                    let union = match ours == theirs {
                        true => Collection::clone(ours),
                        false => ours.merged(theirs, &is_known_there, &is_known_here),
                    };
                    let entries = [self.remove(key), other.remove(key)].into_iter().flatten();
                    let later = entries.max_by_key(|last| last.stamp);
                    if let Some(last) = later {
                        self.replace_members(key, &last, union.clone(), now);
                    }
                }
                _ => {
                    self.drop_known_members(key, &is_known_there, now);
                    other.drop_known_members(key, &is_known_here, now);
                }
            }
        }
    }

    /// Removes the members that another table has seen, because it no longer has this collection.
    fn drop_known_members(
        &mut self,
        key: &ValueKey,
        is_known: impl Fn(MemberStamp) -> bool,
        now: Millis,
    ) {
        let Some(ours) = self.collection(key) else { return };
        let unseen = ours.merged(&Collection::new(ours.kind()), is_known, |_| false);
        if let Some(last) = self.remove(key) {
            self.replace_members(key, &last, unseen, now);
        }
    }

    fn replace_members(
        &mut self,
        key: &ValueKey,
        last: &LastChange,
        members: Collection,
        now: Millis,
    ) {
        if members.is_empty() {
            self.last_forgotten = self.last_forgotten.max(Some(last.stamp));
        } else {
            let last =
                LastChange::of_collection(last.stamp, members.into(), last.expires_at(), now);
            self.insert(key.clone(), last, true);
        }
    }

    /// Returns a predicate for whether `other` has applied the change of one of this table's members.
    fn member_known_to(&self, other: &Self) -> impl Fn(MemberStamp) -> bool + use<> {
        let histories = self.history.as_ref().zip(other.history.as_ref());
        let horizon =
            histories.map_or(0, |(ours, theirs)| VersionVector::horizon_for(theirs, ours));
        let theirs = other.history.clone().unwrap_or_default();
        move |stamp| stamp.is_in(&theirs, horizon)
    }
}
