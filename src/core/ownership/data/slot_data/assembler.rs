//! Reassembles streams, records and value tables that are too large for one snapshot part. The node that pulls a
//! snapshot does this, and feeds in the parts in the order in which `SlotData::snapshot_parts` produced them.
use orbweb_protocol::peer::{
    RecordsPart, SlotSnapshot, StreamSnapshot, TablePart, UserSnapshot, ValuesSnapshot,
};

/// Buffers chunks until the rest arrives. Chunks can't be merged one by one: the beginning of a diverged branch carries
/// too little information, and half a table could contain half a transaction.
#[derive(Debug, Default)]
pub struct SnapshotAssembler {
    stream: Option<StreamSnapshot>,
    users: Vec<UserSnapshot>,
    values: Option<ValuesSnapshot>,
}

impl SnapshotAssembler {
    /// Takes the next snapshot part, and returns it with the streams and the table that are complete. Returns `None` if
    /// it doesn't continue the previous part.
    pub fn push(&mut self, mut part: SlotSnapshot) -> Option<SlotSnapshot> {
        self.assemble_records(&mut part)?;
        self.assemble_values(&mut part)?;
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
        Some(SlotSnapshot { streams, ..part })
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

    fn assemble_values(&mut self, part: &mut SlotSnapshot) -> Option<()> {
        let Some(extensions) =
            part.extensions.as_deref_mut().filter(|extensions| extensions.table_part.is_some())
        else {
            return self.values.is_none().then_some(());
        };
        let mut values = extensions.values.take()?;
        if let Some(mut pending) = self.values.take() {
            pending.values.append(&mut values.values);
            pending.replies.append(&mut values.replies);
            values = pending;
        }
        match extensions.table_part.take_if(|part| *part == TablePart::More) {
            Some(_) => self.values = Some(values),
            None => extensions.values = Some(values),
        }
        Some(())
    }
}
