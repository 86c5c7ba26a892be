//! The log of what a node holds, as a row of files. It decides what goes into which file, and which files can go. It
//! never changes a file behind its last sync, so a power loss anywhere leaves something that can be read.
use std::io::{self, ErrorKind};

use super::LogFiles;
use super::compaction::{SegmentFile, SegmentIndex};
use crate::disk::{FORMAT, Members, Record, SegmentHeader, append};
use crate::mutant::{Rule, without};
use crate::ownership::replay::RecoveredState;
use crate::protocol::ids::Slot;

/// Bytes that are handed to the system at once.
const WRITE_BUFFER_BYTES: usize = 1 << 20;

/// A write that failed. What it was to write isn't on the disk, or not all of it.
#[derive(Debug)]
pub struct WriteError {
    /// The slots that must be written anew.
    pub slots: Vec<Slot>,
    /// The system's reason.
    pub cause: io::Error,
}

/// See the module.
#[derive(Debug)]
pub struct DiskLog<F> {
    files: F,
    header: SegmentHeader,
    /// As the last file names them.
    members: Option<Members>,
    index: SegmentIndex,
    /// Whether the last file can be continued.
    appendable: bool,
    /// The last file of an earlier start, which may have been killed before it synced that.
    unsynced: Option<u64>,
    next_number: u64,
    written_bytes: u64,
}

impl<F: LogFiles> DiskLog<F> {
    /// Goes on behind the files that are there, of which `kept` was read. What they have must be written anew: see
    /// [`DiskLog::slots`].
    pub fn new(files: F, header: SegmentHeader, on_disk: &RecoveredState) -> io::Result<Self> {
        let existing = files.list()?;
        let next_number = existing.last().map_or(1, |last| last + 1);
        let index = SegmentIndex::new(&existing, next_number, on_disk);
        let (members, appendable, written_bytes) = (None, false, 0);
        let header = SegmentHeader { run: next_number, ..header };
        let unsynced = existing.last().copied();
        Ok(Self { files, header, members, index, appendable, unsynced, next_number, written_bytes })
    }

    /// The same with shorter files.
    #[cfg(test)]
    pub(super) fn with_segment_bytes(mut self, bytes: u64) -> Self {
        self.index.segment_bytes = bytes;
        self
    }

    /// The slots of which the files have something.
    pub fn slots(&self) -> Vec<Slot> {
        self.index.slots().collect()
    }

    /// All bytes that were written since the start.
    pub fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// The length of all files in bytes.
    pub fn bytes(&self) -> u64 {
        self.index.bytes()
    }

    /// Notes that the node holds about so many bytes.
    pub fn set_live_bytes(&mut self, bytes: u64) {
        self.index.set_live_bytes(bytes);
    }

    /// Writes and syncs records. The cluster has lived for `cluster_time_ms`, and has these members.
    pub fn write(
        &mut self,
        records: Vec<Record>,
        cluster_time_ms: u64,
        members: &Members,
    ) -> Result<(), WriteError> {
        if self.unsynced.take().is_some_and(|last| self.files.sync_file(last).is_err()) {
            self.index.retain_all();
        }
        let unneeded = self.index.take_unneeded();
        if !unneeded.is_empty() {
            // The members and the age of the cluster must outlive these files. A full disk has room for that only once they
            // are gone.
            match self.write_or_roll_back(vec![], cluster_time_ms, members) {
                Err(WriteError { cause, .. }) if !is_disk_full(&cause) => {
                    self.index.unneeded = unneeded
                }
                _ => unneeded.into_iter().for_each(|file| self.delete(file)),
            }
        }
        self.write_or_roll_back(records, cluster_time_ms, members)
    }

    fn write_or_roll_back(
        &mut self,
        records: Vec<Record>,
        cluster_time_ms: u64,
        members: &Members,
    ) -> Result<(), WriteError> {
        let slots = records.iter().filter_map(slot_of).map(|(slot, _)| slot);
        let mut slots: Vec<Slot> = slots.collect();
        self.try_write(records, cluster_time_ms, members).map_err(|cause| {
            if self.abandon_file().is_err() {
                // Nothing can continue what may be damaged.
                self.header.run = self.next_number;
                slots.extend(self.slots());
            }
            WriteError { slots, cause }
        })
    }

    /// Leaves the last file as it was when it was last synced. A failed sync is never tried again on the same file,
    /// because the system may have forgotten what it couldn't write.
    fn abandon_file(&mut self) -> io::Result<()> {
        if std::mem::take(&mut self.appendable)
            && let Some((&last, &SegmentFile { bytes, .. })) = self.index.segments.last_key_value()
        {
            if bytes > 0 {
                self.files.truncate(last, bytes)?;
                // The next file continues this one. Should the rest come back, nothing behind it would count.
                return if without(Rule::DurableTruncation) {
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
        cluster_time_ms: u64,
        members: &Members,
    ) -> io::Result<()> {
        self.index.free_bytes = self.files.free_bytes();
        if let Some(shortfall) = self.index.space_shortfall() {
            let cause =
                format!("the volume is full: it lacks {} MB", shortfall.div_ceil(1_000_000));
            return Err(io::Error::new(ErrorKind::StorageFull, cause));
        }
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
                &Record::Header(SegmentHeader {
                    format: FORMAT,
                    cluster_time_ms,
                    ..self.header.clone()
                }),
            )?;
            self.members = None;
        }
        if self.members.as_ref() != Some(members) {
            members.records().iter().try_for_each(|record| add(&mut bytes, record))?;
        }
        add(&mut bytes, &Record::ClusterTime { ms: cluster_time_ms })?;
        let (mut length, mut written_slots) = (0, Vec::new());
        for record in records {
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
        self.record_sync(length, written_slots, members);
        Ok(())
    }

    /// Notes what was synced, and deletes files that nothing needs any more.
    fn record_sync(&mut self, length: u64, written_slots: Vec<(Slot, bool)>, members: &Members) {
        self.members = Some(members.clone());
        self.written_bytes += length;
        let Some((&last, segment)) = self.index.segments.iter_mut().next_back() else { return };
        segment.bytes += length;
        written_slots
            .into_iter()
            .for_each(|(slot, is_snapshot)| self.index.record_slot(slot, last, is_snapshot));
        self.index.obsolete().into_iter().for_each(|file| self.delete(file));
        self.index.free_bytes = self.files.free_bytes();
    }

    fn delete(&mut self, file: u64) {
        if let Err(error) = self.files.delete(file) {
            // The next start reads it again, which does no harm: later files have the same slots anew.
            tracing::warn!(file, %error, "data.file_stays");
        }
        self.index.segments.remove(&file);
    }

    /// The slots to write anew, so that the oldest file can go. The cluster has lived for `cluster_time_ms`.
    pub fn slots_to_compact(&mut self, cluster_time_ms: u64) -> Vec<Slot> {
        let slots = self.index.slots_to_compact(cluster_time_ms);
        self.roll_over_for(&slots);
        slots
    }

    /// The slots to write anew, so that the oldest file can go, whatever its length and age.
    pub fn force_compaction(&mut self) -> Vec<Slot> {
        let slots = self.index.oldest_slots();
        self.roll_over_for(&slots);
        slots
    }

    /// The slots that come first if many are written anew: they give room soonest.
    pub fn priority_slots(&self) -> Vec<Slot> {
        self.index.oldest_slots()
    }

    /// A file can't go if these slots are written into it again.
    fn roll_over_for(&mut self, slots: &[Slot]) {
        self.appendable &= slots.is_empty() || self.index.segments.len() > 1;
    }
}

fn is_disk_full(cause: &io::Error) -> bool {
    [ErrorKind::StorageFull, ErrorKind::QuotaExceeded].contains(&cause.kind())
}

/// The slot of a record, and whether the record begins a new copy of all of it.
fn slot_of(record: &Record) -> Option<(Slot, bool)> {
    match record {
        Record::Slot { part, snapshot, .. } => Some((snapshot.slot, *part == 0)),
        Record::Changes { slot, .. } | Record::Committed { slot } => Some((*slot, false)),
        Record::Merged { snapshot, .. } => Some((snapshot.slot, false)),
        Record::Header(_)
        | Record::Members { .. }
        | Record::ClusterTime { .. }
        | Record::CleanShutdown => None,
    }
}
