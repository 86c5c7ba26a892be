//! The user records of a slot, keyed by inbox. The slot's owner decides how they change and when they are removed.
//! `users/record.rs` defines the record itself.
use std::collections::BTreeMap;

use super::SlotData;
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::message::OperationId;
use orbweb_protocol::peer::{ChangeRange, RecordsPart, UserSnapshot};
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::{Stamp, StampedChange};
use orbweb_users::ranges::covers;
use orbweb_users::record::{RECORD_TTL_MIN_MS, UserRecord};

impl SlotData {
    /// The record of the user with this inbox.
    pub fn user(&self, user: &Channel) -> Option<&UserRecord> {
        self.users.get(user)
    }

    /// All records, ordered by inbox.
    pub fn users(&self) -> impl Iterator<Item = (&Channel, &UserRecord)> {
        self.users.iter()
    }

    /// Applies a change to a record, which is then retained for at least `ttl_ms`.
    pub(super) fn update_user(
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

    /// Records that this replica has applied the changes in a change range.
    pub(super) fn record_range(&mut self, range: Option<ChangeRange>, now: Millis) {
        if let Some(range) = range {
            self.invalidate_digest();
            self.ranges.add(range, now);
        }
    }

    /// Merges the records of a snapshot. If one replica has applied a field's change but no longer has the field, the
    /// field was deleted, however long ago.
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
        let detect_deletions = !is_disabled(Rule::RangesImplyDeletions);
        if !theirs.is_empty() && detect_deletions {
            self.drop_deleted(&users, &theirs);
        }
        for mut snapshot in users {
            let mut record = self.users.get_or_insert_with(&snapshot.user, || UserRecord::new(now));
            snapshot.fields.retain(|field| {
                let ours = record.last(&field.stamped.change.field()).map(|last| last.stamp);
                ours >= Some(field.stamped.stamp)
                    || !(covers(self.ranges.all(), &field.stamped) && detect_deletions)
            });
            let applied_locally = |last: &StampedChange| covers(self.ranges.all(), last);
            record.merge(snapshot, applied_locally, |last| covers(&theirs, last), now);
        }
        self.users.retain(|record| !record.is_empty());
        for range in theirs {
            self.ranges.add(range, now);
        }
    }

    /// Drops the fields that another replica is missing, or has an older change for, although its change ranges cover
    /// their changes.
    fn drop_deleted(&mut self, users: &[UserSnapshot], theirs: &[ChangeRange]) {
        let fields = users.iter().flat_map(|snapshot| {
            snapshot
                .fields
                .iter()
                .map(|it| ((&snapshot.user, it.stamped.change.field()), it.stamped.stamp))
        });
        let fields: BTreeMap<_, _> = fields.collect();
        for user in self.users.iter().map(|(user, _)| user.clone()).collect::<Vec<_>>() {
            let mut record = self.users.get_mut(&user).expect("no record is removed here");
            record.retain(|last| {
                !covers(theirs, last)
                    || fields.get(&(&user, last.change.field())) >= Some(&last.stamp)
            });
        }
    }

    /// The records with tombstones that can be purged, each with the stamp up to which to purge.
    pub fn purgeable_user_tombstones(&self, now: Millis) -> Vec<(Channel, Stamp)> {
        let records = self.users.iter();
        records
            .filter_map(|(user, record)| Some((user.clone(), record.purgeable_up_to(now)?)))
            .collect()
    }

    /// Purges a record's tombstones up to a stamp, and removes the record if it is then empty.
    pub(super) fn purge_user_tombstones(&mut self, user: &Channel, up_to: Stamp) {
        let Some(mut record) = self.users.get_mut(user) else { return };
        record.purge_tombstones(up_to);
        let is_empty = record.is_empty();
        drop(record);
        if is_empty {
            self.users.remove(user);
        }
        self.invalidate_digest();
    }

    /// Resets the staleness timer of records and values, because this node was the slot's owner or a designated replica
    /// until now.
    pub fn touch(&mut self, now: Millis) {
        if let Some(values) = self.values.existing_mut() {
            values.touch(now);
        }
        if let Some(ranges) = self.ranges.existing_mut() {
            ranges.touched_at = now;
        }
        self.users.for_each_mut(|record| record.touch(now));
    }

    /// Discards the data that other nodes may have deleted without a trace while this node was offline. Deletions
    /// covered by the value history or by the change ranges are detectable.
    pub fn discard_after_absence(&mut self, absent_ms: u64) {
        if self.values.may_miss_deletions(absent_ms) {
            self.values.take();
        }
        self.users.for_each_mut(|record| {
            record.discard_after_absence(absent_ms, |last| covers(self.ranges.all(), last))
        });
        self.users.retain(|record| !record.is_empty());
    }

    /// Discards records and values if this node has been neither owner nor follower for a long time.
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
        // Change ranges without their records would imply that those records were deleted.
        if has_dropped || now.since(self.ranges.touched_at) >= RECORD_TTL_MIN_MS {
            self.ranges.take();
            self.invalidate_digest();
        }
    }
}
