//! The data directory, in which a node persists its data in case all nodes of its cluster are down at once.
//! [`orbweb_protocol::disk`] defines the file format.
//!
//! The state machines journal their changes. The node periodically writes and syncs the journal, after the changes were
//! acknowledged. At its next start it reads the directory, and later rewrites everything.
//!
//! - `directory`: the files on disk, and the lock.
//! - [`contents`]: reads the files of an earlier run with [`orbweb_wal`], and checks them.
//! - [`secret_fingerprints`]: checks which cluster the data belongs to.
//! - [`owner`]: which node a directory belongs to.
//! - [`storage`]: the abstraction over disks and blocking I/O.
//! - [`dry_run`]: storage for a dry run, which changes nothing.
//! - [`health`]: the status and metrics of disk writes.
//! - [`inspect`]: a human-readable summary of a directory.
//! - [`detach`]: makes a copied directory a part of a new cluster.
//! - [`cluster_clock`]: the cluster time, by which data ages while a node is down.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

pub mod cluster_clock;
pub mod contents;
pub mod detach;
mod directory;
pub mod dry_run;
pub mod health;
pub mod inspect;
pub mod owner;
pub mod secret_fingerprints;
pub mod storage;
#[cfg(test)]
mod tests;

use std::io;
use std::path::PathBuf;

use thiserror::Error;

pub use directory::{DataDir, segment_path};
use orbweb_protocol::disk::SegmentError;
use orbweb_wal::LogFiles;

/// Why a data directory can't be used.
#[derive(Debug, Error)]
pub enum DataDirError {
    /// It can't be read or written.
    #[error("`data_dir` {}: {cause}", .path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The I/O error.
        cause: io::Error,
    },
    /// Another process holds its lock.
    #[error("`data_dir` {} is in use by another node: give each node its own directory", .0.display())]
    Locked(PathBuf),
    /// It has the data of another cluster.
    #[error(
        "`data_dir` {} belongs to the cluster {cluster:?} with {slots} slots: use another directory, or delete it", .path.display()
    )]
    OtherCluster {
        /// The value of `data_dir`.
        path: PathBuf,
        /// The name of that cluster.
        cluster: String,
        /// Its number of slots.
        slots: u16,
    },
    /// It has the data of a cluster with another secret.
    #[error(
        "`data_dir` {} has the data of a cluster with another secret: use another directory, or delete it; if this cluster had that secret before, start once with it as `previous_secret`", .0.display()
    )]
    OtherSecret(PathBuf),
    /// The node has stopped, and its last write has failed.
    #[error("`data_dir` {} is missing the latest changes, because a write failed: {cause}", .path.display())]
    Incomplete {
        /// The value of `data_dir`.
        path: PathBuf,
        /// The I/O error.
        cause: io::Error,
    },
    /// A newer version wrote it.
    #[error("`data_dir` {}: {error}", .path.display())]
    UnsupportedFormat {
        /// The file in `data_dir` that has the newer format.
        path: PathBuf,
        /// The error, which names the format version.
        error: SegmentError,
    },
}

impl DataDirError {
    /// The remedy for the operator, unless the message includes one.
    pub fn remedy(&self) -> Option<&'static str> {
        matches!(self, Self::Io { .. }).then_some(
            "this node needs a directory that it can write: fix this one, set another `data_dir`, or set `data_dir = \"none\"` to keep nothing across restarts",
        )
    }

    /// Whether the error is permanent: only the operator can fix it.
    pub fn is_permanent(&self) -> bool {
        match self {
            Self::Io { cause, .. } => {
                use io::ErrorKind::{
                    AlreadyExists, NotADirectory, PermissionDenied, ReadOnlyFilesystem,
                };
                [AlreadyExists, NotADirectory, PermissionDenied, ReadOnlyFilesystem]
                    .contains(&cause.kind())
            }
            // The previous process may still be running.
            Self::Locked(_) | Self::Incomplete { .. } => false,
            Self::OtherCluster { .. } | Self::OtherSecret(_) | Self::UnsupportedFormat { .. } => {
                true
            }
        }
    }
}
