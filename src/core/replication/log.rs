//! The log of one owned slot: its changes in order, what waits for their commit, and the progress of each follower.
//! It is only the owner's bookkeeping, and sends nothing.
//!
//! The log starts empty with each owner, and isn't the source of truth: that is the replicas' data, which a claim
//! merges. So no two logs are ever compared. The *inherited* changes are those that the owner found uncommitted in
//! that data, and has appended again.
mod commit;
mod follower;
mod followers;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::collections::vec_deque::{Iter, IterMut};
use std::sync::Arc;

use crate::disk::StoredIndex;
use crate::replicated::{CommitRule, Replicated};
pub(crate) use follower::FollowerProgress;
pub(crate) use followers::SnapshotDue;
use orbweb_primitives::ids::Incarnation;
use orbweb_primitives::queue_pool::QueuePool;
use orbweb_primitives::small_map::SmallMap;

/// The maximum number of committed changes per slot that are retained for lagging followers. A follower that lags
/// further pulls a snapshot instead.
const RETAINED_MAX: usize = 8_192;
/// The maximum bytes of the changes that are retained for lagging followers.
const RETAINED_BYTES_MAX: usize = 8 << 20;
/// The maximum number of uncommitted changes per slot. Above it, the application should refuse writes.
pub const UNCOMMITTED_MAX: usize = 8_192;
/// The maximum bytes of a slot's uncommitted changes: what one link carries to a slow follower in four seconds.
pub const UNCOMMITTED_BYTES_MAX: usize = 32 << 20;

/// The log of an owned slot.
#[derive(Debug)]
pub struct Log<A: Replicated> {
    /// The index of the first retained change.
    first: u64,
    changes: VecDeque<Arc<A::Change>>,
    bytes: usize,
    committed: u64,
    uncommitted: VecDeque<Entry<A>>,
    uncommitted_bytes: usize,
    /// Up to where this node counts itself as a replica.
    pub(crate) stored: StoredIndex,
    /// Changes up to this index were inherited with the slot. An earlier owner may have acknowledged them.
    last_inherited: u64,
    followers: SmallMap<Incarnation, FollowerProgress, 1>,
    /// Whether the slot was empty before the first change. A follower that has all changes then needs no snapshot.
    started_empty: bool,
    /// The last snapshot ID that was assigned. None is used twice: a node that was declared dead and has returned may
    /// still respond to an earlier request.
    last_snapshot_id: u64,
    /// Whether a follower lags so far that it must pull a new snapshot.
    has_lagging_follower: bool,
    maybe_delivered: u64,
    /// Until this index is committed, no follower delivers early.
    owner_delivers_up_to: u64,
    /// The index of the last change at the previous call of `shrink`.
    last_at_shrink: u64,
}

/// A change that the owner hasn't committed yet.
#[derive(Debug)]
pub struct Entry<A: Replicated> {
    /// Its place in the log, counted from 1.
    pub index: u64,
    /// The followers get the same allocation.
    pub change: Arc<A::Change>,
    /// None of this is replicated.
    pub waiters: A::Waiters,
}

// What the application may ask and do.
impl<A: Replicated> Log<A> {
    /// The index of the last change; 0 = none.
    pub fn last(&self) -> u64 {
        self.first + self.changes.len() as u64 - 1
    }

    /// Changes up to this index are committed.
    pub fn committed(&self) -> u64 {
        self.committed
    }

    /// The changes after those, in order.
    pub fn uncommitted(&self) -> Iter<'_, Entry<A>> {
        self.uncommitted.iter()
    }

    /// The same, to add waiters.
    pub fn uncommitted_mut(&mut self) -> IterMut<'_, Entry<A>> {
        self.uncommitted.iter_mut()
    }

    /// The index of the first uncommitted change after this one that only the registered set can commit.
    pub fn first_registered_change(&self, after: u64) -> Option<u64> {
        let mut later =
            self.uncommitted.range(self.uncommitted.partition_point(|it| it.index <= after)..);
        later.find(|it| A::commit_rule(&it.change) == CommitRule::RegisteredSet).map(|it| it.index)
    }

    /// Whether all inherited changes are committed, and so may be served.
    pub fn has_committed_inherited(&self) -> bool {
        self.committed >= self.last_inherited
    }

    /// Whether there is capacity for more uncommitted changes.
    pub fn has_capacity(&self) -> bool {
        self.uncommitted.len() < UNCOMMITTED_MAX && self.uncommitted_bytes < UNCOMMITTED_BYTES_MAX
    }

    /// The size of all retained changes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// A follower may have delivered the changes up to this index before they are committed here.
    pub fn maybe_delivered(&self) -> u64 {
        self.maybe_delivered
    }

    /// Stops early delivery until this index is committed. Otherwise later changes would overtake something that the
    /// owner delivers at that commit, and that followers don't know.
    pub fn suspend_early_delivery(&mut self, until: u64) {
        assert!(until <= self.last(), "index {until} of {}", self.last());
        self.owner_delivers_up_to = self.owner_delivers_up_to.max(until);
    }

    /// Releases unused capacity, if no change was appended since the last call and all changes are committed. Returns
    /// whether that was so.
    pub fn shrink(&mut self) -> bool {
        let last = self.last();
        let is_idle = std::mem::replace(&mut self.last_at_shrink, last) == last
            && self.uncommitted.is_empty();
        if is_idle {
            self.changes.shrink_to_fit();
        }
        is_idle
    }
}

impl<A: Replicated> Log<A> {
    /// Creates the log of a slot that was just won. `started_empty`: the slot never had data.
    pub(crate) fn new(started_empty: bool) -> Self {
        Self {
            first: 1,
            changes: VecDeque::new(),
            bytes: 0,
            committed: 0,
            uncommitted: VecDeque::new(),
            uncommitted_bytes: 0,
            stored: StoredIndex::default(),
            last_inherited: 0,
            followers: SmallMap::default(),
            started_empty,
            last_snapshot_id: 0,
            has_lagging_follower: false,
            maybe_delivered: 0,
            owner_delivers_up_to: 0,
            last_at_shrink: 0,
        }
    }

    /// Appends the next change. An idle log has no queue of its own, and takes one from the `pool`.
    pub(crate) fn push(
        &mut self,
        change: A::Change,
        pool: &mut QueuePool<Entry<A>>,
    ) -> &mut Entry<A> {
        let bytes = A::change_bytes(&change);
        self.bytes += bytes;
        self.uncommitted_bytes += bytes;

        let change = Arc::new(change);
        self.changes.push_back(change.clone());
        pool.provide(&mut self.uncommitted);
        self.uncommitted.push_back_mut(Entry {
            index: self.last(),
            change,
            waiters: A::Waiters::default(),
        })
    }

    /// Commits the changes up to `index`, and returns them with their waiters.
    pub(crate) fn commit(&mut self, index: u64) -> VecDeque<Entry<A>> {
        assert!(
            self.committed <= index,
            "the commit index falls from {} to {index}",
            self.committed
        );
        assert!(index <= self.last(), "commits {index} of {}", self.last());
        let count = (index - self.committed) as usize;
        self.uncommitted_bytes -=
            self.uncommitted.range(..count).map(|it| A::change_bytes(&it.change)).sum::<usize>();
        self.committed = index;

        // Usually all are ready. Their allocation goes with them, and returns to its pool.
        let ready = match count == self.uncommitted.len() {
            true => std::mem::take(&mut self.uncommitted),
            false => self.uncommitted.drain(..count).collect(),
        };
        self.compact();
        ready
    }

    /// Drops the committed changes that all followers have, and the oldest ones if there are too many. A follower that
    /// needs a dropped change pulls a new snapshot, unless the change is in transit to it.
    pub(crate) fn compact(&mut self) {
        let acked =
            self.followers.values().map(FollowerProgress::acked).min().unwrap_or(self.committed);
        while self.first <= self.committed
            && (self.first <= acked
                || self.changes.len() > RETAINED_MAX
                || self.bytes > RETAINED_BYTES_MAX)
        {
            let change = self.changes.pop_front().expect("the log has each index from `first` on");
            self.first += 1;
            self.bytes -= A::change_bytes(&change);
        }

        for follower in self.followers.values_mut().filter(|it| it.needs_change_before(self.first))
        {
            follower.restart_after(self.committed, &mut self.last_snapshot_id);
            self.has_lagging_follower = true;
        }
    }

    /// Ends the log, because the slot is lost. Returns the changes that it hasn't committed.
    pub(crate) fn into_uncommitted(self) -> VecDeque<Entry<A>> {
        self.uncommitted
    }

    /// Marks all changes in the log as inherited with the slot.
    pub(crate) fn mark_inherited(&mut self) {
        assert_eq!(self.committed, 0, "changes are inherited after a commit");
        self.last_inherited = self.last();
    }

    /// Up to this index, this node counts itself as a replica.
    pub(crate) fn durable(&self) -> u64 {
        self.stored.get(self.last()).unwrap_or(0)
    }

    /// Whether this node counts itself as a replica of a change, and of all before it.
    fn is_durable(&self, index: u64) -> bool {
        self.stored.get(self.last()) >= Some(index)
    }

    /// Asserts how the indexes of the log and of its followers relate.
    pub(crate) fn assert_invariants(&self) {
        if !cfg!(debug_assertions) {
            return;
        }
        let (first, committed, last) = (self.first, self.committed, self.last());
        assert!(first <= committed + 1, "the uncommitted change {} was dropped", committed + 1);
        assert!(committed <= last, "{committed} of {last} changes are committed");
        assert_eq!(self.uncommitted.len() as u64, last - committed, "uncommitted changes");

        for follower in self.followers.values() {
            follower.assert_invariants(first..=last, committed);
        }
    }

    /// Asserts what takes a scan of the log: the sizes, and that each index above the commit index has its waiters.
    pub(crate) fn assert_accounting(&self) {
        if !cfg!(debug_assertions) {
            return;
        }
        self.assert_invariants();

        let bytes = |from| self.changes.range(from..).map(|it| A::change_bytes(it)).sum::<usize>();
        assert_eq!(self.bytes, bytes(0), "retained bytes");
        assert_eq!(
            self.uncommitted_bytes,
            bytes(self.changes.len() - self.uncommitted.len()),
            "uncommitted bytes"
        );

        assert!(self.uncommitted.iter().map(|it| it.index).eq(self.committed + 1..=self.last()));
        let indexes = [self.last_inherited, self.maybe_delivered, self.owner_delivers_up_to];
        assert!(
            indexes.iter().all(|index| *index <= self.last()),
            "{indexes:?} of {}",
            self.last()
        );
    }
}
