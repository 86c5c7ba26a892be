//! The folder in which a node keeps what it holds, in case all nodes of its cluster are down at once. [`crate::disk`]
//! says what stands in its files.
//!
//! The cores note what the disk must be told. From time to time the node writes and syncs that, behind the
//! acknowledgements. At its next start it reads the folder, and later writes everything anew.
//!
//! - `directory`: the files on the disk, and the lock.
//! - [`log`]: what goes into which file, and which files can go.
//! - `compaction`: what each file is needed for, and what is written anew so that files can go.
//! - `found`: reads the files of an earlier start.
//! - [`secret_fingerprints`]: whose data it is.
//! - [`storage`]: where a node waits for its disk.
//! - [`dry_run`]: a folder that stays as it is.
//! - [`health`]: how the disk keeps up.
//! - [`inspect`]: what a folder holds, for people.
//! - [`cluster_clock`]: the age of the cluster, by which data ages while a node is away.
pub mod cluster_clock;
mod compaction;
mod contents;
mod directory;
pub mod dry_run;
pub mod health;
pub mod inspect;
pub mod log;
pub mod secret_fingerprints;
pub mod storage;
#[cfg(test)]
mod tests;

use std::io;
use std::path::PathBuf;

use thiserror::Error;

use crate::disk::SegmentError;
pub use contents::DataDirContents;
pub use directory::{DataDir, segment_path};

/// Numbered files, of which only the last is written. The simulations have disks of their own.
pub trait LogFiles {
    /// The numbers of all files, in order.
    fn list(&self) -> io::Result<Vec<u64>>;
    /// The bytes of a file.
    fn read(&self, number: u64) -> io::Result<Vec<u8>>;
    /// Begins a file with a new, higher number.
    fn create(&mut self, number: u64) -> io::Result<()>;
    /// Writes at the end of the last file. A power loss can undo that.
    fn append(&mut self, bytes: &[u8]) -> io::Result<()>;
    /// Waits until a power loss can't undo what was written.
    fn sync(&mut self) -> io::Result<()>;
    /// Cuts a file off after so many bytes. A power loss can undo that.
    fn truncate(&mut self, number: u64, bytes: u64) -> io::Result<()>;
    /// Waits until a power loss can't change an earlier file: neither its bytes, nor where it was cut off.
    fn sync_file(&mut self, number: u64) -> io::Result<()>;
    /// Deletes a file. A power loss can undo that.
    fn delete(&mut self, number: u64) -> io::Result<()>;
    /// How many more bytes there is room for, as far as anybody knows.
    fn free_bytes(&self) -> u64 {
        u64::MAX
    }
}

impl<F: LogFiles + ?Sized> LogFiles for Box<F> {
    fn list(&self) -> io::Result<Vec<u64>> {
        (**self).list()
    }

    fn read(&self, number: u64) -> io::Result<Vec<u8>> {
        (**self).read(number)
    }

    fn create(&mut self, number: u64) -> io::Result<()> {
        (**self).create(number)
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        (**self).append(bytes)
    }

    fn sync(&mut self) -> io::Result<()> {
        (**self).sync()
    }

    fn truncate(&mut self, number: u64, bytes: u64) -> io::Result<()> {
        (**self).truncate(number, bytes)
    }

    fn sync_file(&mut self, number: u64) -> io::Result<()> {
        (**self).sync_file(number)
    }

    fn delete(&mut self, number: u64) -> io::Result<()> {
        (**self).delete(number)
    }

    fn free_bytes(&self) -> u64 {
        (**self).free_bytes()
    }
}

/// Why a folder can't be used.
#[derive(Debug, Error)]
pub enum DataDirError {
    /// It can't be read or written.
    #[error("`data_dir` {}: {cause}", .path.display())]
    Io {
        /// The file or folder.
        path: PathBuf,
        /// The system's reason.
        cause: io::Error,
    },
    /// Another process uses it.
    #[error("`data_dir` {} is in use by another node: give each node a folder of its own", .0.display())]
    Locked(PathBuf),
    /// It has the data of another cluster.
    #[error(
        "`data_dir` {} belongs to the cluster {cluster:?} with {slots} slots: name another folder, or delete it", .path.display()
    )]
    OtherCluster {
        /// The folder.
        path: PathBuf,
        /// The name of that cluster.
        cluster: String,
        /// Its number of slots.
        slots: u16,
    },
    /// It has the data of a cluster with another secret.
    #[error(
        "`data_dir` {} has the data of a cluster with another secret: name another folder, or delete it; if this cluster had that secret before, start once with it as `previous_secret`", .0.display()
    )]
    OtherSecret(PathBuf),
    /// The node has stopped, and its last write has failed.
    #[error("`data_dir` {} lacks what came last, because a write failed: {cause}", .path.display())]
    Incomplete {
        /// The folder.
        path: PathBuf,
        /// The system's reason.
        cause: io::Error,
    },
    /// A later version wrote it.
    #[error("`data_dir` {}: {error}", .path.display())]
    UnsupportedFormat {
        /// The file.
        path: PathBuf,
        /// Its format.
        error: SegmentError,
    },
}

impl DataDirError {
    /// Whether only the operator can mend it.
    pub fn is_permanent(&self) -> bool {
        match self {
            Self::Io { cause, .. } => {
                use io::ErrorKind::{PermissionDenied, ReadOnlyFilesystem};
                [PermissionDenied, ReadOnlyFilesystem].contains(&cause.kind())
            }
            // The process before this one may still be there.
            Self::Locked(_) | Self::Incomplete { .. } => false,
            Self::OtherCluster { .. } | Self::OtherSecret(_) | Self::UnsupportedFormat { .. } => {
                true
            }
        }
    }
}
