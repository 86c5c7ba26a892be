//! The storage abstraction. In production it is a directory, and threads for blocking I/O. A simulation supplies disks
//! that can lose power.
use std::fmt;
use std::path::Path;
use std::pin::Pin;

use tokio::task::spawn_blocking;

use super::secret_fingerprints::SecretFingerprints;
use super::{DataDir, DataDirError, LogFiles};

/// The files of one node.
pub type BoxedLogFiles = Box<dyn LogFiles + Send>;
/// A closure that does blocking disk I/O.
pub type DiskJob = Box<dyn FnOnce() + Send>;
/// Resolves when the job has finished, or never will.
pub type DiskFuture = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Opens a node's files and runs blocking disk I/O.
pub trait Storage: fmt::Debug + Send + Sync {
    /// Opens the files in a directory for one node.
    fn open(&self, dir: &Path) -> Result<BoxedLogFiles, DataDirError>;
    /// Fails if the data in a directory belongs to a cluster with another secret.
    fn check_secret(
        &self,
        _dir: &Path,
        _fingerprints: &SecretFingerprints,
    ) -> Result<(), DataDirError> {
        Ok(())
    }
    /// Stores the fingerprints in a directory.
    fn mark(&self, _dir: &Path, _fingerprints: &SecretFingerprints) {}
    /// Runs a job on a thread that may block.
    fn run(&self, job: DiskJob) -> DiskFuture;
}

/// Storage in the local file system.
#[derive(Clone, Copy, Debug)]
pub struct FsStorage;

impl Storage for FsStorage {
    fn open(&self, dir: &Path) -> Result<BoxedLogFiles, DataDirError> {
        Ok(Box::new(DataDir::open(dir)?))
    }

    fn check_secret(
        &self,
        dir: &Path,
        fingerprints: &SecretFingerprints,
    ) -> Result<(), DataDirError> {
        fingerprints.check(dir)
    }

    fn mark(&self, dir: &Path, fingerprints: &SecretFingerprints) {
        if let Err(error) = fingerprints.write(dir) {
            // The disk has failed, and is used read-only.
            tracing::debug!(%error, "data.not_marked");
        }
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
