//! A test CA that issues certificates as ordinary CAs do: with host names, and without any Orbweb-specific name.
use std::ops::Range;
use std::time::Duration;

use base64::Engine as _;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, PKCS_ECDSA_P256_SHA256, date_time_ymd,
};

use super::DAY;
use crate::identity::OperatorPem;

/// A root or intermediate certificate authority (CA).
pub(super) struct TestCa {
    issuer: Issuer<'static, KeyPair>,
    /// The certificate that nodes must trust.
    pub(super) pem: Vec<u8>,
    /// The intermediate certificates up to the root; empty if this CA is a root.
    intermediates: Vec<u8>,
}

impl TestCa {
    /// Creates a root CA.
    pub(super) fn new(name: &str) -> Self {
        let (params, key) = ca_params(name);
        let pem = pem("CERTIFICATE", params.self_signed(&key).unwrap().der());
        Self { issuer: Issuer::new(params, key), pem, intermediates: Vec::new() }
    }

    /// Creates an intermediate CA that this one signs. Nodes still trust only the root.
    pub(super) fn intermediate(&self, name: &str) -> Self {
        let (params, key) = ca_params(name);
        let cert = pem("CERTIFICATE", params.signed_by(&key, &self.issuer).unwrap().der());
        Self { issuer: Issuer::new(params, key), pem: self.pem.clone(), intermediates: cert }
    }

    /// Issues a node's files, valid for this range of days since the Unix epoch.
    pub(super) fn files(&self, days: Range<u64>) -> OperatorPem {
        self.files_with(days, |_| ())
    }

    /// Like [`Self::files`], with a change to the certificate's parameters.
    pub(super) fn files_with(
        &self,
        days: Range<u64>,
        change: impl FnOnce(&mut CertificateParams),
    ) -> OperatorPem {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
        let mut params = CertificateParams::new(vec!["node.example.org".to_owned()]).unwrap();
        let day = |day| date_time_ymd(1970, 1, 1) + Duration::from_secs(day * DAY);
        (params.not_before, params.not_after) = (day(days.start), day(days.end));
        params.distinguished_name = DistinguishedName::new();
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        change(&mut params);
        let cert = pem("CERTIFICATE", params.signed_by(&key, &self.issuer).unwrap().der());
        OperatorPem {
            ca: self.pem.clone(),
            cert: [cert, self.intermediates.clone()].concat(),
            key: pem("PRIVATE KEY", key.serialized_der()),
        }
    }
}

fn ca_params(name: &str) -> (CertificateParams, KeyPair) {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, name);
    (params, KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap())
}

fn pem(kind: &str, der: &[u8]) -> Vec<u8> {
    let body = base64::engine::general_purpose::STANDARD.encode(der);
    format!("-----BEGIN {kind}-----\n{body}\n-----END {kind}-----\n").into_bytes()
}
