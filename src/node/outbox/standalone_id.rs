//! The random id by which a standalone node owns an outbox table. It is a file in the data directory, apart from the
//! identities in the write-ahead log: those decide which nodes link, and a standalone node may join any cluster.
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::path::Path;

use orbweb_protocol::identity::ClusterId;
use orbweb_protocol::time::wall_time;
use orbweb_runtime::files::{self, open_file};

const FILE: &str = "outbox-id";
/// An id has 32 hexadecimal digits.
const FILE_BYTES_MAX: u64 = 64;

/// Returns the id of a directory, if it has one.
pub(super) fn read(dir: &Path) -> io::Result<Option<ClusterId>> {
    let bytes = match files::read(&dir.join(FILE), FILE_BYTES_MAX) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        result => result?,
    };
    let id = String::from_utf8_lossy(&bytes).trim().parse();
    id.map(Some).map_err(|_| io::Error::other(format!("the file {FILE} is corrupt: delete it")))
}

/// Returns the id of a directory. A new one is on disk first, so that no crash leaves a table to an unknown owner.
pub(super) fn read_or_create(dir: &Path) -> io::Result<ClusterId> {
    if let Some(id) = read(dir)? {
        return Ok(id);
    }

    let id = ClusterId::new(wall_time().as_micros() as u64, rand::random());
    let path = dir.join(FILE);
    let temp_path = path.with_extension("new");
    let mut file = open_file(File::options().write(true).create(true).truncate(true), &temp_path)?;
    writeln!(file, "{id}")?;
    file.sync_all()?;
    fs::rename(temp_path, path)?;
    File::open(dir)?.sync_all()?;
    Ok(id)
}

/// Deletes the id from the copy of a directory, so that its node doesn't pass for the original.
pub(crate) fn remove(dir: &Path) -> io::Result<()> {
    match fs::remove_file(dir.join(FILE)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_keeps_its_id_until_that_is_removed() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        assert_eq!(read(dir.path())?, None);
        let id = read_or_create(dir.path())?;
        assert_eq!(read_or_create(dir.path())?, id);

        remove(dir.path())?;
        assert_ne!(read_or_create(dir.path())?, id);

        fs::write(dir.path().join(FILE), "damaged")?;
        assert!(read_or_create(dir.path()).is_err());
        Ok(())
    }
}
