//! A file that is written as `NAME.partial`, and gets its name when it is complete. So a file with that name is never
//! cut off, even after a power loss.
use std::fs::{self, File, Permissions, TryLockError};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use rustix::fs::OFlags;

/// Only the owner may read a backup, because it isn't encrypted.
const MODE: u32 = 0o600;

/// An incomplete file. Dropping it deletes it.
pub(super) struct PartialFile {
    file: File,
    partial_path: PathBuf,
    path: PathBuf,
    is_complete: bool,
}

impl PartialFile {
    /// Creates the file, or reuses one that a killed command has left.
    pub(super) fn create(path: &Path) -> anyhow::Result<Self> {
        ensure_absent(path)?;
        let partial_path = path.with_added_extension("partial");
        let mut options = File::options();
        options.read(true).write(true).create(true).truncate(false).mode(MODE);
        let file = options.custom_flags(OFlags::NOFOLLOW.bits().cast_signed()).open(&partial_path);
        let file = file.with_context(|| format!("can't create {}", partial_path.display()))?;
        // Some network file systems have no locks, and some have no permissions.
        if let Err(TryLockError::WouldBlock) = file.try_lock() {
            bail!("another `orbweb backup` is writing it");
        }
        let _unsupported = file.set_permissions(Permissions::from_mode(MODE));
        file.set_len(0)?;
        Ok(Self { file, partial_path, path: path.to_owned(), is_complete: false })
    }

    pub(super) fn handle(&self) -> &File {
        &self.file
    }

    /// Syncs the file, and gives it its name.
    pub(super) fn persist(mut self) -> anyhow::Result<()> {
        self.file.sync_all()?;
        ensure_absent(&self.path)?;
        fs::rename(&self.partial_path, &self.path)?;
        self.is_complete = true;
        // Not every directory can be read and synced, and the content is safe already.
        let directory = Path::new(".").join(&self.path).with_file_name(".");
        let _unsupported = File::open(directory).and_then(|directory| directory.sync_all());
        Ok(())
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        if !self.is_complete {
            // The command reports the error that made it stop. The next one reuses this file.
            let _ignored = fs::remove_file(&self.partial_path);
        }
    }
}

/// Someone who types `backup` for `restore` must not replace their only backup with that of an empty cluster.
fn ensure_absent(path: &Path) -> anyhow::Result<()> {
    ensure!(!path.is_dir(), "it is a directory: name a new file in it");
    ensure!(path.symlink_metadata().is_err(), "it exists: choose another name, or delete it");
    Ok(())
}
