//! The certificates that a node shows, and the authorities whose nodes it lets in. TLS looks here at each
//! handshake, so they can be exchanged while the node runs. Links that stand notice nothing.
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
use crate::protocol::time::{WallClock, wall_time};

/// The complaint about an authority's certificate in the place of a node's.
const CA_AS_LEAF: &str =
    "the certificate is that of an authority (CA:TRUE): let the authority sign one for the node";

/// See the module. Clones are one keyring, and it belongs to one node.
#[derive(Clone)]
pub struct Keyring {
    keys: Arc<ArcSwap<KeyringKeys>>,
    clock: WallClock,
}

/// The content of a keyring at one time.
pub(super) struct KeyringKeys {
    /// The preferred first. While secrets are rotated there are two, and each peer gets the one that it
    /// trusts, so that one round of restarts suffices.
    pub(super) leaves: Vec<Leaf>,
    pub(super) roots: Arc<RootCertStore>,
    /// The files that all this comes from, unless it is derived from the secret.
    pub(super) files: Option<OperatorPem>,
    /// The times between which the certificates in the files are valid.
    pub(super) validity: Vec<Validity>,
}

/// A certificate of this node's, and the names by which peers ask for it.
pub(super) struct Leaf {
    pub(super) key: Arc<CertifiedKey>,
    /// The server name by which a dialler asks for it.
    pub(super) server_name: String,
    /// The authority's name, by which an acceptor asks for it.
    pub(super) issuer: Vec<u8>,
}

impl Keyring {
    /// An empty one. The clock says which certificates are valid.
    pub fn new(clock: WallClock) -> Self {
        let keys = KeyringKeys {
            leaves: Vec::new(),
            roots: Arc::new(RootCertStore::empty()),
            files: None,
            validity: Vec::new(),
        };
        Self { keys: Arc::new(ArcSwap::from_pointee(keys)), clock }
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

    /// Takes new keys instead of the present ones, unless they fail the check that the present ones pass. Files
    /// that fail may be half written, or be for a later time.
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
    /// With the clock of the machine.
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
    fn select(&self, is_requested: impl Fn(&Leaf) -> bool) -> Option<Arc<CertifiedKey>> {
        let leaf = self.leaves.iter().find(|leaf| is_requested(leaf)).or(self.leaves.first());
        leaf.map(|leaf| leaf.key.clone())
    }

    /// Checks that an authority vouches for a certificate, that it is valid now, and that TLS servers may use
    /// it.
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

    /// Checks this node's own certificates as a peer with the same authorities would.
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

/// Whether a certificate is one for signing others. `openssl req -x509` makes such ones.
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
