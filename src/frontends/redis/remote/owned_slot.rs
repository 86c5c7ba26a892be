//! The slot on which a job runs, as the job may read it.
use std::sync::Arc;

use orbweb_client::store::Store;
use orbweb_protocol::ids::Slot;
use orbweb_protocol::value::{ClusterLayout, GroupId, KeySpace, ValueKey, ValueState};

/// A slot that this node owns, and whose other writes wait.
#[derive(Clone, Debug)]
pub(crate) struct OwnedSlot {
    pub(super) store: Store,
    pub(crate) slot: Slot,
    /// The layout of the job's sender.
    pub(super) layout: Arc<ClusterLayout>,
    /// The key group that the sender has prepared.
    pub(super) group: Option<GroupId>,
    /// How much the job may read and write.
    pub(crate) bytes_max: usize,
}

impl OwnedSlot {
    fn contains(&self, key: &ValueKey) -> bool {
        let is_prepared =
            key.group().is_none() || key.group() == self.group || !self.layout.is_inherited();
        self.store.slot(key) == self.slot && is_prepared
    }

    /// `None` for a key of another slot.
    pub(crate) fn read(&self, key: &ValueKey) -> Option<ValueState> {
        self.contains(key).then(|| self.store.value_for_script(key)).flatten()
    }

    /// A key of a database, if all its keys are in this slot.
    pub(crate) fn key_of_whole(&self, database: u8) -> Option<ValueKey> {
        key_of_whole(&self.layout, database).filter(|key| self.contains(key))
    }

    pub(crate) fn count(&self, space: KeySpace) -> Option<u64> {
        self.store.key_count_for_script(self.slot, space)
    }

    pub(crate) fn list(&self, space: KeySpace, from: u32) -> Option<(Vec<ValueKey>, Option<u32>)> {
        self.store.keys_for_script(self.slot, space, from)
    }
}

/// A key of a database, if all its keys are in one slot.
pub(crate) fn key_of_whole(layout: &ClusterLayout, database: u8) -> Option<ValueKey> {
    let is_whole = layout.current.is_whole(database) && !layout.is_converting(database);
    layout.current.key(database, b"").ok().filter(|_| is_whole)
}
