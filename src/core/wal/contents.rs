//! Reads the files of an earlier run (incarnation) of the node, and decides whether they are complete. Corruption loses
//! the rest of the affected file, but never prevents a start.
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};

use super::LogFiles;
use super::manifest::Manifest;
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::disk::{Record, SegmentError, SegmentHeader, SegmentReader};
use orbweb_slots::replay::RecoveredState;

/// The contents of a data directory, and its corrupt files.
#[derive(Debug, Default)]
pub struct DataDirContents {
    /// The data that could be read.
    pub on_disk: RecoveredState,
    /// The header of each file.
    pub headers: Vec<SegmentHeader>,
    /// The numbers of the corrupt files, each with its error. They are used up to the point of corruption.
    pub corrupt: Vec<(u64, SegmentError)>,
    /// Whether synced records may be missing. A write that a power loss has interrupted doesn't count.
    pub has_lost_records: bool,
    /// The total size of all files.
    pub bytes: u64,
    /// How far each file could be read, with the sequence number of the manifest on the disk.
    pub(crate) readable: Manifest,
    /// The last files with a complete write of this version, and of a release that keeps no manifest.
    last_new_file: Option<u64>,
    last_old_file: Option<u64>,
}

impl DataDirContents {
    /// Reads all files, and changes nothing. Fails if permission to read a file is denied: that file may be valid.
    pub fn read(files: &impl LogFiles) -> io::Result<Self> {
        let mut state = RecoveredState::default();
        loop {
            let contents = Self::read_into(state, files)?;
            match contents.on_disk.for_second_attempt() {
                Some(empty) => state = empty,
                None => return Ok(contents),
            }
        }
    }

    /// Whether the files say nothing about any cluster, as those of a node that was never admitted to one.
    pub fn is_blank(&self) -> bool {
        let members = &self.on_disk.members;
        let has_cluster = members.identity.cluster.is_some() || !members.name_hashes().is_empty();
        !has_cluster && !self.has_lost_records && !self.on_disk.has_state()
    }

    /// Deletes all segments, and returns what is left.
    pub fn discard(self, files: &mut impl LogFiles) -> io::Result<Self> {
        // The manifest comes first, because it would report the segments as lost.
        let mut readable = Manifest { sequence: self.readable.sequence, ..Manifest::default() };
        readable.write(files)?;
        for number in files.list()? {
            files.delete(number)?;
        }
        Ok(Self { readable, ..Self::default() })
    }

    fn read_into(on_disk: RecoveredState, files: &impl LogFiles) -> io::Result<Self> {
        let manifest = Manifest::read(files)?;
        let Manifest { sequence, lengths: synced } = manifest.clone().unwrap_or_default();
        let existing: BTreeSet<u64> = files.list()?.into_iter().collect();
        let last_listed = synced.keys().rfind(|number| existing.contains(number));

        let mut contents = Self { on_disk, ..Self::default() };
        contents.readable.sequence = sequence;
        for number in &existing | &synced.keys().copied().collect() {
            // Compaction has replaced this file, but failed to delete it.
            if !synced.contains_key(&number) && Some(&number) < last_listed {
                continue;
            }

            contents.readable.lengths.insert(number, 0);
            let result = match files.read(number) {
                Ok(bytes) => contents.read_segment(number, &bytes, synced.get(&number).copied()),
                Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                    return Err(io::Error::new(error.kind(), format!("file {number}: {error}")));
                }
                Err(error) => Err(SegmentError::Io(error.to_string())),
            };
            if let Err(error) = result {
                contents.on_disk.mark_corrupt(number);
                contents.corrupt.push((number, error));
            }
        }

        // After a rollback, an older release has written and deleted files without updating the manifest.
        let is_outdated = contents.last_old_file > synced.keys().next_back().copied();
        if is_outdated {
            contents.corrupt.retain(|(number, _)| existing.contains(number));
        }
        contents.check_completeness((manifest.is_some() && !is_outdated).then_some(&synced));
        Ok(contents)
    }

    fn read_segment(
        &mut self,
        number: u64,
        bytes: &[u8],
        synced: Option<u64>,
    ) -> Result<(), SegmentError> {
        self.bytes += bytes.len() as u64;
        self.on_disk.start_file(number, bytes.len() as u64);
        let mut segment = SegmentReader::open(bytes)?;
        self.headers.push(segment.header.clone());
        self.on_disk.add(Record::Header(segment.header.clone()));

        loop {
            self.readable.lengths.insert(number, segment.offset());
            let Some(record) = segment.next().transpose()? else { break };
            match record {
                Record::WallClock { .. } => self.last_new_file = Some(number),
                Record::ClusterTime { .. } if self.last_new_file != Some(number) => {
                    self.last_old_file = Some(number)
                }
                _ => {}
            }
            self.on_disk.add(record);
        }

        // The file may have been cut between two records.
        if synced > Some(segment.offset()) {
            Err(SegmentError::Truncated(segment.offset()))
        } else {
            Ok(())
        }
    }

    /// Takes from the node what it can't prove. `synced` are the lengths in a current manifest.
    fn check_completeness(&mut self, synced: Option<&BTreeMap<u64, u64>>) {
        let last_lost = match synced {
            _ if is_disabled(Rule::ManifestProvesLength) => None,
            Some(synced) => synced
                .keys()
                .copied()
                .rfind(|number| self.readable.lengths.get(number) < synced.get(number)),
            // The manifest itself is lost, and so may any later file be.
            None if self.last_new_file > self.last_old_file => {
                self.corrupt.extend(
                    self.last_new_file.map(|number| (number, SegmentError::MissingManifest)),
                );
                self.last_new_file
            }
            None => self.corrupt.last().map(|(number, _)| *number),
        };
        if last_lost.is_none() {
            return;
        }

        // As a complete replica, the node would let a new owner grant a lock that only the lost records have.
        self.has_lost_records = true;
        self.on_disk.mark_runs_incomplete();

        // With outdated votes, it would give a replaced owner a majority. Each later file repeats them.
        if last_lost >= self.last_new_file.max(self.last_old_file) {
            self.on_disk.drop_votes();
        }
    }
}
