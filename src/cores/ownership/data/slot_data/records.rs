//! The records of a slot's users, by inbox. The slot's owner decides how they are changed and when they are
//! forgotten. `user` says what a record is.
use std::collections::BTreeMap;

use super::{SlotData, ranges};
use crate::mutant::{Rule, without};
use crate::ownership::data::user::{RECORD_TTL_MIN_MS, UserNotification, UserRecord};
use crate::ownership::data::values::STALE_VALUES_MS;
use crate::protocol::channel::Channel;
use crate::protocol::message::OperationId;
use crate::protocol::peer::{ChangeRange, RecordsPart, UserSnapshot};
use crate::protocol::time::Millis;
use crate::protocol::user::{Stamp, StampedChange};

impl SlotData {
    /// The record of the user whose inbox this is.
    pub fn user(&self, user: &Channel) -> Option<&UserRecord> {
        self.users.get(user)
    }

    /// All records, in the order of the inboxes.
    pub fn users(&self) -> impl Iterator<Item = (&Channel, &UserRecord)> {
        self.users.iter()
    }

    /// Changes a record; it is kept for `ttl_ms` at least.
    pub fn update_user(
        &mut self,
        user: &Channel,
        ttl_ms: u64,
        operation: Option<OperationId>,
        stamped: StampedChange,
        now: Millis,
    ) {
        self.invalidate_digest();
        if let Some(operation) = operation {
            self.applied.record(operation);
        }
        let mut record = self.users.get_or_insert_with(user, || UserRecord::new(now));
        record.apply(stamped, ttl_ms, now);
    }

    /// Notes that the changes in a range are here.
    pub fn record_range(&mut self, range: Option<ChangeRange>, now: Millis) {
        if let Some(range) = range {
            self.invalidate_digest();
            self.ranges.add(range, now);
        }
    }

    /// Forgets which changes were here. Returns whether any were known.
    pub fn drop_ranges(&mut self) -> bool {
        let had_ranges = !self.ranges.take().all().is_empty();
        if had_ranges {
            self.invalidate_digest();
        }
        had_ranges
    }

    /// Merges the records of a copy. A field that one side has had, and lacks now, was deleted, however long ago.
    pub(super) fn merge_records(
        &mut self,
        users: Vec<UserSnapshot>,
        part: Option<RecordsPart>,
        now: Millis,
    ) {
        let theirs = match part {
            Some(RecordsPart::Last(ranges)) => ranges,
            Some(RecordsPart::More) | None => Vec::new(),
        };
        let detect_deletions = !without(Rule::RangesImplyDeletions);
        if !theirs.is_empty() && detect_deletions {
            self.drop_deleted(&users, &theirs);
        }
        for mut snapshot in users {
            let mut record = self.users.get_or_insert_with(&snapshot.user, || UserRecord::new(now));
            snapshot.fields.retain(|field| {
                let ours = record.last(&field.stamped.change.field()).map(|last| last.stamp);
                ours >= Some(field.stamped.stamp)
                    || !(ranges::cover(self.ranges.all(), &field.stamped) && detect_deletions)
            });
            let applied_locally = |last: &StampedChange| ranges::cover(self.ranges.all(), last);
            record.merge(snapshot, applied_locally, |last| ranges::cover(&theirs, last), now);
        }
        self.users.retain(|record| !record.is_empty());
        theirs.into_iter().for_each(|range| self.ranges.add(range, now));
    }

    /// Drops the fields that another holder lacks, or has an older change of, although its ranges have their changes.
    fn drop_deleted(&mut self, users: &[UserSnapshot], theirs: &[ChangeRange]) {
        let fields = users.iter().flat_map(|snapshot| {
            snapshot
                .fields
                .iter()
                .map(|it| ((&snapshot.user, it.stamped.change.field()), it.stamped.stamp))
        });
        let fields: BTreeMap<_, _> = fields.collect();
        for user in self.users.iter().map(|(user, _)| user.clone()).collect::<Vec<_>>() {
            let Some(mut record) = self.users.get_mut(&user) else { continue };
            record.retain(|last| {
                !ranges::cover(theirs, last)
                    || fields.get(&(&user, last.change.field())) >= Some(&last.stamp)
            });
        }
    }

    /// Notes that a change is committed, and returns what subscribers must be told of.
    pub fn commit_user(&mut self, user: &Channel, stamped: &StampedChange) -> UserNotification {
        self.users.get_mut(user).map_or(UserNotification::None, |mut record| record.commit(stamped))
    }

    /// Records with tombstones that nobody needs any more, and the stamp up to which that is so.
    pub fn purgeable_user_tombstones(&self, now: Millis) -> Vec<(Channel, Stamp)> {
        let records = self.users.iter();
        records
            .filter_map(|(user, record)| Some((user.clone(), record.purgeable_upto(now)?)))
            .collect()
    }

    /// Forgets tombstones of a record up to a stamp, and the record if nothing is left.
    pub fn purge_user_tombstones(&mut self, user: &Channel, upto: Stamp) {
        let Some(mut record) = self.users.get_mut(user) else { return };
        record.purge_tombstones(upto);
        let is_empty = record.is_empty();
        drop(record);
        if is_empty {
            self.users.remove(user);
        }
        self.invalidate_digest();
    }

    /// Renews the time from which records and values become stale: this node owns the slot or must hold a copy.
    pub fn touch(&mut self, now: Millis) {
        self.values.existing_mut().into_iter().for_each(|values| values.touch(now));
        self.ranges.existing_mut().into_iter().for_each(|ranges| ranges.touched_at = now);
        self.users.for_each_mut(|record| record.touch(now));
    }

    /// Forgets what other nodes may have deleted without a trace while this one was away for so long. The history of
    /// values is such a trace, and so are the ranges.
    pub fn discard_after_absence(&mut self, absent_ms: u64) {
        if absent_ms >= STALE_VALUES_MS && !self.values.has_history() {
            self.values.take();
        }
        self.users.for_each_mut(|record| {
            record.discard_after_absence(absent_ms, |last| ranges::cover(self.ranges.all(), last))
        });
        self.users.retain(|record| !record.is_empty());
    }

    /// Forgets records and values if this node has been neither owner nor follower for long.
    pub fn discard_stale(&mut self, now: Millis) {
        if self.values.is_stale(now) {
            self.values.take();
        }
        let before = self.users.len();
        self.users.retain(|record| !record.is_stale(now));
        let has_dropped = self.users.len() != before;
        if has_dropped {
            self.invalidate_digest();
        }
        // Ranges without their records would say that these were deleted.
        if has_dropped || now.since(self.ranges.touched_at) >= RECORD_TTL_MIN_MS {
            self.drop_ranges();
        }
    }
}
