//! How far a node counts as a replica of a log, while some of the changes wait for its disk. The owner and each
//! follower keep one.

/// The end of the changes that this node counts as stored. Changes that don't wait for the disk aren't recorded, so they
/// cost nothing here.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StoredIndex(Option<Unsynced>);

#[derive(Clone, Copy, Debug)]
struct Unsynced {
    /// `None` if even the data from before the log isn't on the disk.
    stored: Option<u64>,
    /// The index of the last change that waits.
    last: u64,
}

impl StoredIndex {
    /// The index up to which this node counts, in a log that ends at `last`. `None` if it doesn't count at all.
    pub(crate) fn get(self, last: u64) -> Option<u64> {
        self.0.map_or(Some(last), |unsynced| unsynced.stored)
    }

    /// Whether anything waits for the disk.
    pub(crate) fn is_waiting(self) -> bool {
        self.0.is_some()
    }

    /// Records that the change with this index waits for the disk. So do all later ones: a replica has no gaps.
    pub(crate) fn wait_for(&mut self, index: u64) {
        self.0.get_or_insert(Unsynced { stored: Some(index - 1), last: index }).last = index;
    }

    /// Records that the disk may lack any data of a log that ends at `last`.
    pub(crate) fn wait_for_all(&mut self, last: u64) {
        self.0 = Some(Unsynced { stored: None, last });
    }

    /// Records that the disk has the changes up to an index, and all data from before the log.
    pub(crate) fn record_synced(&mut self, index: u64) {
        self.0.take_if(|unsynced| unsynced.last <= index);
        if let Some(unsynced) = &mut self.0 {
            unsynced.stored = unsynced.stored.max(Some(index));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_count_up_to_the_first_that_waits_for_the_disk() {
        let mut stored = StoredIndex::default();
        assert_eq!(stored.get(3), Some(3));

        stored.wait_for(4);
        stored.wait_for(7);
        stored.record_synced(2);
        assert_eq!(stored.get(9), Some(3), "an earlier batch takes nothing back");

        stored.record_synced(5);
        assert_eq!(stored.get(9), Some(5));
        stored.record_synced(7);
        assert_eq!(stored.get(9), Some(9));
    }
}
