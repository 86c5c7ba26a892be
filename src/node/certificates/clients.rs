//! Reloads the TLS certificate of the client listener.
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, anyhow};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::super::credentials::read;
use super::{POLL_INTERVAL, read_regular_file};
use orbweb_config::{ClientTls, Config};
use orbweb_gateway::socket::tls::{Certificate, CertificateError, Pem};
use orbweb_protocol::time::wall_time;
use orbweb_transport::identity::WarningThrottle;

/// Reads the certificate at startup. Returns `None` if the client listener doesn't use TLS.
pub(in super::super) fn load_certificate(
    config: &Config,
) -> anyhow::Result<Option<Arc<Certificate>>> {
    let Some(files) = CertificateFiles::from_config(&config.client.tls) else { return Ok(None) };
    let certificate = Certificate::new(files.read_pem(read)?, wall_time);
    Ok(Some(Arc::new(certificate.map_err(|error| files.with_file_context(&error))?)))
}

/// Polls the certificate files.
pub(in super::super) async fn watch_files(tls: ClientTls, certificate: Arc<Certificate>) {
    let (mut warning_throttle, mut last_error) = (WarningThrottle::default(), None);
    loop {
        let error = reload(&tls, &certificate).await.err().map(|error| format!("{error:#}"));
        if error != last_error
            && let Some(error) = &error
        {
            tracing::warn!(error, "client_certificate.not_renewed");
        }
        last_error = error;
        certificate.warn_about_expiry(&mut warning_throttle);
        sleep(POLL_INTERVAL).await;
    }
}

/// Rereads the files. After an error, the listener keeps its current certificate.
pub(in super::super) async fn reload(
    tls: &ClientTls,
    certificate: &Arc<Certificate>,
) -> anyhow::Result<()> {
    let Some(files) = CertificateFiles::from_config(tls) else { return Ok(()) };
    let certificate = certificate.clone();
    // Uses a blocking thread, because the file may be on an unresponsive disk.
    let renewed = spawn_blocking(move || {
        certificate
            .renew(files.read_pem(read_regular_file)?)
            .map_err(|error| files.with_file_context(&error))
    });
    if let Some(expires_at) = renewed.await?? {
        tracing::info!(until = %expires_at, "client_certificate.renewed");
    }
    Ok(())
}

/// The paths of the certificate file and the key file.
struct CertificateFiles {
    cert: PathBuf,
    key: PathBuf,
}

impl CertificateFiles {
    fn from_config(tls: &ClientTls) -> Option<Self> {
        Some(Self { cert: tls.cert.clone()?, key: tls.key.clone()? })
    }

    fn read_pem(&self, read: fn(&Path) -> anyhow::Result<Vec<u8>>) -> anyhow::Result<Pem> {
        let read = |key: &str, path: &Path| {
            read(path).with_context(|| format!("`{key}`: cannot read {}", path.display()))
        };
        Ok(Pem {
            cert: read("client.tls.cert", &self.cert)?,
            key: read("client.tls.key", &self.key)?,
        })
    }

    /// Adds the setting and the path of the affected file to an error.
    fn with_file_context(&self, error: &CertificateError) -> anyhow::Error {
        let (key, path) = match error {
            CertificateError::Key(_) => ("client.tls.key", &self.key),
            CertificateError::Cert(_) | CertificateError::Invalid(_) => {
                ("client.tls.cert", &self.cert)
            }
        };
        anyhow!("`{key}`: {}: {error}", path.display())
    }
}
