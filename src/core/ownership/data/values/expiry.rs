//! Expiry of values, and purging of tombstones that are no longer needed.
use bytes::Bytes;

use super::{LastChange, ValueTable};
use crate::data::user::RECORD_TTL_MIN_MS;
use orbweb_protocol::peer::PurgedKey;
use orbweb_protocol::time::Millis;
use orbweb_protocol::value::{KeySpace, ValueKey};

/// A node that has been neither owner nor follower for this long drops its values, once other nodes have them.
pub const STALE_VALUES_MS: u64 = RECORD_TTL_MIN_MS;
/// How long a tombstone is kept. Tables without a history need it for twice the lifetime of a stale replica.
pub const TOMBSTONE_TTL_MS: u64 = 2 * STALE_VALUES_MS;

/// When a key's value expires, or its tombstone can be purged.
pub(super) fn deadline(key: &ValueKey, last: &LastChange, is_live: bool) -> Millis {
    match last.expires_at {
        Some(expires_at) if !is_live => expires_at + TOMBSTONE_TTL_MS,
        Some(expires_at) if key.space() != KeySpace::Jobs => expires_at,
        _ => Millis(u64::MAX),
    }
}

impl ValueTable {
    /// Turns expired values into tombstones, and drops old replies. A table with a history also purges old tombstones,
    /// because its fingerprint doesn't depend on them.
    pub fn expire(&mut self, now: Millis) {
        self.replies.expire(now);
        if now < self.next_expiry {
            return;
        }
        let expired = self.live.iter().filter(|(key, last)| deadline(key, last, true) <= now);
        let expired = expired.map(|(key, it)| {
            (key.clone(), LastChange { bytes: Bytes::new(), has_expired: true, ..*it })
        });
        for (key, tombstone) in expired.collect::<Vec<_>>() {
            self.remove(&key);
            self.insert(key, tombstone, false);
        }
        if self.history.is_some() {
            self.purgeable_tombstones(now).iter().for_each(|old| self.remove(&old.key));
        }
        let live = self.live.iter().map(|(key, last)| deadline(key, last, true));
        let tombstones = self
            .tombstones
            .iter()
            .map(|(key, last)| deadline(key, last, false).max(self.keep_tombstones_until));
        self.next_expiry = live.chain(tombstones).min().unwrap_or(Millis(u64::MAX));
    }

    /// Keeps all tombstones for a full TTL from now, because unreachable replicas may come back with older values.
    pub fn keep_tombstones(&mut self, now: Millis) {
        self.keep_tombstones_until = now + TOMBSTONE_TTL_MS;
    }

    /// The tombstones that can be purged.
    pub fn purgeable_tombstones(&self, now: Millis) -> Vec<PurgedKey> {
        if now < self.next_expiry.max(self.keep_tombstones_until) {
            return Vec::new();
        }
        let old = self.tombstones.iter().filter(|(key, last)| deadline(key, last, false) <= now);
        old.map(|(key, last)| PurgedKey { key: key.clone(), stamp: last.stamp }).collect()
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

    /// Records that this node is the slot's owner or a designated replica.
    pub fn touch(&mut self, now: Millis) {
        self.touched_at = now;
    }

    /// Whether this node has been neither owner nor follower for so long that other nodes may soon purge tombstones.
    pub fn is_stale(&self, now: Millis) -> bool {
        now.since(self.touched_at) >= STALE_VALUES_MS
    }
}
