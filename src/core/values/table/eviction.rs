//! Tracks when each value was last used, so that the owner can evict the least recently used ones.
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use super::ValueTable;
use orbweb_protocol::time::Millis;
use orbweb_protocol::value::{KeySpace, ValueKey};

/// The resolution of [`UsedAt`]. The counter wraps around after 198 days.
const UNIT_MS: u64 = 4;

/// A time in four bytes. Readers on several threads update it.
#[derive(Debug)]
pub(super) struct UsedAt(AtomicU32);

impl UsedAt {
    pub(super) fn new(now: Millis) -> Self {
        Self(units(now).into())
    }

    pub(super) fn set(&self, now: Millis) {
        self.0.store(units(now), Relaxed);
    }

    fn idle_ms(&self, now: Millis) -> u64 {
        u64::from(units(now).wrapping_sub(self.0.load(Relaxed))) * UNIT_MS
    }
}

impl Clone for UsedAt {
    fn clone(&self) -> Self {
        Self(self.0.load(Relaxed).into())
    }
}

fn units(time: Millis) -> u32 {
    (time.0 / UNIT_MS) as u32
}

impl ValueTable {
    /// The keys after `after` in key order, each with the milliseconds since its last use and its size in bytes.
    pub fn usage_after(
        &self,
        after: Option<&ValueKey>,
        now: Millis,
    ) -> impl Iterator<Item = (&ValueKey, u64, usize)> {
        let first = ValueKey::first_at_cursor(KeySpace::Database(0), 0);
        let entries = self.live.iter_after(after.unwrap_or(&first));
        entries.map(move |(key, last)| (key, last.used_at.idle_ms(now), last.memory_size(key)))
    }
}
