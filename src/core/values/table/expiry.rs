//! Finds expired values, and purges tombstones that are no longer needed. Both have an index, so the work is
//! proportional to the keys that are due, and callers can do it in steps.
use super::ValueTable;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::peer::PurgedKey;
use orbweb_protocol::time::Millis;
use orbweb_protocol::value::ValueKey;

/// A node that has been neither owner nor follower for this long drops its values, once other nodes have them.
pub const STALE_VALUES_MS: u64 = 120_000;
/// How long a table without a history keeps a tombstone: twice the lifetime of a stale replica.
pub const TOMBSTONE_TTL_MS: u64 = 2 * STALE_VALUES_MS;
/// How long a table with a history keeps a tombstone: until a partition that began before the deletion is detected.
const DETECTION_MS: u64 = 5_000;

impl ValueTable {
    /// Drops old replies, except those for requesters that are away and may still retry.
    pub fn expire_replies(&mut self, is_away: impl Fn(Incarnation) -> bool, now: Millis) {
        self.replies.expire(is_away, now);
    }

    /// Before this time, no value, tombstone, reply or recent change expires.
    pub fn next_expiry(&self) -> Millis {
        if !self.tombstones.is_empty() || self.recent.is_some() {
            return Millis(0);
        }
        let value = self.expiry_index.keys().next().map_or(Millis::NEVER, |(at, _)| *at);
        value.min(self.replies.next_expiry())
    }

    /// The keys whose values have expired, oldest first.
    pub fn expired_keys(&self, now: Millis) -> impl Iterator<Item = &ValueKey> {
        self.expiry_index.keys().take_while(move |(at, _)| *at <= now).map(|(_, key)| key)
    }

    /// Keeps all tombstones for a full TTL from now, because unreachable replicas may come back with older values.
    pub fn keep_tombstones(&mut self, now: Millis) {
        self.keep_tombstones_until = now + TOMBSTONE_TTL_MS;
    }

    /// Undoes [`Self::keep_tombstones`].
    pub fn release_tombstones(&mut self) {
        self.keep_tombstones_until = Millis(0);
    }

    /// The tombstones that can be purged, oldest first. With a history, the absence of a key implies its deletion, so a
    /// tombstone isn't needed once it is committed.
    pub fn purgeable_tombstones(&self, now: Millis) -> impl Iterator<Item = PurgedKey> {
        let ttl_ms = if self.has_history() { DETECTION_MS } else { TOMBSTONE_TTL_MS };
        let old = self.tombstone_index.keys().take_while(move |(deleted_at, _)| {
            (*deleted_at + ttl_ms).max(self.keep_tombstones_until) <= now
        });
        old.map_while(|(_, key)| {
            let stamp = self.tombstones.get(key)?.stamp;
            (stamp <= self.committed || !self.has_history())
                .then(|| PurgedKey { key: key.clone(), stamp })
        })
    }

    /// Purges tombstones on this node alone. The fingerprint of a table with a history doesn't depend on them.
    pub fn purge_locally(&mut self, tombstones: &[PurgedKey]) {
        match self.has_history() {
            true => {
                for tombstone in tombstones {
                    self.forget(&tombstone.key);
                }
            }
            false => self.purge(tombstones),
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
