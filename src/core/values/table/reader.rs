//! Reads a table as the entries of a snapshot, a few at a time. The table may change meanwhile.
use super::{LastChange, ValueTable};
use orbweb_protocol::peer::SNAPSHOT_PART_BYTES;
use orbweb_protocol::peer::ValueSnapshot;
use orbweb_protocol::time::Millis;
use orbweb_protocol::value::{StoredValue, ValueKey};

/// A position in a table as it was at one moment.
#[derive(Debug)]
pub struct TableReader {
    /// The table as it was at the start.
    pub table: ValueTable,
    last_live: Option<ValueKey>,
    last_tombstone: Option<ValueKey>,
}

impl TableReader {
    /// Starts before the first key.
    pub fn new(table: &ValueTable) -> Self {
        Self { table: table.frozen(), last_live: None, last_tombstone: None }
    }

    /// The entries of the next keys, about as many as fit into a part. There are none at the end.
    pub fn next_entries(&mut self, now: Millis) -> Vec<ValueSnapshot> {
        let Self { table, last_live, last_tombstone } = self;
        let (mut entries, mut bytes) = (Vec::new(), 0);
        let (live, tombstones) = (
            table.live.iter_from(last_live.as_ref()),
            table.tombstones.iter_from(last_tombstone.as_ref()),
        );
        let mut last_keys = [None, None];
        for (is_live, (key, last)) in
            live.map(|it| (true, it)).chain(tombstones.map(|it| (false, it)))
        {
            let first = entries.len();
            entries.extend(table.entries_of(key, last, is_live, now));
            bytes += entries[first..].iter().map(ValueSnapshot::size_bytes).sum::<usize>();
            last_keys[usize::from(is_live)] = Some(key);
            if bytes >= table.part_bytes() {
                break;
            }
        }
        for (last, key) in [last_tombstone, last_live].into_iter().zip(last_keys) {
            *last = key.cloned().or(last.take());
        }
        entries
    }
}

impl ValueTable {
    /// The last change of each key. A large collection has several entries.
    pub fn snapshot_entries(&self, now: Millis) -> impl Iterator<Item = ValueSnapshot> {
        let live = self.live.iter().map(|it| (true, it));
        let all = live.chain(self.tombstones.iter().map(|it| (false, it)));
        all.flat_map(move |(is_live, (key, last))| self.entries_of(key, last, is_live, now))
    }

    fn entries_of(
        &self,
        key: &ValueKey,
        last: &LastChange,
        is_live: bool,
        now: Millis,
    ) -> impl Iterator<Item = ValueSnapshot> {
        // The owner's clock may be behind, and its next delta needs the bytes of a value that has expired here.
        let expired = || self.has_history().then(|| last.content(Some(0)));
        let value = is_live.then(|| last.value(key, now).or_else(expired)).flatten();
        into_parts(value).map(move |value| ValueSnapshot {
            key: key.clone(),
            stamp: last.stamp,
            value,
            deleted_ago_ms: last.expires_at().map_or(0, |expires_at| now.since(expires_at)),
            committed: last.stamp <= self.committed,
            in_transaction: false,
        })
    }
}

/// Splits a large collection, so that each part fits into a part of a snapshot.
fn into_parts(value: Option<StoredValue>) -> impl Iterator<Item = Option<StoredValue>> {
    let ttl_ms = value.as_ref().and_then(|value| value.ttl_ms);
    let collection = value.as_ref().and_then(|value| value.collection.as_deref());
    let large = collection.filter(|collection| collection.bytes() > SNAPSHOT_PART_BYTES);
    let parts = large.map_or(Vec::new(), |collection| collection.split(SNAPSHOT_PART_BYTES / 2));
    let whole = parts.is_empty().then_some(value);
    parts.into_iter().map(move |part| Some(StoredValue::collection(part, ttl_ms))).chain(whole)
}
