//! The write-ahead log of a node. It does no I/O itself: `orbweb-storage` and the simulations supply the
//! [`LogFiles`]. [`orbweb_protocol::disk`] defines the file format.
//!
//! - `log`: what is written to which file, and which files can be deleted.
//! - `compaction`: which slots need each file, and which are rewritten so that files can be deleted.
//! - `manifest`: proves which bytes were synced.
//! - `contents`: reads the files of an earlier run.
#![forbid(unsafe_code)]
#![deny(clippy::disallowed_methods)]

mod compaction;
mod contents;
mod log;
mod manifest;
pub mod mutant;

use std::io;

pub use contents::DataDirContents;
pub use log::{DiskLog, WriteError};
pub use manifest::MANIFEST_COPIES;

/// Numbered segment files, of which only the last is written. The simulations supply their own implementation.
pub trait LogFiles {
    /// Returns the numbers of all files, in ascending order.
    fn list(&self) -> io::Result<Vec<u64>>;
    /// Reads a whole file.
    fn read(&self, number: u64) -> io::Result<Vec<u8>>;
    /// Creates a file with a new, higher number.
    fn create(&mut self, number: u64) -> io::Result<()>;
    /// Appends to the last file. A power loss can undo that.
    fn append(&mut self, bytes: &[u8]) -> io::Result<()>;
    /// Blocks until everything that was appended is durable.
    fn sync(&mut self) -> io::Result<()>;
    /// Truncates a file to `bytes`. A power loss can undo that.
    fn truncate(&mut self, number: u64, bytes: u64) -> io::Result<()>;
    /// Blocks until an earlier file is durable: both its bytes and its length.
    fn sync_file(&mut self, number: u64) -> io::Result<()>;
    /// Deletes a file. A power loss can undo that.
    fn delete(&mut self, number: u64) -> io::Result<()>;
    /// Whether a file is still in its place, with at least this length. Writes to a deleted file succeed.
    fn has_bytes(&self, number: u64, bytes: u64) -> io::Result<bool>;
    /// Reads one of the [`MANIFEST_COPIES`].
    fn read_manifest(&self, copy: usize) -> io::Result<Vec<u8>>;
    /// Overwrites the start of a copy, or creates it, and blocks until that is durable.
    fn write_manifest(&mut self, copy: usize, bytes: &[u8]) -> io::Result<()>;
    /// The free space in bytes, or `u64::MAX` if it is unknown.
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

    fn has_bytes(&self, number: u64, bytes: u64) -> io::Result<bool> {
        (**self).has_bytes(number, bytes)
    }

    fn read_manifest(&self, copy: usize) -> io::Result<Vec<u8>> {
        (**self).read_manifest(copy)
    }

    fn write_manifest(&mut self, copy: usize, bytes: &[u8]) -> io::Result<()> {
        (**self).write_manifest(copy, bytes)
    }

    fn free_bytes(&self) -> u64 {
        (**self).free_bytes()
    }
}
