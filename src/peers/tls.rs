//! TLS of the links. The certificates are derived from the secret, or the operator brings them. Rustls does all
//! cryptography; the files below this one say what it shows and whom it trusts.
mod cert_error;
mod cert_identity;
mod derived;
mod files;
mod keyring;
mod renewal;
#[cfg(test)]
mod tests;
mod validity;
mod verifier;

use std::sync::Arc;

use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use thiserror::Error;

use super::identity::NodeCredentials;
use crate::protocol::ids::NodeId;
use crate::protocol::link::ALPN;
pub use cert_error::{CertError, Date};
pub(super) use cert_identity::CertIdentity;
pub use keyring::Keyring;
pub use renewal::Renewal;
pub use validity::{CertWarning, Validity, WarningThrottle, expiring_soon};
use verifier::PeerVerifier;

/// Diallers ask for this name, or for one below it that says from which secret the certificate should come.
/// Nodes of older versions refuse a certificate that isn't valid for it.
pub const SERVER_NAME: &str = "node.orbweb.internal";

/// Why certificates could not be made or read.
#[derive(Debug, Error)]
pub enum TlsError {
    /// A PEM file of the operator's.
    #[error("`{setting}`: {cause}")]
    Pem {
        /// The setting that names the file.
        setting: &'static str,
        /// The error in it.
        cause: String,
    },
    /// The operator's certificate is for another node.
    #[error("`tls.cert` is for node {certificate:?}, this node is named {node:?}")]
    NameMismatch {
        /// The name in the certificate.
        certificate: String,
        /// The node's.
        node: String,
    },
    /// A certificate with a URI of ours that can't be understood.
    #[error("the URI of a certificate is orbweb:{0}, expected orbweb:NAME with the name of a node")]
    InvalidUri(String),
    /// The operator's certificate is well formed, and peers would refuse it.
    #[error("`tls.cert`: the certificate {0}")]
    InvalidCertificate(CertError),
    /// Not a certificate.
    #[error("a certificate can't be read: {0}")]
    Parse(String),
    /// Making a certificate failed.
    #[error("a certificate can't be made: {0}")]
    Generate(#[from] rcgen::Error),
    /// TLS doesn't take what was made.
    #[error("tls: {0}")]
    Rustls(#[from] rustls::Error),
}

/// All that a node needs to speak TLS.
pub(super) struct Tls {
    pub(super) server: rustls::ServerConfig,
    pub(super) client: rustls::ClientConfig,
    /// The server name for which this node asks when it dials.
    pub(super) server_name: String,
}

impl Tls {
    /// Certificates and verification for one node.
    pub(super) fn new(credentials: &NodeCredentials, node: &NodeId) -> Result<Self, TlsError> {
        let (keys, hints) = match &credentials.operator {
            Some(pem) => (files::load(pem, node)?, Vec::new()),
            None => {
                let keys = derived::generate(credentials.secrets(), node)?;
                let hints = keys.roots.subjects();
                (keys, hints)
            }
        };
        let server_name = keys.leaves[0].server_name.clone();
        let keyring = credentials.keyring.clone();
        keyring.set(keys);
        let verifier = Arc::new(PeerVerifier { keyring: keyring.clone(), hints });
        let (keyring, tls13) = (Arc::new(keyring), [&rustls::version::TLS13]);
        let mut server = rustls::ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&tls13)?
            .with_client_cert_verifier(verifier.clone())
            .with_cert_resolver(keyring.clone());
        server.alpn_protocols = vec![ALPN.to_vec()];
        server.send_tls13_tickets = 0;
        let mut client = rustls::ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&tls13)?
            .dangerous() // nothing is left out but the name: see `verifier`
            .with_custom_certificate_verifier(verifier)
            .with_client_cert_resolver(keyring);
        client.alpn_protocols = vec![ALPN.to_vec()];
        client.resumption = Resumption::disabled();
        Ok(Self { server, client, server_name })
    }
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

fn certified_key(
    chain: Vec<CertificateDer<'static>>,
    private_key: PrivateKeyDer<'static>,
) -> Result<Arc<CertifiedKey>, rustls::Error> {
    Ok(Arc::new(CertifiedKey::from_der(chain, private_key, &provider())?))
}

pub(super) fn first_eight_bytes(key: &[u8; 32]) -> [u8; 8] {
    std::array::from_fn(|i| key[i])
}
