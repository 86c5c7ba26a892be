//! The root CAs for HTTPS requests: those that the system trusts, or those in the file that `SSL_CERT_FILE` names.
use std::sync::Arc;
use std::time::Duration;

use anyhow::{anyhow, ensure};
use rustls::crypto::ring;
use rustls::pki_types::CertificateDer;
use rustls::{ClientConfig, RootCertStore};
use rustls_native_certs::load_native_certs;
use ureq::Agent;
use ureq::tls::{Certificate, RootCerts, TlsConfig, TlsConfigBuilder};

/// Returns a TLS configuration that verifies the host in the URL against the system's root CAs. They are loaded on each
/// call, so new CAs apply without a restart.
pub fn system_tls_config() -> anyhow::Result<TlsConfig> {
    let certs = load_system_roots()?;
    let roots: Vec<_> = certs.iter().map(|cert| Certificate::from_der(cert).to_owned()).collect();
    Ok(tls_builder().root_certs(RootCerts::new_with_certs(&roots)).build())
}

/// Returns an HTTP client for a URL that the operator has configured. It uses no proxy and follows no redirects.
pub fn http_agent(url: &str, timeout: Duration) -> anyhow::Result<Agent> {
    let config = Agent::config_builder()
        .timeout_global(Some(timeout))
        .max_redirects(0)
        .max_redirects_will_error(false)
        .http_status_as_error(false)
        .proxy(None);
    let config = match url.starts_with("https:") {
        true => config.tls_config(system_tls_config()?),
        false => config,
    };
    Ok(config.build().into())
}

/// Returns a rustls configuration with the same root CAs, for a client with persistent connections.
pub fn client_config() -> anyhow::Result<ClientConfig> {
    let mut roots = RootCertStore::empty();
    // Some of the system's CAs may have a format that rustls doesn't support.
    let (_usable, _ignored) = roots.add_parsable_certificates(load_system_roots()?);
    Ok(client_config_with_roots(roots))
}

/// Returns a rustls client configuration that trusts these root CAs.
pub fn client_config_with_roots(roots: RootCertStore) -> ClientConfig {
    let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()));
    let config =
        config.with_safe_default_protocol_versions().expect("the provider has TLS 1.2 and 1.3");
    config.with_root_certificates(roots).with_no_client_auth()
}

fn load_system_roots() -> anyhow::Result<Vec<CertificateDer<'static>>> {
    let loaded = load_native_certs();
    let errors = loaded.errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ");
    ensure!(
        !loaded.certs.is_empty(),
        "the system has no root CAs: install its CA certificates (on Debian `ca-certificates`) {errors}"
    );
    Ok(loaded.certs)
}

/// Returns a TLS configuration builder with the crypto provider set, and no root CAs chosen yet.
pub fn tls_builder() -> TlsConfigBuilder {
    let provider = Arc::new(ring::default_provider());
    TlsConfig::builder().unversioned_rustls_crypto_provider(provider)
}

/// The errors for a certificate whose issuer is untrusted, or only has the same name as a trusted CA.
const ISSUER_ERRORS: [&str; 3] = ["UnknownIssuer", "BadSignature", "UnsupportedSignatureAlgorithm"];

/// Converts a request error, and replaces certificate errors with an explanation.
pub fn explain_error(error: ureq::Error) -> anyhow::Error {
    let text = error.to_string();
    if text.contains("CaUsedAsEndEntity") {
        anyhow!(
            "its certificate is a CA certificate, which `openssl req -x509` creates by default: create one with `-addext basicConstraints=critical,CA:FALSE`, and set SSL_CERT_FILE to its path"
        )
    } else if ISSUER_ERRORS.iter().any(|name| text.contains(name)) {
        anyhow!(
            "its certificate isn't signed by a CA that this system trusts: set SSL_CERT_FILE to the file of its CA"
        )
    } else {
        error.into()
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
            let message = explain_error(error.into()).to_string();
            assert!(message.contains(expected), "{message}");
        }
    }
}
