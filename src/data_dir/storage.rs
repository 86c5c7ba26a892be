//! How a node reaches its disk. On a machine, that is a folder, and threads that may wait for it. A simulation brings
//! disks that lose their power.
use std::fmt;
use std::path::Path;
use std::pin::Pin;

use tokio::task::spawn_blocking;

use super::secret_fingerprints::SecretFingerprints;
use super::{DataDir, DataDirError, LogFiles};

/// The files of one node.
pub type BoxedLogFiles = Box<dyn LogFiles + Send>;
/// Something that may wait for the disk.
pub type DiskJob = Box<dyn FnOnce() + Send>;
/// Ends when the work is done, or never will be.
pub type DiskFuture = Pin<Box<dyn Future<Output = ()> + Send>>;

/// See the module.
pub trait Storage: fmt::Debug + Send + Sync {
    /// Opens the files in a folder for one node.
    fn open(&self, dir: &Path) -> Result<BoxedLogFiles, DataDirError>;
    /// Fails if the data in a folder is of a cluster with another secret. Otherwise marks it as this cluster's.
    fn check_and_mark(
        &self,
        _dir: &Path,
        _fingerprints: &SecretFingerprints,
    ) -> Result<(), DataDirError> {
        Ok(())
    }
    /// Does something where it may wait for the disk.
    fn run(&self, job: DiskJob) -> DiskFuture;
}

/// The folders of this machine.
#[derive(Clone, Copy, Debug)]
pub struct FsStorage;

impl Storage for FsStorage {
    fn open(&self, dir: &Path) -> Result<BoxedLogFiles, DataDirError> {
        Ok(Box::new(DataDir::open(dir)?))
    }

    fn check_and_mark(
        &self,
        dir: &Path,
        fingerprints: &SecretFingerprints,
    ) -> Result<(), DataDirError> {
        fingerprints.check(dir)?;
        if let Err(error) = fingerprints.write(dir) {
            // The disk has failed, and is only read.
            tracing::debug!(%error, "data.not_marked");
        }
        Ok(())
    }

    fn run(&self, job: DiskJob) -> DiskFuture {
        let job = spawn_blocking(job);
        Box::pin(async move {
            if let Err(error) = job.await {
                tracing::debug!(%error, "data.not_done");
            }
        })
    }
}
