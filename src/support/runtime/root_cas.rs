//! The root CAs for HTTPS requests: those that the system trusts, or those in the file that `SSL_CERT_FILE` names.
use std::sync::Arc;

use anyhow::{anyhow, ensure};
use rustls::crypto::ring;
use rustls::{ClientConfig, RootCertStore};
use rustls_native_certs::load_native_certs;

/// Returns the TLS configuration for a URL. A plain HTTP URL needs no root CAs, so the system may have none.
pub fn client_config_for(url: &str) -> anyhow::Result<ClientConfig> {
    match url.starts_with("https:") {
        true => client_config(),
        false => Ok(client_config_with_roots(RootCertStore::empty())),
    }
}

/// Returns a TLS configuration that trusts the system's root CAs. They are loaded on each call, so new CAs apply
/// without a restart.
pub fn client_config() -> anyhow::Result<ClientConfig> {
    let loaded = load_native_certs();
    let errors = loaded.errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ");
    ensure!(
        !loaded.certs.is_empty(),
        "the system has no root CAs: install its CA certificates (on Debian `ca-certificates`) {errors}"
    );
    let mut roots = RootCertStore::empty();
    // Some of the system's CAs may have a format that rustls doesn't support.
    let (_usable, _ignored) = roots.add_parsable_certificates(loaded.certs);
    Ok(client_config_with_roots(roots))
}

/// Returns a rustls client configuration that trusts these root CAs.
pub fn client_config_with_roots(roots: RootCertStore) -> ClientConfig {
    let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()));
    let config =
        config.with_safe_default_protocol_versions().expect("the provider has TLS 1.2 and 1.3");
    config.with_root_certificates(roots).with_no_client_auth()
}

/// The errors for a certificate whose issuer is untrusted, or only has the same name as a trusted CA.
const ISSUER_ERRORS: [&str; 3] = ["UnknownIssuer", "BadSignature", "UnsupportedSignatureAlgorithm"];

/// Reduces a request error to its root cause, and replaces certificate errors with an explanation.
pub(crate) fn explain_error(error: impl Into<anyhow::Error>) -> anyhow::Error {
    let error: anyhow::Error = error.into();
    let text = error.root_cause().to_string();
    if text.contains("CaUsedAsEndEntity") {
        anyhow!(
            "its certificate is a CA certificate, which `openssl req -x509` creates by default: create one with `-addext basicConstraints=critical,CA:FALSE`, and set SSL_CERT_FILE to its path"
        )
    } else if ISSUER_ERRORS.iter().any(|name| text.contains(name)) {
        anyhow!(
            "its certificate isn't signed by a CA that this system trusts: set SSL_CERT_FILE to the file of its CA"
        )
    } else {
        anyhow!(text)
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[test]
    fn certificate_errors_say_what_to_do() {
        for (name, expected) in [
            ("Other(OtherError(CaUsedAsEndEntity))", "CA:FALSE"),
            ("UnknownIssuer", "SSL_CERT_FILE"),
            ("Expired", "Expired"),
        ] {
            let error = io::Error::other(format!("invalid peer certificate: {name}"));
            let message = explain_error(error).to_string();
            assert!(message.contains(expected), "{message}");
        }
    }
}
