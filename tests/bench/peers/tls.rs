//! TLS for the load generator's clients, and a certificate for the servers. A session does no I/O.
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustls::client::Resumption;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, ClientConnection, RootCertStore};

/// The files of a self-signed certificate for 127.0.0.1.
pub(crate) struct Certificate {
    pub(crate) cert: PathBuf,
    pub(crate) key: PathBuf,
}

impl Certificate {
    pub(crate) fn create(directory: &Path) -> Result<Self> {
        let generated = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
        let (cert, key) = (directory.join("cert.pem"), directory.join("key.pem"));
        std::fs::write(&cert, pem("CERTIFICATE", generated.cert.der()))?;
        std::fs::write(&key, pem("PRIVATE KEY", &generated.signing_key.serialize_der()))?;
        Ok(Self { cert, key })
    }
}

fn pem(label: &str, der: &[u8]) -> String {
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", STANDARD.encode(der))
}

/// The configuration of clients that trust the certificates in a PEM file.
pub(crate) fn client_config(trusted: &Path) -> Result<Arc<ClientConfig>> {
    let mut roots = RootCertStore::empty();
    let name = || trusted.display().to_string();
    for certificate in CertificateDer::pem_file_iter(trusted).with_context(name)? {
        roots.add(certificate.with_context(name)?).with_context(name)?;
    }
    ensure!(!roots.is_empty(), "{} has no certificate", name());
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(provider);
    let mut config = builder
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    // Real clients don't share their sessions.
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

/// One client's TLS session.
pub(crate) struct TlsSession(Box<ClientConnection>);

impl TlsSession {
    pub(crate) fn new(config: Arc<ClientConfig>, server: IpAddr) -> Result<Self> {
        let mut connection = ClientConnection::new(config, server.into())?;
        connection.set_buffer_limit(None);
        Ok(Self(Box::new(connection)))
    }

    /// Returns all records that are ready to be sent. The plaintext follows once the handshake allows it.
    pub(crate) fn encrypt(&mut self, plaintext: &[u8]) -> Result<Vec<u8>> {
        self.0.writer().write_all(plaintext)?;
        let mut records = Vec::new();
        while self.0.wants_write() {
            self.0.write_tls(&mut records)?;
        }
        Ok(records)
    }

    /// Appends the plaintext of received records. Returns whether the session has records to send in response.
    pub(crate) fn decrypt(&mut self, mut records: &[u8], plaintext: &mut Vec<u8>) -> Result<bool> {
        while !records.is_empty() && self.0.read_tls(&mut records)? > 0 {
            self.0.process_new_packets().context("TLS failed")?;
            match self.0.reader().read_to_end(plaintext) {
                Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error.into()),
                _ => {}
            }
        }
        Ok(self.0.wants_write())
    }
}
