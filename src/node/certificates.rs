//! Keeps the certificates of links fresh while the node runs: reads their files again, and warns before a
//! certificate ends. [`clients`] does so for the one that clients see.
use std::fs::metadata;
use std::path::Path;
use std::time::Duration;

use anyhow::ensure;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::credentials::{read, read_certificates};
use crate::config::LinkTls;
use crate::peers::Peers;
use crate::peers::identity::{Renewal, WarningThrottle};

pub(super) mod clients;

/// Pause between two looks at the files.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Looks at the files again and again. Ends at once if the certificates are derived from the secret.
pub(super) async fn watch_files(tls: LinkTls, peers: Peers) {
    let (mut reminder, mut last_error) = (WarningThrottle::default(), None);
    while tls.cert.is_some() {
        let error = reload(&tls, &peers).await.err().map(|error| format!("{error:#}"));
        if error != last_error
            && let Some(error) = &error
        {
            tracing::warn!(error, "certificate.not_renewed");
        }
        last_error = error;
        peers.check_certificates(&mut reminder);
        sleep(POLL_INTERVAL).await;
    }
}

/// Reads the files again now, and uses what they hold for new links. After an error, the node goes on with what
/// it has. The log tells of a change; the caller tells of an error.
pub(super) async fn reload(tls: &LinkTls, peers: &Peers) -> anyhow::Result<Renewal> {
    let tls = tls.clone();
    // In a thread of its own, because a file may be on a disk that doesn't answer.
    match spawn_blocking(move || read_certificates(&tls, read_regular_file)).await?? {
        Some(pem) => Ok(peers.renew_certificates(&pem)?),
        None => Ok(Renewal::Unchanged),
    }
}

/// Reads a file that was read before. A pipe has nothing more to give, and might never answer.
fn read_regular_file(path: &Path) -> anyhow::Result<Vec<u8>> {
    ensure!(metadata(path)?.is_file(), "it is no regular file, so it was read at the start only");
    read(path)
}

#[cfg(test)]
mod tests;
