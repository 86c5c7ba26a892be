//! The backups that are reading an owned slot. Each gets the values as they were at its first page, so it has every
//! transaction completely or not at all, while writes go on.
use crate::data::slot_data::SlotData;
use orbweb_protocol::backup::{Cursor, ExportPage};
use orbweb_protocol::time::Millis;
use orbweb_values::table::ValueTable;

/// The maximum number of backups that read one slot. A further one replaces the oldest, which then gets current values.
const EXPORTS_MAX: usize = 4;
/// The values of a backup are dropped once it has read no page for this long.
const IDLE_MS_MAX: u64 = 60_000;

/// The values of each backup, with the time of its last page. A cursor names them by their fingerprint.
#[derive(Debug, Default)]
pub(crate) struct Exports(Vec<(ValueTable, Millis)>);

impl Exports {
    /// The page that starts at a cursor.
    pub(super) fn page(&mut self, data: &SlotData, from: &Cursor, now: Millis) -> ExportPage {
        let wanted = fingerprint_of(from);
        if let Some((table, read_at)) =
            self.0.iter_mut().find(|it| Some(it.0.fingerprint()) == wanted)
        {
            *read_at = now;
            return data.export(table, from, now);
        }
        let page = data.export(&data.values, from, now);
        let next = page.next.as_ref().and_then(fingerprint_of);
        if next.is_some_and(|next| self.0.iter().all(|(table, _)| table.fingerprint() != next)) {
            self.0.drain(..(self.0.len() + 1).saturating_sub(EXPORTS_MAX));
            self.0.push((data.values.frozen(), now));
        }
        page
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn expire(&mut self, now: Millis) {
        self.0.retain(|(_, read_at)| now.since(*read_at) < IDLE_MS_MAX);
        self.0.shrink_to_fit();
    }
}

fn fingerprint_of(cursor: &Cursor) -> Option<u64> {
    match cursor {
        Cursor::AfterValue { fingerprint, .. } | Cursor::AfterMember { fingerprint, .. } => {
            Some(*fingerprint)
        }
        _ => None,
    }
}
