//! Errors in establishing a client connection: a failed TLS handshake, or a mismatch between TLS and plaintext.
use std::io;
use std::sync::{Arc, OnceLock};

use rustls::AlertDescription;
use thiserror::Error;

/// The alerts with which clients reject a certificate. The last one reports a bad signature, which happens when two CAs
/// have the same name.
const CERTIFICATE_ALERTS: [AlertDescription; 7] = [
    AlertDescription::BadCertificate,
    AlertDescription::UnsupportedCertificate,
    AlertDescription::CertificateRevoked,
    AlertDescription::CertificateExpired,
    AlertDescription::CertificateUnknown,
    AlertDescription::UnknownCA,
    AlertDescription::DecryptError,
];

/// A client's TLS error. Each message says what is wrong and how to fix it.
#[derive(Clone, PartialEq, Debug, Error)]
pub enum TlsError {
    /// A plaintext request arrived on a TLS port.
    #[error("a plaintext request arrived on a TLS port: use https:// or wss://")]
    PlaintextOnTlsPort,
    /// A TLS handshake arrived on a plaintext port.
    #[error(
        "a client tried TLS on a plaintext port: use http:// or ws://, or set `client.tls.cert` and `client.tls.key`"
    )]
    TlsOnPlaintextPort,
    /// The client doesn't accept this node's certificate.
    #[error(
        "a client refuses the certificate in `client.tls.cert` ({0:?}): it must be for the host that clients connect to, be issued by a CA that they trust, and be followed by its intermediate certificates"
    )]
    CertificateRejected(AlertDescription),
    /// Any other handshake failure.
    #[error("a TLS handshake failed: {0}")]
    Handshake(rustls::Error),
}

/// A cell in which a stream records its client's TLS error. Returning the error isn't enough: hyper treats an error
/// before the first request as EOF.
#[derive(Clone, Default, Debug)]
pub struct TlsErrorCell(Arc<OnceLock<TlsError>>);

impl TlsErrorCell {
    /// The recorded error, if any.
    pub fn get(&self) -> Option<&TlsError> {
        self.0.get()
    }

    /// Records an I/O error if it wraps a [`TlsError`].
    pub(super) fn record(&self, error: &io::Error) {
        if let Some(tls_error) = error.get_ref().and_then(|error| error.downcast_ref::<TlsError>())
        {
            // Only the first error is kept.
            let _first = self.0.set(tls_error.clone());
        }
    }
}

impl From<rustls::Error> for TlsError {
    fn from(error: rustls::Error) -> Self {
        match error {
            rustls::Error::AlertReceived(alert) if CERTIFICATE_ALERTS.contains(&alert) => {
                Self::CertificateRejected(alert)
            }
            error => Self::Handshake(error),
        }
    }
}

impl From<TlsError> for io::Error {
    fn from(tls_error: TlsError) -> Self {
        Self::new(io::ErrorKind::InvalidData, tls_error)
    }
}
