//! The values of a slot: a replicated key-value table. Each key stores its last change, and the table's history records
//! which changes it has applied. A deleted value leaves a tombstone for a few seconds. An expired value stays until the
//! owner logs its removal, so all replicas have the same values (`values/expiry.rs`). A job is a value that never
//! expires: its expiry time is the end of its reservation by a worker.
//!
//! A table from an old disk may have no history (`table/legacy.rs`).
mod changes;
mod collections;
mod deltas;
mod entry;
mod eviction;
mod expiry;
mod export;
mod large;
mod legacy;
mod merge;
mod reader;
mod recent;
mod replies;
mod staged;
mod stored;
#[cfg(test)]
mod tests;
mod usage;

use std::sync::Arc;

use bytes::Bytes;

use crate::mutant::{Rule, is_disabled};
use changes::ChangeQueue;
use entry::LastChange;
use eviction::UsedAt;
pub use expiry::{STALE_VALUES_MS, TOMBSTONE_TTL_MS};
pub use large::LARGE_SLOT_BYTES;
use orbweb_primitives::lazy_box::HasEmpty;
use orbweb_protocol::collection::CollectionKind;
use orbweb_protocol::cow_map::CowMap;
use orbweb_protocol::ids::Epoch;
use orbweb_protocol::peer::{TableVersion, ValueSnapshot, ValuesSnapshot, VersionVector};
use orbweb_protocol::small_map::SmallMap;
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::Stamp;
use orbweb_protocol::value::{
    ClusterLayout, CollectionCount, GroupId, KeyCount, KeySpace, LIST_KEYS_MAX, Layout, QueueName,
    StoredValue, ValueKey, ValueResponse, ValueState, ValueVersion,
};
pub use reader::TableReader;
pub use replies::{REPLY_TTL_MS, ReplyCache};
pub use staged::StagedTable;
pub use stored::StoredValues;
pub use usage::SpaceUsage;

/// Keys in the order of a time.
type DeadlineIndex = CowMap<(Millis, ValueKey), ()>;

/// A stored value that a step of a transaction starts from.
pub struct StepInput {
    /// Without its bytes, if the step doesn't read them.
    pub value: StoredValue,
    /// The size of the value, even if its bytes are omitted.
    pub size: usize,
}

/// The values and jobs of one slot, with the cached replies that depend on them.
#[derive(Clone, Debug)]
pub struct ValueTable {
    /// The epoch of the last owner that operated on the table.
    epoch: Epoch,
    /// Which changes the table has applied, like a version vector. Unrelated to the history of a channel.
    history: Option<VersionVector>,
    /// Changes up to this stamp are known to be committed.
    committed: Stamp,
    /// Changes that have arrived before the table that they continue.
    buffered: Option<Box<ChangeQueue>>,
    /// The last changes of a large table, for replicas that lack only these.
    recent: Option<Box<ChangeQueue>>,
    /// The size from which the table counts as large.
    large_bytes: usize,
    /// The decoded value of the key with the layout.
    layout: Option<Arc<Layout>>,
    /// Includes expired values until the owner removes them.
    live: CowMap<ValueKey, LastChange>,
    /// Stored separately, so that scans for jobs or keys don't have to skip them.
    tombstones: CowMap<ValueKey, LastChange>,
    replies: ReplyCache,
    bytes: usize,
    /// The sum of the fingerprints of all keys.
    keys_fingerprint: u64,
    /// The values that have a TTL, by expiry time.
    expiry_index: DeadlineIndex,
    /// The tombstones, by deletion time.
    tombstone_index: DeadlineIndex,
    /// The number of entries in `live`.
    counts: SmallMap<KeySpace, KeyCount>,
    collection_counts: SmallMap<CollectionKind, CollectionCount>,
    /// The last change that removed a value without a tombstone: an expired, evicted or empty one.
    last_removal: Stamp,
    /// No key without an entry was changed after this stamp.
    last_forgotten: Option<Stamp>,
    /// The same bound for the keys of whole databases, by a part of their hash. With one bound for so many keys, the
    /// removal of any would count as a change of each absent one.
    forgotten_by_hash: SmallMap<u16, Stamp>,
    /// No tombstone is purged before this time.
    keep_tombstones_until: Millis,
    /// When this node was last the slot's owner or a designated replica.
    touched_at: Millis,
    /// See [`Self::take_conflicts`].
    conflicts: u64,
}

static EMPTY_TABLE: ValueTable = ValueTable {
    epoch: Epoch::NONE,
    history: None,
    committed: Stamp { epoch: Epoch::NONE, index: 0 },
    buffered: None,
    recent: None,
    large_bytes: LARGE_SLOT_BYTES,
    layout: None,
    live: CowMap::new(),
    tombstones: CowMap::new(),
    replies: ReplyCache::new(),
    bytes: 0,
    keys_fingerprint: 0,
    expiry_index: CowMap::new(),
    tombstone_index: CowMap::new(),
    counts: SmallMap::new(),
    collection_counts: SmallMap::new(),
    last_removal: Stamp { epoch: Epoch::NONE, index: 0 },
    last_forgotten: None,
    forgotten_by_hash: SmallMap::new(),
    keep_tombstones_until: Millis(0),
    touched_at: Millis(0),
    conflicts: 0,
};

impl HasEmpty for ValueTable {
    const EMPTY: &'static Self = &EMPTY_TABLE;
}

impl Default for ValueTable {
    fn default() -> Self {
        Self::EMPTY.clone()
    }
}

/// Compares the changes, and whether there is any other content. Times are ignored, because each node has its own
/// clock.
impl PartialEq for ValueTable {
    fn eq(&self, other: &Self) -> bool {
        let summary = |it: &Self| (it.fingerprint(), it.is_empty(), it.has_buffered_changes());
        summary(self) == summary(other)
    }
}

// Queries.
impl ValueTable {
    /// Whether nothing is stored.
    pub fn is_empty(&self) -> bool {
        self.history.is_none()
            && self.live.is_empty()
            && self.tombstones.is_empty()
            && self.replies.is_empty()
    }

    /// Approximate memory usage in bytes.
    pub fn bytes(&self) -> usize {
        let buffered = self.buffered.as_deref().map_or(0, ChangeQueue::bytes);
        let history = self.history.as_ref().map_or(0, VersionVector::bytes);
        match self.is_empty() {
            true => buffered,
            false => size_of::<Self>() + self.bytes + self.replies.bytes() + history + buffered,
        }
    }

    /// Whether the memory accounting, the counts and the indexes are correct. Slow: meant for tests and checkers.
    pub fn is_size_consistent(&self) -> bool {
        let all = self.live.iter().chain(&self.tombstones);
        let with_ttl = self.live.iter().filter(|(key, last)| last.deadline(key).is_some()).count();
        let mut total = KeyCount::default();
        self.counts.values().for_each(|count| total += *count);
        self.bytes == all.map(|(key, last)| last.memory_size(key)).sum::<usize>()
            && total == KeyCount { keys: self.live.len() as u64, with_ttl: with_ttl as u64 }
            && (self.expiry_index.len(), self.tombstone_index.len())
                == (with_ttl, self.tombstones.len())
            && self.replies.is_size_consistent()
    }

    /// Tables with the same changes have the same fingerprint on every node. It is 0 if there are no changes.
    pub fn fingerprint(&self) -> u64 {
        self.history.as_ref().map_or(self.keys_fingerprint, |it| it.fingerprint(self.epoch))
    }

    /// The epoch of the last owner that operated on the table.
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Changes up to this stamp are known to be committed.
    pub fn committed(&self) -> Stamp {
        self.committed
    }

    /// Whether the table has a history.
    pub fn has_history(&self) -> bool {
        self.history.is_some()
    }

    /// The version to send with a snapshot, or `None` if the table has no history.
    pub fn version(&self) -> Option<TableVersion> {
        Some(TableVersion { history: self.history.clone()?, committed: self.committed })
    }

    /// The same without the archive of the history, for a node that gets no keys with it.
    pub fn brief_version(&self) -> Option<TableVersion> {
        let VersionVector { origins, epochs, merge_id, .. } = self.history.as_ref()?;
        let history = VersionVector {
            origins: origins.clone(),
            epochs: epochs.clone(),
            merge_id: *merge_id,
            archive: Vec::new(),
        };
        Some(TableVersion { history, committed: self.committed })
    }

    /// The cached replies of operations.
    pub fn replies(&self) -> &ReplyCache {
        &self.replies
    }

    /// The current state of a key, committed or not.
    pub fn state(&self, key: &ValueKey, now: Millis) -> ValueState {
        self.look_up(key, now).0
    }

    /// The value of a key.
    pub fn value(&self, key: &ValueKey, now: Millis) -> Option<StoredValue> {
        self.live.get(key)?.read(key, now)
    }

    /// The value of a key for a step of a transaction. Unless it `needs_bytes`, those of a string are omitted.
    pub fn step_input(&self, key: &ValueKey, needs_bytes: bool, now: Millis) -> Option<StepInput> {
        let last = self.live.get(key)?;
        last.used_at.set(now);
        let ttl_ms = last.ttl_ms(key, now)?;
        let value = match needs_bytes || last.collection().is_some() {
            true => last.content(ttl_ms),
            false => StoredValue::string(Bytes::new(), ttl_ms),
        };
        let size = last.collection().map_or_else(|| last.content_bytes(), |it| it.bytes());
        Some(StepInput { value, size })
    }

    /// The current state of a key, if it is known to be committed.
    pub fn committed_state(&self, key: &ValueKey, now: Millis) -> Option<ValueState> {
        let (state, last) = self.look_up(key, now);
        let is_committed = match last {
            Some(last) if state.value.is_some() => last.stamp <= self.committed,
            _ => self.is_committed(key) && !self.has_expired(key, now),
        };
        is_committed.then_some(state)
    }

    /// Whether a value has expired, and the owner hasn't logged its removal yet. Another replica may have received it
    /// later, and still serve it after a failover.
    pub fn has_expired(&self, key: &ValueKey, now: Millis) -> bool {
        let deadline = self.live.get(key).and_then(|last| last.deadline(key));
        deadline.is_some_and(|deadline| deadline <= now) && !is_disabled(Rule::ExpiryIsLogged)
    }

    fn look_up(&self, key: &ValueKey, now: Millis) -> (ValueState, Option<&LastChange>) {
        let live = self.live.get(key);
        let value = live.and_then(|last| last.read(key, now));
        let last = live.or_else(|| self.tombstones.get(key));
        let version = ValueVersion {
            stamp: last.map(|it| it.stamp).or_else(|| {
                self.last_forgotten.max(self.forgotten_by_hash.get(&hash_bucket(key)).copied())
            }),
            exists: value.is_some(),
            absent_at: if value.is_none() { self.last_stamp() } else { None },
        };
        (ValueState { version, value, omitted_bytes: None }, last)
    }

    /// The stamp of the last change, if the table has a history.
    fn last_stamp(&self) -> Option<Stamp> {
        Some(Stamp { epoch: self.epoch, index: self.history.as_ref()?.last(self.epoch) })
    }

    /// Whether the state of a key is known to be committed. Any absent key may be the one that was removed last.
    pub fn is_committed(&self, key: &ValueKey) -> bool {
        let stamp = match self.live.get(key) {
            Some(last) => last.stamp,
            None => self
                .tombstones
                .get(key)
                .map_or(self.last_removal, |it| it.stamp.max(self.last_removal)),
        };
        stamp <= self.committed
    }

    /// The number of keys in each key space, including expired ones that aren't removed yet.
    pub fn counts(&self) -> &SmallMap<KeySpace, KeyCount> {
        &self.counts
    }

    /// The first job of a queue that isn't reserved.
    pub fn next_job(&self, queue: &QueueName, now: Millis) -> Option<&ValueKey> {
        let lower_bound = queue.job_key(Stamp { epoch: Epoch::NONE, index: 0 });
        let mut jobs =
            self.live.iter_after(&lower_bound).take_while(|(key, _)| queue.contains(key));
        jobs.find(|(_, last)| last.expires_at().is_none_or(|reserved_until| reserved_until <= now))
            .map(|(key, _)| key)
    }

    /// Lists the keys of a key space that have values, starting at the cursor `from`.
    pub fn list(&self, space: KeySpace, from: u32, now: Millis) -> ValueResponse {
        let first = ValueKey::first_at_cursor(space, from);
        let at_first = self.live.get(&first).map(|last| (&first, last));
        let all = at_first.into_iter().chain(self.live.iter_after(&first));
        let mut keys: Vec<ValueKey> = Vec::new();
        for (key, last) in all.take_while(|(key, _)| key.space() == space) {
            if keys.len() >= LIST_KEYS_MAX
                && keys.last().is_some_and(|it| it.cursor() < key.cursor())
            {
                return ValueResponse::Keys { keys, next: Some(key.cursor()) };
            }
            keys.extend(last.value(key, now).map(|_| key.clone()));
        }
        ValueResponse::Keys { keys, next: None }
    }

    /// Whether the slot stores a layout that places a key elsewhere.
    pub fn is_misplaced(&self, key: &ValueKey) -> bool {
        self.layout.as_ref().is_some_and(|layout| !layout.has_placed(key))
            && !is_disabled(Rule::CheckPlacement)
    }

    fn last(&self, key: &ValueKey) -> Option<&LastChange> {
        self.live.get(key).or_else(|| self.tombstones.get(key))
    }
}

fn hash_bucket(key: &ValueKey) -> u16 {
    (key.cursor() % 4_096) as u16
}

// Mutations.
impl ValueTable {
    /// Merges the later change of each key, and the replies. The requesters of those replies have no pending operation
    /// below `lowest_pending`.
    fn merge_by_stamps(&mut self, snapshot: &ValuesSnapshot, lowest_pending: u64, now: Millis) {
        self.touched_at = now;
        self.replies.merge(snapshot, self.epoch, lowest_pending, now);
        self.epoch = self.epoch.max(snapshot.epoch);
        for value in &snapshot.values {
            self.merge_value(value, now);
        }
    }

    fn merge_value(&mut self, snapshot: &ValueSnapshot, now: Millis) {
        let ValueSnapshot { key, stamp, value, deleted_ago_ms: deleted_ms, committed, .. } =
            snapshot;
        if *committed {
            self.committed = self.committed.max(*stamp);
        }
        if self.try_overwrite(snapshot, now) {
            return;
        }
        let part = value.as_ref().and_then(|value| value.collection.as_deref());
        match self.last(key).map(|last| last.stamp) {
            Some(known)
                if known == *stamp
                    && let Some(part) = part =>
            {
                return self.append_part(key, part, now);
            }
            Some(known) if known >= *stamp && !is_disabled(Rule::LaterValueWins) => return,
            Some(_) => drop(self.remove(key)),
            None if value.is_none() && *deleted_ms >= TOMBSTONE_TTL_MS && !self.has_history() => {
                return;
            }
            None => {}
        }
        let last = match value {
            Some(StoredValue { collection: Some(collection), ttl_ms, .. }) => {
                LastChange::of_collection(
                    *stamp,
                    collection.clone(),
                    ttl_ms.map(|ms| now + ms),
                    now,
                )
            }
            Some(StoredValue { bytes, ttl_ms, .. }) => {
                LastChange::new(*stamp, bytes.clone(), ttl_ms.map(|ms| now + ms), now)
            }
            None => LastChange::new(*stamp, Bytes::new(), Some(now - *deleted_ms), now),
        };
        self.insert(key.clone(), last, value.is_some());
    }

    /// The usual write: a small string replaces an earlier one. This needs one look-up, and moves no entry.
    fn try_overwrite(&mut self, snapshot: &ValueSnapshot, now: Millis) -> bool {
        let ValueSnapshot { key, stamp, value: Some(value), .. } = snapshot else {
            return false;
        };
        let Some(last) = self.live.get_mut(key) else { return false };
        let is_plain = value.kind().is_none() && !key.is_layout();
        if last.stamp >= *stamp || !is_plain || !last.can_overwrite(&value.bytes) {
            return false;
        }
        let (size, fingerprint, deadline) =
            (last.memory_size(key), last.fingerprint(key), last.deadline(key));
        last.overwrite(*stamp, value, now);
        self.bytes = self.bytes + last.memory_size(key) - size;
        self.keys_fingerprint =
            self.keys_fingerprint.wrapping_sub(fingerprint).wrapping_add(last.fingerprint(key));
        let new_deadline = last.deadline(key);
        self.move_deadline(key, deadline, new_deadline);
        true
    }

    /// Updates the expiry index and the number of keys with a TTL.
    fn move_deadline(&mut self, key: &ValueKey, from: Option<Millis>, to: Option<Millis>) {
        if from == to {
            return;
        }
        if let Some(deadline) = to {
            self.expiry_index.insert((deadline, key.clone()), ());
            self.counts.get_or_default(key.space()).with_ttl += 1;
        }
        if let Some(deadline) = from {
            self.expiry_index.remove(&(deadline, key.clone()));
            self.counts.get_or_default(key.space()).with_ttl -= 1;
        }
    }

    fn insert(&mut self, key: ValueKey, last: LastChange, is_live: bool) {
        self.bytes += last.memory_size(&key);
        self.keys_fingerprint = self.keys_fingerprint.wrapping_add(last.fingerprint(&key));
        if is_live {
            if key.is_layout() {
                let layout = ClusterLayout::decode(&last.content(None).bytes);
                // Under the layout of an earlier release, keys may still have to move into their groups.
                self.layout = layout.filter(|it| !it.is_inherited()).map(|it| Arc::new(it.current));
            }
            self.count_collection(&last, true);
            self.counts.get_or_default(key.space()).keys += 1;
            self.move_deadline(&key, None, last.deadline(&key));
            self.live.insert(key, last);
        } else {
            self.tombstone_index.insert((last.expires_at().unwrap_or(Millis(0)), key.clone()), ());
            self.tombstones.insert(key, last);
        }
    }

    fn remove(&mut self, key: &ValueKey) -> Option<LastChange> {
        let last = if let Some(last) = self.live.remove(key) {
            self.layout.take_if(|_| key.is_layout());
            self.count_collection(&last, false);
            self.counts.get_or_default(key.space()).keys -= 1;
            self.move_deadline(key, last.deadline(key), None);
            last
        } else {
            let last = self.tombstones.remove(key)?;
            self.tombstone_index.remove(&(last.expires_at().unwrap_or(Millis(0)), key.clone()));
            last
        };
        self.bytes -= last.memory_size(key);
        self.keys_fingerprint = self.keys_fingerprint.wrapping_sub(last.fingerprint(key));
        Some(last)
    }

    /// Removes a key without leaving a tombstone.
    fn forget(&mut self, key: &ValueKey) {
        if let Some(last) = self.remove(key) {
            self.record_forgotten(key, last.stamp);
        }
    }

    /// Records the last change of a key that has no entry any more.
    fn record_forgotten(&mut self, key: &ValueKey, stamp: Stamp) {
        if key.group().is_some_and(GroupId::is_database) {
            let bound = self.forgotten_by_hash.get_or_insert_with(hash_bucket(key), || stamp);
            *bound = stamp.max(*bound);
        } else {
            self.last_forgotten = self.last_forgotten.max(Some(stamp));
        }
    }
}
