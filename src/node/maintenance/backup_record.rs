//! This node's copy of the record of scheduled backups. Nodes learn it from each other's reports, and keep it in
//! `data_dir`. It isn't a replicated value, because a backup fails just when those are unavailable.
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use orbweb_api::BackupRecord;

const FILE_NAME: &str = "last-backup.json";
/// Enough for the longest error, with each byte escaped.
const FILE_BYTES_MAX: u64 = 16 << 10;
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Clones share the record. It is `None` until a job reports.
#[derive(Clone, Default)]
pub(crate) struct SharedBackupRecord(watch::Sender<Option<BackupRecord>>);

impl SharedBackupRecord {
    pub(crate) fn get(&self) -> Option<BackupRecord> {
        self.0.borrow().clone()
    }

    /// Adds what another record knows.
    pub(crate) fn merge(&self, other: BackupRecord) {
        self.0.send_if_modified(|record| {
            let merged = record.iter().cloned().fold(other, BackupRecord::merged);
            record.replace(merged) != *record
        });
    }

    /// Reads the record of the previous run, and returns the task that saves each change. The peers replace a record
    /// that can't be read.
    pub(crate) fn persist(&self, data_dir: &Path) -> impl Future<Output = ()> + use<> {
        let path = data_dir.join(FILE_NAME);
        if let Ok(stored) = read(&path) {
            self.merge(stored);
        }
        save_changes(self.0.subscribe(), path)
    }
}

async fn save_changes(mut records: watch::Receiver<Option<BackupRecord>>, path: PathBuf) {
    while records.changed().await.is_ok() {
        let json = serde_json::to_vec(&*records.borrow_and_update()).expect("numbers and a string");
        let path = path.clone();

        // The write-ahead log reports a disk that fails.
        if !matches!(spawn_blocking(move || write(&path, &json)).await, Ok(Ok(()))) {
            sleep(RETRY_INTERVAL).await;
            records.mark_changed();
        }
    }
}

fn read(path: &Path) -> io::Result<BackupRecord> {
    let json = io::read_to_string(File::open(path)?.take(FILE_BYTES_MAX))?;
    Ok(serde_json::from_str(&json)?)
}

fn write(path: &Path, json: &[u8]) -> io::Result<()> {
    let partial = path.with_extension("partial");
    let mut file =
        File::options().write(true).create(true).truncate(true).mode(0o600).open(&partial)?;
    file.write_all(json)?;
    file.sync_all()?;
    fs::rename(partial, path)
}
