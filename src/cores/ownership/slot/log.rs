//! The log of one owned slot: its changes in order, which nodes hold them, and what waits for them to be
//! committed. It is only the owner's bookkeeping and sends nothing. A slot is *settled* when all that its
//! owner took over with it is committed. A follower is *whole* when it has a copy of all that came before the
//! changes that it is sent.
mod followers;
mod judged;
mod waiting;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use crate::ownership::data::holding::ENTRY_BYTES;
use crate::protocol::codes::ErrorCode;
use crate::protocol::ids::Incarnation;
use crate::protocol::message::OperationId;
use crate::protocol::peer::Change;
use crate::small_map::SmallMap;
pub(crate) use followers::Follower;
pub(crate) use waiting::{ChangePlace, DEFERRED_MAX, Results, WaitingChange};

/// Committed changes of a slot that are kept for followers that lag. A follower that lags further pulls a
/// copy instead.
pub(crate) const KEPT_MAX: usize = 8_192;
/// Most bytes of the changes that are kept for followers that lag.
pub(crate) const KEPT_BYTES_MAX: usize = 8 << 20;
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
    stored: Option<u64>,
    /// Bytes of the changes that aren't committed.
    uncommitted_bytes: usize,
    /// Changes up to this index were taken over with the slot. Some of them may have been acknowledged.
    base: u64,
    /// Whether nothing was held before the first change. A follower that has all changes then needs no copy.
    founded: bool,
    /// The last number that was given to a copy.
    last_copy: u64,
    /// Whether a follower lags so far that it must pull a new copy.
    outdated: bool,
    pub(crate) waiting: VecDeque<WaitingChange>,
    /// A follower may have shown its clients the changes up to this index before they are committed here.
    pub(crate) maybe_shown: u64,
    /// Until this index is committed, only the owner shows new publications. It must show one before them that isn't in
    /// the log, so followers don't know it.
    pub(crate) owner_shows: u64,
    pub(crate) followers: SmallMap<Incarnation, Follower>,
    /// For each gateway, the first and the last number of a row of operations without a gap. This owner knows the
    /// outcome of each of them. Some changed nothing, so they aren't in the log.
    judged: SmallMap<Incarnation, (u64, u64)>,
    /// Operations that were refused. If one of them is still on its way a second time, it is refused again.
    refused: BTreeMap<OperationId, ErrorCode>,
    /// The index of the last change at the previous call of `shrink`.
    last_before: u64,
}

impl Log {
    /// The log of a slot that was just won. `founded`: nothing was ever held of the slot. `unsynced`: this node holds
    /// only what its disk has.
    pub(crate) fn new(founded: bool, unsynced: bool) -> Self {
        Self {
            first: 1,
            changes: VecDeque::new(),
            bytes: 0,
            committed: 0,
            stored: (!unsynced).then_some(u64::MAX),
            uncommitted_bytes: 0,
            base: 0,
            founded,
            last_copy: 0,
            outdated: false,
            waiting: VecDeque::new(),
            maybe_shown: 0,
            owner_shows: 0,
            followers: SmallMap::default(),
            judged: SmallMap::default(),
            refused: BTreeMap::new(),
            last_before: 0,
        }
    }

    /// Gives back unused room, if no change has come since the last time and nothing waits.
    pub(crate) fn shrink(&mut self) {
        let last = self.last();
        let idle = std::mem::replace(&mut self.last_before, last) == last;
        if idle && self.waiting.is_empty() {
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
    pub(crate) fn note_stored(&mut self, index: u64) {
        self.stored = self.stored.max(Some(index));
    }

    /// Up to this index, this node counts itself among the holders.
    pub(crate) fn stored(&self) -> u64 {
        self.stored.unwrap_or(0).min(self.last())
    }

    /// Notes that everything in the log was taken over with the slot.
    pub(crate) fn take_over(&mut self) {
        self.base = self.last();
    }

    /// Whether everything that was taken over is committed, and so can be shown.
    pub(crate) fn is_settled(&self) -> bool {
        self.committed >= self.base
    }

    /// Whether followers may show new publications by themselves: everything before them is shown.
    pub(crate) fn lets_followers_show(&self) -> bool {
        self.is_settled() && self.committed >= self.owner_shows
    }

    /// How many changes aren't committed.
    pub(crate) fn uncommitted(&self) -> usize {
        (self.last() - self.committed) as usize
    }

    /// Bytes of all changes that are kept.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether there is room for more changes that aren't committed.
    pub(crate) fn has_room(&self) -> bool {
        self.uncommitted() < UNCOMMITTED_MAX && self.uncommitted_bytes < UNCOMMITTED_BYTES_MAX
    }

    /// Adds the next change, and returns it.
    pub(crate) fn push(
        &mut self,
        index: u64,
        change: Change,
        place: Option<ChangePlace>,
    ) -> Arc<Change> {
        debug_assert_eq!(index, self.last() + 1, "each index is one change");
        let bytes = size_of(&change);
        (self.bytes, self.uncommitted_bytes) = (self.bytes + bytes, self.uncommitted_bytes + bytes);
        let change = Arc::new(change);
        self.changes.push_back(change.clone());
        let (results, asks) = (Results::new(), Vec::new());
        if self.waiting.capacity() == 0 {
            self.waiting.reserve_exact(1);
        }
        self.waiting.push_back(WaitingChange { index, place, results, asks });
        change
    }

    /// Notes that changes up to `index` are committed, and returns what waited for that.
    pub(crate) fn commit(&mut self, index: u64) -> VecDeque<WaitingChange> {
        // All changes that aren't committed are kept.
        let before = (self.committed + 1 - self.first) as usize;
        let end = (index.min(self.last()).max(self.committed) + 1 - self.first) as usize;
        let newly = self.changes.range(before..end);
        self.uncommitted_bytes -= newly.map(|change| size_of(change)).sum::<usize>();
        self.committed = self.committed.max(index);
        let ready = self.waiting.iter().take_while(|waiting| waiting.index <= index).count();
        // Usually these are all. Their room goes with them: thousands of slots would each keep some.
        let ready = match ready == self.waiting.len() {
            true => std::mem::take(&mut self.waiting),
            false => self.waiting.drain(..ready).collect(),
        };
        self.shorten();
        ready
    }

    /// Drops committed changes that all followers have, and the oldest ones if they are too many. A follower
    /// that lacks a dropped change pulls a new copy.
    pub(crate) fn shorten(&mut self) {
        let acked = self.followers.values().map(|f| f.acked).min().unwrap_or(self.committed);
        let needed = acked.min(self.committed);
        while self.first <= self.committed
            && (self.first <= needed
                || self.changes.len() > KEPT_MAX
                || self.bytes > KEPT_BYTES_MAX)
        {
            let Some(change) = self.changes.pop_front() else { break };
            (self.first, self.bytes) = (self.first + 1, self.bytes - size_of(&change));
        }
        for follower in self.followers.values_mut().filter(|f| f.acked + 1 < self.first) {
            let from = self.committed;
            (follower.from, follower.acked, follower.sent) = (from, from, from);
            follower.shown_after = from;
            self.last_copy += 1;
            (follower.number, follower.asked) = (self.last_copy, None);
            self.outdated = true;
        }
    }
}

/// Roughly the bytes of a change.
pub(crate) fn size_of(change: &Change) -> usize {
    match change {
        Change::Publish { entry, .. } => entry.publication.message.bytes() + ENTRY_BYTES,
        Change::User { stamped, .. } => stamped.change.len() + ENTRY_BYTES,
        Change::Remove { removal, .. } => (removal.names.len() + 1) * ENTRY_BYTES,
        Change::Told { past, .. } => (past.len() + 1) * ENTRY_BYTES,
        Change::Key { key, .. } => key.len() + ENTRY_BYTES,
        Change::Values { change, .. } => change.bytes(),
        Change::ForgetValues { keys } => {
            keys.iter().map(|it| it.key.name().len() + ENTRY_BYTES).sum()
        }
        Change::ForgetGateways { gateways } => gateways.len() * ENTRY_BYTES,
        Change::Begin { .. }
        | Change::Forget { .. }
        | Change::ForgetUser { .. }
        | Change::TakeOverValues { .. } => ENTRY_BYTES,
    }
}

#[cfg(test)]
mod tests;
