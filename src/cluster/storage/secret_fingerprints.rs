//! Keeps one cluster from using the data of another, which may have the same name. A file next to the write-ahead log
//! stores fingerprints of the secrets that its cluster accepts. A fingerprint doesn't reveal the secret. Earlier
//! versions wrote none, and a node without a secret has none, so a directory without fingerprints opens with any
//! secret.
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::path::Path;

use ring::hmac;

use super::{DataDir, DataDirError, LogFiles as _};
use orbweb_runtime::files::open_file;

const FILE: &str = "cluster";
/// The size of a fingerprint: an HMAC-SHA256 tag, truncated from 32 bytes.
const FINGERPRINT_BYTES: usize = 16;

/// The fingerprints of a node's secrets.
#[derive(Debug)]
pub struct SecretFingerprints(Vec<String>);

impl SecretFingerprints {
    /// Computes the fingerprints of the cluster's secret, and of the previous one during a rotation.
    pub fn new(secrets: impl IntoIterator<Item = String>) -> Self {
        let fingerprint = |secret: String| {
            let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
            let tag = hmac::sign(&key, b"orbweb data_dir");
            tag.as_ref().iter().take(FINGERPRINT_BYTES).map(|byte| format!("{byte:02x}")).collect()
        };
        Self(secrets.into_iter().map(fingerprint).collect())
    }

    /// Fails if a directory has the data of a cluster with another secret, or data whose fingerprints can't be read.
    pub fn check(&self, dir: &Path) -> Result<(), DataDirError> {
        let has_data = || DataDir::read_only(dir).list().is_ok_and(|files| !files.is_empty());
        if self.0.is_empty() || !has_data() {
            return Ok(());
        }
        let path = dir.join(FILE);
        let is_known = |fingerprint: &str| self.0.iter().any(|own| own == fingerprint);
        match read(&path) {
            Ok(stored) if stored.is_empty() || stored.lines().any(is_known) => Ok(()),
            Ok(_) => Err(DataDirError::OtherSecret(dir.to_owned())),
            Err(cause) if cause.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(cause) => Err(DataDirError::Io { path, cause }),
        }
    }

    /// Writes the fingerprints to a directory.
    pub fn write(&self, dir: &Path) -> io::Result<()> {
        let (path, fingerprints) = (dir.join(FILE), self.0.join("\n"));
        if fingerprints.is_empty() || read(&path).is_ok_and(|stored| stored == fingerprints) {
            return Ok(());
        }
        let temp_path = path.with_extension("new");
        let mut file =
            open_file(File::options().write(true).create(true).truncate(true), &temp_path)?;
        file.write_all(fingerprints.as_bytes())?;
        file.sync_all()?;
        fs::rename(temp_path, path)
    }
}

fn read(path: &Path) -> io::Result<String> {
    let mut text = String::new();
    open_file(File::options().read(true), path)?.read_to_string(&mut text)?;
    Ok(text)
}
