//! The folder on the disk: its lock, and the files of the log.
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use rustix::fs::statvfs;
use rustix::io::Errno;

use super::{DataDirError, LogFiles};
use crate::reading::open_file;

/// Name of the file that keeps a second node out.
const LOCK: &str = "lock";
const ENDING: &str = "orbweb";

/// The path of a file in a folder.
pub fn file(folder: &Path, number: u64) -> PathBuf {
    folder.join(format!("{number:010}.{ENDING}"))
}

/// A folder with the files of one node.
#[derive(Debug)]
pub struct Folder {
    path: PathBuf,
    open: Option<File>,
    /// Whether the name of the open file may not outlive a power loss yet.
    unnamed: bool,
    /// Whether the file system can sync folders.
    syncs_names: bool,
    /// While this is open, no other node can use the folder. `None` if the folder is only looked at, or can't be written.
    lock: Option<File>,
}

impl Folder {
    /// The folder at a path, to look at it.
    pub(super) fn look(path: &Path) -> Self {
        Self { path: path.to_owned(), open: None, unnamed: false, syncs_names: true, lock: None }
    }

    /// Opens a folder for a node, and makes it if there is none. Only its owner can read it. If the disk has failed since
    /// an earlier start, the folder can still be read.
    pub fn open(path: &Path) -> Result<Self, DataDirError> {
        let mut folder = Self::look(path);
        match folder.make().and_then(|()| folder.lock()) {
            Ok(()) => Ok(folder),
            Err(cause) if cause.kind() == ErrorKind::WouldBlock => {
                Err(DataDirError::Taken(path.to_owned()))
            }
            Err(cause) if folder.is_worth_reading(&cause) => Ok(folder),
            Err(cause) => Err(DataDirError::Io { path: path.to_owned(), cause }),
        }
    }

    /// Makes the folder, and those above it, so that they outlive a power loss.
    fn make(&mut self) -> io::Result<()> {
        let path = std::path::absolute(&self.path)?;
        let missing: Vec<&Path> = path.ancestors().take_while(|it| !it.exists()).collect();
        DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
        for above in missing.into_iter().filter_map(Path::parent) {
            match self.sync_names(above) {
                // A folder may take new names from a user who can't read it.
                Err(error) if error.kind() == ErrorKind::PermissionDenied => {}
                synced => synced?,
            }
        }
        Ok(())
    }

    /// Keeps other nodes out.
    fn lock(&mut self) -> io::Result<()> {
        let path = self.path.join(LOCK);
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

    /// Whether a node uses the folder though it can't be written for this reason: the disk has failed, and the folder has
    /// data. With any other reason, or without data, the folder never worked, and only the operator can mend that.
    pub(super) fn is_worth_reading(&self, reason: &io::Error) -> bool {
        let kinds =
            [ErrorKind::ReadOnlyFilesystem, ErrorKind::StorageFull, ErrorKind::QuotaExceeded];
        let fails = kinds.contains(&reason.kind()) || is(reason, Errno::IO);
        fails && self.list().is_ok_and(|files| !files.is_empty())
    }

    /// Fails if a node couldn't open the lock: it may belong to another user. Changes nothing.
    pub(super) fn check_lock(&self) -> io::Result<()> {
        match open_file(OpenOptions::new().append(true), &self.path.join(LOCK)) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Makes sure that the new names in a folder, and deletions, outlive a power loss. Some file systems can't, such as
    /// folders that a virtual machine shares with its host.
    fn sync_names(&mut self, folder: &Path) -> io::Result<()> {
        if !self.syncs_names {
            return Ok(());
        }
        let synced = File::open(folder)?.sync_all();
        let impossible = [Errno::INVAL, Errno::BADF, Errno::OPNOTSUPP, Errno::NOSYS];
        match synced {
            Err(error) if impossible.iter().any(|it| is(&error, *it)) => {
                tracing::warn!(folder = %folder.display(), %error, "data.names_not_synced");
                self.syncs_names = false;
                Ok(())
            }
            synced => synced,
        }
    }
}

impl LogFiles for Folder {
    fn list(&self) -> io::Result<Vec<u64>> {
        let mut found = Vec::new();
        for entry in fs::read_dir(&self.path)? {
            let path = entry?.path();
            if path.extension().is_some_and(|it| it == ENDING) {
                found.extend(path.file_stem().and_then(|stem| stem.to_str()?.parse::<u64>().ok()));
            }
        }
        found.sort_unstable();
        Ok(found)
    }

    fn read(&self, number: u64) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        let path = file(&self.path, number);
        open_file(File::options().read(true), &path)?.read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    fn create(&mut self, number: u64) -> io::Result<()> {
        if self.lock.is_none() {
            self.lock()?;
        }
        let mut options = OpenOptions::new();
        self.open =
            Some(options.append(true).create_new(true).mode(0o600).open(file(&self.path, number))?);
        self.unnamed = true;
        Ok(())
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.open.as_mut().ok_or(io::ErrorKind::NotFound)?.write_all(bytes)
    }

    fn sync(&mut self) -> io::Result<()> {
        self.open.as_ref().ok_or(io::ErrorKind::NotFound)?.sync_data()?;
        if self.unnamed {
            let folder = self.path.clone();
            self.sync_names(&folder)?;
            self.unnamed = false;
        }
        Ok(())
    }

    fn cut(&mut self, number: u64, bytes: u64) -> io::Result<()> {
        open_file(OpenOptions::new().write(true), &file(&self.path, number))?.set_len(bytes)
    }

    fn sync_file(&mut self, number: u64) -> io::Result<()> {
        open_file(File::options().read(true), &file(&self.path, number))?.sync_all()
    }

    fn delete(&mut self, number: u64) -> io::Result<()> {
        match fs::remove_file(file(&self.path, number)) {
            // Somebody else did it.
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            deleted => deleted,
        }
    }

    fn room(&self) -> u64 {
        // Some file systems don't know their size.
        let known = statvfs(&self.path).ok().filter(|volume| volume.f_blocks > 0);
        known.map_or(u64::MAX, |volume| volume.f_bavail.saturating_mul(volume.f_frsize))
    }
}

fn is(error: &io::Error, errno: Errno) -> bool {
    error.raw_os_error() == Some(errno.raw_os_error())
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn a_folder_whose_names_can_not_be_synced_is_used_all_the_same() {
        let proc = Path::new("/proc/self");
        let error = File::open(proc).and_then(|it| it.sync_all()).expect_err("it has no disk");
        assert!(is(&error, Errno::INVAL), "{error}");
        let mut folder = Folder::look(proc);
        folder.sync_names(proc).expect("the node goes on");
        assert!(!folder.syncs_names, "it is told once");
    }
}
