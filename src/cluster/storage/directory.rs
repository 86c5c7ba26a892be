//! The data directory on disk: its lock, and the segment files of the write-ahead log. Other files may have names like
//! theirs, such as a backup that is named by its time. These are never changed or deleted.
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, BufReader, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use rustix::fs::statvfs;
use rustix::io::Errno;

use super::{DataDirError, LogFiles};
use orbweb_protocol::disk::{SIGNATURE_BYTES, has_signature};
use orbweb_runtime::files::open_file;

/// The name of the lock file, which keeps a second node out.
const LOCK_FILE: &str = "lock";
const EXTENSION: &str = "orbweb";

/// The path of a segment file in a directory.
pub fn segment_path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number:010}.{EXTENSION}"))
}

/// A directory with the files of one node.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    /// The file that this node has created last, and its number.
    active_file: Option<(u64, File)>,
    /// Whether the directory entry of a new file has not been synced yet.
    needs_dir_sync: bool,
    /// Whether the file system supports fsync on directories.
    supports_dir_sync: bool,
    /// While this is open, no other node can use the directory. `None` if the directory is only read, or can't be
    /// written.
    lock: Option<File>,
}

/// The numbers of the files that are named like segments, in ascending order.
#[derive(Default)]
struct NumberedFiles {
    segments: Vec<u64>,
    unknown: Vec<u64>,
}

impl DataDir {
    /// Returns a handle for reading a directory, without creating or locking it.
    pub(super) fn read_only(path: &Path) -> Self {
        Self {
            path: path.to_owned(),
            active_file: None,
            needs_dir_sync: false,
            supports_dir_sync: true,
            lock: None,
        }
    }

    /// Opens a directory for a node, and creates it if it is missing. Only its owner can read it. If the disk has
    /// failed since an earlier run, the directory can still be read.
    pub fn open(path: &Path) -> Result<Self, DataDirError> {
        let mut dir = Self::read_only(path);
        match dir.create_dir().and_then(|()| dir.lock()) {
            Ok(()) => {
                for number in dir.scan().map(|files| files.unknown).unwrap_or_default() {
                    let file = segment_path(path, number);
                    tracing::warn!(file = %file.display(), "data.unknown_file");
                }
                Ok(dir)
            }
            Err(cause) if cause.kind() == ErrorKind::WouldBlock => {
                Err(DataDirError::Locked(path.to_owned()))
            }
            Err(cause) if dir.is_usable_read_only(&cause) => Ok(dir),
            Err(cause) => Err(DataDirError::Io { path: path.to_owned(), cause }),
        }
    }

    /// Creates the directory and its ancestors durably.
    fn create_dir(&mut self) -> io::Result<()> {
        let path = std::path::absolute(&self.path)?;
        let missing: Vec<&Path> = path.ancestors().take_while(|it| !it.exists()).collect();
        DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
        for parent in missing.into_iter().filter_map(Path::parent) {
            match self.sync_dir(parent) {
                // A user may be allowed to write to a directory but not to read it.
                Err(error) if error.kind() == ErrorKind::PermissionDenied => {}
                synced => synced?,
            }
        }
        Ok(())
    }

    /// Takes the lock, which keeps other nodes out.
    fn lock(&mut self) -> io::Result<()> {
        let path = self.path.join(LOCK_FILE);
        let lock = match open_file(OpenOptions::new().create(true).append(true).mode(0o600), &path)
        {
            Err(error) if error.kind() == ErrorKind::ReadOnlyFilesystem => {
                open_file(File::options().read(true), &path).map_err(|_| error)?
            }
            opened => opened?,
        };
        lock.try_lock()?;
        self.lock = Some(lock);
        Ok(())
    }

    /// Whether a node still uses the directory after this write error: the disk has failed, and the directory has data.
    /// With any other error, or without data, the directory never worked, and only the operator can fix that.
    pub(super) fn is_usable_read_only(&self, error: &io::Error) -> bool {
        let kinds =
            [ErrorKind::ReadOnlyFilesystem, ErrorKind::StorageFull, ErrorKind::QuotaExceeded];
        let disk_failed = kinds.contains(&error.kind()) || has_errno(error, Errno::IO);
        disk_failed && self.list().is_ok_and(|files| !files.is_empty())
    }

    /// Fails if a node couldn't open the lock file, which may belong to another user. Changes nothing.
    pub(super) fn check_lock(&self) -> io::Result<()> {
        match open_file(OpenOptions::new().append(true), &self.path.join(LOCK_FILE)) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Sorts the files that are named like segments. One without the signature counts as a damaged segment if its
    /// number is at most the next one of the log.
    fn scan(&self) -> io::Result<NumberedFiles> {
        let mut signatures = BTreeMap::new();
        for entry in fs::read_dir(&self.path)? {
            let path = entry?.path();
            let number = path.file_stem().and_then(|stem| stem.to_str()?.parse().ok());
            if let Some(number) = number.filter(|it| segment_path(&self.path, *it) == path) {
                signatures.insert(number, self.has_signature(number).ok());
            }
        }
        let last_with = |wanted| signatures.iter().rfind(|(_, it)| **it == wanted);
        // Unreadable files may be the log of another user.
        let mut last = last_with(Some(true)).or(last_with(None)).map_or(0, |(number, _)| *number);
        let mut files = NumberedFiles::default();
        for number in signatures.into_keys() {
            if number <= last.saturating_add(1) {
                last = last.max(number);
                files.segments.push(number);
            } else {
                files.unknown.push(number);
            }
        }
        Ok(files)
    }

    fn manifest_path(&self, copy: usize) -> PathBuf {
        self.path.join(format!("manifest.{copy}"))
    }

    fn open_segment(&self, number: u64) -> io::Result<File> {
        open_file(File::options().read(true), &segment_path(&self.path, number))
    }

    fn has_signature(&self, number: u64) -> io::Result<bool> {
        let mut start = Vec::new();
        self.open_segment(number)?.take(SIGNATURE_BYTES as u64).read_to_end(&mut start)?;
        Ok(has_signature(&start))
    }

    /// Whether a file is a segment, or has nothing but zeros, like a new segment after a power loss.
    fn may_delete(&self, number: u64) -> io::Result<bool> {
        let is_active = self.active_file.as_ref().is_some_and(|(active, _)| *active == number);
        if is_active || self.has_signature(number)? {
            return Ok(true);
        }
        let mut bytes = BufReader::new(self.open_segment(number)?).bytes();
        Ok(bytes.find(|byte| !matches!(byte, Ok(0))).transpose()?.is_none())
    }

    fn active_file(&self) -> io::Result<&File> {
        Ok(&self.active_file.as_ref().ok_or(ErrorKind::NotFound)?.1)
    }

    fn sync_new_names(&mut self) -> io::Result<()> {
        if self.needs_dir_sync {
            self.sync_dir(&self.path.clone())?;
            self.needs_dir_sync = false;
        }
        Ok(())
    }

    /// Syncs a directory, which makes new entries and deletions durable. Some file systems don't support that, such as
    /// directories that a virtual machine shares with its host.
    fn sync_dir(&mut self, dir: &Path) -> io::Result<()> {
        if !self.supports_dir_sync {
            return Ok(());
        }
        let synced = File::open(dir)?.sync_all();
        let unsupported = [Errno::INVAL, Errno::BADF, Errno::OPNOTSUPP, Errno::NOSYS];
        match synced {
            Err(error) if unsupported.iter().any(|it| has_errno(&error, *it)) => {
                tracing::warn!(folder = %dir.display(), %error, "data.names_not_synced");
                self.supports_dir_sync = false;
                Ok(())
            }
            synced => synced,
        }
    }
}

impl LogFiles for DataDir {
    fn list(&self) -> io::Result<Vec<u64>> {
        Ok(self.scan()?.segments)
    }

    fn read(&self, number: u64) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        self.open_segment(number)?.read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    fn create(&mut self, number: u64) -> io::Result<()> {
        // Another program may have deleted the directory, or its files.
        if self.lock.is_none() || !self.path.join(LOCK_FILE).exists() {
            self.create_dir()?;
            self.lock()?;
        }

        let mut options = OpenOptions::new();
        options.append(true).create_new(true).mode(0o600);
        self.active_file = Some((number, options.open(segment_path(&self.path, number))?));
        self.needs_dir_sync = true;
        Ok(())
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.active_file()?.write_all(bytes)
    }

    fn sync(&mut self) -> io::Result<()> {
        self.active_file()?.sync_data()?;
        self.sync_new_names()
    }

    fn truncate(&mut self, number: u64, bytes: u64) -> io::Result<()> {
        open_file(OpenOptions::new().write(true), &segment_path(&self.path, number))?.set_len(bytes)
    }

    fn sync_file(&mut self, number: u64) -> io::Result<()> {
        self.open_segment(number)?.sync_all()
    }

    fn delete(&mut self, number: u64) -> io::Result<()> {
        let deleted = self.may_delete(number).and_then(|may_delete| match may_delete {
            true => fs::remove_file(segment_path(&self.path, number)),
            false => Err(io::Error::other("it doesn't start like a file that a node has written")),
        });
        match deleted {
            // It was already deleted.
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            deleted => deleted,
        }
    }

    fn has_bytes(&self, number: u64, bytes: u64) -> io::Result<bool> {
        let in_place = match fs::metadata(segment_path(&self.path, number)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
            metadata => metadata?,
        };
        let is_replaced = match &self.active_file {
            Some((active, file)) if *active == number => file.metadata()?.ino() != in_place.ino(),
            _ => false,
        };
        Ok(in_place.len() >= bytes && !is_replaced)
    }

    fn read_manifest(&self, copy: usize) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        open_file(File::options().read(true), &self.manifest_path(copy))?
            .read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    fn write_manifest(&mut self, copy: usize, bytes: &[u8]) -> io::Result<()> {
        // Without a truncation, the sync needn't wait for the journal of the file system.
        let mut file = open_file(
            File::options().write(true).create(true).truncate(false).mode(0o600),
            &self.manifest_path(copy),
        )?;
        self.needs_dir_sync |= file.metadata()?.len() == 0;
        file.write_all(bytes)?;
        file.sync_data()?;
        self.sync_new_names()
    }

    fn free_bytes(&self) -> u64 {
        // Some file systems don't report their size.
        let stats = statvfs(&self.path).ok().filter(|volume| volume.f_blocks > 0);
        stats.map_or(u64::MAX, |volume| volume.f_bavail.saturating_mul(volume.f_frsize))
    }
}

fn has_errno(error: &io::Error, errno: Errno) -> bool {
    error.raw_os_error() == Some(errno.raw_os_error())
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn a_directory_that_does_not_support_fsync_is_still_used() {
        let proc = Path::new("/proc/self");
        let error = File::open(proc)
            .and_then(|it| it.sync_all())
            .expect_err("procfs doesn't support fsync");
        assert!(has_errno(&error, Errno::INVAL), "{error}");
        let mut dir = DataDir::read_only(proc);
        dir.sync_dir(proc).expect("the node continues");
        assert!(!dir.supports_dir_sync, "the warning is logged only once");
    }
}
