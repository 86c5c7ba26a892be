//! Copies of a holding for a node that lacks something of it, and how that node merges them. A copy travels
//! in parts. The parts are in such an order that a node never counts an operation as applied before it has
//! what the operation did.
use std::collections::{BTreeMap, BTreeSet};

use super::Holding;
use super::keys::Used;
use super::loose::{Arrived, Loose};
use crate::mutant::{Rule, without};
use crate::ownership::data::stream::{Entry, Merged, Stream};
use crate::ownership::data::values::ValueTable;
use crate::protocol::channel::Channel;
use crate::protocol::ids::{Position, Slot};
use crate::protocol::peer::{
    ChangeRange, EventsCopy, KeyCopy, LooseCopy, LoosePublication, RareCopy, RecordsPart,
    ReplyCopy, SidesCopy, SlotCopy, StreamCopy, StreamTop, TablePart, ValuesCopy,
};
use crate::protocol::time::Millis;

/// Payload bytes in one part of a copy. Parts are small, so that other traffic can go between them.
pub const COPY_BYTES: usize = 256 * 1024;
/// Bytes counted for an entry in a copy beside its payload.
pub(crate) const ENTRY_BYTES: usize = 96;
/// Within this time, an owner finds out that an idle stream is still wanted.
const WANTED_MS: u64 = 10_000;

impl Holding {
    /// Copies what a node lacks, in parts of about [`COPY_BYTES`]. `have` says where the node's streams end.
    pub fn copies(&self, slot: Slot, have: &[StreamTop], now: Millis) -> Vec<SlotCopy> {
        let have: BTreeMap<&Channel, Position> =
            have.iter().map(|top| (&top.channel, top.position)).collect();
        let mut parts = CopyParts::new(slot);
        // Events go before the records that show them as told.
        for copy in self.events.copies(COPY_BYTES, now) {
            parts.room(copy.bytes()).rare_mut().add_events(copy);
        }
        // Records go before everything that shows that an operation was applied: a node that knows an
        // operation's number must have what it did to a record.
        for copy in self.users.iter().flat_map(|(user, record)| record.copies(user, now)) {
            let bytes = copy.fields.iter().map(|f| f.stamped.change.len() + ENTRY_BYTES).sum();
            parts.room(bytes).users.push(copy);
        }
        // Keys go before the publications that used them: after each part, an owner appends what is loose,
        // and must know its key by then.
        for (channel, key, used) in self.keys.all() {
            let (channel, key, ttl_ms) = (channel.clone(), key.clone(), used.expires.since(now));
            let Used { operation, position, .. } = *used;
            let copy = KeyCopy { channel, key, operation, ttl_ms, position };
            parts.room(copy.key.len() + ENTRY_BYTES).keys.push(copy);
        }
        parts.end_records(self.ranges.all());
        // Names of removed publications go before the streams: a node must never show again what is removed.
        for copy in self.removed.copies(now) {
            parts.room(copy.removal.names.len() * ENTRY_BYTES).rare_mut().removed.push(copy);
        }
        for (channel, stream) in self.streams.iter() {
            let after = match have.get(channel) {
                // Only what is committed may be new to the node.
                Some(position) if *position == stream.position() => {
                    let copy = stream.mark(channel, now);
                    parts.room(size_of(&copy)).streams.push(copy);
                    continue;
                }
                Some(position) if stream.passes(*position) => position.offset,
                _ => 0,
            };
            for copy in split(stream.copy(channel, after, now)) {
                let size = size_of(&copy);
                parts.room(size).streams.push(copy);
            }
        }
        for (channel, loose) in &self.loose {
            for Loose { options, follows, entry } in loose {
                let (options, follows, entry) = (*options, *follows, entry.copy(now));
                let size = entry.publication.message.bytes() + ENTRY_BYTES;
                let publication = LoosePublication { options, follows, entry };
                let copy = LooseCopy { channel: channel.clone(), publication };
                parts.room(size).loose.push(copy);
            }
        }
        parts.add_values(&self.values, now);
        // Numbers go last: a node that knows an operation's number must have what it published.
        parts.room(0).applied = self.applied.all();
        parts.done
    }

    /// Adds what a copy has and this holding lacks. `owner`: the copy comes from the slot's owner. Returns
    /// false if something before the copy is missing here.
    pub fn merge_from(&mut self, copy: SlotCopy, owner: bool, now: Millis) -> bool {
        self.changed();
        let mut whole = true;
        let RareCopy { removed, events, values, table_part, records_part } =
            copy.rare.map(|rare| *rare).unwrap_or_default();
        let events = events.filter(|events| *events != EventsCopy::default());
        events.into_iter().for_each(|events| self.merge_events(events, now));
        self.merge_records(copy.users, records_part, now);
        for KeyCopy { channel, key, operation, ttl_ms, position } in copy.keys {
            self.keys.insert(channel, key, Used { operation, position, expires: now + ttl_ms });
        }
        if !without(Rule::RemovedStaysAway) {
            removed.iter().for_each(|it| self.note_removed(&it.channel, &it.removal, now));
        }
        for stream in copy.streams {
            let operations: Vec<_> = stream.entries.iter().map(|entry| entry.operation).collect();
            let merged = self.merge_stream(stream, owner, now);
            whole &= merged;
            if merged {
                operations.into_iter().for_each(|operation| self.applied.note(operation));
            }
        }
        let mut beside = BTreeSet::new();
        for LooseCopy { channel, publication } in copy.loose {
            let LoosePublication { options, follows, entry } = publication;
            let entry = Entry::from_copy(entry, now);
            self.applied.note(entry.operation);
            self.take_in(&channel, Loose { options, follows, entry }, now);
            beside.insert(channel);
        }
        for channel in beside {
            self.place_loose(&channel, Arrived::Any, now);
            self.drop_removed_from_line(&channel, true);
        }
        match (values, table_part) {
            (Some(values), Some(TablePart::Last(version))) => {
                self.values.merge_table(&values, version, now);
            }
            (Some(values), None) => self.values.merge_part(&values, now),
            // `Pieces` joins the parts of a table.
            (Some(_), Some(TablePart::More)) | (None, _) => {}
        }
        // If something is missing, a number may stand for a publication that isn't here.
        if whole {
            self.applied.note_all(&copy.applied);
        }
        if owner {
            self.drop_removed_from_lines(false);
        }
        whole
    }

    fn merge_stream(&mut self, copy: StreamCopy, owner: bool, now: Millis) -> bool {
        let (channel, options) = (copy.channel.clone(), copy.options);
        let Some(mut ours) = self.streams.get_mut(&channel) else {
            // A stream that the owner still has is wanted.
            let idle_ms = 2 * options.history_ttl_ms + WANTED_MS;
            let unwanted = !owner && !self.keys().any_of(&channel);
            let idle = unwanted && copy.entries.is_empty() && copy.idle_ms >= idle_ms;
            let made = Stream::from_copy(copy, now);
            let whole = made.is_some();
            // A stream in which no position can resume isn't brought back.
            if let Some(stream) = made.filter(|_| !idle) {
                self.streams.insert(channel.clone(), Box::new(stream));
            }
            self.place_loose(&channel, Arrived::Any, now);
            self.drop_removed_from_line(&channel, true);
            return whole;
        };
        let merged = ours.merge_from(copy, owner, now);
        drop(ours);
        let whole = merged != Merged::Hole;
        if let Merged::Forked(lost) = merged {
            for (follows, entry) in lost {
                self.take_in(&channel, Loose { options, follows, entry }, now);
            }
        }
        self.place_loose(&channel, Arrived::Any, now);
        self.drop_removed_from_line(&channel, true);
        whole
    }
}

/// The parts of a copy while it is made.
struct CopyParts {
    slot: Slot,
    done: Vec<SlotCopy>,
    bytes: usize,
}

impl CopyParts {
    fn new(slot: Slot) -> Self {
        Self { slot, done: vec![Self::empty(slot)], bytes: 0 }
    }

    fn empty(slot: Slot) -> SlotCopy {
        let (applied, streams, loose, keys, users) = (vec![], vec![], vec![], vec![], vec![]);
        SlotCopy { slot, applied, streams, loose, keys, users, rare: None }
    }

    /// Marks the parts so far as those with all records and keys of a holding that has had these changes.
    fn end_records(&mut self, ranges: &[ChangeRange]) {
        if let Some((last, earlier)) = self.done.split_last_mut().filter(|_| !ranges.is_empty()) {
            earlier.iter_mut().for_each(|it| it.rare_mut().records_part = Some(RecordsPart::More));
            last.rare_mut().records_part = Some(RecordsPart::Last(ranges.to_vec()));
        }
    }

    /// Adds the values, and then the replies that rest on them.
    fn add_values(&mut self, table: &ValueTable, now: Millis) {
        let (epoch, version) = (table.epoch(), table.version());
        let first = self.done.len() - 1;
        if version.is_none() {
            // These parts are merged one by one, and no node may run an operation again on values that have its result.
            for copy in table.replies().copies(now).map(|copy| ReplyCopy { reply: None, ..copy }) {
                self.room(copy.bytes()).rare_mut().values_mut(epoch).replies.push(copy);
            }
        }
        for copy in table.copies(now) {
            self.room(copy.bytes()).rare_mut().values_mut(epoch).values.push(copy);
        }
        for copy in table.replies().copies(now) {
            self.room(copy.bytes()).rare_mut().values_mut(epoch).replies.push(copy);
        }
        let Some(version) = version else { return };
        for part in &mut self.done[first..] {
            part.rare_mut().values_mut(epoch);
            part.rare_mut().table_part = Some(TablePart::More);
        }
        self.room(0).rare_mut().table_part = Some(TablePart::Last(version));
    }

    /// A part that has room for so many bytes more.
    fn room(&mut self, bytes: usize) -> &mut SlotCopy {
        if self.bytes > 0 && self.bytes + bytes > COPY_BYTES {
            self.done.push(Self::empty(self.slot));
            self.bytes = 0;
        }
        self.bytes += bytes;
        let last = self.done.len() - 1;
        &mut self.done[last]
    }
}

/// Roughly the bytes of a copy.
pub(crate) fn bytes_of(copy: &SlotCopy) -> usize {
    let SlotCopy { applied, streams, loose, keys, users, rare, .. } = copy;
    let values = rare.as_ref().and_then(|rare| rare.values.as_ref());
    let fields = users.iter().flat_map(|user| &user.fields);
    let records = fields.map(|field| field.stamped.change.len() + ENTRY_BYTES).sum::<usize>();
    let loose = loose.iter().map(|it| it.publication.entry.publication.message.bytes());
    let others = applied.len() + loose.len() + keys.len() + 1;
    streams.iter().map(size_of).sum::<usize>()
        + records
        + values.map_or(0, ValuesCopy::bytes)
        + loose.sum::<usize>()
        + others * ENTRY_BYTES
}

fn size_of(copy: &StreamCopy) -> usize {
    let entries = copy.entries.iter().map(|e| e.publication.message.bytes() + ENTRY_BYTES);
    let SidesCopy { epochs, names, gone, taken } = &copy.sides;
    let known = copy.lineage.len() + epochs.len() + names.len() + gone.len() + taken.len();
    entries.sum::<usize>() + copy.channel.as_str().len() + known * ENTRY_BYTES
}

/// Cuts a stream's copy into pieces of about [`COPY_BYTES`], each of which continues the one before.
fn split(mut copy: StreamCopy) -> Vec<StreamCopy> {
    let (mut pieces, mut piece, mut bytes) = (Vec::new(), Vec::new(), 0);
    for entry in std::mem::take(&mut copy.entries) {
        let more = entry.publication.message.bytes() + ENTRY_BYTES;
        if bytes > 0 && bytes + more > COPY_BYTES {
            let entries = std::mem::take(&mut piece);
            // Only the first piece has the sides.
            let sides = std::mem::take(&mut copy.sides);
            pieces.push(StreamCopy { entries, goes_on: true, sides, ..copy.clone() });
            bytes = 0;
        }
        bytes += more;
        piece.push(entry);
    }
    pieces.push(StreamCopy { entries: piece, ..copy });
    pieces
}
