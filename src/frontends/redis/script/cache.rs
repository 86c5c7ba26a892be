//! The script cache of this node, with LRU eviction. A client that calls an evicted script gets `NOSCRIPT` and sends it
//! again.
use std::collections::HashMap;
use std::sync::Arc;

use sha1::{Digest as _, Sha1};

use crate::resp::Resp;

/// Maximum script size, ten times that of long real-world scripts. Lua's compiler can't be interrupted, and may take
/// quadratic time.
pub const SCRIPT_BYTES_MAX: usize = 64 << 10;
/// Maximum number of cached scripts. A typical application has a few dozen.
const CACHED_SCRIPTS_MAX: usize = 1000;
/// Maximum total size of the cached scripts.
const CACHED_BYTES_MAX: usize = 4 << 20;

/// The source of a script, with its hash.
#[derive(Debug)]
pub(super) struct Script {
    /// The SHA-1 digest by which clients refer to the script.
    pub(super) hash: String,
    pub(super) source: Box<[u8]>,
}

impl Script {
    pub(super) fn new(source: &[u8]) -> Result<Self, Resp> {
        match source.len() {
            bytes if bytes > SCRIPT_BYTES_MAX => Err(Resp::error(format!(
                "ERR the script has {bytes} bytes; at most {SCRIPT_BYTES_MAX} are allowed"
            ))),
            _ => Ok(Self { hash: sha1_hex(source), source: source.into() }),
        }
    }
}

pub(super) fn sha1_hex(bytes: &[u8]) -> String {
    format!("{:x}", Sha1::digest(bytes))
}

/// An LRU cache of scripts, keyed by hash.
#[derive(Debug, Default)]
pub(super) struct ScriptCache {
    by_hash: HashMap<String, CacheEntry>,
    /// A logical clock that advances with each use of a script.
    clock: u64,
}

#[derive(Debug)]
struct CacheEntry {
    script: Arc<Script>,
    last_used: u64,
}

impl ScriptCache {
    /// Looks up a script by its hash, case-insensitively.
    pub(super) fn get(&mut self, hash: &[u8]) -> Option<Arc<Script>> {
        let mut hash: [u8; 40] = hash.try_into().ok()?;
        hash.make_ascii_lowercase();
        let entry = self.by_hash.get_mut(str::from_utf8(&hash).ok()?)?;
        self.clock += 1;
        entry.last_used = self.clock;
        Some(entry.script.clone())
    }

    pub(super) fn insert(&mut self, script: Arc<Script>) {
        self.clock += 1;
        self.by_hash.insert(script.hash.clone(), CacheEntry { script, last_used: self.clock });
        while self.by_hash.len() > CACHED_SCRIPTS_MAX || self.bytes() > CACHED_BYTES_MAX {
            let oldest = self.by_hash.values().map(|entry| entry.last_used).min();
            self.by_hash.retain(|_, entry| Some(entry.last_used) != oldest);
        }
    }

    fn bytes(&self) -> usize {
        self.by_hash.values().map(|entry| entry.script.source.len()).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_least_recently_used_script_is_evicted() {
        for (count, bytes) in [(CACHED_SCRIPTS_MAX, 10), (CACHED_BYTES_MAX / 60_000, 60_000)] {
            let script = |n: usize| Script::new(format!("{n:bytes$}").as_bytes()).expect("short");
            let mut cache = ScriptCache::default();
            (0..count).for_each(|n| cache.insert(script(n).into()));
            assert!(cache.get(script(0).hash.to_uppercase().as_bytes()).is_some());
            cache.insert(script(count).into());
            let is_cached =
                [0, 1, 2, count].map(|n| cache.get(script(n).hash.as_bytes()).is_some());
            assert_eq!(is_cached, [true, false, true, true]);
        }
    }
}
