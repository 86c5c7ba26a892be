//! The recent changes of a large table, which every replica keeps. After a change of the owner, replicas differ by a few
//! changes. They exchange these instead of their tables.
use super::ValueTable;
use super::changes::ChangeQueue;
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::peer::{KnownTable, RecentChange, TableChange};
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::Stamp;
use orbweb_protocol::value::TRANSACTION_BYTES_MAX;

/// The recent changes use at most this fraction of the table's memory. So a replica that needs the whole table has
/// missed that much.
const SIZE_DIVISOR: usize = 8;
/// The bounds of that size.
const BYTES_BOUNDS: [usize; 2] = [128 << 10, 64 << 20];
/// A change is kept for this long. A node that lags further has left the view.
const AGE_MS_MAX: u64 = 30_000;

impl ValueTable {
    /// The memory of the recent changes.
    pub fn recent_bytes(&self) -> usize {
        self.recent.as_deref().map_or(0, ChangeQueue::bytes)
    }

    /// Keeps a change that the table has just applied.
    pub(super) fn record_recent(&mut self, change: impl FnOnce() -> TableChange, at: Millis) {
        // A larger change doesn't fit into a part of a snapshot.
        let fits = |it: &TableChange| it.size_bytes() <= 2 * TRANSACTION_BYTES_MAX;
        let Some(change) = self.is_large().then(change).filter(fits) else {
            self.recent = None;
            return;
        };
        let recent = self.recent.get_or_insert_default();
        recent.push(change, at);
        recent.trim((self.bytes / SIZE_DIVISOR).clamp(BYTES_BOUNDS[0], BYTES_BOUNDS[1]));
    }

    /// Drops the recent changes that are too old for a replica to catch up from.
    pub fn expire_recent(&mut self, now: Millis) {
        self.recent.take_if(|recent| {
            while recent.front().is_some_and(|(_, at)| now.since(*at) >= AGE_MS_MAX) {
                recent.pop();
            }
            recent.front().is_none()
        });
    }

    /// All recent changes, oldest first.
    pub fn recent_changes(&self, now: Millis) -> impl Iterator<Item = RecentChange> {
        let all = self.recent.iter().flat_map(|recent| recent.iter());
        all.map(move |(change, at)| RecentChange { change: change.clone(), age_ms: now.since(*at) })
    }

    /// Takes over the recent changes of the table that this one is a copy of.
    pub fn restore_recent(&mut self, changes: Vec<RecentChange>, now: Millis) {
        // An older change would count as younger than it is, and so extend its TTLs.
        for RecentChange { change, age_ms } in
            changes.into_iter().skip_while(|it| it.age_ms > now.0)
        {
            self.record_recent(|| change, now - age_ms);
        }
    }

    /// The description of a large table for the node from which this one pulls.
    pub fn known(&self) -> Option<KnownTable> {
        Some(KnownTable {
            epoch: self.epoch,
            version: self.brief_version().filter(|_| self.is_large())?,
        })
    }

    /// The changes that the table of the node `to` lacks. `None` if it needs the whole table.
    pub fn changes_after(
        &self,
        known: &KnownTable,
        to: Incarnation,
        now: Millis,
    ) -> Option<Vec<RecentChange>> {
        let mut theirs = Self::without_keys(known.clone());
        // An owner has the changes that it has made since it sent its version.
        let is_their_copy = self.is_taken_over_in(known.epoch) && known.epoch.owner == to;
        if is_their_copy || theirs.supersedes(self) && !self.supersedes(&theirs) {
            return self.has_history().then(Vec::new);
        }
        let changes =
            self.recent_changes(now).filter(|it| theirs.advance_history(&it.change)).collect();
        (theirs.fingerprint() == self.fingerprint()).then_some(changes)
    }

    /// Whether another table has commits that this one would have to merge.
    pub fn lacks_commits_of(&self, other: &KnownTable) -> bool {
        !self.supersedes(&Self::without_keys(other.clone()))
    }

    /// Adds a change to the history alone, if it is the next one.
    fn advance_history(&mut self, change: &TableChange) -> bool {
        let is_next = self.is_next(change);
        match (change, &mut self.history) {
            (TableChange::TakeOver(epoch, _), Some(history)) if is_next => {
                (self.epoch, history.merge_id) = (*epoch, None);
            }
            (TableChange::Values(change, _, link), Some(history)) if is_next => {
                history.add(Stamp { epoch: change.epoch, index: link.index });
            }
            _ => {}
        }
        is_next
    }

    /// Whether a merge with a table that its sender has omitted would have changed nothing. A follower `installs` the
    /// table of its owner instead of merging it.
    pub fn includes(&mut self, omitted: KnownTable, installs: bool) -> bool {
        let theirs = Self::without_keys(omitted);
        let includes = self.supersedes(&theirs) && !(installs && self.is_replaced_by(&theirs));
        if includes {
            self.adopt_commits(&theirs);
        }
        includes || is_disabled(Rule::VerifyOmittedTable)
    }

    fn without_keys(KnownTable { epoch, version }: KnownTable) -> Self {
        Self {
            epoch,
            history: Some(version.history),
            committed: version.committed,
            ..Self::default()
        }
    }
}
