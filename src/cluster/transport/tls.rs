//! TLS for links. The certificates are derived from the cluster secret, or supplied by the operator. Rustls does all
//! cryptography; the submodules decide which certificate a node presents and which CAs it trusts.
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
pub use cert_error::{CertError, Date};
pub(super) use cert_identity::CertIdentity;
pub use keyring::Keyring;
use keyring::KeyringKeys;
use orbweb_protocol::ids::NodeId;
use orbweb_protocol::link::ALPN;
pub use renewal::Renewal;
pub use validity::{CertWarning, Validity, WarningThrottle, expiring_soon};
use verifier::PeerVerifier;

/// The server name (SNI) that diallers request. A subdomain of it identifies the secret from which the certificate
/// should be derived.
pub const SERVER_NAME: &str = "node.orbweb.internal";

/// Why certificates could not be generated or loaded.
#[derive(Debug, Error)]
pub enum TlsError {
    /// One of the operator's PEM files is invalid.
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
        /// The name of this node.
        node: String,
    },
    /// A certificate has a malformed `orbweb:` URI.
    #[error("the URI of a certificate is orbweb:{0}, expected orbweb:NAME with the name of a node")]
    InvalidUri(String),
    /// The operator's certificate is well formed, but peers would reject it.
    #[error("`tls.cert`: the certificate {0}")]
    InvalidCertificate(CertError),
    /// A certificate can't be parsed.
    #[error("can't parse a certificate: {0}")]
    Parse(String),
    /// Generating a certificate failed.
    #[error("can't generate a certificate: {0}")]
    Generate(#[from] rcgen::Error),
    /// Rustls rejected the certificate or the configuration.
    #[error("tls: {0}")]
    Rustls(#[from] rustls::Error),
}

/// A node's TLS configuration.
pub(super) struct Tls {
    pub(super) server: rustls::ServerConfig,
    pub(super) client: rustls::ClientConfig,
    /// The server name that this node requests when it dials.
    pub(super) server_name: String,
}

impl Tls {
    /// Sets up certificates and verification for one node.
    pub(super) fn new(credentials: &NodeCredentials, node: &NodeId) -> Result<Self, TlsError> {
        let derived = match credentials.operator.is_none() || credentials.accepts_derived {
            true => Some(derived::generate(credentials.secrets(), node)?),
            false => None,
        };
        // A peer without `tls.ca` has only derived certificates, so a node that accepts these asks for them.
        let hints = derived.as_ref().map(|keys| keys.roots.subjects()).unwrap_or_default();
        let server_name =
            derived.as_ref().map_or(SERVER_NAME, |keys| &keys.leaves[0].server_name).to_owned();
        let keys = match &credentials.operator {
            Some(pem) => files::load(pem, node)?,
            None => KeyringKeys::empty(),
        };
        let keys = keys.with_derived(derived.map(Arc::new));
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
            .dangerous() // only the name check is skipped: see `verifier`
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

/// Truncates a derived key, for use as a 64-bit id or hash key.
pub(super) fn first_eight_bytes(key: &[u8; 32]) -> [u8; 8] {
    std::array::from_fn(|i| key[i])
}
