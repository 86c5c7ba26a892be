//! Checks the certificates of peers with the authorities of the keyring. It asks for no name: the authority and
//! the dates are checked here, and the hello then proves, for this very session, that the peer knows the
//! cluster's secret.
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use super::cert_error::CertError;
use super::keyring::Keyring;
use super::provider;

/// See the module.
#[derive(Debug)]
pub(super) struct PeerVerifier {
    pub(super) keyring: Keyring,
    /// The names of the authorities, by which a dialler with two certificates chooses. An operator's
    /// authorities can change, so they aren't named; such a dialler has one certificate.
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

    /// Chance decides which of two nodes dials, and many authorities make certificates for servers alone. So a
    /// certificate for servers will do here, too.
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
