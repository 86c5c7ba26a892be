//! Reassembles streams, records and value tables that are too large for one snapshot part. The node that pulls a
//! snapshot does this, and feeds in the parts in the order in which `SlotData::snapshot_parts` produced them.
use orbweb_protocol::peer::{RecordsPart, SlotSnapshot, StreamSnapshot, TablePart, UserSnapshot};
use orbweb_protocol::time::Millis;
use orbweb_values::table::ValueTable;

/// Buffers chunks until the rest arrives. Chunks can't be merged one by one: the beginning of a diverged branch carries
/// too little information, and half a table could contain half a transaction.
#[derive(Debug, Default)]
pub struct SnapshotAssembler {
    stream: Option<StreamSnapshot>,
    users: Vec<UserSnapshot>,
    /// The values so far. Each part is added when it arrives, so that the last one takes no longer.
    table: Option<Box<ValueTable>>,
}

/// A part of a snapshot, with what it completes.
#[derive(Debug)]
pub struct AssembledPart {
    /// It has a table only if that was in one part.
    pub snapshot: SlotSnapshot,
    /// The table that was in several parts.
    pub table: Option<Box<ValueTable>>,
}

impl From<SlotSnapshot> for AssembledPart {
    fn from(snapshot: SlotSnapshot) -> Self {
        Self { snapshot, table: None }
    }
}

impl AssembledPart {
    /// Takes the complete table with a history, if there is one.
    pub(crate) fn take_table(&mut self, now: Millis) -> Option<Box<ValueTable>> {
        self.table.take().or_else(|| {
            let extensions = self.snapshot.extensions.as_deref_mut()?;
            let last = extensions.table_part.take_if(|it| matches!(it, TablePart::Last(_)));
            let Some(TablePart::Last(version)) = last else { return None };
            Some(ValueTable::default().decoded(&extensions.values.take()?, version, now).into())
        })
    }
}

impl SnapshotAssembler {
    /// Takes the next snapshot part, and returns it with the streams and the table that are complete. Returns `None` if
    /// it doesn't continue the previous part.
    pub fn push(&mut self, mut part: SlotSnapshot, now: Millis) -> Option<AssembledPart> {
        self.assemble_records(&mut part)?;
        let table = self.assemble_values(&mut part, now)?;
        if self.stream.is_some() && part.streams.is_empty() {
            return None;
        }
        let mut streams = Vec::with_capacity(part.streams.len());
        for mut snapshot in part.streams {
            if let Some(mut pending) = self.stream.take() {
                if pending.channel != snapshot.channel {
                    return None;
                }
                pending.entries.append(&mut snapshot.entries);
                pending.has_more = snapshot.has_more;
                snapshot = pending;
            }
            match snapshot.has_more {
                true => self.stream = Some(snapshot),
                false => streams.push(snapshot),
            }
        }
        Some(AssembledPart { snapshot: SlotSnapshot { streams, ..part }, table })
    }

    fn assemble_records(&mut self, part: &mut SlotSnapshot) -> Option<()> {
        let Some(extensions) =
            part.extensions.as_deref_mut().filter(|extensions| extensions.records_part.is_some())
        else {
            return self.users.is_empty().then_some(());
        };
        self.users.append(&mut part.users);
        if extensions.records_part.take_if(|part| *part == RecordsPart::More).is_none() {
            part.users = std::mem::take(&mut self.users);
        }
        Some(())
    }

    /// Returns the table that the part completes, if there is one.
    fn assemble_values(
        &mut self,
        part: &mut SlotSnapshot,
        now: Millis,
    ) -> Option<Option<Box<ValueTable>>> {
        let has_earlier_parts = self.table.is_some();
        let is_assembled = |it: &mut TablePart| match it {
            TablePart::More => true,
            TablePart::Last(_) => has_earlier_parts,
            TablePart::Changes(_) | TablePart::Omitted(_) => false,
        };
        let extensions = part.extensions.as_deref_mut();
        let taken = extensions
            .and_then(|it| Some((it.table_part.take_if(is_assembled)?, it.values.take())));
        let Some((table_part, values)) = taken else { return (!has_earlier_parts).then_some(None) };
        if let TablePart::Last(version) = table_part {
            return Some(Some(self.table.take()?.decoded(&values?, version, now).into()));
        }
        self.table.get_or_insert_default().decode_part(&values?, now);
        Some(None)
    }
}
