//! Makes the copy of a data directory a part of a new cluster.
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::process::geteuid;

use super::{DataDir, DataDirError, LogFiles as _, contents};
use orbweb_protocol::disk::{Members, WriteTime};
use orbweb_protocol::identity::Identity;
use orbweb_wal::DiskLog;

/// Gives a directory a new identity, and removes the addresses of its former peers. Its data and its members stay, so
/// the copies of a cluster wait for each other. Fails if a node uses the directory.
pub fn detach(dir: &Path, identity: Identity, unix_ms: u64) -> Result<(), DataDirError> {
    let io_error = |cause| DataDirError::Io { path: dir.to_owned(), cause };
    let no_data = || io_error(io::Error::new(ErrorKind::NotFound, "it contains no readable data"));
    if DataDir::read_only(dir).list().map_err(io_error)?.is_empty() {
        return Err(no_data());
    }

    // The node couldn't read a file that another user has written.
    let owner = dir.metadata().map_err(io_error)?.uid();
    if owner != geteuid().as_raw() && geteuid().is_root() {
        let advice =
            format!("it belongs to another user: run this command with `sudo -u '#{owner}'`");
        return Err(io_error(io::Error::other(advice)));
    }

    let files = DataDir::open(dir)?;
    let mut contents = contents::load(&files, dir)?;
    let header = contents.headers.last().cloned().ok_or_else(no_data)?;

    // The copies are from different moments, so another one may have later writes.
    contents.on_disk.mark_runs_incomplete();
    let members = Members { identity, addresses: Vec::new(), ..contents.on_disk.members.clone() };
    let time = WriteTime { cluster_time_ms: contents.on_disk.cluster_time_ms, unix_ms };
    let mut log = DiskLog::new(files, header, &contents).map_err(io_error)?;
    log.write(Vec::new(), time, &members).map_err(|error| io_error(error.cause))
}
