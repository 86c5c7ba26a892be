//! Applies deltas: changes that don't carry the bytes that the table already has.
use std::sync::Arc;

use bytes::Bytes;

use super::{LastChange, ValueTable};
use orbweb_protocol::collection::Collection;
use orbweb_protocol::peer::{MemberBase, ValueDelta};
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::Stamp;
use orbweb_protocol::value::{KeySpace, Patch, VALUE_BYTES_MAX, ValueKey};

impl ValueTable {
    /// Whether the table has the value that a delta refers to.
    pub(super) fn can_apply(&self, delta: &ValueDelta) -> bool {
        match delta {
            ValueDelta::Update { key, appended, .. } => self.live.get(key).is_some_and(|last| {
                last.collection().is_none()
                    && last.content_bytes() + appended.len() <= VALUE_BYTES_MAX
            }),
            ValueDelta::Patch { key, .. } => {
                self.live.get(key).is_some_and(|last| last.collection().is_none())
            }
            ValueDelta::Members { key, kind, base: MemberBase::Stored, .. }
            | ValueDelta::Members { kind, base: MemberBase::CopyOf(key), .. } => {
                self.collection(key).is_some_and(|collection| collection.kind() == *kind)
            }
            ValueDelta::Members { .. }
            | ValueDelta::Remove { .. }
            | ValueDelta::FlushSpace { .. } => true,
        }
    }

    /// Applies a delta of the change with this stamp. `source` is the collection that it copies, if any.
    pub(super) fn apply_delta(
        &mut self,
        delta: &ValueDelta,
        source: Option<Arc<Collection>>,
        stamp: Stamp,
        now: Millis,
    ) {
        match delta {
            ValueDelta::Members { key, kind, base, changes, ttl_ms } => {
                let members = self.take_base(key, *kind, base, source, stamp);
                self.apply_members(key, members, changes, stamp, *ttl_ms, now);
            }
            ValueDelta::Update { key, ttl_ms, .. } | ValueDelta::Patch { key, ttl_ms, .. } => {
                let Some(mut bytes) = self.remove(key).map(LastChange::into_bytes) else { return };
                patch_string(&mut bytes, delta);
                let last = LastChange::new(stamp, bytes, ttl_ms.map(|ms| now + ms), now);
                self.insert(key.clone(), last, true);
            }
            ValueDelta::Remove { key, needs_tombstone } => {
                self.last_removal = stamp;
                if !needs_tombstone {
                    self.forget(key);
                } else if let Some(last) = self.remove(key) {
                    let tombstone = LastChange::new(last.stamp, Bytes::new(), Some(now), now);
                    self.insert(key.clone(), tombstone, false);
                }
            }
            ValueDelta::FlushSpace { .. } => {}
        }
    }

    /// Removes all values of a key space. It builds the table anew from the other spaces, so its time doesn't depend on
    /// the number of removed values.
    pub(super) fn flush_space(&mut self, flushed: KeySpace, stamp: Stamp) {
        let (live, counts) = (std::mem::take(&mut self.live), std::mem::take(&mut self.counts));
        (self.expiry_index, self.collection_counts) = Default::default();
        (self.bytes, self.keys_fingerprint) = (0, 0);
        for (key, last) in &self.tombstones {
            self.bytes += last.memory_size(key);
            self.keys_fingerprint = self.keys_fingerprint.wrapping_add(last.fingerprint(key));
        }
        for (&space, _) in counts.iter().filter(|(space, _)| **space != flushed) {
            let entries = live.iter_after(&ValueKey::first_at_cursor(space, 0));
            for (key, last) in entries.take_while(|(key, _)| key.space() == space) {
                self.insert(key.clone(), last.clone(), true);
            }
        }
        (self.last_removal, self.last_forgotten) = (stamp, self.last_forgotten.max(Some(stamp)));
    }
}

fn patch_string(string: &mut Bytes, delta: &ValueDelta) {
    if let ValueDelta::Update { appended, .. } = delta {
        Patch { offset: string.len(), bytes: appended.clone() }.apply(string);
    } else if let ValueDelta::Patch { patches, .. } = delta {
        for patch in patches {
            patch.apply(string);
        }
    }
}
