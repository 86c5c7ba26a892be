//! Applies a large change to a copy of a table, one part at a time. The table then takes the keys of the copy, so the
//! change is atomic, and no step depends on its size. The copy shares the memory of all that the change doesn't touch.
use std::sync::Arc;

use super::ValueTable;
use orbweb_protocol::collection::Collection;
use orbweb_protocol::peer::{ChangeLink, TableChange, ValueDelta, ValuesSnapshot};
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::Stamp;
use orbweb_protocol::value::ValueKey;

/// A copy of a table, with the keys that the first parts of a change give it.
#[derive(Clone, Debug)]
pub struct StagedTable {
    copy: ValueTable,
    stamp: Stamp,
    /// TTLs count from this time.
    at: Millis,
    /// The last collection, with its TTL. The next part may continue it, and it may be empty until then.
    open: Option<(ValueKey, Arc<Collection>, Option<u64>)>,
    has_parts: bool,
}

impl StagedTable {
    /// Starts with a copy of `base`. The parts will be one change with this stamp.
    pub fn new(base: &ValueTable, stamp: Stamp, at: Millis) -> Self {
        Self { copy: base.working_copy(), stamp, at, open: None, has_parts: false }
    }

    /// Applies the next part. `None` if the change can only be applied as a whole.
    pub fn with_part(mut self, part: &ValuesSnapshot, base: &ValueTable) -> Option<Self> {
        if base.fingerprint() != self.copy.fingerprint() {
            return None;
        }

        for delta in &part.deltas {
            match delta {
                // It would also remove the values of the earlier parts.
                ValueDelta::FlushSpace { .. } if self.has_parts => return None,
                ValueDelta::FlushSpace { key } => self.copy.flush_space(key.space(), self.stamp),
                _ if !base.can_apply(delta) => return None,
                _ => {}
            }
        }
        self.has_parts = true;

        for value in &part.values {
            self.copy.merge_value(value, self.at);
        }
        for delta in &part.deltas {
            self.apply_delta(delta, base.source_of(delta));
        }
        Some(self)
    }

    fn apply_delta(&mut self, delta: &ValueDelta, source: Option<Arc<Collection>>) {
        let ValueDelta::Members { key, kind, base, changes, ttl_ms } = delta else {
            return self.copy.apply_delta(delta, source, self.stamp, self.at);
        };

        if self.open.as_ref().is_some_and(|(open, ..)| open != key) {
            self.store_open();
        }
        let (_, members, _) = self.open.get_or_insert_with(|| {
            (key.clone(), self.copy.take_base(key, *kind, base, source, self.stamp), *ttl_ms)
        });
        Arc::make_mut(members).apply_all(changes, self.stamp.into());
    }

    fn store_open(&mut self) {
        if let Some((key, members, ttl_ms)) = self.open.take() {
            self.copy.apply_members(&key, members, &[], self.stamp, ttl_ms, self.at);
        }
    }
}

impl ValueTable {
    /// A copy that can be modified. It takes constant time.
    pub fn working_copy(&self) -> Self {
        Self {
            layout: self.layout.clone(),
            forgotten_by_hash: self.forgotten_by_hash.clone(),
            expiry_index: self.expiry_index.clone(),
            tombstone_index: self.tombstone_index.clone(),
            counts: self.counts.clone(),
            collection_counts: self.collection_counts.clone(),
            ..self.frozen()
        }
    }

    /// Has the result of [`Self::apply`] for the change whose parts `staged` has got. Does nothing if the table has
    /// changed since it was copied.
    pub fn apply_staged(
        &mut self,
        mut staged: StagedTable,
        change: &Arc<ValuesSnapshot>,
        lowest_pending: u64,
        link: ChangeLink,
        now: Millis,
    ) {
        let whole = TableChange::Values(change.clone(), lowest_pending, link);
        if self.fingerprint() != staged.copy.fingerprint() || !self.is_next(&whole) {
            return;
        }

        staged.store_open();
        let Self {
            history,
            committed,
            buffered,
            recent,
            large_bytes,
            replies,
            keep_tombstones_until,
            conflicts,
            ..
        } = std::mem::take(self);
        *self = Self {
            history,
            committed,
            buffered,
            recent,
            large_bytes,
            replies,
            keep_tombstones_until,
            conflicts,
            touched_at: now,
            ..staged.copy
        };

        self.history.get_or_insert_default().add(staged.stamp);
        self.replies.merge(change, self.epoch, lowest_pending, now);
        self.record_recent(|| whole, now);
    }
}
