//! The certificates that a node presents, and the CAs that it trusts. Rustls consults the keyring at each handshake, so
//! they can be replaced at run time. Established links are not affected.
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use rustls::client::{ResolvesClientCert, verify_server_cert_signed_by_trust_anchor};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::{ClientHello, ParsedCertificate, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{RootCertStore, SignatureScheme};
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::cert_error::CertError;
use super::validity::Validity;
use super::{TlsError, provider};
use crate::identity::OperatorPem;
use orbweb_protocol::time::{WallClock, wall_time};

/// The error message for a CA certificate that is used as a node certificate.
const CA_AS_LEAF: &str =
    "the certificate is a CA certificate (CA:TRUE): use the CA to issue one for the node";

/// One node's certificates and trusted CAs. Clones share the same state.
#[derive(Clone)]
pub struct Keyring {
    keys: Arc<ArcSwap<KeyringKeys>>,
    clock: WallClock,
}

/// An immutable snapshot of a keyring.
pub(super) struct KeyringKeys {
    /// In order of preference. During a secret rotation there are two, and each peer gets the one that it trusts, so
    /// that one rolling restart is enough.
    pub(super) leaves: Vec<Leaf>,
    pub(super) roots: Arc<RootCertStore>,
    /// The source files; `None` if the keys are derived from the secret.
    pub(super) files: Option<OperatorPem>,
    /// The validity periods of the certificates in the files.
    pub(super) validity: Vec<Validity>,
    /// The part of the keys that is derived from the secret. A renewal of the files keeps it.
    pub(super) derived: Option<Arc<Self>>,
}

/// One of this node's leaf certificates, and the names by which peers request it.
#[derive(Clone)]
pub(super) struct Leaf {
    pub(super) key: Arc<CertifiedKey>,
    /// The server name by which a dialler requests it.
    pub(super) server_name: String,
    /// The CA name by which an acceptor requests it.
    pub(super) issuer: Vec<u8>,
}

impl Keyring {
    /// Creates an empty keyring. `clock` supplies the time for validity checks.
    pub fn new(clock: WallClock) -> Self {
        Self { keys: Arc::new(ArcSwap::from_pointee(KeyringKeys::empty())), clock }
    }

    pub(super) fn now(&self) -> Duration {
        (self.clock)()
    }

    pub(super) fn keys(&self) -> Arc<KeyringKeys> {
        self.keys.load_full()
    }

    pub(super) fn set(&self, keys: KeyringKeys) {
        self.keys.store(Arc::new(keys));
    }

    /// Replaces the keys, unless the new ones fail a check that the current ones pass. Files that fail may be partly
    /// written, or not valid yet.
    pub(super) fn try_replace(&self, keys: KeyringKeys) -> Result<(), TlsError> {
        let now = self.now();
        match keys.check(now) {
            Err(error) if self.keys().check(now).is_ok() => Err(error),
            _ => {
                self.set(keys);
                Ok(())
            }
        }
    }
}

impl Default for Keyring {
    /// Uses the system clock.
    fn default() -> Self {
        Self::new(wall_time)
    }
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Keyring({})", self.keys.load().leaves.len())
    }
}

impl KeyringKeys {
    pub(super) fn empty() -> Self {
        let roots = Arc::new(RootCertStore::empty());
        Self { leaves: Vec::new(), roots, files: None, validity: Vec::new(), derived: None }
    }

    /// Adds the derived certificates, as the last choice, and their CAs.
    pub(super) fn with_derived(mut self, derived: Option<Arc<Self>>) -> Self {
        if let Some(derived) = &derived {
            self.leaves.extend_from_slice(&derived.leaves);
            Arc::make_mut(&mut self.roots).extend(derived.roots.roots.iter().cloned());
        }
        Self { derived, ..self }
    }

    fn select(&self, is_requested: impl Fn(&Leaf) -> bool) -> Option<Arc<CertifiedKey>> {
        let leaf = self.leaves.iter().find(|leaf| is_requested(leaf)).or(self.leaves.first());
        leaf.map(|leaf| leaf.key.clone())
    }

    /// Verifies that a certificate chains to a trusted CA, is valid now, and may be used by TLS servers.
    pub(super) fn verify(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: Duration,
    ) -> Result<(), rustls::Error> {
        verify_server_cert_signed_by_trust_anchor(
            &ParsedCertificate::try_from(certificate)?,
            &self.roots,
            intermediates,
            UnixTime::since_unix_epoch(now),
            provider().signature_verification_algorithms.all,
        )
    }

    /// Verifies this node's own certificates as a peer with the same CAs would.
    pub(super) fn check(&self, now: Duration) -> Result<(), TlsError> {
        for leaf in &self.leaves {
            let Some((leaf_cert, intermediates)) = leaf.key.cert.split_first() else { continue };
            self.verify(leaf_cert, intermediates, now).map_err(
                |error| match CertError::from_rustls(&error) {
                    Some(cert_error) => TlsError::InvalidCertificate(cert_error),
                    None if is_ca(leaf_cert) => {
                        TlsError::Pem { setting: "tls.cert", cause: CA_AS_LEAF.to_owned() }
                    }
                    None => error.into(),
                },
            )?;
        }
        Ok(())
    }
}

/// Whether this is a CA certificate, which `openssl req -x509` generates by default.
fn is_ca(certificate: &CertificateDer<'_>) -> bool {
    let Ok((_, parsed)) = X509Certificate::from_der(certificate) else { return false };
    parsed.is_ca()
}

impl ResolvesServerCert for Keyring {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let name = hello.server_name()?;
        self.keys.load().select(|leaf| leaf.server_name == name)
    }
}

impl ResolvesClientCert for Keyring {
    fn resolve(&self, hints: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.keys.load().select(|leaf| hints.iter().any(|hint| *hint == leaf.issuer))
    }

    fn has_certs(&self) -> bool {
        !self.keys.load().leaves.is_empty()
    }
}
