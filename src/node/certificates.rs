//! Reloads the link certificates from their files while the node runs, and warns before a certificate expires.
//! [`clients`] does the same for the certificate of the client listener.
use std::fs::metadata;
use std::path::Path;
use std::time::Duration;

use anyhow::ensure;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::credentials::{read, read_certificates};
use orbweb_config::LinkTls;
use orbweb_runtime::faults::{Fault, Faults};
use orbweb_transport::Peers;
use orbweb_transport::identity::{Renewal, WarningThrottle};

pub(super) mod clients;

/// The interval at which the files are reread.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Polls the certificate files. Returns immediately if the certificates are derived from the secret.
pub(super) async fn watch_files(tls: LinkTls, peers: Peers, faults: Faults) {
    let (mut warning_throttle, mut last_error) = (WarningThrottle::default(), None);
    while tls.cert.is_some() {
        let error = reload(&tls, &peers).await.err().map(|error| format!("{error:#}"));
        if error != last_error
            && let Some(error) = &error
        {
            tracing::warn!(error, "certificate.not_renewed");
        }
        let problem = error.clone().or_else(|| peers.certificate_problem());
        faults.update_for(Fault::CertificateUnusable, "tls", problem);
        last_error = error;
        peers.check_certificates(&mut warning_throttle);
        sleep(POLL_INTERVAL).await;
    }
}

/// Rereads the files and uses their contents for new links. After an error, the node keeps its current certificates. A
/// change is logged here; the caller must log an error.
pub(super) async fn reload(tls: &LinkTls, peers: &Peers) -> anyhow::Result<Renewal> {
    let tls = tls.clone();
    // Uses a blocking thread, because the file may be on an unresponsive disk.
    match spawn_blocking(move || read_certificates(&tls, read_regular_file)).await?? {
        Some(pem) => Ok(peers.renew_certificates(&pem)?),
        None => Ok(Renewal::Unchanged),
    }
}

/// Rereads a file. Refuses a pipe, which has already been consumed and might block forever.
fn read_regular_file(path: &Path) -> anyhow::Result<Vec<u8>> {
    ensure!(metadata(path)?.is_file(), "it is not a regular file, so it is only read at startup");
    read(path)
}

#[cfg(test)]
mod tests;
