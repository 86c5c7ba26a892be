//! Large atomic writes, without a long step in any state machine.
//!
//! 1. Another thread executes the result of the script on a copy of the table, and divides the change into parts.
//! 2. The owner logs a few parts at a time. Followers apply each to a copy of their table (`data/values/staged.rs`).
//! 3. One small change makes the copies current.
//!
//! The slot's channels go on meanwhile. Keys are stamped with the index of the last step, so that is fixed in the first
//! one, with room for the changes of channels. Empty parts fill what they leave of it.
use std::collections::VecDeque;

use super::OwnedValues;
use super::execution::{Executed, Execution, WriteMode};
use crate::data::values::{LARGE_SLOT_BYTES, StagedTable, ValueTable};
use crate::slot::log::Waiters;
use crate::slot::node_state::SlotContext;
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::peer::{Change, ChangeLink, ValuesSnapshot};
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::Stamp;
use orbweb_protocol::value::{ScriptResult, TRANSACTION_BYTES_MAX};

/// How many parts are logged together. The next ones wait for their commit.
const WINDOW_PARTS: usize = 4;

/// The size from which a write is large. The other sizes follow from it, so that simulations can scale them down.
#[derive(Clone, Copy, Debug)]
pub(super) struct WriteSizes(pub(super) usize);

impl WriteSizes {
    pub(super) fn of(cx: &SlotContext<'_>) -> Self {
        Self(
            cx.node
                .memory
                .value_settings
                .large_slot_bytes
                .unwrap_or(usize::MAX)
                .min(LARGE_SLOT_BYTES),
        )
    }

    /// A follower applies a window of such parts in about 20 ms: 128 KiB each.
    fn part_bytes(self) -> usize {
        self.0 / 8
    }

    /// How many other changes the log can take during a large write: 4,096.
    pub(super) fn spare_indexes(self) -> u64 {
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
struct Basis {
    fingerprint: u64,
    mode: WriteMode,
    script_time: Millis,
}

/// The result of [`LargeWrite::prepare`].
#[derive(Debug)]
pub struct PreparedWrite {
    basis: Basis,
    pub(super) executed: Result<Executed, ErrorCode>,
    /// `None` if the change has turned out to be small.
    pub(super) parts: Option<Parts>,
}

/// A change on its way into the log.
#[derive(Debug)]
pub(super) struct Parts {
    link: ChangeLink,
    unsent: VecDeque<ValuesSnapshot>,
    pub(super) sent: u32,
    /// The index of the last part that was logged.
    last_index: u64,
    staged: Option<StagedTable>,
}

impl LargeWrite {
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

impl Parts {
    /// Divides a change if it is large, and stamps it as if its parts were logged from `first_index` on.
    pub(super) fn of(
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

    pub(super) fn are_sent(&self) -> bool {
        self.unsent.is_empty()
    }
}

/// Stamps the values of a change with its index in the log.
pub(super) fn set_index(change: &mut ValuesSnapshot, index: u64) {
    for value in &mut change.values {
        value.stamp.index = index;
    }
}

impl OwnedValues<'_, '_> {
    fn basis(&self, script_time: Millis, cx: &SlotContext<'_>) -> Basis {
        Basis { fingerprint: self.table().fingerprint(), mode: self.write_mode(cx), script_time }
    }

    pub(super) fn large_write(&self, script_time: Millis, cx: &SlotContext<'_>) -> LargeWrite {
        LargeWrite {
            table: self.table().working_copy(),
            basis: self.basis(script_time, cx),
            next: self.0.next_stamp(),
            sizes: WriteSizes::of(cx),
            now: cx.now,
        }
    }

    /// Whether a write is still the one that its script would cause, and can still get its index.
    pub(super) fn is_current(
        &self,
        write: &PreparedWrite,
        script_time: Millis,
        cx: &SlotContext<'_>,
    ) -> bool {
        let has_room = |parts: &Parts| {
            self.0.next_stamp().index + parts.unsent.len() as u64 <= parts.link.index
        };
        write.basis == self.basis(script_time, cx) && write.parts.as_ref().is_none_or(has_room)
    }

    /// Logs the next parts, once the earlier ones are committed.
    pub(super) fn send_window(&mut self, parts: &mut Parts, cx: &mut SlotContext<'_>) {
        if self.0.log_or_open(cx).committed() >= parts.last_index {
            for _ in 0..WINDOW_PARTS.min(parts.unsent.len()) {
                self.send_part(parts, cx);
            }
        }
    }

    fn send_part(&mut self, parts: &mut Parts, cx: &mut SlotContext<'_>) {
        let change =
            parts.unsent.pop_front().unwrap_or_else(|| ValuesSnapshot::new(self.0.epoch)).into();
        let part = Change::ValuesPart { change, link: parts.link, number: parts.sent };
        parts.last_index = self.0.push_to_log(part, cx).index;
        parts.sent += 1;

        // The disk gets only the whole change, but it is a sync that lets this node count for an index.
        cx.node.journal.unsynced.add(self.0.id);
        self.0.log_or_open(cx).last_large_change = (parts.last_index, cx.now);
        cx.node.pending.large_writes.insert(self.0.id);
    }

    /// Logs the remaining parts, and then proposes their change.
    pub(super) fn propose_in_parts(
        &mut self,
        change: ValuesSnapshot,
        mut parts: Parts,
        lowest_pending: u64,
        cx: &mut SlotContext<'_>,
    ) -> &mut Waiters {
        while self.0.next_stamp().index < parts.link.index {
            self.send_part(&mut parts, cx);
        }

        self.0.log_or_open(cx).last_large_change = (parts.link.index, cx.now);
        self.0.propose_joined(change, parts.staged, lowest_pending, parts.link, cx)
    }
}
