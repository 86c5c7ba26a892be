//! Merges two tables of one slot. Usually one table wins, and the other is discarded with all the changes that its
//! owner never committed. That needs evidence: the winner's owner has heard from a registered replica, and the loser has no
//! commit that the winner lacks. Otherwise tables are merged key by key. Only an operator can cause that: with
//! a recovery, with a restored disk, or with a disk of release 0.7, where both sides of a partition could write.
//!
//! A merge by key changes only keys that the other side has written, and counts those that both have.
//!
//! Only an owner or a claimant merges by key. The result depends on the order of merges and changes, so a follower
//! couldn't reproduce it: it installs the owner's table instead.
use std::collections::BTreeSet;
use std::num::NonZeroU64;

use super::{LastChange, ValueTable};
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::ids::Epoch;
use orbweb_protocol::peer::{HistoryOrigin, TableVersion, ValuesSnapshot, VersionVector};
use orbweb_protocol::time::Millis;
use orbweb_protocol::value::{KeySpace, ValueKey};

impl ValueTable {
    /// Merges the complete table of another node, as an owner or a claimant does.
    pub fn merge_table(&mut self, other: Self, now: Millis) {
        if self.supersedes(&other) {
            self.conflicts += self.count_unverifiable(&other);
            self.adopt_commits(&other);
            self.adopt_replies(&other, now);
        } else if other.supersedes(self) {
            let conflicts = self.conflicts + other.count_unverifiable(self);
            self.replace_with(other);
            self.conflicts = conflicts;
        } else {
            self.merge_differences(other, now);
        }
        self.continue_after_merge(usize::MAX, now);
    }

    /// Installs the owner's table on a follower, unless the follower's is more recent. Returns false if each has changes
    /// of its own: the owner must then merge the follower's table first.
    pub fn install_table(&mut self, owners: Self, now: Millis) -> bool {
        let has_same_keys = [0, owners.keys_fingerprint].contains(&self.keys_fingerprint);
        if self.is_replaced_by(&owners) {
            self.replace_with(owners);
        } else if self.supersedes(&owners) {
            self.adopt_commits(&owners);
        } else if self.history.is_none() && has_same_keys || is_disabled(Rule::OnlyOwnersMerge) {
            self.merge_by_key(owners, now);
        } else {
            // With a history, the owner's table will show when it includes this one.
            if self.history.is_none() {
                self.history = Some(VersionVector::default());
                self.record_unversioned_keys();
            }
            return false;
        }
        self.continue_after_merge(self.step_entries(), now);
        true
    }

    /// Whether a follower with this table needs that of its owner instead.
    pub(super) fn is_replaced_by(&self, owners: &Self) -> bool {
        let is_absorbed = (owners.history.as_ref().zip(self.history.as_ref()))
            .is_some_and(|(theirs, ours)| owners.epoch >= self.epoch && theirs.absorbs(ours));
        (is_absorbed || owners.supersedes(self)) && self.fingerprint() != owners.fingerprint()
    }

    /// Applies buffered changes with about this many entries. Only a follower applies the others in later steps.
    fn continue_after_merge(&mut self, entries: usize, now: Millis) {
        self.apply_buffered(entries, |_, _| {});
        self.touched_at = now;
    }

    /// Records that the owner of `epoch` continues without having heard from a registered replica.
    pub fn record_unclean_failover(&mut self, epoch: Epoch) {
        if let Some(history) = &mut self.history {
            history.record_unclean_failover(epoch);
        }
    }

    /// Returns how many keys have lost a write in merges since the last call.
    pub fn take_conflicts(&mut self) -> u64 {
        std::mem::take(&mut self.conflicts)
    }

    /// Identifies the last merge by key, if there was one since the table was taken over.
    pub fn merge_id(&self) -> Option<NonZeroU64> {
        self.history.as_ref()?.merge_id
    }

    /// Adds the next part of a snapshot to a new table.
    pub fn decode_part(&mut self, part: &ValuesSnapshot, now: Millis) {
        self.history.get_or_insert_default();
        self.merge_by_stamps(part, 0, now);
    }

    /// Completes a new table with the last part of its snapshot.
    #[must_use]
    pub fn decoded(mut self, part: &ValuesSnapshot, version: TableVersion, now: Millis) -> Self {
        self.decode_part(part, now);
        (self.history, self.committed) = (Some(version.history), version.committed);
        self.last_forgotten = self.last_stamp();
        self
    }

    fn replace_with(&mut self, mut other: Self) {
        other.adopt_commits(self);
        let Self { keep_tombstones_until, large_bytes, .. } = *self;
        *self =
            Self { buffered: self.buffered.take(), keep_tombstones_until, large_bytes, ..other };
    }

    /// Whether this table makes all of `other` obsolete.
    pub(super) fn supersedes(&self, other: &Self) -> bool {
        let Some(history) = &self.history else { return false };
        let Some(theirs) = &other.history else { return other.is_empty() };
        // The owner of a later epoch has heard from a registered replica, so the changes that it didn't find were never
        // committed.
        let is_later = self.epoch > other.epoch
            && !history.has_unclean_failover_since(theirs)
            && !is_disabled(Rule::LaterHistoryWins);
        let is_outdated = history.has_forgotten(theirs) && !is_disabled(Rule::OldTableIsOutdated);
        self.epoch >= other.epoch && (is_outdated || history.covers(theirs))
            || is_later && history.covers_committed(theirs, other.committed)
    }

    /// If a superseded table is too old to compare: the number of its keys that this one lacks. Most likely they were
    /// deleted since. But they may be writes that an operator has given up, so they count as conflicts.
    fn count_unverifiable(&self, superseded: &Self) -> u64 {
        let histories = self.history.as_ref().zip(superseded.history.as_ref());
        if !histories.is_some_and(|(ours, theirs)| ours.has_forgotten(theirs)) {
            return 0;
        }

        let is_lacking = |(key, theirs): &(&ValueKey, &LastChange)| {
            self.last(key).is_none_or(|ours| ours.stamp < theirs.stamp)
        };
        superseded.live.iter().filter(is_lacking).count() as u64
    }

    /// Adopts the commit point of a table that this one supersedes.
    pub(super) fn adopt_commits(&mut self, other: &Self) {
        self.committed = self.committed.max(other.committed);
    }

    /// Adopts the replies of a table with the same version. One that comes from a disk lacks those of reads.
    fn adopt_replies(&mut self, other: &Self, now: Millis) {
        if self.fingerprint() == other.fingerprint() {
            let replies = other.replies.snapshot_entries(now).collect();
            let snapshot = ValuesSnapshot { replies, ..ValuesSnapshot::new(other.epoch) };
            self.replies.merge(&snapshot, self.epoch, 0, now);
        }
    }

    /// Like [`Self::merge_by_key`], but only the keys that differ are copied. In a large table, those are few.
    fn merge_differences(&mut self, other: Self, now: Millis) {
        if !self.is_large() {
            return self.merge_by_key(other, now);
        }

        let mut keys = BTreeSet::new();
        for (ours, theirs) in [(&self.live, &other.live), (&self.tombstones, &other.tombstones)] {
            let mut theirs = theirs.iter().peekable();
            for (key, last) in ours {
                keys.extend(
                    std::iter::from_fn(|| theirs.next_if(|it| it.0 < key)).map(|it| it.0.clone()),
                );
                let is_equal = theirs.next_if(|it| it.0 == key).is_some_and(|(_, their_last)| {
                    (last.stamp, last.collection()) == (their_last.stamp, their_last.collection())
                });
                keys.extend((!is_equal).then(|| key.clone()));
            }
            keys.extend(theirs.map(|(key, _)| key.clone()));
        }

        let mut merged = self.with_only(&keys);
        merged.merge_by_key(other.with_only(&keys), now);
        for key in &keys {
            self.remove(key);
        }
        self.insert_from(&merged, &keys);

        self.conflicts += merged.conflicts;
        let Self { epoch, history, committed, replies, last_forgotten, .. } = merged;
        (self.epoch, self.history, self.committed) = (epoch, history, committed);
        (self.replies, self.last_forgotten) = (replies, last_forgotten.max(self.last_stamp()));
    }

    /// A table with the same history and replies, and only these keys.
    fn with_only(&self, keys: &BTreeSet<ValueKey>) -> Self {
        let Self { epoch, committed, last_forgotten, .. } = *self;
        let (history, replies) = (self.history.clone(), self.replies.clone());
        let mut table =
            Self { epoch, history, committed, replies, last_forgotten, ..Self::default() };
        table.insert_from(self, keys);
        table
    }

    fn insert_from(&mut self, other: &Self, keys: &BTreeSet<ValueKey>) {
        for (key, last) in keys.iter().filter_map(|key| Some((key, other.last(key)?))) {
            self.insert(key.clone(), last.clone(), other.live.get(key).is_some());
        }
    }

    /// Merges key by key. The later change of each key wins, except between two collections of one type.
    fn merge_by_key(&mut self, mut other: Self, now: Millis) {
        let inputs = self.fingerprint().wrapping_add(other.fingerprint());
        self.conflicts += self.count_written_by_both(&other);
        self.merge_collections(&mut other, now);

        if self.history.is_some() {
            // Tombstones don't last. Without this step, a key that one side has deleted would reappear.
            self.forget_deleted(&mut other);
        }

        // The result gets a version of its own. Otherwise a follower would apply the next changes to its unmerged table.
        let mut history = other.history.take().unwrap_or_default();
        let has_same_keys = [0, other.keys_fingerprint].contains(&self.keys_fingerprint);
        let is_new_version = self.history.is_some() || !has_same_keys;
        if is_new_version {
            match &self.history {
                Some(ours) => history.add_all(ours),
                None => history.add_origin(HistoryOrigin::unknown(self.keys_fingerprint)),
            }
        }

        let values = other.snapshot_entries(now).collect();
        let replies = other.replies.snapshot_entries(now).collect();
        let snapshot = ValuesSnapshot { values, replies, ..ValuesSnapshot::new(other.epoch) };
        self.merge_by_stamps(&snapshot, 0, now);
        self.last_forgotten = self.last_forgotten.max(other.last_forgotten);

        // The inputs don't determine the result, because each replica purges tombstones at its own time. Without the
        // result in their versions, two owners that have merged the same tables could differ for good.
        if is_new_version {
            history.record_merge(inputs, self.hash_of_live_keys());
        }
        self.history = Some(history);
        self.adopt_commits(&other);
    }

    fn hash_of_live_keys(&self) -> u64 {
        self.live.iter().map(|(key, last)| last.hash(key)).fold(0, u64::wrapping_add)
    }

    /// Removes from each table the keys that the other one has deleted.
    fn forget_deleted(&mut self, other: &mut Self) {
        let (ours, theirs) = (self.deleted_by(other), other.deleted_by(self));
        for key in &ours {
            self.forget(key);
        }
        for key in &theirs {
            other.forget(key);
        }
    }

    /// The number of keys that each table has changed without knowing the other's change.
    fn count_written_by_both(&self, other: &Self) -> u64 {
        let is_known_there = self.is_known_to(other);
        let is_known_here = other.is_known_to(self);
        let is_conflict = |(key, ours): &(&ValueKey, &LastChange)| {
            let theirs = other.last(key).filter(|theirs| theirs.stamp != ours.stamp);
            key.space() != KeySpace::LAYOUT
                && !is_known_there(ours)
                && theirs.is_some_and(|theirs| !is_known_here(theirs))
        };
        self.last_changes().filter(is_conflict).count() as u64
    }

    /// Returns a predicate for whether `other` has applied a change of this table.
    fn is_known_to<'a>(&self, other: &'a Self) -> impl Fn(&LastChange) -> bool + use<'a> {
        let histories = self.history.as_ref().zip(other.history.as_ref());
        let horizon =
            histories.map_or(0, |(ours, theirs)| VersionVector::horizon_for(theirs, ours));
        move |last| {
            other.history.as_ref().is_some_and(|theirs| theirs.contains(last.stamp, horizon))
        }
    }

    fn last_changes(&self) -> impl Iterator<Item = (&ValueKey, &LastChange)> {
        self.live.iter().chain(&self.tombstones)
    }

    /// The keys whose last change `other` has applied, and has since deleted. For a collection, each
    /// member has decided that.
    fn deleted_by(&self, other: &Self) -> Vec<ValueKey> {
        let is_known = self.is_known_to(other);
        let is_deleted = |(key, last): &(&ValueKey, &LastChange)| {
            other.last(key).is_none_or(|theirs| theirs.stamp < last.stamp)
                && is_known(last)
                && (last.collection().is_none() || is_disabled(Rule::MergeMembers))
                && !is_disabled(Rule::HistoryImpliesDeletions)
        };
        self.last_changes().filter(is_deleted).map(|(key, _)| key.clone()).collect()
    }
}
