//! Verifies peer certificates against the keyring's CAs. It checks the CA and the dates, but no host name: the link
//! handshake then proves, bound to this TLS session, that the peer knows the cluster secret.
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use super::cert_error::CertError;
use super::keyring::Keyring;
use super::provider;

/// Verifies both server and client certificates of peers.
#[derive(Debug)]
pub(super) struct PeerVerifier {
    pub(super) keyring: Keyring,
    /// The CA names by which a dialler with two certificates chooses one. An operator's CAs can change, so they aren't
    /// listed; such a dialler has only one certificate.
    pub(super) hints: Vec<DistinguishedName>,
}

impl ServerCertVerifier for PeerVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let (keys, now) = (self.keyring.keys(), self.keyring.now());
        keys.verify(certificate, intermediates, now).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = provider().signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signature, &algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = provider().signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signature, &algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}

impl ClientCertVerifier for PeerVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    /// Either node may be the dialler, and many CAs issue certificates for servers only. So a server certificate is
    /// accepted from a client, too.
    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let (keys, now) = (self.keyring.keys(), self.keyring.now());
        match keys.verify(certificate, intermediates, now) {
            Err(error) if CertError::from_rustls(&error) == Some(CertError::KeyUsage) => {
                let roots = keys.roots.clone();
                let client_verifier =
                    WebPkiClientVerifier::builder_with_provider(roots, provider());
                let client_verifier =
                    client_verifier.build().map_err(|e| Error::General(e.to_string()))?;
                let now = UnixTime::since_unix_epoch(now);
                client_verifier.verify_client_cert(certificate, intermediates, now)
            }
            checked => checked.map(|()| ClientCertVerified::assertion()),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        ServerCertVerifier::verify_tls12_signature(self, message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        ServerCertVerifier::verify_tls13_signature(self, message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ServerCertVerifier::supported_verify_schemes(self)
    }
}
