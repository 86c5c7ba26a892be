//! The authorities that the system trusts, or those in the file that `SSL_CERT_FILE` names, for requests by
//! HTTPS.
use std::sync::Arc;
use std::time::Duration;

use anyhow::{anyhow, ensure};
use rustls::crypto::ring;
use rustls::pki_types::CertificateDer;
use rustls::{ClientConfig, RootCertStore};
use rustls_native_certs::load_native_certs;
use ureq::Agent;
use ureq::tls::{Certificate, RootCerts, TlsConfig, TlsConfigBuilder};

/// Certificates for the host in the URL, from an authority that the system trusts now. So new ones count without
/// a restart.
pub fn system_tls_config() -> anyhow::Result<TlsConfig> {
    let certs = load_system_roots()?;
    let roots: Vec<_> = certs.iter().map(|cert| Certificate::from_der(cert).to_owned()).collect();
    Ok(tls_builder().root_certs(RootCerts::new_with_certs(&roots)).build())
}

/// A client for an address that the operator has configured. It goes there itself, and not where a proxy or an answer
/// sends it.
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

/// The same authorities for a client that keeps its connections.
pub fn client_config() -> anyhow::Result<ClientConfig> {
    let mut roots = RootCertStore::empty();
    // Some authorities of a system may be of a kind that isn't known here.
    let (_usable, _ignored) = roots.add_parsable_certificates(load_system_roots()?);
    Ok(client_config_with_roots(roots))
}

/// A client that trusts these authorities.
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
        "the system trusts no authority: install its certificates (on Debian `ca-certificates`) {errors}"
    );
    Ok(loaded.certs)
}

/// TLS that trusts nobody yet.
pub fn tls_builder() -> TlsConfigBuilder {
    let provider = Arc::new(ring::default_provider());
    TlsConfig::builder().unversioned_rustls_crypto_provider(provider)
}

/// Faults that a certificate has if its issuer isn't trusted, or has the name of another one that is.
const ISSUER_ERRORS: [&str; 3] = ["UnknownIssuer", "BadSignature", "UnsupportedSignatureAlgorithm"];

/// The error of a request, with the faults of certificates in words.
pub fn explain_error(error: ureq::Error) -> anyhow::Error {
    let text = error.to_string();
    if text.contains("CaUsedAsEndEntity") {
        anyhow!(
            "its certificate is one for authorities, which `openssl req -x509` makes unless told otherwise: make one with `-addext basicConstraints=critical,CA:FALSE`, and name it in SSL_CERT_FILE"
        )
    } else if ISSUER_ERRORS.iter().any(|name| text.contains(name)) {
        anyhow!(
            "its certificate comes from nobody whom this system trusts: name the file of its authority in SSL_CERT_FILE"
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
