//! Storage for a dry run, in which a node starts only to check that it can. It reads the directory and changes nothing:
//! the directory may belong to another user, or to a running node.
use std::io;
use std::path::Path;

use rustix::fs::{Access, access};

use super::secret_fingerprints::SecretFingerprints;
use super::storage::{BoxedLogFiles, DiskFuture, DiskJob, FsStorage, Storage};
use super::{DataDir, DataDirError, LogFiles};

/// Storage that reads the data directory and discards all writes.
#[derive(Clone, Copy, Debug)]
pub struct DryRunStorage;

impl Storage for DryRunStorage {
    fn open(&self, dir: &Path) -> Result<BoxedLogFiles, DataDirError> {
        let io_error = |cause| DataDirError::Io { path: dir.to_owned(), cause };
        let absolute = std::path::absolute(dir).map_err(io_error)?;
        // A real start creates the missing directories.
        let nearest = absolute.ancestors().find(|path| path.exists()).unwrap_or(&absolute);
        if !nearest.is_dir() {
            return Err(io_error(io::ErrorKind::NotADirectory.into()));
        }
        let data_dir = DataDir::read_only(dir);
        let writable = access(nearest, Access::WRITE_OK | Access::EXEC_OK).map_err(io::Error::from);
        match writable.and_then(|()| data_dir.check_lock()) {
            Err(cause) if !data_dir.is_usable_read_only(&cause) => Err(io_error(cause)),
            _ => Ok(Box::new(DryRunFiles((nearest == absolute).then_some(data_dir)))),
        }
    }

    fn check_secret(
        &self,
        dir: &Path,
        fingerprints: &SecretFingerprints,
    ) -> Result<(), DataDirError> {
        fingerprints.check(dir)
    }

    fn run(&self, job: DiskJob) -> DiskFuture {
        FsStorage.run(job)
    }
}

/// The files of a directory, if it exists. All writes are discarded.
struct DryRunFiles(Option<DataDir>);

impl LogFiles for DryRunFiles {
    fn list(&self) -> io::Result<Vec<u64>> {
        self.0.as_ref().map_or(Ok(vec![]), LogFiles::list)
    }

    fn read(&self, number: u64) -> io::Result<Vec<u8>> {
        self.0.as_ref().map_or(Err(io::ErrorKind::NotFound.into()), |dir| dir.read(number))
    }

    fn read_manifest(&self, copy: usize) -> io::Result<Vec<u8>> {
        self.0.as_ref().map_or(Err(io::ErrorKind::NotFound.into()), |dir| dir.read_manifest(copy))
    }

    fn has_bytes(&self, _: u64, _: u64) -> io::Result<bool> {
        Ok(true)
    }

    fn write_manifest(&mut self, _: usize, _: &[u8]) -> io::Result<()> {
        Ok(())
    }

    fn create(&mut self, _: u64) -> io::Result<()> {
        Ok(())
    }

    fn append(&mut self, _: &[u8]) -> io::Result<()> {
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        Ok(())
    }

    fn truncate(&mut self, _: u64, _: u64) -> io::Result<()> {
        Ok(())
    }

    fn sync_file(&mut self, _: u64) -> io::Result<()> {
        Ok(())
    }

    fn delete(&mut self, _: u64) -> io::Result<()> {
        Ok(())
    }
}
