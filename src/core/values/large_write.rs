//! Large atomic writes, without a long step in any state machine.
//!
//! 1. Another thread executes the result of the script on a copy of the table, and divides the change into parts.
//! 2. The owner logs a few parts at a time. Followers apply each to a copy of their table (`table/staged.rs`).
//! 3. One small change makes the copies current.
//!
//! The slot's channels go on meanwhile. Keys are stamped with the index of the last step, so that is fixed in the first
//! one, with room for the changes of channels. Empty parts fill what they leave of it.
use std::collections::VecDeque;

use crate::execution::{Executed, Execution, WriteMode};
use crate::table::{LARGE_SLOT_BYTES, StagedTable, ValueTable};
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::peer::{Change, ChangeLink, ValuesSnapshot};
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::Stamp;
use orbweb_protocol::value::{ScriptResult, TRANSACTION_BYTES_MAX};

/// The size from which a write is large. The other sizes follow from it, so that simulations can scale them down.
#[derive(Clone, Copy, Debug)]
pub struct WriteSizes(usize);

impl WriteSizes {
    /// `large_slot_bytes` is the size from which a slot is large, if it isn't the default.
    pub fn new(large_slot_bytes: Option<usize>) -> Self {
        Self(large_slot_bytes.unwrap_or(usize::MAX).min(LARGE_SLOT_BYTES))
    }

    /// Whether a write of this size is logged as one change.
    pub fn is_small(self, bytes: usize) -> bool {
        bytes <= self.0
    }

    /// A follower applies a window of such parts in about 20 ms: 128 KiB each.
    fn part_bytes(self) -> usize {
        self.0 / 8
    }

    /// How many other changes the log can take during a large write: 4,096.
    pub fn spare_indexes(self) -> u64 {
        (self.0 as u64 / 256).max(8)
    }
}

/// The input of the thread that executes the result of a script.
#[derive(Debug)]
pub struct LargeWrite {
    table: ValueTable,
    basis: Basis,
    next: Stamp,
    sizes: WriteSizes,
    now: Millis,
}

/// The state on which the execution of a write depends.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Basis {
    /// The fingerprint of the table.
    pub fingerprint: u64,
    /// How the slot's changes are written.
    pub mode: WriteMode,
    /// When the script started. Keys expire by this time.
    pub script_time: Millis,
}

/// The result of [`LargeWrite::prepare`].
#[derive(Debug)]
pub struct PreparedWrite {
    basis: Basis,
    /// The effect of the write, or why it is refused.
    pub executed: Result<Executed, ErrorCode>,
    /// `None` if the change has turned out to be small.
    pub parts: Option<Parts>,
}

/// A change on its way into the log.
#[derive(Debug)]
pub struct Parts {
    link: ChangeLink,
    unsent: VecDeque<ValuesSnapshot>,
    sent: u32,
    /// The index of the last part that was logged.
    last_index: u64,
    staged: Option<StagedTable>,
}

impl LargeWrite {
    /// Copies what the execution needs. `next` is the stamp of the slot's next change.
    pub fn new(
        table: &ValueTable,
        basis: Basis,
        next: Stamp,
        sizes: WriteSizes,
        now: Millis,
    ) -> Self {
        Self { table: table.working_copy(), basis, next, sizes, now }
    }

    /// Executes the result. Its time grows with the write, so the thread of the state machine must not call it.
    pub fn prepare(self, result: ScriptResult) -> PreparedWrite {
        let Self { table, basis, next, sizes, now } = self;
        let mut executed =
            Execution::new(&table, basis.mode, next, basis.script_time).run_script(result, now);
        let first_index = next.index + sizes.spare_indexes();
        let mut parts = executed
            .as_mut()
            .ok()
            .and_then(|executed| Parts::of(executed, &table, first_index, sizes));

        if let Some(parts) = &mut parts {
            let staged = StagedTable::new(&table, Stamp { index: parts.link.index, ..next }, now);
            parts.staged =
                parts.unsent.iter().try_fold(staged, |staged, part| staged.with_part(part, &table));
        }
        PreparedWrite { basis, executed, parts }
    }
}

impl PreparedWrite {
    /// Whether the write is still the one that its script would cause, and can still get its index.
    pub fn is_current(&self, basis: Basis, next_index: u64) -> bool {
        let has_room = |parts: &Parts| next_index + parts.unsent.len() as u64 <= parts.link.index;
        self.basis == basis && self.parts.as_ref().is_none_or(has_room)
    }
}

impl Parts {
    /// Divides a change if it is large, and stamps it as if its parts were logged from `first_index` on.
    pub fn of(
        executed: &mut Executed,
        table: &ValueTable,
        first_index: u64,
        sizes: WriteSizes,
    ) -> Option<Self> {
        let Executed { change, bytes, .. } = executed;
        if *bytes <= sizes.0 || change.entry_count() == 1 && *bytes <= TRANSACTION_BYTES_MAX {
            return None;
        }

        let mut unsent = change.split(sizes.part_bytes());
        let link = table.next_link(first_index + unsent.len() as u64)?;
        for part in unsent.iter_mut().chain([change]) {
            set_index(part, link.index);
        }
        Some(Self { link, unsent: unsent.into(), sent: 0, last_index: 0, staged: None })
    }

    /// The place of the whole change in the log.
    pub fn link(&self) -> ChangeLink {
        self.link
    }

    /// How many parts are logged, including empty ones.
    pub fn sent(&self) -> u32 {
        self.sent
    }

    /// How many parts with data are yet to be logged.
    pub fn unsent(&self) -> usize {
        self.unsent.len()
    }

    /// The index of the last part that was logged; 0 = none.
    pub fn last_index(&self) -> u64 {
        self.last_index
    }

    /// Takes the part to log with this stamp. After the last one with data, the parts are empty.
    pub fn take_next(&mut self, stamp: Stamp) -> Change {
        let part = self.unsent.pop_front().unwrap_or_else(|| ValuesSnapshot::new(stamp.epoch));
        let number = self.sent;
        self.sent += 1;
        self.last_index = stamp.index;
        Change::ValuesPart { change: part.into(), link: self.link, number }
    }

    /// The table with all parts applied, if it was built in advance.
    pub fn into_staged(self) -> Option<StagedTable> {
        self.staged
    }
}

/// Stamps the values of a change with its index in the log.
pub fn set_index(change: &mut ValuesSnapshot, index: u64) {
    for value in &mut change.values {
        value.stamp.index = index;
    }
}
