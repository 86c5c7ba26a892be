//! Applies the changes of a slot's owner, on the owner and on its followers. A table applies a change only directly
//! after its predecessor. So every table is in a state that an owner has had, and transactions are atomic.
use std::collections::VecDeque;
use std::sync::Arc;

use smallvec::SmallVec;

use super::ValueTable;
use orbweb_protocol::ids::Epoch;
use orbweb_protocol::lazy_free::{FREED_INLINE_MAX, free_later};
use orbweb_protocol::peer::{ChangeLink, HistoryOrigin, TableChange, ValueDelta, ValuesSnapshot};
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::Stamp;

/// Changes in order, each with the time at which it arrived.
#[derive(Clone, Debug, Default)]
pub(super) struct ChangeQueue {
    changes: VecDeque<(TableChange, Millis)>,
    bytes: usize,
}

impl ChangeQueue {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &(TableChange, Millis)> {
        self.changes.iter()
    }

    pub(super) fn front(&self) -> Option<&(TableChange, Millis)> {
        self.changes.front()
    }

    pub(super) fn push(&mut self, change: TableChange, at: Millis) {
        self.bytes += change.size_bytes();
        self.changes.push_back((change, at));
    }

    pub(super) fn pop(&mut self) -> Option<(TableChange, Millis)> {
        self.changes.pop_front().inspect(|(change, _)| self.bytes -= change.size_bytes())
    }

    /// Drops the oldest changes above a size, but never the last one.
    pub(super) fn trim(&mut self, bytes_max: usize) {
        while self.bytes > bytes_max && self.changes.len() > 1 {
            self.pop();
        }
    }
}

impl Drop for ChangeQueue {
    fn drop(&mut self) {
        if self.changes.len() > FREED_INLINE_MAX {
            free_later(std::mem::take(&mut self.changes));
        }
    }
}

impl ValueTable {
    /// Lets the owner of `epoch` take over the table, if it matches the owner's table, whose fingerprint is `base`.
    pub fn take_over(&mut self, epoch: Epoch, base: u64, now: Millis) {
        if self.try_apply(&TableChange::TakeOver(epoch, base), now) {
            (self.touched_at, self.buffered) = (now, None);
        }
    }

    /// Whether the owner of an epoch has taken the table over.
    pub fn is_taken_over_in(&self, epoch: Epoch) -> bool {
        self.history.is_some() && self.epoch == epoch
    }

    /// The reference to the previous change, for the change that the owner logs at `index`, or `None` if the table has
    /// no history.
    pub fn next_link(&self, index: u64) -> Option<ChangeLink> {
        let history = self.history.as_ref()?;
        Some(ChangeLink { previous: history.last(self.epoch), index, merge_id: history.merge_id })
    }

    /// Applies a change. The requesters of its operations have no pending operation below `lowest_pending`.
    pub fn apply(
        &mut self,
        change: &Arc<ValuesSnapshot>,
        lowest_pending: u64,
        link: Option<ChangeLink>,
        now: Millis,
    ) {
        let Some(link) = link else { return self.apply_unlinked(change, lowest_pending, now) };
        let (epoch, change) =
            (change.epoch, TableChange::Values(change.clone(), lowest_pending, link));
        if !self.try_apply(&change, now) && !self.is_past(&change) {
            self.touched_at = now;
            if self.buffered_epoch() != Some(epoch) {
                self.buffered = None;
            }
            self.buffered.get_or_insert_default().push(change, now);
        }
    }

    /// Applies a change that was made at the time `at`, if it continues the table.
    pub fn try_apply(&mut self, change: &TableChange, at: Millis) -> bool {
        match change {
            _ if !self.is_next(change) => return false,
            TableChange::TakeOver(epoch, _) => {
                match &mut self.history {
                    Some(history) => history.merge_id = None,
                    None => {
                        self.history
                            .insert(Default::default())
                            .add_origin(HistoryOrigin::of(*epoch));
                    }
                }
                self.epoch = self.epoch.max(*epoch);
            }
            TableChange::Values(change, lowest_pending, link) if link.is_reply_only() => {
                self.replies.merge(change, self.epoch, *lowest_pending, at);
                return true;
            }
            TableChange::Values(change, lowest_pending, link) => {
                if !change.deltas.iter().all(|delta| self.can_apply(delta)) {
                    return false;
                }
                let stamp = Stamp { epoch: change.epoch, index: link.index };
                self.history.get_or_insert_default().add(stamp);
                let sources: SmallVec<[_; 4]> =
                    change.deltas.iter().map(|it| self.source_of(it)).collect();
                for delta in &change.deltas {
                    if let ValueDelta::FlushSpace { key } = delta {
                        self.flush_space(key.space(), stamp);
                    }
                }
                self.merge_by_stamps(change, *lowest_pending, at);
                for (delta, source) in change.deltas.iter().zip(sources) {
                    self.apply_delta(delta, source, stamp, at);
                }
            }
        }
        self.record_recent(|| change.clone(), at);
        true
    }

    /// Whether the history ends where a change begins.
    pub(super) fn is_next(&self, change: &TableChange) -> bool {
        match change {
            TableChange::TakeOver(epoch, base) => {
                (self.history.is_none() || self.epoch < *epoch) && *base == self.fingerprint()
            }
            TableChange::Values(change, _, link) => self.history.as_ref().is_some_and(|history| {
                let last = history.last(change.epoch);
                (change.epoch, link.merge_id) == (self.epoch, history.merge_id)
                    && (last == link.previous || (link.previous..link.index).contains(&last))
            }),
        }
    }

    /// Whether the table has a change already, or is from a later epoch.
    fn is_past(&self, change: &TableChange) -> bool {
        let (epoch, index) = match change {
            TableChange::TakeOver(epoch, _) => (*epoch, 0),
            TableChange::Values(change, _, link) => (change.epoch, link.index),
        };
        self.history.as_ref().is_some_and(|it| epoch < self.epoch || it.last(epoch) >= index)
    }

    /// Applies the buffered changes that continue the table, until they have written this many keys and members. Passes
    /// each to `applied`, with the time at which it has arrived.
    pub fn apply_buffered(
        &mut self,
        mut entries: usize,
        mut applied: impl FnMut(TableChange, Millis),
    ) {
        let Some(mut buffered) = self.buffered.take() else { return };
        while let Some((change, at)) = buffered.front() {
            let is_applied = entries > 0 && self.try_apply(change, *at);
            if !is_applied && !self.is_past(change) {
                self.buffered = Some(buffered);
                return;
            }
            if let Some((change, at)) = buffered.pop().filter(|_| is_applied) {
                if let TableChange::Values(values, ..) = &change {
                    entries = entries.saturating_sub(values.entry_count());
                }
                applied(change, at);
            }
        }
    }

    /// Whether the first buffered change continues the table.
    pub fn is_catching_up(&self) -> bool {
        let first = self.buffered.as_deref().and_then(ChangeQueue::front);
        first.is_some_and(|(change, _)| match change {
            TableChange::Values(values, ..) => {
                self.is_next(change) && values.deltas.iter().all(|delta| self.can_apply(delta))
            }
            TableChange::TakeOver(..) => false,
        })
    }

    /// Drops the oldest buffered changes above a size: the awaited snapshot most likely includes them.
    pub fn trim_buffer(&mut self, bytes_max: usize) {
        if let Some(buffered) = &mut self.buffered {
            buffered.trim(bytes_max);
        }
    }

    /// Whether the table has applied the change with this stamp, as one of its latest epoch. The index 0 stands for the
    /// takeover.
    pub fn has_applied(&self, Stamp { epoch, index }: Stamp) -> bool {
        self.epoch == epoch && self.history.as_ref().is_some_and(|it| it.last(epoch) >= index)
    }

    /// The index of the table's last change in an epoch; 0 = none.
    pub fn last_index(&self, epoch: Epoch) -> u64 {
        self.history.as_ref().map_or(0, |history| history.last(epoch))
    }

    /// Whether changes are buffered because they don't continue the table.
    pub fn has_buffered_changes(&self) -> bool {
        self.buffered.is_some()
    }

    /// The epoch of the buffered changes.
    pub fn buffered_epoch(&self) -> Option<Epoch> {
        match self.buffered.as_ref()?.front()? {
            (TableChange::Values(change, ..), _) => Some(change.epoch),
            (TableChange::TakeOver(epoch, _), _) => Some(*epoch),
        }
    }

    /// Marks the changes up to a stamp as committed, if the table has them. A merge passes the mark on, and one from a
    /// later epoch would cover the changes that a replaced owner never committed.
    pub fn commit(&mut self, stamp: Stamp) {
        let is_applied = match self.history {
            Some(_) => self.has_applied(stamp),
            None => stamp.epoch <= self.epoch,
        };
        if is_applied {
            self.committed = self.committed.max(stamp);
        }
    }

    /// Records that the replication log of the owner in epoch `owned_in` has no uncommitted change. That says nothing
    /// about the changes of earlier owners.
    pub fn commit_all(&mut self, owned_in: Epoch) {
        let epoch = self.epoch;
        let last = match &self.history {
            Some(_) if epoch < owned_in => None,
            Some(history) => {
                Some(Stamp { epoch, index: history.last(epoch) }).filter(|it| it.index > 0)
            }
            None => self.live.values().chain(self.tombstones.values()).map(|last| last.stamp).max(),
        };
        if let Some(last) = last {
            self.commit(last);
        }
    }
}
