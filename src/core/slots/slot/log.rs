//! The replication log of one owned slot: its changes in order, the progress of each follower, and the requests that
//! wait for a commit. It is only the owner's bookkeeping and sends nothing. The *inherited* changes are those that the
//! owner took over with the slot. A follower is a *full replica* when it has a snapshot of everything before the
//! changes that it is sent.
mod followers;
mod outcomes;
mod uncommitted;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

pub(crate) use followers::{FOLLOWER_TIMEOUT_MS, FollowerProgress, SyncState};
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::message::OperationId;
use orbweb_protocol::peer::{Change, ENTRY_OVERHEAD_BYTES};
use orbweb_protocol::small_map::SmallMap;
use orbweb_protocol::time::Millis;
pub(crate) use uncommitted::{DEFERRED_MAX, DeferredResponse, UncommittedChange, Waiters};

/// The maximum number of committed changes per slot that are retained for lagging followers. A follower that lags
/// further pulls a snapshot instead.
pub(crate) const RETAINED_MAX: usize = 8_192;
/// The maximum bytes of the changes that are retained for lagging followers.
pub(crate) const RETAINED_BYTES_MAX: usize = 8 << 20;
/// The maximum number of uncommitted changes per slot. Above it, operations are refused temporarily.
pub const UNCOMMITTED_MAX: usize = 8_192;
/// The maximum bytes of a slot's uncommitted changes: what one link carries to a slow follower in four seconds.
pub const UNCOMMITTED_BYTES_MAX: usize = 32 << 20;

/// The replication log of an owned slot.
#[derive(Debug)]
pub(crate) struct Log {
    /// The index of the first retained change.
    first: u64,
    changes: VecDeque<Arc<Change>>,
    bytes: usize,
    committed: u64,
    /// Up to this index, this node counts itself as a replica. `u64::MAX`: always, because it doesn't wait for its
    /// disk. `None`: not yet, because even the data from before the log isn't on the disk. See `slot/unsynced.rs`.
    durable: Option<u64>,
    /// The size of the uncommitted changes.
    uncommitted_bytes: usize,
    /// Changes up to this index were inherited with the slot. Some of them may have been acknowledged.
    last_inherited: u64,
    /// Whether the slot was empty before the first change. A follower that has all changes then needs no snapshot.
    started_empty: bool,
    /// The last snapshot ID that was assigned.
    last_snapshot_id: u64,
    /// Whether a follower lags so far that it must pull a new snapshot.
    has_lagging_follower: bool,
    pub(crate) uncommitted: VecDeque<UncommittedChange>,
    /// A follower may have delivered the changes up to this index to its clients before they are committed here.
    pub(crate) maybe_delivered: u64,
    /// Until this index is committed, only the owner delivers new publications. It must first deliver an earlier
    /// publication that isn't in the log, and that followers therefore don't know.
    pub(crate) owner_delivers_up_to: u64,
    pub(crate) followers: SmallMap<Incarnation, FollowerProgress, 1>,
    /// For each requester, the first and the last number of a contiguous range of operations. This owner knows the
    /// outcome of each. Some changed nothing, so they aren't in the log.
    decided: SmallMap<Incarnation, (u64, u64)>,
    /// Operations on values that haven't run, although later operations on channels have. The next owner doesn't know
    /// that, and reports their outcome as unknown.
    overtaken: BTreeSet<OperationId>,
    /// Operations that were refused. If a duplicate of one is still in flight, it is refused again.
    refused: BTreeMap<OperationId, ErrorCode>,
    /// The index of the last change at the previous call of `shrink`.
    last_at_shrink: u64,
    /// The index at which the latest change in parts ends, and when it was made.
    pub(crate) last_large_change: (u64, Millis),
}

impl Log {
    /// Creates the log of a slot that was just won. `started_empty`: the slot never had data. `waits_for_disk`: this
    /// node counts as a replica only for what is on its disk.
    pub(crate) fn new(started_empty: bool, waits_for_disk: bool) -> Self {
        Self {
            first: 1,
            changes: VecDeque::new(),
            bytes: 0,
            committed: 0,
            durable: (!waits_for_disk).then_some(u64::MAX),
            uncommitted_bytes: 0,
            last_inherited: 0,
            started_empty,
            last_snapshot_id: 0,
            has_lagging_follower: false,
            uncommitted: VecDeque::new(),
            maybe_delivered: 0,
            owner_delivers_up_to: 0,
            followers: SmallMap::default(),
            decided: SmallMap::default(),
            overtaken: BTreeSet::new(),
            refused: BTreeMap::new(),
            last_at_shrink: 0,
            last_large_change: (0, Millis(0)),
        }
    }

    /// Releases unused capacity, if no change was appended since the last call and all changes are committed. Returns
    /// whether that was so.
    pub(crate) fn shrink(&mut self) -> bool {
        let last = self.last();
        let is_idle = std::mem::replace(&mut self.last_at_shrink, last) == last
            && self.uncommitted.is_empty();
        if is_idle {
            self.changes.shrink_to_fit();
        }
        is_idle
    }

    /// The index of the last change; 0 = none.
    pub(crate) fn last(&self) -> u64 {
        self.first + self.changes.len() as u64 - 1
    }

    /// Changes up to this index are committed.
    pub(crate) fn committed(&self) -> u64 {
        self.committed
    }

    /// Records that this node's disk has the changes up to an index, and all data from before the log.
    pub(crate) fn record_durable(&mut self, index: u64) {
        self.durable = self.durable.max(Some(index));
    }

    /// Up to this index, this node counts itself as a replica.
    pub(crate) fn durable(&self) -> u64 {
        self.durable.unwrap_or(0).min(self.last())
    }

    /// Marks all changes in the log as inherited with the slot.
    pub(crate) fn mark_inherited(&mut self) {
        self.last_inherited = self.last();
    }

    /// Whether all inherited changes are committed, and so may be served.
    pub(crate) fn has_committed_inherited(&self) -> bool {
        self.committed >= self.last_inherited
    }

    /// Whether followers may deliver new publications by themselves: all earlier ones are delivered.
    pub(crate) fn allows_early_delivery(&self) -> bool {
        self.has_committed_inherited() && self.committed >= self.owner_delivers_up_to
    }

    /// The number of uncommitted changes.
    pub(crate) fn uncommitted_len(&self) -> usize {
        (self.last() - self.committed) as usize
    }

    /// When a change in parts was made that isn't committed yet.
    pub(crate) fn replicates_large_change_since(&self) -> Option<Millis> {
        let (index, made_at) = self.last_large_change;
        (index > self.committed).then_some(made_at)
    }

    /// The size of all retained changes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether there is capacity for more uncommitted changes.
    pub(crate) fn has_capacity(&self) -> bool {
        self.uncommitted_len() < UNCOMMITTED_MAX && self.uncommitted_bytes < UNCOMMITTED_BYTES_MAX
    }

    /// Asserts how the indexes of the log and of its followers relate.
    pub(crate) fn assert_invariants(&self) {
        if !cfg!(debug_assertions) {
            return;
        }
        let (first, committed, last) = (self.first, self.committed, self.last());
        assert!(
            first <= committed + 1 && committed <= last,
            "{first}..={last}, committed {committed}"
        );
        assert_eq!(self.uncommitted.len() as u64, last - committed, "uncommitted changes");
        for (node, it) in &self.followers {
            assert!(
                it.from <= it.acked && it.acked <= it.sent && it.sent <= last,
                "{node:?} of {last}: {it:?}"
            );
            assert!(
                it.from <= committed && first <= it.sent + 1,
                "{node:?} of {first}..={committed}: {it:?}"
            );
        }
    }

    /// Asserts what takes a scan of the log: the sizes, and that each index above the commit index has its waiters.
    pub(crate) fn assert_accounting(&self) {
        if !cfg!(debug_assertions) {
            return;
        }
        self.assert_invariants();
        let bytes = |from| self.changes.range(from..).map(|it| change_bytes(it)).sum::<usize>();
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

    /// Appends the next change.
    pub(crate) fn push(&mut self, change: Change) -> &mut UncommittedChange {
        let bytes = change_bytes(&change);
        (self.bytes, self.uncommitted_bytes) = (self.bytes + bytes, self.uncommitted_bytes + bytes);
        let change = Arc::new(change);
        self.changes.push_back(change.clone());
        let (index, waiters) = (self.last(), Waiters::default());
        self.uncommitted.push_back_mut(UncommittedChange { index, change, waiters })
    }

    /// Commits the changes up to `index`, and returns them with their waiters.
    pub(crate) fn commit(&mut self, index: u64) -> VecDeque<UncommittedChange> {
        debug_assert!(
            self.committed <= index && index <= self.last(),
            "commits {index} of {}",
            self.last()
        );
        let ready = (index - self.committed) as usize;
        self.uncommitted_bytes -=
            self.uncommitted.range(..ready).map(|it| change_bytes(&it.change)).sum::<usize>();
        self.committed = index;
        // Usually all are ready. Their allocation goes with them, and returns to its pool.
        let ready = match ready == self.uncommitted.len() {
            true => std::mem::take(&mut self.uncommitted),
            false => self.uncommitted.drain(..ready).collect(),
        };
        self.compact();
        ready
    }

    /// Drops the committed changes that all followers have, and the oldest ones if there are too many. A follower that
    /// needs a dropped change pulls a new snapshot, unless the change is in transit to it. Also call this before a
    /// retransmission.
    pub(crate) fn compact(&mut self) {
        let acked = self.followers.values().map(|f| f.acked).min().unwrap_or(self.committed);
        let needed = acked.min(self.committed);
        while self.first <= self.committed
            && (self.first <= needed
                || self.changes.len() > RETAINED_MAX
                || self.bytes > RETAINED_BYTES_MAX)
        {
            let change = self.changes.pop_front().expect("the log has each index from `first` on");
            (self.first, self.bytes) = (self.first + 1, self.bytes - change_bytes(&change));
        }
        for follower in self.followers.values_mut().filter(|f| f.sent.max(f.acked) + 1 < self.first)
        {
            let from = self.committed;
            (follower.from, follower.acked, follower.sent) = (from, from, from);
            follower.delivered_after = from;
            follower.invalidate_snapshot(&mut self.last_snapshot_id);
            self.has_lagging_follower = true;
        }
    }
}

/// The approximate size of a change in bytes.
pub(crate) fn change_bytes(change: &Change) -> usize {
    match change {
        Change::Publish { entry, .. } => {
            entry.publication.message.size_bytes() + ENTRY_OVERHEAD_BYTES
        }
        Change::User { stamped, .. } => stamped.change.len() + ENTRY_OVERHEAD_BYTES,
        Change::Remove { removal, .. } => (removal.last_positions.len() + 1) * ENTRY_OVERHEAD_BYTES,
        Change::EventsDelivered { watermarks, .. } => (watermarks.len() + 1) * ENTRY_OVERHEAD_BYTES,
        Change::IdempotencyKey { key, .. } => key.len() + ENTRY_OVERHEAD_BYTES,
        Change::Values { change, .. } | Change::ValuesPart { change, .. } => change.size_bytes(),
        Change::PurgeValueTombstones { keys } => {
            keys.iter().map(|it| it.key.name().len() + ENTRY_OVERHEAD_BYTES).sum()
        }
        Change::ForgetRequesters { requesters } => requesters.len() * ENTRY_OVERHEAD_BYTES,
        Change::Gaps { gaps, .. } => (gaps.len() + 1) * ENTRY_OVERHEAD_BYTES,
        Change::CreateStream { .. }
        | Change::DeleteStream { .. }
        | Change::PurgeUserTombstones { .. }
        | Change::TakeOverValues { .. } => ENTRY_OVERHEAD_BYTES,
    }
}

#[cfg(test)]
mod tests;
