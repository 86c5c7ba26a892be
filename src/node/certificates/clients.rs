//! Loads and reloads the TLS certificate of the client listener, and those of the Redis and GatewayWorker ports.
use std::future::pending;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, anyhow};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::super::credentials::read;
use super::{POLL_INTERVAL, read_regular_file};
use orbweb_config::{ClientTls, Config};
use orbweb_gateway::socket::tls::{Certificate, CertificateError, Pem};
use orbweb_protocol::time::wall_time;
use orbweb_runtime::faults::{Fault, Faults};
use orbweb_transport::identity::WarningThrottle;

/// The table of the client listener's certificate settings.
const CLIENT_TABLE: &str = "client.tls";

/// Reads the certificate at startup. Returns `None` if the client listener doesn't use TLS.
pub(in super::super) fn load_certificate(
    config: &Config,
) -> anyhow::Result<Option<Arc<Certificate>>> {
    CertificateFiles::new(CLIENT_TABLE, &config.client.tls).map(|files| files.load()).transpose()
}

/// Polls the certificate files of the client listener.
pub(in super::super) async fn watch_files(
    tls: ClientTls,
    certificate: Arc<Certificate>,
    faults: Faults,
) {
    if let Some(files) = CertificateFiles::new(CLIENT_TABLE, &tls) {
        files.watch(certificate, faults, pending).await;
    }
}

/// Rereads the files of the client listener.
pub(in super::super) async fn reload(
    tls: &ClientTls,
    certificate: &Arc<Certificate>,
) -> anyhow::Result<()> {
    let Some(files) = CertificateFiles::new(CLIENT_TABLE, tls) else { return Ok(()) };
    files.reload(certificate.clone()).await
}

/// The paths of the certificate file and the key file.
#[derive(Clone)]
pub(in super::super) struct CertificateFiles {
    /// The table of their settings.
    table: String,
    cert: PathBuf,
    key: PathBuf,
}

impl CertificateFiles {
    pub(in super::super) fn new(table: &str, tls: &ClientTls) -> Option<Self> {
        Some(Self { table: table.to_owned(), cert: tls.cert.clone()?, key: tls.key.clone()? })
    }

    pub(in super::super) fn load(&self) -> anyhow::Result<Arc<Certificate>> {
        let certificate = Certificate::new(self.read_pem(read)?, wall_time);
        Ok(Arc::new(certificate.map_err(|error| self.with_file_context(&error))?))
    }

    /// Rereads the files periodically, and whenever `requested` completes.
    pub(in super::super) async fn watch<F: Future<Output = ()>>(
        self,
        certificate: Arc<Certificate>,
        faults: Faults,
        requested: impl Fn() -> F,
    ) {
        let (mut warning_throttle, mut last_error) = (WarningThrottle::default(), None);
        loop {
            let result = self.clone().reload(certificate.clone()).await;
            let error = result.err().map(|error| format!("{error:#}"));
            if error != last_error
                && let Some(error) = &error
            {
                tracing::warn!(error, "client_certificate.not_renewed");
            }
            let invalid = || Some(self.with_file_context(&certificate.problem()?).to_string());
            faults.update_for(
                Fault::CertificateUnusable,
                &self.table,
                error.clone().or_else(invalid),
            );
            last_error = error;
            certificate.warn_about_expiry(&mut warning_throttle);
            let _timed_out = timeout(POLL_INTERVAL, requested()).await;
        }
    }

    /// Rereads the files. After an error, the listener keeps its current certificate.
    async fn reload(self, certificate: Arc<Certificate>) -> anyhow::Result<()> {
        // Uses a blocking thread, because the file may be on an unresponsive disk.
        let renewed = spawn_blocking(move || {
            certificate
                .renew(self.read_pem(read_regular_file)?)
                .map_err(|error| self.with_file_context(&error))
        });
        if let Some(expires_at) = renewed.await?? {
            tracing::info!(until = %expires_at, "client_certificate.renewed");
        }
        Ok(())
    }

    fn read_pem(&self, read: fn(&Path) -> anyhow::Result<Vec<u8>>) -> anyhow::Result<Pem> {
        let read = |key: &str, path: &Path| {
            read(path)
                .with_context(|| format!("`{}.{key}`: cannot read {}", self.table, path.display()))
        };
        Ok(Pem { cert: read("cert", &self.cert)?, key: read("key", &self.key)? })
    }

    /// Adds the setting and the path of the affected file to an error.
    fn with_file_context(&self, error: &CertificateError) -> anyhow::Error {
        let (key, path) = match error {
            CertificateError::Key(_) => ("key", &self.key),
            CertificateError::Cert(_) | CertificateError::Invalid(_) => ("cert", &self.cert),
        };
        anyhow!("`{}.{key}`: {}: {error}", self.table, path.display())
    }
}
