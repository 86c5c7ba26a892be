//! Reads the files of an earlier start. Damage costs what stands behind it in its file, and never prevents a start.
use std::io::{self, ErrorKind};
use std::path::Path;

use super::{DataDirError, LogFiles, segment_path};
use crate::disk::{Record, SegmentError, SegmentHeader, SegmentReader};
use crate::ownership::replay::RecoveredState;

/// The contents of a folder, and its damaged files.
#[derive(Debug, Default)]
pub struct DataDirContents {
    /// All that could be read.
    pub on_disk: RecoveredState,
    /// The first records of the files.
    pub headers: Vec<SegmentHeader>,
    /// The numbers of damaged files. They count up to their damage.
    pub corrupt: Vec<(u64, SegmentError)>,
    /// The length of all files in bytes.
    pub bytes: u64,
}

impl DataDirContents {
    /// Reads all files, and changes nothing. Fails if a file belongs to somebody else: it may be sound.
    pub fn read(files: &impl LogFiles) -> io::Result<Self> {
        let mut contents = Self::default();
        for number in files.list()? {
            let bytes = files.read(number);
            if let Err(error) = &bytes
                && error.kind() == ErrorKind::PermissionDenied
            {
                return Err(io::Error::new(error.kind(), format!("file {number}: {error}")));
            }
            if let Err(error) = contents.read_segment(number, bytes) {
                contents.on_disk.mark_corrupt(number);
                contents.corrupt.push((number, error));
            }
        }
        Ok(contents)
    }

    /// Reads the files in a folder. Fails only if a later version wrote one of them.
    pub fn load(files: &impl LogFiles, dir: &Path) -> Result<Self, DataDirError> {
        let io_error = |cause| DataDirError::Io { path: dir.to_owned(), cause };
        let contents = Self::read(files).map_err(io_error)?;
        let newer = contents
            .corrupt
            .iter()
            .find(|(_, error)| matches!(error, SegmentError::UnsupportedFormat(_)));
        match newer {
            None => Ok(contents),
            Some((number, error)) => Err(DataDirError::UnsupportedFormat {
                path: segment_path(dir, *number),
                error: error.clone(),
            }),
        }
    }

    /// Fails also if the files are of another cluster than this.
    pub fn check_cluster(
        self,
        dir: &Path,
        cluster: &str,
        slots: u16,
    ) -> Result<Self, DataDirError> {
        let foreign = self.headers.iter().find(|it| it.cluster != cluster || it.slots != slots);
        match foreign {
            None => Ok(self),
            Some(header) => Err(DataDirError::OtherCluster {
                path: dir.to_owned(),
                cluster: header.cluster.clone(),
                slots: header.slots,
            }),
        }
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
