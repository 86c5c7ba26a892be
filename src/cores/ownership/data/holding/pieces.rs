//! Joins the pieces of a stream, of the records, or of a table of values, that are too long for one part of a copy. The
//! node that pulls a copy does this, with the parts in the order in which `copies` made them.
use crate::protocol::peer::{RecordsPart, SlotCopy, StreamCopy, TablePart, UserCopy, ValuesCopy};

/// The pieces that wait for the rest. They can't be merged one by one: if lines have parted, the beginning of one says
/// too little, and half a table would have half a transaction.
#[derive(Debug, Default)]
pub struct Pieces {
    stream: Option<StreamCopy>,
    users: Vec<UserCopy>,
    values: Option<ValuesCopy>,
}

impl Pieces {
    /// Takes the next part of a copy, and returns it with the streams and the table that are complete. `None` if it
    /// doesn't continue the part before.
    pub fn join(&mut self, mut part: SlotCopy) -> Option<SlotCopy> {
        self.join_records(&mut part)?;
        self.join_values(&mut part)?;
        if self.stream.is_some() && part.streams.is_empty() {
            return None;
        }
        let mut streams = Vec::with_capacity(part.streams.len());
        for mut copy in part.streams {
            if let Some(mut begun) = self.stream.take() {
                if begun.channel != copy.channel {
                    return None;
                }
                begun.entries.append(&mut copy.entries);
                begun.goes_on = copy.goes_on;
                copy = begun;
            }
            match copy.goes_on {
                true => self.stream = Some(copy),
                false => streams.push(copy),
            }
        }
        Some(SlotCopy { streams, ..part })
    }

    fn join_records(&mut self, part: &mut SlotCopy) -> Option<()> {
        let Some(rare) = part.rare.as_deref_mut().filter(|rare| rare.records_part.is_some()) else {
            return self.users.is_empty().then_some(());
        };
        self.users.append(&mut part.users);
        if rare.records_part.take_if(|part| *part == RecordsPart::More).is_none() {
            part.users = std::mem::take(&mut self.users);
        }
        Some(())
    }

    fn join_values(&mut self, part: &mut SlotCopy) -> Option<()> {
        let Some(rare) = part.rare.as_deref_mut().filter(|rare| rare.table_part.is_some()) else {
            return self.values.is_none().then_some(());
        };
        let mut values = rare.values.take()?;
        if let Some(mut begun) = self.values.take() {
            begun.values.append(&mut values.values);
            begun.replies.append(&mut values.replies);
            values = begun;
        }
        match rare.table_part.take_if(|part| *part == TablePart::More) {
            Some(_) => self.values = Some(values),
            None => rare.values = Some(values),
        }
        Some(())
    }
}
