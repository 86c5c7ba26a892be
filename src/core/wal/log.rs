//! The append-only write-ahead log of a node's data, as a sequence of segment files. It decides what is written to
//! which file, and which files can be deleted. It never changes bytes that were synced, so a power loss at any point
//! leaves a readable log.
use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::sync::Arc;

use super::compaction::{SegmentFile, SegmentIndex, Written};
use super::manifest::Manifest;
use super::{DataDirContents, LogFiles};
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::disk::{
    FORMAT, FORMAT_MAX, Members, Record, SegmentHeader, WriteTime, append,
};
use orbweb_protocol::ids::Slot;
use orbweb_protocol::membership::Votes;
use orbweb_protocol::slot_set::SlotSet;

/// The buffer size at which records are handed to the OS.
const WRITE_BUFFER_BYTES: usize = 1 << 20;

/// The manifest lags behind the segments by at most this much cluster time, while writes continue.
const MANIFEST_LAG_MS_MAX: u64 = 1_000;

/// A failed write. Its records are not on disk, or only in part.
#[derive(Debug)]
pub struct WriteError {
    /// The slots that must be rewritten.
    pub slots: Vec<Slot>,
    /// The I/O error.
    pub cause: io::Error,
}

/// A node's segmented on-disk log.
#[derive(Debug)]
pub struct DiskLog<F> {
    files: F,
    header: SegmentHeader,
    /// The members as recorded in the last file.
    members: Option<Members>,
    /// The last votes that were written. Each new file repeats them.
    votes: Option<Arc<Votes>>,
    index: SegmentIndex,
    manifest: Manifest,
    /// The cluster time at which the manifest was last written.
    manifest_written_at_ms: u64,
    /// Whether the current write may leave the manifest as it is.
    may_skip_manifest: bool,
    /// The second on the wall clock in which all files were last seen.
    checked_at_s: u64,
    /// Whether the last file can be appended to.
    appendable: bool,
    /// The last file of an earlier run, which may have been killed before it synced that file.
    unsynced: Option<u64>,
    /// Whether the files of earlier runs have all that was synced.
    was_complete: bool,
    next_number: u64,
    written_bytes: u64,
}

impl<F: LogFiles> DiskLog<F> {
    /// Continues the log after the existing files, which have these `contents`. Their slots must be rewritten: see
    /// [`DiskLog::slots`].
    pub fn new(files: F, header: SegmentHeader, contents: &DataDirContents) -> io::Result<Self> {
        let on_disk = &contents.on_disk;
        let existing = files.list()?;
        let next_number = existing.last().map_or(1, |last| last + 1);
        let index = SegmentIndex::new(&existing, next_number, on_disk);
        let (members, appendable, written_bytes) = (None, false, 0);
        let header = SegmentHeader { format: FORMAT, first_file_of_run: next_number, ..header };
        let unsynced = existing.last().copied();
        let votes = on_disk.votes.clone();
        Ok(Self {
            files,
            header,
            members,
            votes,
            index,
            manifest: contents.readable.clone(),
            manifest_written_at_ms: 0,
            may_skip_manifest: false,
            checked_at_s: 0,
            appendable,
            unsynced,
            was_complete: !contents.has_lost_records,
            next_number,
            written_bytes,
        })
    }

    /// Sets a smaller segment size.
    #[cfg(test)]
    pub(super) fn with_segment_bytes(mut self, bytes: u64) -> Self {
        self.index.segment_bytes = bytes;
        self
    }

    /// The slots that have data in the log.
    pub fn slots(&self) -> Vec<Slot> {
        self.index.slots().collect()
    }

    /// The bytes written since the start.
    pub fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// The total size of all files.
    pub fn bytes(&self) -> u64 {
        self.index.bytes()
    }

    /// Sets the approximate size of the node's live data.
    pub fn set_live_bytes(&mut self, bytes: u64) {
        self.index.set_live_bytes(bytes);
    }

    /// Sets the slots that make up a large part of the live data, with their sizes.
    pub fn set_large_slots(&mut self, slots: &[(Slot, u64)]) {
        self.index.large_slots = slots.iter().copied().collect();
    }

    /// Writes and syncs records, together with the time and the members.
    pub fn write(
        &mut self,
        records: Vec<Record>,
        time: WriteTime,
        members: &Members,
    ) -> Result<(), WriteError> {
        if let Some(last) = self.unsynced.take() {
            self.adopt_earlier_files(last);
        } else if self.next_number == 1 {
            // The manifest comes first: after a crash, a segment without one would count as data loss.
            let _repeated_after_write = self.manifest.write(&mut self.files);
        }

        // The members and the time must outlive the files that no slot needs. A full disk has space for them only after
        // these are deleted.
        if !self.index.unneeded.is_empty()
            && let Err(error) = self.write_or_roll_back(vec![], time, members)
        {
            if !is_disk_full(&error.cause) || !error.slots.is_empty() {
                let slots = records.iter().filter_map(slot_of).map(|(slot, _)| slot);
                return Err(WriteError { slots: slots.chain(error.slots).collect(), ..error });
            }
            for file in self.index.take_unneeded() {
                self.delete(file);
            }
        }

        self.write_or_roll_back(records, time, members)
    }

    /// Like [`Self::write`], with one sync instead of two: the manifest may get the new length only with a later write. The
    /// records are as durable, but if the disk loses them, the next run takes that for an interrupted write.
    pub fn write_unlisted(
        &mut self,
        records: Vec<Record>,
        time: WriteTime,
        members: &Members,
    ) -> Result<(), WriteError> {
        let lag_ms = time.cluster_time_ms.saturating_sub(self.manifest_written_at_ms);
        self.may_skip_manifest = lag_ms < MANIFEST_LAG_MS_MAX
            && self.index.unneeded.is_empty()
            && self.members.as_ref() == Some(members);
        let written = self.write(records, time, members);
        self.may_skip_manifest = false;
        written
    }

    /// Syncs the `last` file of the earlier runs, and lists them all in the manifest. Release 0.5 keeps none, so an
    /// interrupted first write would count as a loss. A real loss must stay visible until a segment records it.
    fn adopt_earlier_files(&mut self, last: u64) {
        if self.files.sync_file(last).is_err() {
            self.index.retain_all();
        } else if self.was_complete {
            self.manifest.lengths.retain(|file, _| self.index.segments.contains_key(file));
            let _repeated_by_next_write = self.manifest.write(&mut self.files);
        }
    }

    fn write_or_roll_back(
        &mut self,
        records: Vec<Record>,
        time: WriteTime,
        members: &Members,
    ) -> Result<(), WriteError> {
        let slots = records.iter().filter_map(slot_of).map(|(slot, _)| slot);
        let mut slots: Vec<Slot> = slots.collect();
        self.try_write(records, time, members).map_err(|cause| {
            // Another program has a file with the next number. The next start reads that as a corrupt segment.
            let is_taken = cause.kind() == ErrorKind::AlreadyExists;
            self.next_number += u64::from(is_taken);
            if self.abandon_file().is_err() || is_taken || cause.kind() == ErrorKind::NotFound {
                // Start a new run, because nothing may continue a file that is possibly corrupt, or gone.
                self.header.first_file_of_run = self.next_number;
                slots.extend(self.slots());
            }
            WriteError { slots, cause }
        })
    }

    /// Abandons the last file, and truncates it to its last synced length. A failed sync is never retried on the same
    /// file, because the OS may have discarded the pages that it couldn't write.
    fn abandon_file(&mut self) -> io::Result<()> {
        if std::mem::take(&mut self.appendable)
            && let Some((&last, &SegmentFile { bytes, .. })) = self.index.segments.last_key_value()
        {
            if bytes > 0 {
                self.files.truncate(last, bytes)?;
                // The next file continues this one. If the truncated bytes reappeared, everything after them would be
                // ignored.
                return if is_disabled(Rule::DurableTruncation) {
                    Ok(())
                } else {
                    self.files.sync_file(last)
                };
            }
            self.index.segments.remove(&last);
            self.files.delete(last)?;
        }
        Ok(())
    }

    fn try_write(
        &mut self,
        records: Vec<Record>,
        time: WriteTime,
        members: &Members,
    ) -> io::Result<()> {
        self.index.free_bytes = self.files.free_bytes();
        let reserved = self.index.reserved_bytes();
        if self.index.free_bytes < reserved {
            let cause = format!(
                "the volume is full, except for the {} MB that compaction needs",
                reserved.div_ceil(1_000_000)
            );
            return Err(io::Error::new(ErrorKind::StorageFull, cause));
        }
        if self.header.format < FORMAT_MAX
            && records.iter().any(|it| matches!(it, Record::SlotPart { .. }))
        {
            (self.header.format, self.appendable) = (FORMAT_MAX, false);
        }

        let cluster_time_ms = time.cluster_time_ms;
        let mut bytes = Vec::new();
        let add =
            |bytes: &mut Vec<u8>, record: &Record| append(bytes, record).map_err(io::Error::other);
        let last = self.index.segments.last_key_value().filter(|_| self.appendable);
        if last.is_none_or(|(_, segment)| segment.bytes >= self.index.segment_bytes) {
            self.appendable = false;
            self.files.create(self.next_number)?;
            self.index
                .segments
                .insert(self.next_number, SegmentFile { bytes: 0, created_at_ms: cluster_time_ms });
            (self.appendable, self.next_number) = (true, self.next_number + 1);
            add(
                &mut bytes,
                &Record::Header(SegmentHeader { cluster_time_ms, ..self.header.clone() }),
            )?;
            if let Some(votes) = &self.votes {
                add(&mut bytes, &Record::Votes(votes.clone()))?;
            }
            self.members = None;
        }
        if self.members.as_ref() != Some(members) {
            member_records(members).iter().try_for_each(|record| add(&mut bytes, record))?;
        }
        time.records().iter().try_for_each(|record| add(&mut bytes, record))?;

        let (mut length, mut written_slots, mut votes) = (0, Vec::new(), self.votes.clone());
        for record in records {
            if let Record::Votes(new) = &record {
                votes = Some(new.clone());
            }
            written_slots.extend(slot_of(&record));
            add(&mut bytes, &record)?;
            if bytes.len() >= WRITE_BUFFER_BYTES {
                self.files.append(&bytes)?;
                length += bytes.len() as u64;
                bytes.clear();
            }
        }
        self.files.append(&bytes)?;
        self.files.sync()?;
        length += bytes.len() as u64;
        self.check_files(length, time)?;

        self.votes = votes;
        self.record_sync(length, written_slots, members, cluster_time_ms)
    }

    /// Fails if another program has deleted or cut a file of this run. The last one has just got `appended` bytes. The
    /// others are checked once a second.
    fn check_files(&mut self, appended: u64, time: WriteTime) -> io::Result<()> {
        let last = self.next_number - 1;
        let second = time.unix_ms / 1_000;
        let first = match std::mem::replace(&mut self.checked_at_s, second) == second {
            true => last,
            false => self.header.first_file_of_run,
        };

        for (&number, segment) in self.index.segments.range(first..) {
            let bytes = segment.bytes + if number == last { appended } else { 0 };
            if !self.files.has_bytes(number, bytes)? && !is_disabled(Rule::NoticeLostFiles) {
                let cause =
                    format!("file {number} was deleted or cut, so all data is written again");
                return Err(io::Error::new(ErrorKind::NotFound, cause));
            }
        }
        Ok(())
    }

    /// Records what was synced, and deletes obsolete files.
    fn record_sync(
        &mut self,
        length: u64,
        written_slots: Vec<(Slot, Written)>,
        members: &Members,
        cluster_time_ms: u64,
    ) -> io::Result<()> {
        if self.members.as_ref() != Some(members) {
            self.members = Some(members.clone());
        }
        self.written_bytes += length;
        let (&last, segment) =
            self.index.segments.iter_mut().next_back().expect("a file was just written");
        segment.bytes += length;
        let is_listed = self.manifest.lengths.insert(last, segment.bytes).is_some();
        for (slot, written) in written_slots {
            self.index.record_slot(slot, last, written);
        }

        // A file that is deleted while the manifest lists it would count as lost.
        let obsolete: BTreeSet<u64> =
            self.index.obsolete().into_iter().chain(self.index.take_unneeded()).collect();
        if self.may_skip_manifest && is_listed && obsolete.is_empty() {
            return Ok(());
        }
        self.manifest
            .lengths
            .retain(|file, _| self.index.segments.contains_key(file) && !obsolete.contains(file));
        self.manifest.write(&mut self.files)?;
        self.manifest_written_at_ms = cluster_time_ms;

        for file in obsolete {
            self.delete(file);
        }
        self.index.free_bytes = self.files.free_bytes();
        Ok(())
    }

    fn delete(&mut self, file: u64) {
        if let Err(error) = self.files.delete(file) {
            // The next start reads it again, which is harmless: later files have newer snapshots of the same slots.
            // The target makes it a part of `orbweb::data_dir` in `log.level`.
            tracing::warn!(target: "orbweb_storage::log", file, %error, "data.file_stays");
        }
        self.index.segments.remove(&file);
    }

    /// Returns the slots to rewrite so that the oldest file can be deleted, if compaction is due at the cluster time
    /// `cluster_time_ms`.
    pub fn slots_to_compact(&mut self, cluster_time_ms: u64) -> Vec<Slot> {
        let slots = self.index.slots_to_compact(cluster_time_ms);
        self.roll_over_for(&slots);
        slots
    }

    /// Returns the slots to rewrite so that the oldest file can be deleted, whatever its size and age.
    pub fn force_compaction(&mut self) -> Vec<Slot> {
        let slots = Vec::from_iter(self.index.oldest_slots().iter());
        self.roll_over_for(&slots);
        slots
    }

    /// The slots to rewrite first if there are many: they free space soonest.
    pub fn priority_slots(&self) -> SlotSet {
        self.index.oldest_slots()
    }

    /// Rolls over to a new file if necessary: a file can't be deleted if these slots are rewritten into it.
    fn roll_over_for(&mut self, slots: &[Slot]) {
        self.appendable &= slots.is_empty() || self.index.segments.len() > 1;
    }
}

/// A node that has never found its cluster stores no names. If its disk listed it as the only node, its next run would
/// serve alone, and answer that the cluster's keys don't exist.
fn member_records(members: &Members) -> [Record; 4] {
    let has_found_cluster = !members.membership.sets.is_empty() || members.all().len() > 1;
    match has_found_cluster {
        true => members.records(),
        false => members.without_names().records(),
    }
}

fn is_disk_full(cause: &io::Error) -> bool {
    [ErrorKind::StorageFull, ErrorKind::QuotaExceeded].contains(&cause.kind())
}

/// Returns the slot of a record, and what it means for the slot's earlier files.
fn slot_of(record: &Record) -> Option<(Slot, Written)> {
    match record {
        Record::Slot { part: 0, snapshot, .. }
        | Record::SlotPart { part: 0, is_last: true, snapshot, .. } => {
            Some((snapshot.slot, Written::Snapshot))
        }
        Record::SlotPart { part: 0, snapshot, .. } => Some((snapshot.slot, Written::FirstPart)),
        Record::SlotPart { is_last: true, snapshot, .. } => {
            Some((snapshot.slot, Written::LastPart))
        }
        Record::Changes { slot, .. } | Record::Committed { slot } => Some((*slot, Written::Other)),
        Record::Slot { snapshot, .. }
        | Record::SlotPart { snapshot, .. }
        | Record::MergedSnapshot { snapshot, .. } => Some((snapshot.slot, Written::Other)),
        Record::Header(_)
        | Record::Members { .. }
        | Record::Membership { .. }
        | Record::Votes(_)
        | Record::ClusterTime { .. }
        | Record::WallClock { .. }
        | Record::Identity(_)
        | Record::HasRevocations
        | Record::Revocations(_)
        | Record::CleanShutdown => None,
    }
}
