//! Tracks when each value was last used, so that the owner can evict the least recently used ones.
use super::ValueTable;
use orbweb_protocol::time::Millis;
use orbweb_protocol::value::{KeySpace, ValueKey};

/// The resolution of [`UsedAt`]. The counter wraps around after 198 days.
const UNIT_MS: u64 = 4;

/// A time in four bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct UsedAt(u32);

impl UsedAt {
    pub(super) fn new(now: Millis) -> Self {
        Self((now.0 / UNIT_MS) as u32)
    }

    fn idle_ms(self, now: Millis) -> u64 {
        u64::from(Self::new(now).0.wrapping_sub(self.0)) * UNIT_MS
    }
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
        entries
            .map(move |(key, last)| (key, last.used_at.get().idle_ms(now), last.memory_size(key)))
    }
}
