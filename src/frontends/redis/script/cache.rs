//! The compiled scripts of this node, with LRU eviction.
use std::collections::HashMap;
use std::sync::Arc;

use tokio::time::Instant;

use super::compile::{Script, ScriptHash};
use super::shared::Retention;

/// Maximum number of cached scripts. A typical application has a few dozen.
const CACHED_SCRIPTS_MAX: usize = 1000;
/// Maximum total size of their sources and bytecode.
const CACHED_BYTES_MAX: usize = 8 << 20;

/// A script, with the state of its replica in the cluster.
#[derive(Clone, Debug)]
pub(super) struct CachedScript {
    pub(super) script: Arc<Script>,
    pub(super) retention: Retention,
    /// The first use after this time makes sure that the cluster has the source.
    pub(super) share_at: Instant,
}

/// An LRU cache of scripts, keyed by hash.
#[derive(Debug, Default)]
pub(super) struct ScriptCache {
    /// Each script with the time of its last use.
    by_hash: HashMap<ScriptHash, (CachedScript, u64)>,
    /// A logical clock that advances with each use of a script.
    clock: u64,
}

impl ScriptCache {
    pub(super) fn get(&mut self, hash: ScriptHash) -> Option<&CachedScript> {
        let (cached, last_used) = self.by_hash.get_mut(&hash)?;
        self.clock += 1;
        *last_used = self.clock;
        Some(cached)
    }

    pub(super) fn insert(&mut self, cached: CachedScript) {
        self.clock += 1;
        self.by_hash.insert(cached.script.hash, (cached, self.clock));
        while self.len() > CACHED_SCRIPTS_MAX || self.size_bytes() > CACHED_BYTES_MAX {
            let oldest = self.by_hash.values().map(|(_, last_used)| *last_used).min();
            self.by_hash.retain(|_, (_, last_used)| Some(*last_used) != oldest);
        }
    }

    pub(super) fn len(&self) -> usize {
        self.by_hash.len()
    }

    pub(super) fn size_bytes(&self) -> usize {
        self.by_hash.values().map(|(cached, _)| cached.script.size_bytes()).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn script(number: usize, bytes: usize) -> CachedScript {
        let script = Script::compile(format!("--{number:bytes$}").into()).expect("a comment");
        CachedScript { script: script.into(), retention: Retention::Low, share_at: Instant::now() }
    }

    #[test]
    fn the_least_recently_used_script_is_evicted() {
        let large_count = CACHED_BYTES_MAX / script(0, 60_000).script.size_bytes();
        for (count, bytes) in [(CACHED_SCRIPTS_MAX, 10), (large_count, 60_000)] {
            let hash = |number| script(number, bytes).script.hash;
            let mut cache = ScriptCache::default();
            for number in 0..count {
                cache.insert(script(number, bytes));
            }
            assert!(cache.get(hash(0)).is_some());
            cache.insert(script(count, bytes));
            let is_cached = [0, 1, 2, count].map(|number| cache.get(hash(number)).is_some());
            assert_eq!(is_cached, [true, false, true, true]);
        }
    }
}
