//! The sources of scripts, stored as values so that every node can read them. One more value, the *index*, lists them
//! and so bounds their size. All are in one slot: a transaction changes the index and the sources together.
use bytes::{BufMut as _, Bytes};
use tokio::sync::Mutex;

use super::compile::{Script, ScriptHash};
use crate::resp::Resp;
use crate::values::ConflictRetry;
use orbweb_client::store::{Store, StoreError};
use orbweb_protocol::value::{
    KeySpace, Transaction, Ttl, ValueEdit, ValueGuard, ValueKey, ValueStep,
};

/// A database that no client can select.
const SCRIPT_SPACE: KeySpace = KeySpace::Database(254);
/// Maximum number of scripts in the cluster.
const SHARED_SCRIPTS_MAX: usize = 1000;
/// Maximum total size of their sources.
const SHARED_BYTES_MAX: usize = 4 << 20;
/// The size of an entry of the index: the hash, the retention, and the size of the source.
const ENTRY_BYTES: usize = 20 + 1 + 4;

/// Decides which scripts are evicted first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Retention {
    /// The client of `EVAL` has the source, and may generate any number of scripts.
    Low,
    /// The clients of a script from `SCRIPT LOAD` may know only its hash.
    High,
}

/// A value that each `SCRIPT FLUSH` changes; `None` before the first one.
pub(super) type Generation = Option<Bytes>;

/// The scripts of the cluster.
#[derive(Debug)]
pub(super) struct SharedScripts {
    store: Store,
    /// Held while the index is changed, so that only other nodes cause conflicts.
    writing: Mutex<()>,
}

impl SharedScripts {
    pub(super) fn new(store: Store) -> Self {
        Self { store, writing: Mutex::default() }
    }

    pub(super) async fn source(&self, hash: ScriptHash) -> Result<Option<Bytes>, StoreError> {
        self.read(source_key(hash)).await
    }

    pub(super) async fn hashes(&self) -> Result<impl Iterator<Item = ScriptHash>, StoreError> {
        let index = ScriptIndex::decode(&self.read(key("index")).await?.unwrap_or_default());
        Ok(index.0.into_iter().map(|entry| entry.hash))
    }

    pub(super) async fn generation(&self) -> Result<Generation, StoreError> {
        self.read(key("generation")).await
    }

    /// Stores a script unless the cluster has it. Returns whether that needed a write.
    pub(super) async fn add(&self, script: &Script, retention: Retention) -> Result<bool, Resp> {
        if self.plan_addition(script, retention).await?.is_none() {
            return Ok(false);
        }
        let (_writing, mut retry) = (self.writing.lock().await, ConflictRetry::default());
        while let Some(transaction) = self.plan_addition(script, retention).await? {
            if self.store.run(transaction).await?.is_some() {
                return Ok(true);
            }
            retry.backoff().await?;
        }
        Ok(false)
    }

    /// Deletes all scripts, and then changes the generation. So a source that is read in the new generation was added
    /// after the deletion.
    pub(super) async fn flush(&self) -> Result<(), Resp> {
        let mut retry = ConflictRetry::default();
        loop {
            let stored = self.store.read(key("index")).await?;
            let index = ScriptIndex::decode(&stored.value.unwrap_or_default().bytes);
            let keys = index.0.iter().map(|entry| source_key(entry.hash)).chain([key("index")]);
            let steps = keys.map(|key| ValueStep::new(key, ValueEdit::Delete)).collect();
            let guards = vec![ValueGuard { key: key("index"), version: stored.version }];
            if self.store.run(Transaction { guards, steps }).await?.is_some() {
                break;
            }
            retry.backoff().await?;
        }
        let generation = Bytes::copy_from_slice(&rand::random::<[u8; 8]>());
        Ok(self.store.run_step(set(key("generation"), generation)).await.map(drop)?)
    }

    /// Returns `None` if nothing needs to be written.
    async fn plan_addition(
        &self,
        script: &Script,
        retention: Retention,
    ) -> Result<Option<Transaction>, StoreError> {
        let (hash, size_bytes) = (script.hash, script.source.len());
        let (stored, source) = tokio::try_join!(self.store.read(key("index")), self.source(hash))?;
        let mut index = ScriptIndex::decode(&stored.value.unwrap_or_default().bytes);
        let listed = index.retention(hash);
        if source.is_some() && listed >= Some(retention) {
            return Ok(None);
        }
        let retention = retention.max(listed.unwrap_or(retention));
        let evicted = index.insert(IndexEntry { hash, retention, size_bytes });
        if evicted.contains(&hash) {
            return Ok(None);
        }
        let deletions =
            evicted.into_iter().map(|hash| ValueStep::new(source_key(hash), ValueEdit::Delete));
        let writes =
            [set(source_key(hash), script.source.clone()), set(key("index"), index.encode())];
        let guards = vec![ValueGuard { key: key("index"), version: stored.version }];
        Ok(Some(Transaction { guards, steps: deletions.chain(writes).collect() }))
    }

    async fn read(&self, key: ValueKey) -> Result<Option<Bytes>, StoreError> {
        Ok(self.store.read(key).await?.value.map(|value| value.bytes))
    }
}

fn key(name: &str) -> ValueKey {
    ValueKey::new(SCRIPT_SPACE, format!("{{scripts}}{name}").as_bytes()).expect("a short name")
}

fn source_key(hash: ScriptHash) -> ValueKey {
    key(&hash.to_string())
}

fn set(key: ValueKey, bytes: Bytes) -> ValueStep {
    ValueStep::new(key, ValueEdit::Set(bytes, Ttl::Infinite))
}

/// The stored scripts, oldest first. Its encoding is on disk, so it must not change.
#[derive(Clone, PartialEq, Debug, Default)]
struct ScriptIndex(Vec<IndexEntry>);

#[derive(Clone, Copy, PartialEq, Debug)]
struct IndexEntry {
    hash: ScriptHash,
    retention: Retention,
    size_bytes: usize,
}

impl ScriptIndex {
    fn decode(bytes: &[u8]) -> Self {
        let decode_entry = |&[hash @ .., retention, a, b, c, d]: &[u8; ENTRY_BYTES]| IndexEntry {
            hash: ScriptHash(hash),
            retention: if retention == 0 { Retention::Low } else { Retention::High },
            size_bytes: u32::from_be_bytes([a, b, c, d]) as usize,
        };
        Self(bytes.as_chunks().0.iter().map(decode_entry).collect())
    }

    fn encode(&self) -> Bytes {
        let mut bytes = Vec::with_capacity(self.0.len() * ENTRY_BYTES);
        for entry in &self.0 {
            bytes.put_slice(&entry.hash.0);
            bytes.put_u8((entry.retention == Retention::High).into());
            bytes.put_u32(entry.size_bytes as u32);
        }
        bytes.into()
    }

    fn retention(&self, hash: ScriptHash) -> Option<Retention> {
        self.0.iter().find(|entry| entry.hash == hash).map(|entry| entry.retention)
    }

    /// Adds an entry and returns the evicted scripts: the oldest with the lowest retention, which may be the new one.
    fn insert(&mut self, entry: IndexEntry) -> Vec<ScriptHash> {
        self.0.retain(|it| it.hash != entry.hash);
        self.0.push(entry);
        let mut size_bytes: usize = self.0.iter().map(|it| it.size_bytes).sum();
        let mut evicted = Vec::new();
        while self.0.len() > SHARED_SCRIPTS_MAX || size_bytes > SHARED_BYTES_MAX {
            let oldest = self.0.iter().position(|it| it.retention == Retention::Low);
            let oldest = self.0.remove(oldest.unwrap_or(0));
            size_bytes -= oldest.size_bytes;
            evicted.push(oldest.hash);
        }
        evicted
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Retention::{High, Low};

    fn entry(number: usize, retention: Retention, size_bytes: usize) -> IndexEntry {
        IndexEntry { hash: ScriptHash::of(&number.to_be_bytes()), retention, size_bytes }
    }

    #[test]
    fn a_loaded_script_is_evicted_only_for_another_loaded_script() {
        for (count, bytes) in [(SHARED_SCRIPTS_MAX, 10), (SHARED_BYTES_MAX / 60_000, 60_000)] {
            let mut index = ScriptIndex::default();
            let mut insert = |number, retention| index.insert(entry(number, retention, bytes));
            let hash = |number| entry(number, Low, bytes).hash;
            for number in 0..count {
                assert_eq!(insert(number, if number == 5 { Low } else { High }), []);
            }
            assert_eq!(insert(count, Low), [hash(5)]);
            assert_eq!(insert(count, High), []);
            assert_eq!(insert(count + 1, Low), [hash(count + 1)]);
            assert_eq!(insert(count + 1, High), [hash(0)]);
        }
    }

    #[test]
    fn the_encoding_of_the_index_is_stable() {
        let entry = |byte, retention| IndexEntry {
            hash: ScriptHash([byte; 20]),
            retention,
            size_bytes: 0x1_0002,
        };
        let index = ScriptIndex(vec![entry(7, Low), entry(8, High)]);
        let bytes = [&[7; 20][..], &[0, 0, 1, 0, 2], &[8; 20], &[1, 0, 1, 0, 2]].concat();
        assert_eq!(index.encode(), bytes);
        assert_eq!(ScriptIndex::decode(&bytes), index);
    }
}
