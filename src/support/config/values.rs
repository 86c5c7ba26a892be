//! Settings of the key-value store: `[values]`.
use std::time::Duration;

use orbweb_protocol::value::{CacheRule, KeySpace, Layout, ValueSettings};

use super::declaration::declare_settings;
use super::size::ByteSize;

/// The maximum number of caches. Eviction compares a key with each of them.
const CACHES_MAX: usize = 256;

declare_settings! {
    /// The memory for values, which of them are caches, and the layout of a new cluster.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct ValuesConfig in "values." {
        /// Memory limit for the values and jobs on this node, including replicas. It is a share of `memory_max`, and
        /// never more than the memory for data. At the limit, the node refuses writes that make values grow, and still
        /// accepts publications. Default: three quarters of the memory for data.
        pub memory_max: Option<ByteSize> =>
            allowed("a size from 16MiB, such as \"512MiB\", or a number of bytes"),
            check(|size| size.is_none_or(|size| size.0 >= 16 << 20));
        /// The keys that are evicted near `values.memory_max`, least recently used first. `"1"` is database 1, and
        /// `"0:page:"` the keys of database 0 that start with `page:`. Other keys are never evicted. Must be the same on
        /// all nodes.
        pub caches: Vec<String> = Vec::new() =>
            allowed("a list of up to 256 strings, each DATABASE or DATABASE:PREFIX, with a database from 0 to 15 and no `*`"),
            check(|caches| caches.len() <= CACHES_MAX && caches.iter().all(|it| parse_cache(it).is_some())),
            cluster_wide;
        /// The keys that a new cluster spreads over all nodes. `"1"` is database 1, `"0:session:"` the keys of database 0
        /// that start with `session:`, and `"*"` all keys. The other keys of a database are in one slot, so that every
        /// script and transaction on them is atomic. `orbweb layout` changes this in a running cluster.
        pub sharded: Vec<String> = Vec::new() =>
            allowed("a list of `*`, DATABASE, and up to 64 DATABASE:PREFIX, with a database from 0 to 15"),
            check(|sharded| Layout::new(sharded, &[]).is_ok()), cluster_wide;
        /// The key groups of a new cluster: patterns in which `*` matches any text. The sharded keys that match one
        /// pattern are in one slot. The patterns of common queue libraries are built in. `orbweb layout` changes this
        /// in a running cluster.
        pub groups: Vec<String> = Vec::new() =>
            allowed("a list of up to 64 patterns of 1 to 256 bytes, such as \"cart:*\""),
            check(|groups| Layout::new(&[], groups).is_ok()),
            cluster_wide;
        /// Whether the name of each expired key is published to `__keyevent@DB__:expired`, as Redis does with
        /// `notify-keyspace-events KEx`. Must be the same on all nodes.
        pub notify_expired: bool = false => cluster_wide;
        /// How long users wait while all replicas of their revocations are missing. They then get in with tokens that are
        /// newer than that. Values wait for their replicas without a limit.
        pub replica_wait: Duration = Duration::from_millis(ValueSettings::default().replica_wait_ms) =>
            allowed("a duration from 5s to 365d"),
            check(|wait| (5..=365 * 86_400).contains(&wait.as_secs()));
    }
}

impl ValuesConfig {
    /// The settings in the form that the state machines use.
    pub fn to_settings(&self) -> ValueSettings {
        ValueSettings {
            bytes_max: self.memory_max.map(|size| size.0),
            caches: self.caches.iter().filter_map(|cache| parse_cache(cache)).collect(),
            reports_expiry: self.notify_expired,
            large_slot_bytes: None,
            replica_wait_ms: self.replica_wait.as_millis() as u64,
        }
    }

    /// The layout of a new cluster.
    pub fn layout(&self) -> Layout {
        Layout::new(&self.sharded, &self.groups).unwrap_or_default()
    }
}

/// A prefix that ends with `*` is refused: it was meant as a pattern, and would match nothing.
fn parse_cache(text: &str) -> Option<CacheRule> {
    let (database, prefix) = text.split_once(':').unwrap_or((text, ""));
    let database = database.parse().ok().filter(|database| *database < KeySpace::DATABASES)?;
    (!prefix.ends_with('*')).then(|| CacheRule { database, prefix: prefix.to_owned().into() })
}
