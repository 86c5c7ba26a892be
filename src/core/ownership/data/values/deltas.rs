//! Applies deltas: changes that don't carry the bytes that the table already has.
use bytes::Bytes;

use super::{LastChange, ValueTable};
use orbweb_protocol::peer::ValueDelta;
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::Stamp;
use orbweb_protocol::value::{VALUE_BYTES_MAX, append_bytes};

impl ValueTable {
    /// Whether the table has the value that a delta refers to.
    pub(super) fn can_apply(&self, delta: &ValueDelta) -> bool {
        let ValueDelta::Update { key, appended, .. } = delta else { return true };
        self.live.get(key).is_some_and(|last| last.value_len() + appended.len() <= VALUE_BYTES_MAX)
    }

    /// Applies a delta of the change with this stamp.
    pub(super) fn apply_delta(&mut self, delta: &ValueDelta, stamp: Stamp, now: Millis) {
        match delta {
            ValueDelta::Update { key, appended, ttl_ms, in_transaction } => {
                let Some(mut bytes) = self.remove(key).map(LastChange::into_bytes) else { return };
                append_bytes(&mut bytes, appended);
                let last =
                    LastChange::new(stamp, bytes, ttl_ms.map(|ms| now + ms), *in_transaction, now);
                self.insert(key.clone(), last, true);
            }
            ValueDelta::Remove { key, needs_tombstone } => {
                self.last_removal = stamp;
                if !needs_tombstone {
                    self.forget(key);
                } else if let Some(last) = self.remove(key) {
                    let tombstone = LastChange::new(
                        last.stamp,
                        Bytes::new(),
                        Some(now),
                        last.in_transaction,
                        now,
                    );
                    self.insert(key.clone(), tombstone, false);
                }
            }
        }
    }
}
