//! Iterates over a table from any key, so that a backup can read it in pages.
use super::ValueTable;
use orbweb_protocol::value::ValueKey;

impl ValueTable {
    /// The keys of all key spaces in order, from the start or after a key. Some of their values may have expired.
    pub fn keys_after(&self, after: Option<&ValueKey>) -> impl Iterator<Item = &ValueKey> {
        self.live.iter_from(after).map(|(key, _)| key)
    }
}
