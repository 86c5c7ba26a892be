//! Divides a snapshot into parts. Those with values are built one at a time, from the table as it was at the start. So
//! no step depends on the size of the table.
use std::collections::VecDeque;

use orbweb_protocol::ids::{Epoch, Slot};
use orbweb_protocol::message::OperationId;
use orbweb_protocol::peer::{
    ChangeRange, RecentChange, RecordsPart, ReplySnapshot, SNAPSHOT_PART_BYTES, SlotSnapshot,
    TablePart, ValuesSnapshot,
};
use orbweb_protocol::time::Millis;
use orbweb_values::table::{TableReader, ValueTable};

/// Collects the parts of a snapshot. Only the last one can get more data.
#[derive(Debug)]
pub(super) struct SnapshotBuilder {
    slot: Slot,
    parts: VecDeque<SlotSnapshot>,
    /// The size of the last part, and its limit.
    bytes: usize,
    bytes_max: usize,
    /// While the parts belong to a table with a history, its epoch.
    table_epoch: Option<Epoch>,
}

/// The parts of a snapshot that are yet to be sent or written.
#[derive(Debug)]
pub(crate) struct SnapshotParts {
    builder: SnapshotBuilder,
    /// The values that are in no part yet.
    values: Option<Box<TableReader>>,
    applied: Vec<OperationId>,
}

impl SnapshotBuilder {
    pub(super) fn new(slot: Slot) -> Self {
        let (parts, bytes_max) = (VecDeque::new(), SNAPSHOT_PART_BYTES);
        Self { slot, parts, bytes: 0, bytes_max, table_epoch: None }
    }

    /// Marks the parts so far as containing all records and idempotency keys of a replica with these change ranges.
    pub(super) fn finish_records(&mut self, ranges: &[ChangeRange]) {
        if !ranges.is_empty() {
            for it in &mut self.parts {
                it.extensions_mut().records_part = Some(RecordsPart::More);
            }
            self.part_for(0).extensions_mut().records_part =
                Some(RecordsPart::Last(ranges.to_vec()));
        }
    }

    /// Returns a part with capacity for `bytes` more bytes.
    pub(super) fn part_for(&mut self, bytes: usize) -> &mut SlotSnapshot {
        if self.parts.is_empty()
            || bytes > 0 && self.bytes > 0 && self.bytes + bytes > self.bytes_max
        {
            self.start_part();
        }
        self.bytes += bytes;
        let last = self.parts.len() - 1;
        &mut self.parts[last]
    }

    fn start_part(&mut self) {
        if let Some((epoch, full)) = self.table_epoch.zip(self.parts.back_mut()) {
            full.extensions_mut().values_mut(epoch);
            full.extensions_mut().table_part.get_or_insert(TablePart::More);
        }
        self.parts.push_back(SlotSnapshot::empty(self.slot));
        self.bytes = 0;
    }

    fn values_for(&mut self, bytes: usize, epoch: Epoch) -> &mut ValuesSnapshot {
        self.part_for(bytes).extensions_mut().values_mut(epoch)
    }

    /// Adds a table, or only those of its `changes` that the receiver lacks, and then the `applied` operations: a node
    /// that knows an operation's number must have its effects.
    pub(super) fn finish(
        mut self,
        table: &ValueTable,
        changes: Option<Vec<RecentChange>>,
        applied: Vec<OperationId>,
        now: Millis,
    ) -> SnapshotParts {
        self.bytes_max = table.part_bytes();
        let values = match changes.zip(table.brief_version()) {
            Some((changes, version)) => {
                self.add_changes(changes, table.epoch());
                self.values_for(0, table.epoch());
                self.part_for(0).extensions_mut().table_part = Some(TablePart::Omitted(version));
                None
            }
            None if table.is_empty() => None,
            None => {
                self.start_table(table, now);
                Some(Box::new(TableReader::new(table)))
            }
        };
        if values.is_some() {
            return SnapshotParts { builder: self, values, applied };
        }
        self.part_for(0).applied = applied;
        SnapshotParts { builder: self, values, applied: Vec::new() }
    }

    fn add_changes(&mut self, changes: Vec<RecentChange>, epoch: Epoch) {
        let has_changes = !changes.is_empty();
        for recent in changes {
            self.values_for(recent.change.size_bytes(), epoch);
            let part = &mut self.part_for(0).extensions_mut().table_part;
            if let TablePart::Changes(changes) = part.get_or_insert(TablePart::Changes(Vec::new()))
            {
                changes.push(recent);
            }
        }
        if has_changes {
            self.start_part();
        }
    }

    fn start_table(&mut self, table: &ValueTable, now: Millis) {
        if table.has_history() {
            self.table_epoch = Some(table.epoch());
            return;
        }
        // These parts are merged one by one, and no node may rerun an operation on values that already include its
        // result.
        for snapshot in table.replies().snapshot_entries(now) {
            let snapshot = ReplySnapshot { reply: None, ..snapshot };
            self.values_for(snapshot.size_bytes(), table.epoch()).replies.push(snapshot);
        }
    }

    /// Adds the replies, which depend on the values, and the version.
    fn finish_table(&mut self, table: &ValueTable, now: Millis) {
        for snapshot in table.replies().snapshot_entries(now) {
            self.values_for(snapshot.size_bytes(), table.epoch()).replies.push(snapshot);
        }
        if let Some(version) = table.version() {
            self.values_for(0, table.epoch());
            self.part_for(0).extensions_mut().table_part = Some(TablePart::Last(version));
        }
    }
}

impl SnapshotParts {
    /// Takes the next part. Its TTLs count from `now`.
    pub(crate) fn next(&mut self, now: Millis) -> Option<SlotSnapshot> {
        let builder = &mut self.builder;
        while builder.parts.len() < 2
            && let Some(reader) = &mut self.values
        {
            let entries = reader.next_entries(now);
            if entries.is_empty() {
                builder.finish_table(&reader.table, now);
                builder.part_for(0).applied = std::mem::take(&mut self.applied);
                self.values = None;
                break;
            }
            for entry in entries {
                builder.values_for(entry.size_bytes(), reader.table.epoch()).values.push(entry);
            }
        }
        builder.parts.pop_front()
    }

    /// Whether all parts are taken.
    pub(crate) fn is_empty(&self) -> bool {
        self.values.is_none() && self.builder.parts.is_empty()
    }
}
