//! Loads the certificate files of an operator who runs a CA.
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use rustls::RootCertStore;
use rustls::pki_types::pem::{Error as PemError, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::prelude::{FromDer, X509Certificate, X509Version};

use super::keyring::{KeyringKeys, Leaf};
use super::validity::Validity;
use super::{CertIdentity, SERVER_NAME, TlsError, certified_key};
use crate::identity::OperatorPem;
use orbweb_protocol::ids::{Incarnation, NodeId, NodeName};

/// The error message for a certificate that can't be parsed.
const MALFORMED_CERTIFICATE: &str = "a certificate in the file is malformed";

impl OperatorPem {
    /// Loads the files as the transport does at start-up, and fails where it would. Returns the error, if any, with
    /// which peers that trust the same CAs would reject the certificate. `now` is the time since the Unix epoch.
    pub fn check(&self, name: &NodeName, now: Duration) -> Result<Option<TlsError>, TlsError> {
        let node = NodeId { name: name.clone(), incarnation: Incarnation(0) };
        Ok(load(self, &node)?.check(now).err())
    }
}

/// Loads this node's certificate and its trusted CAs. Doesn't check whether peers would accept the certificate now: see
/// [`KeyringKeys::check`].
pub(super) fn load(pem: &OperatorPem, node: &NodeId) -> Result<KeyringKeys, TlsError> {
    let mut roots = RootCertStore::empty();
    for ca in parse_certificates("tls.ca", &pem.ca)? {
        roots.add(ca).map_err(|_| pem_error("tls.ca", &MALFORMED_CERTIFICATE))?;
    }
    let chain = parse_certificates("tls.cert", &pem.cert)?;
    check_x509_version(&chain[0])?;
    let identity = CertIdentity::from_certificate(&chain[0])?;
    if !identity.matches(node) {
        let certificate = identity.to_string();
        return Err(TlsError::NameMismatch { certificate, node: node.name.to_string() });
    }
    let validity = Validity::from_chain(&chain);
    let key = certified_key(chain, parse_key(&pem.key)?).map_err(|error| match error {
        rustls::Error::InconsistentKeys(_) => {
            pem_error("tls.key", &"this is not the key of the certificate in `tls.cert`")
        }
        rustls::Error::InvalidCertificate(_) => pem_error("tls.cert", &error),
        error => pem_error("tls.key", &error),
    })?;
    let leaf = Leaf { key, server_name: SERVER_NAME.to_owned(), issuer: Vec::new() };
    Ok(KeyringKeys {
        leaves: vec![leaf],
        roots: Arc::new(roots),
        files: Some(pem.clone()),
        validity,
        derived: None,
    })
}

fn pem_error(setting: &'static str, cause: &dyn fmt::Display) -> TlsError {
    TlsError::Pem { setting, cause: cause.to_string() }
}

fn parse_certificates(
    setting: &'static str,
    pem: &[u8],
) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let list = CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>();
    match list.map_err(|error| pem_error(setting, &describe_pem_error(&error)))? {
        list if list.is_empty() => Err(pem_error(setting, &"no certificate in the file")),
        list => Ok(list),
    }
}

/// TLS accepts only X.509 version 3. A certificate that OpenSSL signs without any extension has version 1.
fn check_x509_version(leaf: &CertificateDer<'_>) -> Result<(), TlsError> {
    match X509Certificate::from_der(leaf) {
        Ok((_, parsed)) if parsed.version() == X509Version::V3 => Ok(()),
        Ok(_) => Err(pem_error(
            "tls.cert",
            &"the certificate has version 1, and TLS needs version 3: sign it with an extension such as subjectAltName, by `openssl x509 -req -extfile FILE`",
        )),
        Err(_) => Err(pem_error("tls.cert", &MALFORMED_CERTIFICATE)),
    }
}

fn parse_key(pem: &[u8]) -> Result<PrivateKeyDer<'static>, TlsError> {
    PrivateKeyDer::from_pem_slice(pem).map_err(|error| match error {
        _ if pem.windows(9).any(|text| text == b"ENCRYPTED") => pem_error(
            "tls.key",
            &"the key has a password: write one without it, by `openssl pkey -in OLD -out NEW`",
        ),
        PemError::NoItemsFound => pem_error("tls.key", &"no key in the file"),
        error => pem_error("tls.key", &describe_pem_error(&error)),
    })
}

/// The error message for malformed PEM, such as a file that is still being written.
fn describe_pem_error(error: &PemError) -> String {
    match error {
        PemError::MissingSectionEnd { .. } => {
            "the file is truncated: the -----END … line is missing"
        }
        PemError::IllegalSectionStart { .. } => "a -----BEGIN … line is malformed",
        PemError::Base64Decode(_) => {
            "the text between -----BEGIN … and -----END … is not valid base64"
        }
        error => return error.to_string(),
    }
    .to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweb_protocol::ids::Incarnation;

    #[test]
    fn the_error_names_the_file_without_a_certificate() {
        let pem = OperatorPem { ca: b"nothing".to_vec(), cert: vec![], key: vec![] };
        let node = NodeId { name: "a".parse().unwrap(), incarnation: Incarnation(1) };
        let Err(error) = load(&pem, &node) else { panic!("accepted") };
        assert_eq!(error.to_string(), "`tls.ca`: no certificate in the file");
    }

    #[test]
    fn malformed_and_encrypted_keys_have_clear_errors() {
        let valid = "-----BEGIN PRIVATE KEY-----\nMC4CAQ==\n-----END PRIVATE KEY-----\n";
        for (key, expected) in [
            (valid.replace("PRIVATE", "ENCRYPTED PRIVATE"), "the key has a password: "),
            (valid.replace("MC4C", "Proc-Type: 4,ENCRYPTED\n\nMC4C"), "the key has a password: "),
            (valid[..40].to_owned(), "the file is truncated"),
            (valid[..20].to_owned(), "a -----BEGIN … line is malformed"),
            (valid.replace("MC4C", "M"), "the text between -----BEGIN …"),
            (String::new(), "no key in the file"),
        ] {
            let error = parse_key(key.as_bytes()).expect_err("no key").to_string();
            assert!(error.starts_with(&format!("`tls.key`: {expected}")), "{error}");
        }
    }
}
