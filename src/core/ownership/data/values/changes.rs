//! Applies the changes of a slot's owner, on the owner and on its followers. A table applies a change only directly
//! after its predecessor. So every table is in a state that an owner has had, and transactions are atomic.
use std::collections::VecDeque;
use std::sync::Arc;

use smallvec::SmallVec;

use super::ValueTable;
use orbweb_protocol::ids::Epoch;
use orbweb_protocol::peer::{ChangeLink, HistoryOrigin, ValuesSnapshot};
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::Stamp;

/// Maximum size of the changes buffered while waiting for a snapshot. Above it, the oldest are dropped: the snapshot
/// most likely includes them.
const BUFFERED_BYTES_MAX: usize = 32 << 20;

/// Changes that arrived before the table that they apply to.
#[derive(Clone, Debug, Default)]
pub(super) struct BufferedChanges {
    changes: VecDeque<(Arc<ValuesSnapshot>, u64, ChangeLink)>,
    bytes: usize,
}

impl BufferedChanges {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    fn push(&mut self, change: &Arc<ValuesSnapshot>, lowest_pending: u64, link: ChangeLink) {
        if self.changes.back().is_some_and(|(last, ..)| last.epoch != change.epoch) {
            *self = Self::default();
        }
        self.bytes += change.size_bytes();
        self.changes.push_back((change.clone(), lowest_pending, link));
        while self.bytes > BUFFERED_BYTES_MAX && self.changes.len() > 1 {
            self.bytes -= self.changes.pop_front().map_or(0, |(oldest, ..)| oldest.size_bytes());
        }
    }
}

impl ValueTable {
    /// Lets the owner of `epoch` take over the table, if it matches the owner's table, whose fingerprint is `base`.
    pub fn take_over(&mut self, epoch: Epoch, base: u64, now: Millis) {
        let is_taken_over = self.history.is_some() && epoch <= self.epoch;
        if is_taken_over || base != self.fingerprint() {
            return;
        }
        match &mut self.history {
            Some(history) => history.merge_id = None,
            None => self.history.insert(Default::default()).add_origin(HistoryOrigin::of(epoch)),
        }
        (self.epoch, self.touched_at, self.buffered) = (epoch.max(self.epoch), now, None);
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
        let last = self.history.as_ref().map(|history| history.last(change.epoch));
        let continues = last.is_some_and(|last| (link.previous..link.index).contains(&last))
            && change.deltas.iter().all(|delta| self.can_apply(delta));
        match &mut self.history {
            Some(history)
                if (change.epoch, link.merge_id) == (self.epoch, history.merge_id) && continues =>
            {
                let stamp = Stamp { epoch: change.epoch, index: link.index };
                history.add(stamp);
                let sources: SmallVec<[_; 4]> =
                    change.deltas.iter().map(|it| self.source_of(it)).collect();
                self.merge_by_stamps(change, lowest_pending, now);
                for (delta, source) in change.deltas.iter().zip(sources) {
                    self.apply_delta(delta, source, stamp, now);
                }
            }
            Some(_) if change.epoch < self.epoch || last >= Some(link.index) => {}
            _ => {
                self.touched_at = now;
                self.buffered.get_or_insert_default().push(change, lowest_pending, link);
            }
        }
    }

    /// Applies the buffered changes that continue the table, after a snapshot was merged.
    pub(super) fn apply_buffered(&mut self, now: Millis) {
        self.touched_at = now;
        for (change, lowest_pending, link) in
            self.buffered.take().into_iter().flat_map(|buffered| buffered.changes)
        {
            self.apply(&change, lowest_pending, Some(link), now);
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
        self.buffered.as_ref()?.changes.back().map(|(change, ..)| change.epoch)
    }

    /// Marks the changes up to a stamp as committed, if the table has them.
    pub fn commit(&mut self, stamp: Stamp) {
        let is_applied = |last| stamp.epoch == self.epoch && stamp.index <= last;
        if self.history.as_ref().is_none_or(|history| is_applied(history.last(stamp.epoch))) {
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
