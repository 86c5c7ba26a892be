//! Divides the entries of a backup into the batches of restore requests.
use std::collections::VecDeque;

use crate::cli::backup::contents::FileReader;
use orbweb_protocol::backup::Entry;
use orbweb_protocol::backup::api::{BATCH_BYTES, WRITES_MAX};
use orbweb_protocol::backup::file::FileError;

/// An entry of the backup.
pub(super) struct StoredEntry {
    pub(super) entry: Entry,
    /// When it was read from its cluster, in Unix milliseconds.
    pub(super) read_at_ms: u64,
    /// Whether the next entry has more members of the same collection.
    pub(super) is_continued: bool,
}

pub(super) struct Batches<'a> {
    reader: FileReader<'a>,
    /// The entries that were read but not returned, each with the time of its block.
    pending: VecDeque<(Entry, u64)>,
    is_at_end: bool,
}

impl<'a> Batches<'a> {
    pub(super) fn new(reader: FileReader<'a>) -> Self {
        Self { reader, pending: VecDeque::new(), is_at_end: false }
    }

    /// `None` at the end of an intact backup.
    pub(super) fn next_batch(&mut self) -> Result<Option<Vec<StoredEntry>>, FileError> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while batch.len() < WRITES_MAX
            && bytes < BATCH_BYTES
            && let Some(stored) = self.next_entry()?
        {
            bytes += stored.entry.size_bytes();
            batch.push(stored);
        }
        Ok(Some(batch).filter(|batch| !batch.is_empty()))
    }

    /// The number of bytes that were read.
    pub(super) fn offset(&self) -> u64 {
        self.reader.offset()
    }

    fn next_entry(&mut self) -> Result<Option<StoredEntry>, FileError> {
        while self.pending.len() < 2 && !self.is_at_end {
            match self.reader.next_block()? {
                Some(block) => {
                    let entries = block.entries.into_iter();
                    self.pending.extend(entries.map(|entry| (entry, block.read_at_ms)));
                }
                None => self.is_at_end = true,
            }
        }
        let Some((entry, read_at_ms)) = self.pending.pop_front() else { return Ok(None) };
        let is_continued = matches!(
            (&entry, self.pending.front()),
            (Entry::Value { key, .. }, Some((Entry::Value { key: next, .. }, _))) if key == next
        );
        Ok(Some(StoredEntry { entry, read_at_ms, is_continued }))
    }
}
