//! Reads the files of an earlier run (incarnation) of the node. Corruption loses the rest of the affected file, but
//! never prevents a start.
use std::io::{self, ErrorKind};

use super::LogFiles;
use orbweb_ownership::replay::RecoveredState;
use orbweb_protocol::disk::{Record, SegmentError, SegmentHeader, SegmentReader};

/// A shorter file without a header has no other record either: a power loss has cut it off.
const HEADER_BYTES_MAX: usize = 256;

/// The contents of a data directory, and its corrupt files.
#[derive(Debug, Default)]
pub struct DataDirContents {
    /// The data that could be read.
    pub on_disk: RecoveredState,
    /// The header of each file.
    pub headers: Vec<SegmentHeader>,
    /// The numbers of the corrupt files, each with its error. They are used up to the point of corruption.
    pub corrupt: Vec<(u64, SegmentError)>,
    /// The total size of all files.
    pub bytes: u64,
}

impl DataDirContents {
    /// Reads all files, and changes nothing. Fails if permission to read a file is denied: that file may be valid.
    pub fn read(files: &impl LogFiles) -> io::Result<Self> {
        let mut contents = Self::default();
        for number in files.list()? {
            let bytes = files.read(number);
            if let Err(error) = &bytes
                && error.kind() == ErrorKind::PermissionDenied
            {
                return Err(io::Error::new(error.kind(), format!("file {number}: {error}")));
            }
            let is_blank = bytes.as_ref().is_ok_and(|bytes| bytes.len() < HEADER_BYTES_MAX);
            if let Err(error) = contents.read_segment(number, bytes) {
                let is_cut_off = matches!(error, SegmentError::Truncated(_))
                    || error == SegmentError::MissingHeader && is_blank;
                if !is_cut_off {
                    contents.on_disk.mark_records_lost();
                }
                contents.on_disk.mark_corrupt(number);
                contents.corrupt.push((number, error));
            }
        }
        Ok(contents)
    }

    fn read_segment(
        &mut self,
        number: u64,
        bytes: io::Result<Vec<u8>>,
    ) -> Result<(), SegmentError> {
        let bytes = bytes.map_err(|cause| SegmentError::Io(cause.to_string()))?;
        self.bytes += bytes.len() as u64;
        self.on_disk.start_file(number, bytes.len() as u64);
        let segment = SegmentReader::open(&bytes)?;
        self.headers.push(segment.header.clone());
        self.on_disk.add(Record::Header(segment.header.clone()));
        for record in segment {
            self.on_disk.add(record?);
        }
        Ok(())
    }
}
