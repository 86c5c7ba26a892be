//! Verifies the database's TLS certificate. The recipes in PostgreSQL's manual produce certificates that are X.509 v1,
//! have no subject alternative names, or are self-signed. Current TLS libraries refuse those, so they are verified here
//! if the operator has configured a CA file.
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, ring, verify_tls12_signature,
    verify_tls13_signature, verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};
use x509_parser::prelude::{FromDer as _, X509Certificate};

/// A certificate verifier that also accepts the certificates that PostgreSQL's manual produces.
#[derive(Debug)]
pub struct DatabaseVerifier {
    roots: RootCertStore,
    /// The certificates in the operator's CA file: CAs, or the database's own certificate.
    pinned: Vec<CertificateDer<'static>>,
    /// Whether the certificate must match the host in the URL.
    verify_host: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl DatabaseVerifier {
    /// Builds a TLS configuration that trusts `roots` and the `pinned` certificates.
    pub fn config(
        roots: RootCertStore,
        pinned: Vec<CertificateDer<'static>>,
        verify_host: bool,
    ) -> ClientConfig {
        let provider: Arc<CryptoProvider> = Arc::new(ring::default_provider());
        let algorithms = provider.signature_verification_algorithms;
        let verifier = Arc::new(Self { roots, pinned, verify_host, algorithms });
        ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("the provider has TLS 1.2 and 1.3")
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_no_client_auth()
    }

    /// Whether a certificate is in the operator's CA file, or is signed by a certificate in it.
    fn is_trusted_by_pinned(&self, end_entity: &CertificateDer<'_>, now: UnixTime) -> bool {
        let Ok((_, parsed)) = X509Certificate::from_der(end_entity) else { return false };
        let is_signed_by = |trusted: &CertificateDer<'_>| {
            X509Certificate::from_der(trusted).is_ok_and(|(_, trusted)| {
                is_valid_at(&trusted, now)
                    && trusted.subject().as_raw() == parsed.issuer().as_raw()
                    && self.has_signed(&trusted, &parsed)
            })
        };
        // A certificate with extensions has a key usage, so rustls was right to refuse it.
        let has_no_extensions = parsed.extensions().is_empty();
        is_valid_at(&parsed, now)
            && self
                .pinned
                .iter()
                .any(|trusted| trusted == end_entity || has_no_extensions && is_signed_by(trusted))
    }

    /// Whether the key of `issuer` has signed `certificate`.
    fn has_signed(&self, issuer: &X509Certificate<'_>, certificate: &X509Certificate<'_>) -> bool {
        let (key, tbs) =
            (&issuer.public_key().subject_public_key.data, certificate.tbs_certificate.as_ref());
        let algorithm_oid = certificate.signature_algorithm.algorithm.as_bytes();
        // In DER, a signature algorithm identifier starts with its OID.
        let matches_algorithm =
            |id: &[u8]| id.strip_prefix(&[6]).is_some_and(|id| id[1..].starts_with(algorithm_oid));
        let mut candidates = self
            .algorithms
            .all
            .iter()
            .filter(|algorithm| matches_algorithm(&algorithm.signature_alg_id()));
        candidates.any(|algorithm| {
            algorithm.verify_signature(key, tbs, &certificate.signature_value.data).is_ok()
        })
    }

    /// Whether a certificate without subject alternative names has the host as its common name.
    fn common_name_matches(&self, end_entity: &CertificateDer<'_>, host: &ServerName<'_>) -> bool {
        let Ok((_, parsed)) = X509Certificate::from_der(end_entity) else { return false };
        let host = host.to_str();
        let matches_host = |name: &str| match name.strip_prefix("*.") {
            Some(domain) => {
                host.split_once('.').is_some_and(|(_, parent)| parent.eq_ignore_ascii_case(domain))
            }
            None => name.eq_ignore_ascii_case(&host),
        };
        let has_no_san = parsed.subject_alternative_name().is_ok_and(|san| san.is_none());
        let mut names = parsed.subject().iter_common_name().filter_map(|name| name.as_str().ok());
        !self.pinned.is_empty() && has_no_san && names.any(matches_host)
    }

    /// Verifies a handshake signature with the raw public key of a certificate that rustls can't parse.
    fn verify_with_raw_key(
        &self,
        message: &[u8],
        end_entity: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let (_, parsed) =
            X509Certificate::from_der(end_entity).map_err(|_| CertificateError::BadEncoding)?;
        let key = SubjectPublicKeyInfoDer::from(parsed.public_key().raw);
        verify_tls13_signature_with_raw_key(message, &key, signature, &self.algorithms)
    }
}

fn is_valid_at(certificate: &X509Certificate<'_>, now: UnixTime) -> bool {
    let (now, validity) = (now.as_secs().cast_signed(), certificate.validity());
    (validity.not_before.timestamp()..=validity.not_after.timestamp()).contains(&now)
}

impl ServerCertVerifier for DatabaseVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = ParsedCertificate::try_from(end_entity);
        let chain_result = parsed.as_ref().map_err(Clone::clone).and_then(|end_entity| {
            let algorithms = self.algorithms.all;
            verify_server_cert_signed_by_trust_anchor(
                end_entity,
                &self.roots,
                intermediates,
                now,
                algorithms,
            )
        });
        if !self.is_trusted_by_pinned(end_entity, now) {
            chain_result?;
        }
        if self.verify_host && !self.common_name_matches(end_entity, host) {
            let end_entity = parsed.map_err(|_| CertificateError::NotValidForName)?;
            verify_server_name(&end_entity, host)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        end_entity: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match ParsedCertificate::try_from(end_entity) {
            Ok(_) => verify_tls12_signature(message, end_entity, signature, &self.algorithms),
            Err(_) => self.verify_with_raw_key(message, end_entity, signature),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        end_entity: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match ParsedCertificate::try_from(end_entity) {
            Ok(_) => verify_tls13_signature(message, end_entity, signature, &self.algorithms),
            Err(_) => self.verify_with_raw_key(message, end_entity, signature),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Returns a hint to append to a certificate error, or an empty string.
pub fn certificate_hint(error: &str) -> &'static str {
    if !error.contains("invalid peer certificate") {
        ""
    } else if error.contains("not valid for name") || error.contains("NotValidForName") {
        ": use this name in the URL, or append `?sslmode=verify-ca`"
    } else if error.contains("expired") || error.contains("not valid yet") {
        ""
    } else {
        ": set `outbox.ca` to a file with its CA, or with the certificate itself"
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyPair, date_time_ymd};

    use super::*;

    /// A certificate like the one from `openssl req -x509 -subj /CN=localhost`, valid in the year 2030.
    fn self_signed() -> CertificateDer<'static> {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "localhost");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        (params.not_before, params.not_after) =
            (date_time_ymd(2030, 1, 1), date_time_ymd(2031, 1, 1));
        let key = KeyPair::generate().expect("a key");
        params.self_signed(&key).expect("a certificate").der().clone()
    }

    #[test]
    fn a_pinned_certificate_is_accepted_only_for_its_host_and_validity_period() {
        let (end_entity, provider) = (self_signed(), ring::default_provider());
        let in_year = |year: u64| Duration::from_secs((year - 1970) * 31_557_600 + 2_592_000);
        let accepts = |pinned: &CertificateDer<'static>, verify_host, host: &str, year| {
            let mut roots = RootCertStore::empty();
            roots.add(pinned.clone()).expect("a valid CA");
            let algorithms = provider.signature_verification_algorithms;
            let verifier =
                DatabaseVerifier { roots, pinned: vec![pinned.clone()], verify_host, algorithms };
            let host = ServerName::try_from(host.to_owned()).expect("a name");
            let now = UnixTime::since_unix_epoch(in_year(year));
            verifier.verify_server_cert(&end_entity, &[], &host, &[], now).is_ok()
        };
        assert!(accepts(&end_entity, true, "LOCALHOST", 2030));
        assert!(!accepts(&end_entity, true, "db.example", 2030), "another host");
        assert!(accepts(&end_entity, false, "db.example", 2030));
        assert!(!accepts(&end_entity, false, "localhost", 2032), "it has expired");
        assert!(
            !accepts(&self::self_signed(), false, "localhost", 2030),
            "another certificate with the same name"
        );
    }

    #[test]
    fn certificate_errors_get_a_hint() {
        for (error, expected) in [
            ("invalid peer certificate: UnknownIssuer", "`outbox.ca`"),
            ("invalid peer certificate: certificate not valid for name \"db\"", "verify-ca"),
            ("invalid peer certificate: certificate expired", ""),
            ("connection refused", ""),
        ] {
            let hint = certificate_hint(error);
            assert!(hint.contains(expected) && hint.is_empty() == expected.is_empty(), "{error}");
        }
    }
}
