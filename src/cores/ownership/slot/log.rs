//! The log of one owned slot: its changes in order, which nodes hold them, and what waits for them to be
//! committed. It is only the owner's bookkeeping and sends nothing. A slot is *settled* when all that its
//! owner took over with it is committed. A follower is *whole* when it has a copy of all that came before the
//! changes that it is sent.
mod followers;
mod outcomes;
mod uncommitted;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use crate::ownership::data::slot_data::ENTRY_OVERHEAD_BYTES;
use crate::protocol::codes::ErrorCode;
use crate::protocol::ids::Incarnation;
use crate::protocol::message::OperationId;
use crate::protocol::peer::Change;
use crate::small_map::SmallMap;
pub(crate) use followers::FollowerProgress;
pub(crate) use uncommitted::{ChangeTarget, DEFERRED_MAX, UncommittedChange, Waiters};

/// Committed changes of a slot that are kept for followers that lag. A follower that lags further pulls a
/// copy instead.
pub(crate) const RETAINED_MAX: usize = 8_192;
/// Most bytes of the changes that are kept for followers that lag.
pub(crate) const RETAINED_BYTES_MAX: usize = 8 << 20;
/// Changes of a slot that may wait to be committed. Above it, operations are refused for now.
pub const UNCOMMITTED_MAX: usize = 8_192;
/// Most bytes of a slot's uncommitted changes: what one link carries to a slow follower in four seconds.
pub const UNCOMMITTED_BYTES_MAX: usize = 32 << 20;

/// See the module.
#[derive(Debug)]
pub(crate) struct Log {
    /// The index of the first change that is kept.
    first: u64,
    changes: VecDeque<Arc<Change>>,
    bytes: usize,
    committed: u64,
    /// Up to this index, this node counts itself among the holders. `u64::MAX`: always, because it doesn't wait for its
    /// disk. `None`: not yet, because the disk lacks even what came before the log. See `unsynced.rs`.
    durable: Option<u64>,
    /// Bytes of the changes that aren't committed.
    uncommitted_bytes: usize,
    /// Changes up to this index were taken over with the slot. Some of them may have been acknowledged.
    last_inherited: u64,
    /// Whether nothing was held before the first change. A follower that has all changes then needs no copy.
    started_empty: bool,
    /// The last number that was given to a copy.
    last_snapshot_id: u64,
    /// Whether a follower lags so far that it must pull a new copy.
    has_lagging_follower: bool,
    pub(crate) uncommitted: VecDeque<UncommittedChange>,
    /// A follower may have shown its clients the changes up to this index before they are committed here.
    pub(crate) maybe_delivered: u64,
    /// Until this index is committed, only the owner shows new publications. It must show one before them that isn't in
    /// the log, so followers don't know it.
    pub(crate) owner_delivers_upto: u64,
    pub(crate) followers: SmallMap<Incarnation, FollowerProgress>,
    /// For each gateway, the first and the last number of a row of operations without a gap. This owner knows the
    /// outcome of each of them. Some changed nothing, so they aren't in the log.
    decided: SmallMap<Incarnation, (u64, u64)>,
    /// Operations that were refused. If one of them is still on its way a second time, it is refused again.
    refused: BTreeMap<OperationId, ErrorCode>,
    /// The index of the last change at the previous call of `shrink`.
    last_at_shrink: u64,
}

impl Log {
    /// The log of a slot that was just won. `started_empty`: nothing was ever held of the slot. `waits_for_disk`: this node holds
    /// only what its disk has.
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
            owner_delivers_upto: 0,
            followers: SmallMap::default(),
            decided: SmallMap::default(),
            refused: BTreeMap::new(),
            last_at_shrink: 0,
        }
    }

    /// Gives back unused room, if no change has come since the last time and nothing waits.
    pub(crate) fn shrink(&mut self) {
        let last = self.last();
        let idle = std::mem::replace(&mut self.last_at_shrink, last) == last;
        if idle && self.uncommitted.is_empty() {
            self.changes.shrink_to_fit();
        }
    }

    /// The index of the last change; 0 = none.
    pub(crate) fn last(&self) -> u64 {
        self.first + self.changes.len() as u64 - 1
    }

    /// Changes up to this index are committed.
    pub(crate) fn committed(&self) -> u64 {
        self.committed
    }

    /// Notes that this node's disk has the changes up to an index, and all that came before them.
    pub(crate) fn record_durable(&mut self, index: u64) {
        self.durable = self.durable.max(Some(index));
    }

    /// Up to this index, this node counts itself among the holders.
    pub(crate) fn durable(&self) -> u64 {
        self.durable.unwrap_or(0).min(self.last())
    }

    /// Notes that everything in the log was taken over with the slot.
    pub(crate) fn mark_inherited(&mut self) {
        self.last_inherited = self.last();
    }

    /// Whether everything that was taken over is committed, and so can be shown.
    pub(crate) fn has_committed_inherited(&self) -> bool {
        self.committed >= self.last_inherited
    }

    /// Whether followers may show new publications by themselves: everything before them is shown.
    pub(crate) fn allows_early_delivery(&self) -> bool {
        self.has_committed_inherited() && self.committed >= self.owner_delivers_upto
    }

    /// How many changes aren't committed.
    pub(crate) fn uncommitted_len(&self) -> usize {
        (self.last() - self.committed) as usize
    }

    /// Bytes of all changes that are kept.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether there is room for more changes that aren't committed.
    pub(crate) fn has_capacity(&self) -> bool {
        self.uncommitted_len() < UNCOMMITTED_MAX && self.uncommitted_bytes < UNCOMMITTED_BYTES_MAX
    }

    /// Adds the next change, and returns it.
    pub(crate) fn push(
        &mut self,
        index: u64,
        change: Change,
        target: Option<ChangeTarget>,
    ) -> Arc<Change> {
        debug_assert_eq!(index, self.last() + 1, "each index is one change");
        let bytes = change_bytes(&change);
        (self.bytes, self.uncommitted_bytes) = (self.bytes + bytes, self.uncommitted_bytes + bytes);
        let change = Arc::new(change);
        self.changes.push_back(change.clone());
        let (waiters, queries) = (Waiters::new(), Vec::new());
        if self.uncommitted.capacity() == 0 {
            self.uncommitted.reserve_exact(1);
        }
        self.uncommitted.push_back(UncommittedChange { index, target, waiters, queries });
        change
    }

    /// Notes that changes up to `index` are committed, and returns what waited for that.
    pub(crate) fn commit(&mut self, index: u64) -> VecDeque<UncommittedChange> {
        // All changes that aren't committed are kept.
        let start = (self.committed + 1 - self.first) as usize;
        let end = (index.min(self.last()).max(self.committed) + 1 - self.first) as usize;
        let newly_committed = self.changes.range(start..end);
        self.uncommitted_bytes -= newly_committed.map(|change| change_bytes(change)).sum::<usize>();
        self.committed = self.committed.max(index);
        let ready = self.uncommitted.iter().take_while(|waiting| waiting.index <= index).count();
        // Usually these are all. Their room goes with them: thousands of slots would each keep some.
        let ready = match ready == self.uncommitted.len() {
            true => std::mem::take(&mut self.uncommitted),
            false => self.uncommitted.drain(..ready).collect(),
        };
        self.compact();
        ready
    }

    /// Drops committed changes that all followers have, and the oldest ones if they are too many. A follower
    /// that lacks a dropped change pulls a new copy.
    pub(crate) fn compact(&mut self) {
        let acked = self.followers.values().map(|f| f.acked).min().unwrap_or(self.committed);
        let needed = acked.min(self.committed);
        while self.first <= self.committed
            && (self.first <= needed
                || self.changes.len() > RETAINED_MAX
                || self.bytes > RETAINED_BYTES_MAX)
        {
            let Some(change) = self.changes.pop_front() else { break };
            (self.first, self.bytes) = (self.first + 1, self.bytes - change_bytes(&change));
        }
        for follower in self.followers.values_mut().filter(|f| f.acked + 1 < self.first) {
            let from = self.committed;
            (follower.from, follower.acked, follower.sent) = (from, from, from);
            follower.delivered_after = from;
            self.last_snapshot_id += 1;
            (follower.snapshot_id, follower.snapshot_requested_at) = (self.last_snapshot_id, None);
            self.has_lagging_follower = true;
        }
    }
}

/// Roughly the bytes of a change.
pub(crate) fn change_bytes(change: &Change) -> usize {
    match change {
        Change::Publish { entry, .. } => {
            entry.publication.message.size_bytes() + ENTRY_OVERHEAD_BYTES
        }
        Change::User { stamped, .. } => stamped.change.len() + ENTRY_OVERHEAD_BYTES,
        Change::Remove { removal, .. } => (removal.last_positions.len() + 1) * ENTRY_OVERHEAD_BYTES,
        Change::EventsDelivered { watermarks, .. } => (watermarks.len() + 1) * ENTRY_OVERHEAD_BYTES,
        Change::IdempotencyKey { key, .. } => key.len() + ENTRY_OVERHEAD_BYTES,
        Change::Values { change, .. } => change.size_bytes(),
        Change::PurgeValueTombstones { keys } => {
            keys.iter().map(|it| it.key.name().len() + ENTRY_OVERHEAD_BYTES).sum()
        }
        Change::ForgetGateways { gateways } => gateways.len() * ENTRY_OVERHEAD_BYTES,
        Change::CreateStream { .. }
        | Change::DeleteStream { .. }
        | Change::PurgeUserTombstones { .. }
        | Change::TakeOverValues { .. } => ENTRY_OVERHEAD_BYTES,
    }
}

#[cfg(test)]
mod tests;
