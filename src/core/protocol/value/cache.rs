//! The memory that values may use on a node, and the keys that may be evicted when it is full.
use bytes::Bytes;

use super::{KeySpace, ValueKey};
use crate::backup::RESTORE_MARKER_PREFIX;

/// Declares the keys of a database that start with a prefix to be a cache.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CacheRule {
    /// The Redis database, as in `SELECT`.
    pub database: u8,
    /// The prefix; empty = all keys.
    pub prefix: Bytes,
}

impl CacheRule {
    /// Whether a key belongs to this cache.
    pub fn matches(&self, key: &ValueKey) -> bool {
        key.space() == KeySpace::Database(self.database)
            && key.name().starts_with(&self.prefix)
            && !key.name().starts_with(RESTORE_MARKER_PREFIX.as_bytes())
    }
}

/// A node's settings for values.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ValueSettings {
    /// How many bytes values may use; `None` = the default share of the memory for data.
    pub bytes_max: Option<u64>,
    /// The keys that may be evicted.
    pub caches: Vec<CacheRule>,
    /// Whether an owner reports the keys that expire to its node.
    pub reports_expiry: bool,
    /// The size from which the values of a slot count as large; `None` = the default. Simulations lower it.
    pub large_slot_bytes: Option<usize>,
    /// How long users wait for the missing replicas of their revocations.
    pub replica_wait_ms: u64,
}

impl Default for ValueSettings {
    fn default() -> Self {
        Self {
            bytes_max: None,
            caches: Vec::new(),
            reports_expiry: false,
            large_slot_bytes: None,
            replica_wait_ms: 300_000,
        }
    }
}

/// The memory that values use on a node, and how many keys the node has removed as their owner.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ValueUsage {
    /// Bytes of values and jobs, including replicas.
    pub bytes: u64,
    /// The limit for these bytes.
    pub bytes_max: u64,
    /// Keys that have expired.
    pub expired: u64,
    /// Keys that were evicted.
    pub evicted: u64,
}
