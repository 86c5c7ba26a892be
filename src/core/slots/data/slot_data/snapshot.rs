//! Snapshots of slot data for a node that is missing some of it, and how that node merges them. A snapshot is sent in
//! parts. They are ordered so that a node never counts an operation as applied before it has the operation's effects.
use std::collections::{BTreeMap, BTreeSet};

use super::SlotData;
use super::assembler::AssembledPart;
use super::detached::{Appended, DetachedEntry};
use super::parts::{SnapshotBuilder, SnapshotParts};
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::{Position, Slot};
use orbweb_protocol::peer::{
    DetachedPublication, DetachedSnapshot, ENTRY_OVERHEAD_BYTES, EventsSnapshot, ForksSnapshot,
    KeySnapshot, LastPosition, RecentChange, SNAPSHOT_PART_BYTES, SlotSnapshot, SnapshotExtensions,
    StreamSnapshot, TablePart, ValuesSnapshot,
};
use orbweb_protocol::time::Millis;
use orbweb_streams::idempotency::KeyUse;
use orbweb_streams::stream::{Entry, MergeOutcome, Stream};

/// Within this time, an owner learns that there is still interest in an idle stream.
const INTEREST_GRACE_MS: u64 = 10_000;

impl SlotData {
    /// Builds a snapshot of the data that a node is missing, in parts of about [`SNAPSHOT_PART_BYTES`]. `known_positions` lists the last
    /// positions of that node's streams.
    pub fn snapshot_parts(
        &self,
        slot: Slot,
        known_positions: &[LastPosition],
        now: Millis,
    ) -> Vec<SlotSnapshot> {
        let mut parts = self.start_snapshot(slot, known_positions, None, now);
        std::iter::from_fn(|| parts.next(now)).collect()
    }

    /// Like [`Self::snapshot_parts`], but the parts with values are built when they are needed. If the node lacks only
    /// some `changes` of the values, it gets these instead.
    pub(crate) fn start_snapshot(
        &self,
        slot: Slot,
        known_positions: &[LastPosition],
        changes: Option<Vec<RecentChange>>,
        now: Millis,
    ) -> SnapshotParts {
        let epoch_ends: BTreeMap<_, u64> = known_positions
            .iter()
            .map(|known| ((&known.channel, known.position.epoch), known.position.offset))
            .collect();
        let known_positions: BTreeMap<&Channel, Position> =
            known_positions.iter().map(|last| (&last.channel, last.position)).collect();
        let mut builder = SnapshotBuilder::new(slot);
        // Webhook events go before the records that would make them look delivered.
        for snapshot in self.events.snapshot_chunks(SNAPSHOT_PART_BYTES, now) {
            builder.part_for(snapshot.size_bytes()).extensions_mut().add_events(snapshot);
        }
        // Records go before anything that marks an operation as applied: a node that knows an operation's number must
        // have its effect on the record.
        for snapshot in
            self.users.iter().flat_map(|(user, record)| record.snapshot_chunks(user, now))
        {
            let bytes =
                snapshot.fields.iter().map(|f| f.stamped.change.len() + ENTRY_OVERHEAD_BYTES).sum();
            builder.part_for(bytes).users.push(snapshot);
        }
        // Idempotency keys go before the publications that used them: after each part, an owner appends detached
        // publications, and must know their keys by then.
        for (channel, key, key_use) in self.keys.all() {
            let (channel, key, ttl_ms) =
                (channel.clone(), key.clone(), key_use.expires_at.since(now));
            let KeyUse { operation, position, .. } = *key_use;
            let snapshot = KeySnapshot { channel, key, operation, ttl_ms, position };
            builder.part_for(snapshot.key.len() + ENTRY_OVERHEAD_BYTES).keys.push(snapshot);
        }
        builder.finish_records(self.ranges.all());
        // Removed positions go before the streams: a node must never deliver a removed publication again.
        for snapshot in self.removed.snapshots(now) {
            builder
                .part_for(snapshot.removal.last_positions.len() * ENTRY_OVERHEAD_BYTES)
                .extensions_mut()
                .removed
                .push(snapshot);
        }
        for (channel, stream) in self.streams.iter() {
            let Position { epoch, offset } = stream.position();
            // An epoch has one sequence of publications, so only the commit state can be new to the node.
            if epoch_ends.get(&(channel, epoch)).is_some_and(|end| *end >= offset) {
                let snapshot = stream.metadata_snapshot(channel, now);
                builder.part_for(stream_snapshot_bytes(&snapshot)).streams.push(snapshot);
                continue;
            }
            let after = match known_positions.get(channel) {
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
                let publication = DetachedPublication { options, previous, entry };
                let snapshot = DetachedSnapshot { channel: channel.clone(), publication };
                builder.part_for(size).detached.push(snapshot);
            }
        }
        builder.finish(&self.values, changes, self.applied.to_snapshot(), now)
    }

    /// Merges a snapshot part into this data. `from_owner` is set if it comes from the slot's owner. Returns false if
    /// data that precedes the part is missing here.
    pub fn merge_from(
        &mut self,
        part: impl Into<AssembledPart>,
        from_owner: bool,
        now: Millis,
    ) -> bool {
        let mut part = part.into();
        let table = part.take_table(now);
        let snapshot = part.snapshot;
        self.invalidate_digest();

        let SnapshotExtensions { removed, events, values, table_part, records_part } =
            snapshot.extensions.map(|extensions| *extensions).unwrap_or_default();
        let events = events.filter(|events| *events != EventsSnapshot::default());
        if let Some(events) = events {
            self.merge_events(events, now);
        }
        self.merge_records(snapshot.users, records_part, now);
        for KeySnapshot { channel, key, operation, ttl_ms, position } in snapshot.keys {
            self.keys.insert(
                channel,
                key,
                KeyUse { operation, position, expires_at: now + ttl_ms },
            );
        }

        // Removals come before the streams, which may still have the removed publications.
        if !is_disabled(Rule::RemovedStaysRemoved) {
            for it in &removed {
                self.record_removal(&it.channel, &it.removal, now);
            }
        }

        let mut is_complete = true;
        for stream in snapshot.streams {
            let operations: Vec<_> = stream.entries.iter().map(|entry| entry.operation).collect();
            let merged = self.merge_stream(stream, from_owner, now);
            is_complete &= merged;

            // The retry of an operation that counts as applied is dropped, so its publication must be here.
            if merged {
                for operation in operations {
                    self.applied.record(operation);
                }
            }
        }

        let mut detached_channels = BTreeSet::new();
        for DetachedSnapshot { channel, publication } in snapshot.detached {
            let DetachedPublication { options, previous, entry } = publication;
            let entry = Entry::from_snapshot(entry, now);
            self.applied.record(entry.operation);
            self.add_detached(&channel, DetachedEntry { options, previous, entry }, now);
            detached_channels.insert(channel);
        }
        for channel in detached_channels {
            self.reattach(&channel, Appended::Any, now);
            self.drop_removed(&channel, true);
        }

        match (table, values, table_part) {
            (Some(table), ..) => self.values.merge_table(*table, now),
            (None, Some(values), None) => self.values.merge_part(&values, now),
            // `SnapshotAssembler` reassembles the parts of a table, and a replica applies changes itself.
            _ => {}
        }

        // If data is missing, a number may refer to a publication that isn't here.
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
            // A stream that the owner still has is always kept.
            let idle_ms = 2 * options.history_ttl_ms + INTEREST_GRACE_MS;
            let has_no_interest = !from_owner && !self.idempotency_keys().has_any_for(&channel);
            let idle =
                has_no_interest && snapshot.entries.is_empty() && snapshot.idle_ms >= idle_ms;

            let restored = Stream::from_snapshot(snapshot, now);
            let is_complete = restored.is_some();
            // A stream in which no position can resume isn't restored.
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

/// Approximate size of a snapshot part in bytes.
pub(crate) fn snapshot_bytes(snapshot: &SlotSnapshot) -> usize {
    let SlotSnapshot { applied, streams, detached, keys, users, extensions, .. } = snapshot;
    let values = extensions.as_ref().and_then(|extensions| extensions.values.as_ref());
    let fields = users.iter().flat_map(|user| &user.fields);
    let records =
        fields.map(|field| field.stamped.change.len() + ENTRY_OVERHEAD_BYTES).sum::<usize>();
    let detached = detached.iter().map(|it| it.publication.entry.publication.message.size_bytes());
    let others = applied.len() + detached.len() + keys.len() + 1;
    streams.iter().map(stream_snapshot_bytes).sum::<usize>()
        + records
        + values.map_or(0, ValuesSnapshot::size_bytes)
        + recent_bytes(snapshot)
        + detached.sum::<usize>()
        + others * ENTRY_OVERHEAD_BYTES
}

fn recent_bytes(snapshot: &SlotSnapshot) -> usize {
    match snapshot.extensions.as_ref().and_then(|extensions| extensions.table_part.as_ref()) {
        Some(TablePart::Changes(changes)) => changes.iter().map(|it| it.change.size_bytes()).sum(),
        _ => 0,
    }
}

fn stream_snapshot_bytes(snapshot: &StreamSnapshot) -> usize {
    let entries =
        snapshot.entries.iter().map(|e| e.publication.message.size_bytes() + ENTRY_OVERHEAD_BYTES);
    let ForksSnapshot { epochs, positions, gaps, merged } = &snapshot.forks;
    let metadata_entries =
        snapshot.epoch_history.len() + epochs.len() + positions.len() + gaps.len() + merged.len();
    entries.sum::<usize>()
        + snapshot.channel.as_str().len()
        + metadata_entries * ENTRY_OVERHEAD_BYTES
}

/// Splits a stream snapshot into consecutive chunks of about [`SNAPSHOT_PART_BYTES`].
fn split_into_chunks(mut snapshot: StreamSnapshot) -> Vec<StreamSnapshot> {
    let (mut chunks, mut chunk, mut bytes) = (Vec::new(), Vec::new(), 0);
    for entry in std::mem::take(&mut snapshot.entries) {
        let entry_bytes = entry.publication.message.size_bytes() + ENTRY_OVERHEAD_BYTES;
        if bytes > 0 && bytes + entry_bytes > SNAPSHOT_PART_BYTES {
            let entries = std::mem::take(&mut chunk);
            // Only the first chunk carries the forks.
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
