//! Divides the memory of a table among its key spaces. It is computed on request, so that writes don't pay for it.
use std::collections::BTreeMap;

use super::ValueTable;
use orbweb_protocol::value::{KeySpace, ValueKey};

/// How many keys of a key space are measured. They are ordered by a hash, so the first ones are a random sample.
const SAMPLE_KEYS: usize = 256;

/// The values of one key space.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SpaceUsage {
    /// Includes expired keys that aren't removed yet.
    pub keys: u64,
    /// The approximate memory of one replica.
    pub bytes: u64,
}

impl ValueTable {
    /// Adds the usage of each key space, and returns the number of keys that were examined. The space with the most
    /// keys gets the bytes that the others leave, so a table with one space takes no time.
    pub fn add_usage(&self, usage: &mut BTreeMap<KeySpace, SpaceUsage>) -> usize {
        let mut spaces: Vec<_> = self.counts.iter().filter(|(_, count)| count.keys > 0).collect();
        spaces.sort_by_key(|(_, count)| count.keys);
        let (mut bytes_left, mut examined) = (self.bytes as u64, 0);
        for (index, (space, count)) in spaces.iter().enumerate() {
            let mut bytes = bytes_left;
            if index + 1 < spaces.len() {
                let first = ValueKey::first_at_cursor(**space, 0);
                let entries =
                    self.live.iter_after(&first).take_while(|(key, _)| key.space() == **space);
                let sizes =
                    entries.take(SAMPLE_KEYS).map(|(key, last)| last.memory_size(key) as u64);
                let (sampled, sum) = sizes.fold((0, 0), |(keys, sum), size| (keys + 1, sum + size));
                bytes = bytes.min(sum * count.keys / u64::max(sampled, 1));
                examined += sampled as usize;
            }
            bytes_left -= bytes;
            let total = usage.entry(**space).or_default();
            *total = SpaceUsage { keys: total.keys + count.keys, bytes: total.bytes + bytes };
        }
        examined
    }
}
