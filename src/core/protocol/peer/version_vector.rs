//! The version vector of a value table, also called its *history*, records which changes the table has applied. It has
//! one entry per epoch. If a key is missing although the history covers its change, the key was deleted. So tombstones
//! don't have to wait for unreachable nodes.
//!
//! A history is bounded, so it forgets its oldest epochs. A forgotten epoch is unknown: another table may have made its
//! changes on the other side of a partition. Only a later epoch that both tables remember proves that they share the past.
use std::num::NonZeroU64;

use serde::{Serialize, Serializer};
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use crate::ids::Epoch;
use crate::mutant::{Rule, is_disabled};
use crate::peer::{EpochChanges, HistoryOrigin, VersionVector};
use crate::user::Stamp;

/// Maximum number of epochs that the fingerprint of a history covers. Earlier ones move to its archive.
pub const HISTORY_EPOCHS_MAX: usize = 16;
/// Maximum number of epochs in the archive, which then takes 6 KiB. A table that was away for more epochs can't be
/// compared, and is merged by key.
pub const ARCHIVED_EPOCHS_MAX: usize = 256;
/// Maximum number of origins in a history. It gains one when it is merged with a table that was created elsewhere.
pub const HISTORY_ORIGINS_MAX: usize = 16;

impl EpochChanges {
    fn epoch(&self) -> (u64, u64) {
        (self.term, self.owner)
    }

    /// The id of the origin that stands for a table whose history ends here.
    fn origin_id(&self) -> u64 {
        xxh3_64([self.term, self.owner, self.last].map(u64::to_le_bytes).as_flattened())
    }
}

/// Adds changes to a sorted list of epochs.
fn insert(epochs: &mut Vec<EpochChanges>, changes: EpochChanges) {
    match epochs.binary_search_by_key(&changes.epoch(), EpochChanges::epoch) {
        Ok(index) => epochs[index].last = changes.last.max(epochs[index].last),
        Err(index) => {
            epochs.reserve_exact(1);
            epochs.insert(index, changes);
        }
    }
}

/// Fields are positional on the wire, and earlier versions read fewer of them. So only trailing empty fields are
/// omitted.
impl Serialize for VersionVector {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { origins, epochs, merge_id, archive } = self;
        match (merge_id, archive.is_empty()) {
            (None, true) => (origins, epochs).serialize(serializer),
            (_, true) => (origins, epochs, merge_id).serialize(serializer),
            (_, false) => (origins, epochs, merge_id, archive).serialize(serializer),
        }
    }
}

impl HistoryOrigin {
    /// The origin of a table that an owner creates. Any keys that the table already has are from earlier terms, or from
    /// earlier changes of this term.
    pub fn of(epoch: Epoch) -> Self {
        let (term, owner) = epoch.compact();
        Self { id: owner ^ term.rotate_left(32), horizon: term }
    }

    /// The origin of keys from a table without a history, identified by that table's fingerprint.
    pub fn unknown(fingerprint: u64) -> Self {
        Self { id: fingerprint, horizon: 0 }
    }
}

// Queries.
impl VersionVector {
    /// The index of the last change of an epoch, or 0 if there is none.
    pub fn last(&self, epoch: Epoch) -> u64 {
        let (term, owner) = epoch.compact();
        self.last_of(&EpochChanges { term, owner, last: 0 })
    }

    /// The index of this table's last change in the epoch of `other`.
    fn last_of(&self, other: &EpochChanges) -> u64 {
        self.find(other).map_or(0, |it| it.last)
    }

    /// This history's entry for the epoch of `other`.
    fn find(&self, other: &EpochChanges) -> Option<&EpochChanges> {
        self.of_term(other.term).find(|it| it.owner == other.owner)
    }

    /// The entries of one term. There are several if both sides of a partition have used it.
    pub(crate) fn of_term(&self, term: u64) -> impl Iterator<Item = &EpochChanges> {
        [&self.epochs, &self.archive].into_iter().flat_map(move |epochs| {
            let first = epochs.partition_point(|it| it.term < term);
            epochs[first..].iter().take_while(move |it| it.term == term)
        })
    }

    /// All epochs that this history remembers, in order.
    fn remembered(&self) -> impl DoubleEndedIterator<Item = &EpochChanges> {
        self.archive.iter().chain(&self.epochs)
    }

    /// Returns the *horizon*: the term before which this history is proven to have all changes of `other`, although it
    /// doesn't remember their epochs.
    pub fn horizon_for(&self, other: &Self) -> u64 {
        if self.is_comparable_to(other) { self.forgotten_before(other) } else { 0 }
    }

    /// Whether the epochs that this history has forgotten are also the past of `other`.
    fn is_comparable_to(&self, other: &Self) -> bool {
        self.epochs.len() < HISTORY_EPOCHS_MAX
            || other.remembered().rev().any(|it| self.find(it).is_some())
            || is_disabled(Rule::ForgottenIsUnknown)
    }

    /// The term before which this history remembers no epochs of the origins of `other`.
    fn forgotten_before(&self, other: &Self) -> u64 {
        let archived_since = self.archive.first().map_or(u64::MAX, |it| it.term);
        self.listed_since(other).min(archived_since)
    }

    /// The same without the archive. A change may come from any origin of `other`, and terms of different origins
    /// aren't comparable.
    fn listed_since(&self, other: &Self) -> u64 {
        let horizon = |theirs: &HistoryOrigin| {
            self.origins.iter().find(|ours| ours.id == theirs.id).map_or(0, |ours| ours.horizon)
        };
        other.origins.iter().map(horizon).min().unwrap_or(0)
    }

    fn has_origin(&self, id: u64) -> bool {
        self.origins.iter().any(|origin| origin.id == id)
    }

    /// Whether this history includes a change of another table, given its `horizon` for that table.
    pub fn contains(&self, stamp: Stamp, horizon: u64) -> bool {
        stamp.epoch.term < horizon || stamp.index <= self.last(stamp.epoch)
    }

    /// Whether this history includes all changes of another one.
    pub fn covers(&self, other: &Self) -> bool {
        self.covers_each(other, |changes| changes.last)
    }

    /// Whether this history includes the committed changes of another one, which are those up to the given stamp.
    pub fn covers_committed(&self, other: &Self, committed: Stamp) -> bool {
        self.covers_each(other, |changes| match changes.epoch() == committed.epoch.compact() {
            true => changes.last.min(committed.index),
            false if changes.term <= committed.epoch.term => changes.last,
            false => 0,
        })
    }

    /// Whether `other` ends before all epochs that this history remembers. It is then either outdated, or has diverged.
    pub fn has_forgotten(&self, other: &Self) -> bool {
        other.epochs.last().is_some_and(|last| last.term < self.forgotten_before(other))
    }

    /// Whether this history has had an unclean failover that the other one doesn't know. Its later owners then have no
    /// evidence that the changes which only the other table has were never acknowledged.
    pub fn has_unclean_failover_since(&self, other: &Self) -> bool {
        let is_unknown =
            |it: &EpochChanges| other.find(it).is_none() && it.term >= other.horizon_for(self);
        self.remembered().any(|it| it.last == 0 && is_unknown(it))
    }

    /// Whether adding another history would leave this one unchanged. Unlike [`Self::covers`], this also holds for
    /// origins beyond [`HISTORY_ORIGINS_MAX`].
    pub fn absorbs(&self, other: &Self) -> bool {
        let mut union = self.clone();
        union.add_all(other);
        (union.origins == self.origins) && (union.epochs == self.epochs)
    }

    fn covers_each(&self, other: &Self, needed: impl Fn(&EpochChanges) -> u64) -> bool {
        let horizon = self.horizon_for(other);
        let is_covered = |it: &EpochChanges| it.term < horizon || needed(it) <= self.last_of(it);
        // The other history no longer lists the changes before its horizon, so they can't be compared one by one.
        let term_bound = self.epochs.last().map_or(0, |it| it.term + 1).max(horizon);
        let was_merged = other.epochs.last().is_some_and(|last| self.has_origin(last.origin_id()));
        other.origins.iter().all(|origin| self.has_origin(origin.id))
            && other.listed_since(other) <= term_bound
            && (was_merged || other.epochs.iter().all(is_covered))
    }

    /// The fingerprint is equal on all nodes whose table has this history and was last taken over in `epoch`.
    pub fn fingerprint(&self, epoch: Epoch) -> u64 {
        let mut hash = Xxh3::new();
        let origins = self.origins.iter().flat_map(|it| [it.id, it.horizon]);
        let epochs = self.epochs.iter().flat_map(|it| [it.term, it.owner, it.last]);
        let (term, owner) = epoch.compact();
        let all = origins.chain(epochs).chain([term, owner]).chain(self.merge_id.map(u64::from));
        for it in all {
            hash.update(&it.to_le_bytes());
        }
        hash.digest()
    }

    /// Approximate memory usage of the lists in bytes.
    pub fn bytes(&self) -> usize {
        size_of_val(&self.origins[..])
            + size_of_val(&self.epochs[..])
            + size_of_val(&self.archive[..])
    }
}

// Mutations.
impl VersionVector {
    /// Adds a change, with all earlier ones of its epoch.
    pub fn add(&mut self, Stamp { epoch, index }: Stamp) {
        let (term, owner) = epoch.compact();
        self.add_changes(EpochChanges { term, owner, last: index });
    }

    fn add_changes(&mut self, changes: EpochChanges) {
        insert(&mut self.epochs, changes);
        if self.epochs.len() > HISTORY_EPOCHS_MAX {
            let oldest = self.epochs.remove(0);
            for it in &mut self.origins {
                it.horizon = it.horizon.max(oldest.term + 1);
            }
            self.add_to_archive(oldest);
        }
    }

    fn add_to_archive(&mut self, changes: EpochChanges) {
        if is_disabled(Rule::ArchiveEpochs) {
            return;
        }

        insert(&mut self.archive, changes);
        // A term is forgotten as a whole, because a horizon can't divide it.
        if self.archive.len() > ARCHIVED_EPOCHS_MAX {
            let oldest_term = self.archive[0].term;
            self.archive.retain(|it| it.term > oldest_term);
        }
    }

    /// Records that the owner of `epoch` continues without having heard from a registered replica. The entry is that of
    /// an epoch without changes, which no owner has. So release 0.4 stores and ignores it.
    pub fn record_unclean_failover(&mut self, epoch: Epoch) {
        let (term, owner) = epoch.compact();
        self.add_changes(EpochChanges { term, owner: !owner, last: 0 });
    }

    /// Adds an origin, or raises its horizon.
    pub fn add_origin(&mut self, origin: HistoryOrigin) {
        match self.origins.binary_search_by_key(&origin.id, |it| it.id) {
            Ok(index) => {
                self.origins[index].horizon = origin.horizon.max(self.origins[index].horizon)
            }
            Err(index) => {
                self.origins.reserve_exact(1);
                self.origins.insert(index, origin);
                self.origins.truncate(HISTORY_ORIGINS_MAX);
            }
        }
    }

    /// Records a merge by key of two tables with these fingerprints.
    pub fn record_merge(&mut self, one: u64, other: u64) {
        if !is_disabled(Rule::MergesAreVersioned) {
            self.merge_id = Some(NonZeroU64::MIN | one.wrapping_add(other));
        }
    }

    /// Adds all changes of another history.
    pub fn add_all(&mut self, other: &Self) {
        let branch_end = |one: &Self, other: &Self| {
            if other.covers(one) { None } else { one.epochs.last().copied() }
        };
        let branch_ends = [branch_end(self, other), branch_end(other, self)];

        for origin in &other.origins {
            self.add_origin(*origin);
        }
        for changes in other.epochs.iter().chain(&other.archive) {
            self.add_changes(*changes);
        }

        // A branch that is too old for `epochs` would leave no trace there. A replica from before the merge would then
        // seem to have its keys, and to have deleted them.
        for end in branch_ends.into_iter().flatten() {
            if self.epochs.first().is_some_and(|oldest| end.epoch() < oldest.epoch()) {
                let horizon = self.listed_since(self);
                self.add_origin(HistoryOrigin { id: end.origin_id(), horizon });
            }
        }
    }
}
