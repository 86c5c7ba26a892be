//! The records of a slot's users, by inbox. The slot's owner decides how they are changed and when they are
//! forgotten. `user` says what a record is.
use super::Holding;
use crate::ownership::data::user::{UserNews, UserRecord};
use crate::ownership::data::values::STALE_VALUES_MS;
use crate::protocol::channel::Channel;
use crate::protocol::message::OperationId;
use crate::protocol::time::Millis;
use crate::protocol::user::{Stamp, Stamped};

impl Holding {
    /// The record of the user whose inbox this is.
    pub fn user(&self, user: &Channel) -> Option<&UserRecord> {
        self.users.get(user)
    }

    /// All records, in the order of the inboxes.
    pub fn users(&self) -> impl Iterator<Item = (&Channel, &UserRecord)> {
        self.users.iter()
    }

    /// Changes a record; it is kept for `ttl_ms` at least.
    pub fn change_user(
        &mut self,
        user: &Channel,
        ttl_ms: u64,
        operation: Option<OperationId>,
        stamped: Stamped,
        now: Millis,
    ) {
        self.changed();
        if let Some(operation) = operation {
            self.applied.note(operation);
        }
        let mut record = self.users.get_or_insert_with(user, || UserRecord::new(now));
        record.apply(stamped, ttl_ms, now);
    }

    /// Notes that a change is committed, and returns what subscribers must be told of.
    pub fn commit_user(&mut self, user: &Channel, stamped: &Stamped) -> UserNews {
        self.users.get_mut(user).map_or(UserNews::None, |mut record| record.commit(stamped))
    }

    /// Records with tombstones that nobody needs any more, and the stamp up to which that is so.
    pub fn idle_users(&self, now: Millis) -> Vec<(Channel, Stamp)> {
        let records = self.users.iter();
        records.filter_map(|(user, record)| Some((user.clone(), record.idle(now)?))).collect()
    }

    /// Forgets tombstones of a record up to a stamp, and the record if nothing is left.
    pub fn forget_user(&mut self, user: &Channel, upto: Stamp) {
        let Some(mut record) = self.users.get_mut(user) else { return };
        record.forget(upto);
        let is_over = record.is_empty();
        drop(record);
        if is_over {
            self.users.remove(user);
        }
        self.changed();
    }

    /// Renews the time from which records and values become stale: this node owns the slot or must hold a copy.
    pub fn touch(&mut self, now: Millis) {
        self.values.existing().into_iter().for_each(|values| values.touch(now));
        self.users.change_all(|record| record.touch(now));
    }

    /// Forgets what other nodes may have deleted without a trace while this one was away for so long. The history of
    /// values is such a trace.
    pub fn forget_after(&mut self, away_ms: u64) {
        if away_ms >= STALE_VALUES_MS && !self.values.has_history() {
            self.values.take();
        }
        self.users.change_all(|record| record.forget_after(away_ms));
        self.users.retain(|record| !record.is_empty());
    }

    /// Forgets records and values if this node has been neither owner nor follower for long.
    pub fn forget_stale(&mut self, now: Millis) {
        if self.values.is_stale(now) {
            self.values.take();
        }
        let before = self.users.len();
        self.users.retain(|record| !record.is_stale(now));
        if self.users.len() != before {
            self.changed();
        }
    }
}
