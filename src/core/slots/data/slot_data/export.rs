//! Reads a slot's data as the entries of a backup, one page at a time. The cost of a page doesn't depend on the size of
//! the slot.
//!
//! Uncommitted changes are included: a follower may have acknowledged them already.
use std::ops::ControlFlow;
use std::ops::ControlFlow::{Break, Continue};

use super::SlotData;
use orbweb_protocol::backup::{Content, Cursor, Entry, ExportPage};
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::collection::{Collection, Member, PAGE_BYTES};
use orbweb_protocol::peer::{ENTRY_OVERHEAD_BYTES, FieldSnapshot};
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::{TokenRevocation, UserChange, is_reserved};
use orbweb_protocol::value::{StoredValue, ValueKey};
use orbweb_streams::stream::Stream;
use orbweb_values::table::ValueTable;

impl SlotData {
    /// The page that starts at a cursor, with the values of `table`.
    pub(crate) fn export(&self, table: &ValueTable, from: &Cursor, now: Millis) -> ExportPage {
        let mut page = PageBuilder { data: self, table, now, entries: Vec::new(), bytes: 0 };
        let next = page.fill(from).break_value();
        let values_changed = matches!(from, Cursor::AfterValue { fingerprint, .. } | Cursor::AfterMember { fingerprint, .. }
            if *fingerprint != table.fingerprint());
        ExportPage { entries: page.entries, next, values_changed }
    }
}

/// Collects entries. Each method breaks with the next cursor once the page is full.
struct PageBuilder<'a> {
    data: &'a SlotData,
    table: &'a ValueTable,
    now: Millis,
    entries: Vec<Entry>,
    bytes: usize,
}

impl PageBuilder<'_> {
    fn fill(&mut self, from: &Cursor) -> ControlFlow<Cursor> {
        match from {
            Cursor::Start => self.add_from_values(None),
            Cursor::AfterValue { key, .. } => self.add_from_values(Some(key)),
            Cursor::AfterMember { key, name, .. } => {
                self.add_members(key, Some(name))?;
                self.add_from_values(Some(key))
            }
            Cursor::AfterUser(user) => self.add_from_users(Some(user)),
            Cursor::AfterPublication { channel, offset, last } => {
                if let Some(stream) = self.data.stream(channel) {
                    self.add_publications(channel, stream, *offset, *last)?;
                }
                self.add_from_streams(Some(channel))
            }
        }
    }

    fn add_from_values(&mut self, after: Option<&ValueKey>) -> ControlFlow<Cursor> {
        let table = self.table;
        let is_data = |key: &&ValueKey| !key.space().is_internal();
        for key in table.keys_after(after).filter(is_data) {
            self.add_members(key, None)?;
            let string = table.value(key, self.now).filter(|value| value.kind().is_none());
            let entry = string.map(|value| value_entry(key, value));
            self.add(entry, || Cursor::AfterValue {
                key: key.clone(),
                fingerprint: table.fingerprint(),
            })?;
        }
        self.add_from_users(None)
    }

    /// Adds the members of a key's collection that follow a name.
    fn add_members(&mut self, key: &ValueKey, after: Option<&[u8]>) -> ControlFlow<Cursor> {
        let table = self.table;
        let value = table.collection(key).and_then(|_| table.value(key, self.now));
        let Some(StoredValue { collection: Some(collection), ttl_ms, .. }) = value else {
            return Continue(());
        };
        let mut members = collection.after(after).peekable();
        let mut page = Collection::next_page(&mut members, PAGE_BYTES);
        let Some(name) = page.last().map(Member::name_bytes) else { return Continue(()) };
        collection.sort_by_insertion(&mut page);
        let content = Content::Members(collection.kind(), page.iter().map(Member::pair).collect());
        let next = || Cursor::AfterMember {
            key: key.clone(),
            name: name.clone(),
            fingerprint: table.fingerprint(),
        };
        self.add(Some(Entry::Value { key: key.clone(), content, ttl_ms }), next)?;
        if members.peek().is_some() { Break(next()) } else { Continue(()) }
    }

    fn add_from_users(&mut self, after: Option<&Channel>) -> ControlFlow<Cursor> {
        for (user, record) in self.data.users.iter_from(after) {
            let fields =
                record.snapshot_chunks(user, self.now).into_iter().flat_map(|it| it.fields);
            // Tombstones are no entries, but reading them takes time.
            self.bytes += record.changes().count() * ENTRY_OVERHEAD_BYTES;
            let entries = fields.filter_map(|field| user_entry(user, field));
            self.add(entries, || Cursor::AfterUser(user.clone()))?;
        }
        self.add_from_streams(None)
    }

    fn add_from_streams(&mut self, after: Option<&Channel>) -> ControlFlow<Cursor> {
        for (channel, stream) in self.data.streams.iter_from(after) {
            let last = stream.position().offset;
            self.add_publications(channel, stream, 0, last)?;
            self.add(None, || Cursor::AfterPublication {
                channel: channel.clone(),
                offset: last,
                last,
            })?;
        }
        Continue(())
    }

    fn add_publications(
        &mut self,
        channel: &Channel,
        stream: &Stream,
        after: u64,
        last: u64,
    ) -> ControlFlow<Cursor> {
        let options @ ChannelOptions { history_size, history_ttl_ms, .. } = stream.options();
        let evicted = stream.position().offset - stream.len() as u64;
        for offset in after.max(evicted).saturating_add(1)..=last {
            let Some((_, stored)) = stream.entry(offset) else { break };
            let ttl_ms = stored.expires_at.since(self.now);
            let entry = (ttl_ms > 0 && options.is_stream()).then(|| Entry::Publication {
                channel: channel.clone(),
                history_size,
                history_ttl_ms,
                message: stored.publication.message.clone(),
                ttl_ms,
            });
            self.add(entry, || Cursor::AfterPublication {
                channel: channel.clone(),
                offset,
                last,
            })?;
        }
        Continue(())
    }

    /// Adds the entries of one key, user or publication. Even none count towards the page's size, because they took time.
    fn add(
        &mut self,
        entries: impl IntoIterator<Item = Entry>,
        next: impl FnOnce() -> Cursor,
    ) -> ControlFlow<Cursor> {
        self.bytes += ENTRY_OVERHEAD_BYTES;
        for entry in entries {
            self.bytes += entry.size_bytes();
            self.entries.push(entry);
        }
        if self.bytes < PAGE_BYTES { Continue(()) } else { Break(next()) }
    }
}

fn value_entry(key: &ValueKey, StoredValue { bytes, ttl_ms, .. }: StoredValue) -> Entry {
    match key.queue() {
        // The TTL of a job is its lease, which ends with the worker's cluster.
        Some(queue) => Entry::Job { queue, bytes },
        None => Entry::Value { key: key.clone(), content: Content::String(bytes), ttl_ms },
    }
}

/// `None` for tombstones, for the fields that describe connections, and for positions, which a restore assigns again.
fn user_entry(user: &Channel, field: FieldSnapshot) -> Option<Entry> {
    let (user, change) = (user.clone(), field.stamped.change);
    if let Some((revoked, ttl_ms)) = TokenRevocation::from_change(&change) {
        let ttl_ms = ttl_ms.saturating_sub(field.age_ms);
        return (ttl_ms > 0).then_some(Entry::Revocation { user, revoked, ttl_ms });
    }
    match change {
        UserChange::Subscribe(channel) => Some(Entry::Subscription { user, channel }),
        UserChange::Set { key, value } if !is_reserved(&key) => {
            Some(Entry::Attribute { user, key, value })
        }
        _ => None,
    }
}
