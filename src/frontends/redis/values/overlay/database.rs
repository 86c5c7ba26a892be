//! All keys of a whole database, as an overlay on its slot sees them. Each method returns `None` on any other overlay.
use super::{OverlayEntry, ValueOverlay};
use orbweb_protocol::value::{KeySpace, STEP_OVERHEAD_BYTES, ValueKey};

/// A flush deletes up to this many keys one by one, so that they leave tombstones. More would pause the replicas.
const DELETED_ONE_BY_ONE_MAX: u64 = 10_000;

impl ValueOverlay {
    /// The database's key with the empty name is loaded, so that the owner checks the layout.
    fn load_database(&mut self, database: u8) -> Option<KeySpace> {
        let key = self.slot.as_ref()?.key_of_whole(database)?;
        self.try_load(&key).then_some(key.space())
    }

    /// Whether the stored keys of a database no longer count.
    pub(super) fn is_flushed(&self, space: KeySpace) -> bool {
        self.flushed.iter().any(|key| key.space() == space)
    }

    fn entries_of(
        &self,
        space: KeySpace,
        from: u32,
    ) -> impl Iterator<Item = (&ValueKey, &OverlayEntry)> {
        let entries = self.keys.range(ValueKey::first_at_cursor(space, from)..);
        entries.take_while(move |(key, _)| key.space() == space)
    }

    /// The number of keys.
    pub(crate) fn count_keys(&mut self, database: u8) -> Option<u64> {
        let space = self.load_database(database)?;
        if self.is_flushed(space) {
            return Some(
                self.entries_of(space, 0).filter(|(_, it)| it.state.value.is_some()).count() as u64,
            );
        }
        let growth = |entry: &OverlayEntry| {
            i64::from(entry.state.value.is_some()) - i64::from(entry.state.version.exists)
        };
        let growth = self.entries_of(space, 0).map(|(_, entry)| growth(entry)).sum();
        Some(self.slot.as_ref()?.count(space)?.saturating_add_signed(growth))
    }

    /// One page of keys from a cursor on, and the cursor of the next page if there is one.
    pub(crate) fn list_keys(
        &mut self,
        database: u8,
        from: u32,
    ) -> Option<(Vec<ValueKey>, Option<u32>)> {
        let space = self.load_database(database)?;
        let (mut keys, next) = match self.is_flushed(space) {
            true => (Vec::new(), None),
            false => self.slot.as_ref()?.list(space, from)?,
        };
        keys.retain(|key| self.is_missing(key));
        let loaded = self
            .entries_of(space, from)
            .take_while(|(key, _)| next.is_none_or(|next| key.cursor() < next));
        keys.extend(
            loaded.filter(|(_, entry)| entry.state.value.is_some()).map(|(key, _)| key.clone()),
        );
        Some((keys, next))
    }

    /// Deletes all keys.
    pub(crate) fn flush(&mut self, database: u8) -> Option<()> {
        let space = self.load_database(database)?;
        if !self.is_flushed(space) && self.count_keys(database)? > DELETED_ONE_BY_ONE_MAX {
            self.flushed.push(self.slot.as_ref()?.key_of_whole(database)?);
        }
        if self.is_flushed(space) {
            // This includes the keys without a value, whose edits may refer to a stored one.
            let entries = self.keys.iter_mut().filter(|(key, _)| key.space() == space);
            self.size_bytes -= entries.map(|(_, entry)| entry.delete()).sum::<usize>();
            return Some(());
        }
        let mut cursor = Some(0);
        while let Some(from) = cursor {
            let (keys, next) = self.list_keys(database, from)?;
            for key in keys {
                self.size_bytes += STEP_OVERHEAD_BYTES + key.name().len();
                // Nothing depends on its value, so it may expire before the commit.
                let entry = self.keys.entry(key).or_default();
                entry.state.version.exists |= !entry.is_guarded;
                self.size_bytes -= entry.delete();
            }
            cursor = next;
        }
        Some(())
    }

    /// The slot of the overlay, as the high bits of a scan's cursor.
    pub(crate) fn slot_cursor(&self) -> Option<u64> {
        Some(u64::from(self.slot.as_ref()?.slot.0) << 32)
    }
}
