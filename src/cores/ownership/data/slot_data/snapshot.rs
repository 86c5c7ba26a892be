//! Copies of a holding for a node that lacks something of it, and how that node merges them. A copy travels
//! in parts. The parts are in such an order that a node never counts an operation as applied before it has
//! what the operation did.
use std::collections::{BTreeMap, BTreeSet};

use super::SlotData;
use super::detached::{Appended, DetachedEntry};
use super::idempotency::KeyUse;
use crate::mutant::{Rule, without};
use crate::ownership::data::stream::{Entry, MergeOutcome, Stream};
use crate::ownership::data::values::ValueTable;
use crate::protocol::channel::Channel;
use crate::protocol::ids::{Position, Slot};
use crate::protocol::peer::{
    ChangeRange, DetachedPublication, DetachedSnapshot, EventsSnapshot, ForksSnapshot, KeySnapshot,
    RecordsPart, ReplySnapshot, SlotSnapshot, SnapshotExtras, StreamSnapshot, StreamTop, TablePart,
    ValuesSnapshot,
};
use crate::protocol::time::Millis;

/// Payload bytes in one part of a copy. Parts are small, so that other traffic can go between them.
pub const SNAPSHOT_PART_BYTES: usize = 256 * 1024;
/// Bytes counted for an entry in a copy beside its payload.
pub(crate) const ENTRY_OVERHEAD_BYTES: usize = 96;
/// Within this time, an owner finds out that an idle stream is still wanted.
const INTEREST_GRACE_MS: u64 = 10_000;

impl SlotData {
    /// Copies what a node lacks, in parts of about [`SNAPSHOT_PART_BYTES`]. `known_positions` says where the node's streams end.
    pub fn snapshot_parts(
        &self,
        slot: Slot,
        known_positions: &[StreamTop],
        now: Millis,
    ) -> Vec<SlotSnapshot> {
        let known_positions: BTreeMap<&Channel, Position> =
            known_positions.iter().map(|top| (&top.channel, top.position)).collect();
        let mut builder = SnapshotBuilder::new(slot);
        // Events go before the records that show them as told.
        for snapshot in self.events.snapshot_chunks(SNAPSHOT_PART_BYTES, now) {
            builder.part_for(snapshot.size_bytes()).extras_mut().add_events(snapshot);
        }
        // Records go before everything that shows that an operation was applied: a node that knows an
        // operation's number must have what it did to a record.
        for snapshot in
            self.users.iter().flat_map(|(user, record)| record.snapshot_chunks(user, now))
        {
            let bytes =
                snapshot.fields.iter().map(|f| f.stamped.change.len() + ENTRY_OVERHEAD_BYTES).sum();
            builder.part_for(bytes).users.push(snapshot);
        }
        // Keys go before the publications that used them: after each part, an owner appends what is loose,
        // and must know its key by then.
        for (channel, key, key_use) in self.keys.all() {
            let (channel, key, ttl_ms) =
                (channel.clone(), key.clone(), key_use.expires_at.since(now));
            let KeyUse { operation, position, .. } = *key_use;
            let snapshot = KeySnapshot { channel, key, operation, ttl_ms, position };
            builder.part_for(snapshot.key.len() + ENTRY_OVERHEAD_BYTES).keys.push(snapshot);
        }
        builder.finish_records(self.ranges.all());
        // Names of removed publications go before the streams: a node must never show again what is removed.
        for snapshot in self.removed.snapshots(now) {
            builder
                .part_for(snapshot.removal.last_positions.len() * ENTRY_OVERHEAD_BYTES)
                .extras_mut()
                .removed
                .push(snapshot);
        }
        for (channel, stream) in self.streams.iter() {
            let after = match known_positions.get(channel) {
                // Only what is committed may be new to the node.
                Some(position) if *position == stream.position() => {
                    let snapshot = stream.metadata_snapshot(channel, now);
                    builder.part_for(stream_snapshot_bytes(&snapshot)).streams.push(snapshot);
                    continue;
                }
                Some(position) if stream.is_on_branch(*position) => position.offset,
                _ => 0,
            };
            for snapshot in split_into_chunks(stream.snapshot(channel, after, now)) {
                let size = stream_snapshot_bytes(&snapshot);
                builder.part_for(size).streams.push(snapshot);
            }
        }
        for (channel, detached) in &self.detached {
            for DetachedEntry { options, previous, entry } in detached {
                let (options, previous, entry) = (*options, *previous, entry.to_snapshot(now));
                let size = entry.publication.message.size_bytes() + ENTRY_OVERHEAD_BYTES;
                let publication = DetachedPublication { options, follows: previous, entry };
                let snapshot = DetachedSnapshot { channel: channel.clone(), publication };
                builder.part_for(size).detached.push(snapshot);
            }
        }
        builder.add_values(&self.values, now);
        // Numbers go last: a node that knows an operation's number must have what it published.
        builder.part_for(0).applied = self.applied.to_snapshot();
        builder.parts
    }

    /// Adds what a copy has and this holding lacks. `owner`: the copy comes from the slot's owner. Returns
    /// false if something before the copy is missing here.
    pub fn merge_from(&mut self, snapshot: SlotSnapshot, from_owner: bool, now: Millis) -> bool {
        self.invalidate_digest();
        let mut is_complete = true;
        let SnapshotExtras { removed, events, values, table_part, records_part } =
            snapshot.extras.map(|extras| *extras).unwrap_or_default();
        let events = events.filter(|events| *events != EventsSnapshot::default());
        events.into_iter().for_each(|events| self.merge_events(events, now));
        self.merge_records(snapshot.users, records_part, now);
        for KeySnapshot { channel, key, operation, ttl_ms, position } in snapshot.keys {
            self.keys.insert(
                channel,
                key,
                KeyUse { operation, position, expires_at: now + ttl_ms },
            );
        }
        if !without(Rule::RemovedStaysRemoved) {
            removed.iter().for_each(|it| self.record_removal(&it.channel, &it.removal, now));
        }
        for stream in snapshot.streams {
            let operations: Vec<_> = stream.entries.iter().map(|entry| entry.operation).collect();
            let merged = self.merge_stream(stream, from_owner, now);
            is_complete &= merged;
            if merged {
                operations.into_iter().for_each(|operation| self.applied.record(operation));
            }
        }
        let mut detached_channels = BTreeSet::new();
        for DetachedSnapshot { channel, publication } in snapshot.detached {
            let DetachedPublication { options, follows: previous, entry } = publication;
            let entry = Entry::from_snapshot(entry, now);
            self.applied.record(entry.operation);
            self.add_detached(&channel, DetachedEntry { options, previous, entry }, now);
            detached_channels.insert(channel);
        }
        for channel in detached_channels {
            self.reattach(&channel, Appended::Any, now);
            self.drop_removed(&channel, true);
        }
        match (values, table_part) {
            (Some(values), Some(TablePart::Last(version))) => {
                self.values.merge_table(&values, version, now);
            }
            (Some(values), None) => self.values.merge_part(&values, now),
            // `SnapshotAssembler` joins the parts of a table.
            (Some(_), Some(TablePart::More)) | (None, _) => {}
        }
        // If something is missing, a number may stand for a publication that isn't here.
        if is_complete {
            self.applied.merge_snapshot(&snapshot.applied);
        }
        if from_owner {
            self.drop_all_removed(false);
        }
        is_complete
    }

    fn merge_stream(&mut self, snapshot: StreamSnapshot, from_owner: bool, now: Millis) -> bool {
        let (channel, options) = (snapshot.channel.clone(), snapshot.options);
        let Some(mut ours) = self.streams.get_mut(&channel) else {
            // A stream that the owner still has is wanted.
            let idle_ms = 2 * options.history_ttl_ms + INTEREST_GRACE_MS;
            let has_no_interest = !from_owner && !self.idempotency_keys().has_any_for(&channel);
            let idle =
                has_no_interest && snapshot.entries.is_empty() && snapshot.idle_ms >= idle_ms;
            let restored = Stream::from_snapshot(snapshot, now);
            let is_complete = restored.is_some();
            // A stream in which no position can resume isn't brought back.
            if let Some(stream) = restored.filter(|_| !idle) {
                self.streams.insert(channel.clone(), Box::new(stream));
            }
            self.reattach(&channel, Appended::Any, now);
            self.drop_removed(&channel, true);
            return is_complete;
        };
        let merged = ours.merge_from(snapshot, from_owner, now);
        drop(ours);
        let is_complete = merged != MergeOutcome::Incomplete;
        if let MergeOutcome::Diverged(missing) = merged {
            for (previous, entry) in missing {
                self.add_detached(&channel, DetachedEntry { options, previous, entry }, now);
            }
        }
        self.reattach(&channel, Appended::Any, now);
        self.drop_removed(&channel, true);
        is_complete
    }
}

/// The parts of a copy while it is made.
struct SnapshotBuilder {
    slot: Slot,
    parts: Vec<SlotSnapshot>,
    bytes: usize,
}

impl SnapshotBuilder {
    fn new(slot: Slot) -> Self {
        Self { slot, parts: vec![Self::empty(slot)], bytes: 0 }
    }

    fn empty(slot: Slot) -> SlotSnapshot {
        let (applied, streams, detached, keys, users) = (vec![], vec![], vec![], vec![], vec![]);
        SlotSnapshot { slot, applied, streams, detached, keys, users, extras: None }
    }

    /// Marks the parts so far as those with all records and keys of a holding that has had these changes.
    fn finish_records(&mut self, ranges: &[ChangeRange]) {
        if let Some((last, earlier)) = self.parts.split_last_mut().filter(|_| !ranges.is_empty()) {
            earlier
                .iter_mut()
                .for_each(|it| it.extras_mut().records_part = Some(RecordsPart::More));
            last.extras_mut().records_part = Some(RecordsPart::Last(ranges.to_vec()));
        }
    }

    /// Adds the values, and then the replies that rest on them.
    fn add_values(&mut self, table: &ValueTable, now: Millis) {
        let (epoch, version) = (table.epoch(), table.version());
        let first = self.parts.len() - 1;
        if version.is_none() {
            // These parts are merged one by one, and no node may run an operation again on values that have its result.
            for snapshot in table
                .replies()
                .snapshot_entries(now)
                .map(|snapshot| ReplySnapshot { reply: None, ..snapshot })
            {
                self.part_for(snapshot.size_bytes())
                    .extras_mut()
                    .values_mut(epoch)
                    .replies
                    .push(snapshot);
            }
        }
        for snapshot in table.snapshot_entries(now) {
            self.part_for(snapshot.size_bytes())
                .extras_mut()
                .values_mut(epoch)
                .values
                .push(snapshot);
        }
        for snapshot in table.replies().snapshot_entries(now) {
            self.part_for(snapshot.size_bytes())
                .extras_mut()
                .values_mut(epoch)
                .replies
                .push(snapshot);
        }
        let Some(version) = version else { return };
        for part in &mut self.parts[first..] {
            part.extras_mut().values_mut(epoch);
            part.extras_mut().table_part = Some(TablePart::More);
        }
        self.part_for(0).extras_mut().table_part = Some(TablePart::Last(version));
    }

    /// A part that has room for so many bytes more.
    fn part_for(&mut self, bytes: usize) -> &mut SlotSnapshot {
        if self.bytes > 0 && self.bytes + bytes > SNAPSHOT_PART_BYTES {
            self.parts.push(Self::empty(self.slot));
            self.bytes = 0;
        }
        self.bytes += bytes;
        let last = self.parts.len() - 1;
        &mut self.parts[last]
    }
}

/// Roughly the bytes of a copy.
pub(crate) fn snapshot_bytes(snapshot: &SlotSnapshot) -> usize {
    let SlotSnapshot { applied, streams, detached, keys, users, extras, .. } = snapshot;
    let values = extras.as_ref().and_then(|extras| extras.values.as_ref());
    let fields = users.iter().flat_map(|user| &user.fields);
    let records =
        fields.map(|field| field.stamped.change.len() + ENTRY_OVERHEAD_BYTES).sum::<usize>();
    let detached = detached.iter().map(|it| it.publication.entry.publication.message.size_bytes());
    let others = applied.len() + detached.len() + keys.len() + 1;
    streams.iter().map(stream_snapshot_bytes).sum::<usize>()
        + records
        + values.map_or(0, ValuesSnapshot::size_bytes)
        + detached.sum::<usize>()
        + others * ENTRY_OVERHEAD_BYTES
}

fn stream_snapshot_bytes(snapshot: &StreamSnapshot) -> usize {
    let entries =
        snapshot.entries.iter().map(|e| e.publication.message.size_bytes() + ENTRY_OVERHEAD_BYTES);
    let ForksSnapshot { epochs, aliases: positions, truncated: gaps, merged } = &snapshot.forks;
    let metadata_entries =
        snapshot.lineage.len() + epochs.len() + positions.len() + gaps.len() + merged.len();
    entries.sum::<usize>()
        + snapshot.channel.as_str().len()
        + metadata_entries * ENTRY_OVERHEAD_BYTES
}

/// Cuts a stream's copy into pieces of about [`SNAPSHOT_PART_BYTES`], each of which continues the one before.
fn split_into_chunks(mut snapshot: StreamSnapshot) -> Vec<StreamSnapshot> {
    let (mut chunks, mut chunk, mut bytes) = (Vec::new(), Vec::new(), 0);
    for entry in std::mem::take(&mut snapshot.entries) {
        let entry_bytes = entry.publication.message.size_bytes() + ENTRY_OVERHEAD_BYTES;
        if bytes > 0 && bytes + entry_bytes > SNAPSHOT_PART_BYTES {
            let entries = std::mem::take(&mut chunk);
            // Only the first piece has the sides.
            let forks = std::mem::take(&mut snapshot.forks);
            chunks.push(StreamSnapshot { entries, has_more: true, forks, ..snapshot.clone() });
            bytes = 0;
        }
        bytes += entry_bytes;
        chunk.push(entry);
    }
    chunks.push(StreamSnapshot { entries: chunk, ..snapshot });
    chunks
}
