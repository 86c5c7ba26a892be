//! The cluster secret and the keys derived from it, with which a node proves that it belongs to the cluster. Used by
//! `super::tls` and by the configuration loader. Never logs or displays a secret.
use std::fmt;

use orbweb_runtime::secret::Secret;
use ring::hmac;

pub use super::tls::{
    CertError, CertWarning, Date, Keyring, Renewal, Validity, WarningThrottle, expiring_soon,
};
use orbweb_protocol::ids::NodeId;

/// The PEM files of an operator who runs a certificate authority (CA).
#[derive(Clone, PartialEq, Eq)]
pub struct OperatorPem {
    /// `tls.ca`: the certificates of the trusted CAs.
    pub ca: Vec<u8>,
    /// `tls.cert`: this node's certificate, then intermediates. If it has the URI `orbweb:NAME`, only the node
    /// of that name may use it.
    pub cert: Vec<u8>,
    /// `tls.key`: its private key.
    pub key: Vec<u8>,
}

impl fmt::Debug for OperatorPem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OperatorPem(…)")
    }
}

/// Everything that a node authenticates with.
#[derive(Clone, Debug)]
pub struct NodeCredentials {
    /// The cluster's secret.
    pub secret: Secret,
    /// A second secret that is also accepted during a secret rotation.
    pub previous_secret: Option<Secret>,
    /// The operator's certificates, which replace those derived from the secret.
    pub operator: Option<OperatorPem>,
    /// Whether the derived certificates are used in addition to the operator's.
    pub accepts_derived: bool,
    /// The certificates in use. The peer layer fills the keyring when it starts.
    pub keyring: Keyring,
}

impl NodeCredentials {
    /// Creates credentials that consist of one secret.
    pub fn new(secret: Secret) -> Self {
        Self {
            secret,
            previous_secret: None,
            operator: None,
            accepts_derived: false,
            keyring: Keyring::default(),
        }
    }

    /// The secrets that are accepted, the node's own first.
    pub(super) fn secrets(&self) -> impl Iterator<Item = &Secret> {
        std::iter::once(&self.secret).chain(&self.previous_secret)
    }
}

/// A node's role in a connection. A proof made for one role is invalid for the other.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Role {
    Dialler,
    Acceptor,
}

impl Role {
    pub(super) fn opposite(self) -> Self {
        match self {
            Self::Dialler => Self::Acceptor,
            Self::Acceptor => Self::Dialler,
        }
    }

    pub(super) fn label(self) -> &'static [u8] {
        match self {
            Self::Dialler => b"dialler",
            Self::Acceptor => b"acceptor",
        }
    }
}

/// HMAC keys that prove knowledge of the cluster secret for one purpose: one key for each accepted secret.
pub struct ProofKeys(Vec<hmac::Key>);

impl ProofKeys {
    /// Derives one key from each accepted secret. Each purpose and each cluster gets different keys.
    pub fn new(credentials: &NodeCredentials, purpose: &str, cluster: &str) -> Self {
        let key = |secret: &Secret| secret.derive(purpose, &[cluster.as_bytes()]);
        let keys = credentials.secrets().map(key);
        Self(keys.map(|key| hmac::Key::new(hmac::HMAC_SHA256, &key)).collect())
    }

    /// Computes this node's proofs, one for each secret. `session` is data that identifies the connection. It must be
    /// known to both nodes and impossible to replay.
    pub(super) fn prove(&self, session: &[u8], node: &NodeId) -> Vec<bytes::Bytes> {
        let message = Self::message(session, node);
        let tag = |key| bytes::Bytes::copy_from_slice(hmac::sign(key, &message).as_ref());
        self.0.iter().map(tag).collect()
    }

    /// Whether one of the proofs was made with one of the secrets; compares in constant time.
    pub(super) fn verify(&self, session: &[u8], node: &NodeId, proofs: &[bytes::Bytes]) -> bool {
        let message = Self::message(session, node);
        let is_valid = |key, proof: &bytes::Bytes| hmac::verify(key, &message, proof).is_ok();
        self.0.iter().any(|key| proofs.iter().any(|proof| is_valid(key, proof)))
    }

    fn message(session: &[u8], node: &NodeId) -> Vec<u8> {
        let incarnation = node.incarnation.0.to_le_bytes();
        [session, &incarnation, node.name.as_str().as_bytes()].concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_output_hides_the_secret() {
        let secret = Secret::generate();
        let output = format!("{:?}", NodeCredentials::new(secret.clone()));
        assert!(!output.contains(&secret.expose()), "{output}");
    }

    #[test]
    fn keys_differ_by_purpose_and_info() {
        let secret = Secret::parse("AAECAwQFBgcICQoLDA0ODw==").unwrap();
        assert_ne!(secret.derive("a", &[b"bc"]), secret.derive("ab", &[b"c"]));
        assert_eq!(secret.derive("a", &[b"b"]), secret.derive("a", &[b"b"]));
    }
}
