//! Moves the values that were read from a disk into the table of the running node, whose clock is another one. None is
//! copied, so a start needs their memory only once.
use super::{LastChange, ValueTable};
use orbweb_protocol::cow_map::CowMap;
use orbweb_protocol::time::Millis;
use orbweb_protocol::value::ValueKey;

/// How many values one step moves.
const VALUES_PER_STEP: usize = 8_192;

/// Values that are in no table.
#[derive(Debug, Default)]
pub struct StoredValues(CowMap<ValueKey, LastChange>);

impl StoredValues {
    /// Takes the values of a table, which is then only good for a snapshot of the rest. One without a history keeps them.
    pub fn take_from(table: &mut ValueTable) -> Self {
        if table.has_history() { Self(std::mem::take(&mut table.live)) } else { Self::default() }
    }

    /// Moves the next values. `stored_now` is `now` on their clock. Returns whether any are left.
    pub fn move_some(&mut self, table: &mut ValueTable, stored_now: Millis, now: Millis) -> bool {
        for key in Vec::from_iter(self.0.keys().take(VALUES_PER_STEP).cloned()) {
            if let Some(mut last) = self.0.remove(&key) {
                last.change_clock(stored_now, now);
                table.insert(key, last, true);
            }
        }
        !self.0.is_empty()
    }
}
