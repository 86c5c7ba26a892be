//! The version vector of a value table, also called its *history*, records which changes the table has applied. It has
//! one entry per epoch. If a key is missing although the history covers its change, the key was deleted. So tombstones
//! don't have to wait for unreachable nodes.
use std::num::NonZeroU64;

use xxhash_rust::xxh3::Xxh3;

use crate::ids::Epoch;
use crate::mutant::{Rule, is_disabled};
use crate::peer::{EpochChanges, HistoryOrigin, VersionVector};
use crate::user::Stamp;

/// Maximum number of epochs in a history. A history counts as having all changes of earlier epochs. So if a slot
/// changes owner more often than this on one side of a partition, changes that the other side committed in such an
/// epoch are dropped.
pub const HISTORY_EPOCHS_MAX: usize = 16;
/// Maximum number of origins in a history. It gains one when it is merged with a table that was created elsewhere.
pub const HISTORY_ORIGINS_MAX: usize = 16;

impl EpochChanges {
    fn epoch(&self) -> (u64, u64) {
        (self.term, self.owner)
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
        self.epochs.iter().rev().find(|it| it.epoch() == other.epoch()).map_or(0, |it| it.last)
    }

    /// Returns the *horizon*: the term before which this history has all changes of `other`. A change may come from any
    /// origin of `other`, and terms of different origins aren't comparable.
    pub fn horizon_for(&self, other: &Self) -> u64 {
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

    /// Whether this history has had an unclean failover that the other one doesn't know. Its later owners then have no
    /// evidence that the changes which only the other table has were never acknowledged.
    pub fn has_unclean_failover_since(&self, other: &Self) -> bool {
        self.epochs.iter().any(|it| it.last == 0 && !other.epochs.contains(it))
    }

    /// The term from which this history had all changes of `other` until the two diverged. `None` if it may lack any:
    /// one of them started empty, or this one continued without a registered replica.
    pub fn shares_past_since(&self, other: &Self) -> Option<u64> {
        let has_same_origins =
            self.origins.iter().map(|it| it.id).eq(other.origins.iter().map(|it| it.id));
        if !has_same_origins || self.has_unclean_failover_since(other) {
            return None;
        }

        // Only `other` may since have merged the changes that an earlier unclean failover has lost.
        let unclean_terms = self.epochs.iter().filter(|it| it.last == 0).map(|it| it.term);
        unclean_terms.chain(self.origins.iter().map(|it| it.horizon)).max()
    }

    /// Whether adding another history would leave this one unchanged. Unlike [`Self::covers`], this also holds for
    /// origins beyond [`HISTORY_ORIGINS_MAX`].
    pub fn absorbs(&self, other: &Self) -> bool {
        let mut union = self.clone();
        union.add_all(other);
        union == *self
    }

    fn covers_each(&self, other: &Self, needed: impl Fn(&EpochChanges) -> u64) -> bool {
        let horizon = self.horizon_for(other);
        let is_covered = |it: &EpochChanges| it.term < horizon || needed(it) <= self.last_of(it);
        // The other history no longer lists the changes before its horizon, so they can't be compared one by one.
        let term_bound = self.epochs.last().map_or(0, |it| it.term + 1).max(horizon);
        other.origins.iter().all(|origin| self.has_origin(origin.id))
            && other.horizon_for(other) <= term_bound
            && other.epochs.iter().all(is_covered)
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

    /// Approximate memory usage of the two lists in bytes.
    pub fn bytes(&self) -> usize {
        size_of_val(&self.origins[..]) + size_of_val(&self.epochs[..])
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
        match self.epochs.binary_search_by_key(&changes.epoch(), EpochChanges::epoch) {
            Ok(index) => self.epochs[index].last = changes.last.max(self.epochs[index].last),
            Err(index) => {
                self.epochs.reserve_exact(1);
                self.epochs.insert(index, changes);
            }
        }
        if self.epochs.len() > HISTORY_EPOCHS_MAX {
            let horizon = self.epochs.remove(0).term + 1;
            for it in &mut self.origins {
                it.horizon = it.horizon.max(horizon);
            }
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
        for origin in &other.origins {
            self.add_origin(*origin);
        }
        for changes in &other.epochs {
            self.add_changes(*changes);
        }
    }
}
