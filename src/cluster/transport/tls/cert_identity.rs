//! Extracts the node identity from a certificate.
use std::fmt;

use rustls::pki_types::CertificateDer;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::TlsError;
use orbweb_protocol::ids::{Incarnation, NodeId, NodeName};

/// The node that a certificate was issued for. A certificate needn't name one: then any node that has it and knows the
/// secret may use it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct CertIdentity {
    pub(crate) name: Option<NodeName>,
    /// Only set in certificates that a process generates for itself.
    pub(crate) incarnation: Option<Incarnation>,
}

impl CertIdentity {
    /// Parses the identity from the URI `orbweb:NAME/INCARNATION` or `orbweb:NAME`. Other subject alternative names are
    /// ignored, because CAs put host names and much else there.
    pub(crate) fn from_certificate(certificate: &CertificateDer<'_>) -> Result<Self, TlsError> {
        let (_, parsed) =
            X509Certificate::from_der(certificate).map_err(|e| TlsError::Parse(e.to_string()))?;
        let names = parsed
            .subject_alternative_name()
            .map_err(|e| TlsError::Parse(e.to_string()))?
            .map(|extension| extension.value.general_names.clone())
            .unwrap_or_default();
        let uri = names.iter().find_map(|name| match name {
            GeneralName::URI(uri) => uri.strip_prefix("orbweb:"),
            _ => None,
        });
        match uri {
            Some(uri) => Self::parse(uri).ok_or_else(|| TlsError::InvalidUri(uri.to_owned())),
            None => Ok(Self { name: None, incarnation: None }),
        }
    }

    fn parse(uri: &str) -> Option<Self> {
        let (name, incarnation) = match uri.split_once('/') {
            Some((name, incarnation)) => (name, Some(incarnation.parse().ok()?)),
            None => (uri, None),
        };
        Some(Self { name: Some(name.parse().ok()?), incarnation })
    }

    /// Whether the certificate is for this node.
    pub(crate) fn matches(&self, node: &NodeId) -> bool {
        let incarnation = self.incarnation.is_none_or(|inc| inc == node.incarnation);
        self.name.as_ref().is_none_or(|name| *name == node.name) && incarnation
    }
}

impl fmt::Display for CertIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.name, self.incarnation) {
            (None, _) => f.write_str("any node"),
            (Some(name), Some(incarnation)) => write!(f, "{name}@{incarnation:?}"),
            (Some(name), None) => name.fmt(f),
        }
    }
}
