//! Why a client and this node don't come to speak TLS, or HTTP without it.
use std::io;
use std::sync::{Arc, OnceLock};

use rustls::AlertDescription;
use thiserror::Error;

/// The alerts by which clients refuse a certificate. The last one tells of a bad signature, which comes of two
/// authorities with one name.
const CERTIFICATE_ALERTS: [AlertDescription; 7] = [
    AlertDescription::BadCertificate,
    AlertDescription::UnsupportedCertificate,
    AlertDescription::CertificateRevoked,
    AlertDescription::CertificateExpired,
    AlertDescription::CertificateUnknown,
    AlertDescription::UnknownCA,
    AlertDescription::DecryptError,
];

/// See the module. Each text says what is wrong and what would be right.
#[derive(Clone, PartialEq, Debug, Error)]
pub enum TlsError {
    /// A request came without TLS.
    #[error("a request without TLS came to a port that speaks only TLS: use https:// or wss://")]
    PlaintextOnTlsPort,
    /// TLS came to a port that speaks none.
    #[error(
        "a client tried TLS on a port that speaks none: use http:// or ws://, or set `client.tls.cert` and `client.tls.key`"
    )]
    TlsOnPlaintextPort,
    /// The client doesn't accept this node's certificate.
    #[error(
        "a client refuses the certificate in `client.tls.cert` ({0:?}): it must be for the host that clients connect to, come from an authority that they trust, and have its intermediate certificates behind it"
    )]
    CertificateRejected(AlertDescription),
    /// Anything else in the handshake.
    #[error("a TLS handshake failed: {0}")]
    Handshake(rustls::Error),
}

/// The place where a stream notes the mistake of its client. Errors don't tell of it: an HTTP library takes one that
/// comes before a request for the end of the stream.
#[derive(Clone, Default, Debug)]
pub struct TlsErrorCell(Arc<OnceLock<TlsError>>);

impl TlsErrorCell {
    /// The mistake, if the client made one.
    pub fn get(&self) -> Option<&TlsError> {
        self.0.get()
    }

    /// Looks whether an error tells of a mistake.
    pub(in super::super) fn record(&self, error: &io::Error) {
        if let Some(tls_error) = error.get_ref().and_then(|error| error.downcast_ref::<TlsError>())
        {
            // The first one counts.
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
