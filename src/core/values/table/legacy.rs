//! Tables without a history. Release 0.3 wrote them to its disks, and so did 0.4 while it ran beside 0.3. A node that
//! restores one sends it to others as it is, until an owner takes it over. Such a table is merged by stamps alone, and
//! only its tombstones prevent deleted values from reappearing.
use super::{STALE_VALUES_MS, ValueTable};
use orbweb_protocol::peer::{HistoryOrigin, PurgedKey, ValuesSnapshot};
use orbweb_protocol::time::Millis;

impl ValueTable {
    /// Applies a change without a `ChangeLink`. No history describes the result, so the table drops its own.
    pub(super) fn apply_unlinked(
        &mut self,
        change: &ValuesSnapshot,
        lowest_pending: u64,
        now: Millis,
    ) {
        (self.history, self.buffered) = (None, None);
        self.merge_by_stamps(change, lowest_pending, now);
    }

    /// Merges a part of a table without a history.
    pub fn merge_part(&mut self, snapshot: &ValuesSnapshot, now: Millis) {
        let before = self.keys_fingerprint;
        self.merge_by_stamps(snapshot, 0, now);
        if self.keys_fingerprint != before {
            self.record_unversioned_keys();
        }
    }

    /// Records in the history, if there is one, that the table has keys from a table without a history.
    pub(super) fn record_unversioned_keys(&mut self) {
        let fingerprint = self.fingerprint();
        if let Some(history) = &mut self.history {
            history.add_origin(HistoryOrigin::unknown(self.keys_fingerprint));
            history.record_merge(fingerprint, self.keys_fingerprint);
        }
    }

    /// Purges keys from a table without a history, unless they have changed since.
    pub fn purge(&mut self, keys: &[PurgedKey]) {
        if self.history.is_some() {
            return;
        }
        for PurgedKey { key, stamp } in keys {
            if self.last(key).is_some_and(|last| last.stamp <= *stamp) {
                self.remove(key);
            }
        }
    }

    /// Whether other nodes may have deleted keys, and purged their tombstones, while this node was offline.
    pub fn may_miss_deletions(&self, absent_ms: u64) -> bool {
        absent_ms >= STALE_VALUES_MS && !self.has_history()
    }
}
