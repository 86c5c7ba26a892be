//! The certificate that is presented to clients. It can be replaced at runtime without affecting established
//! connections.
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use rustls::ServerConfig;
use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::NoServerSessionStorage;
use thiserror::Error;

use orbweb_protocol::time::WallClock;
use orbweb_runtime::metrics::{Encoder, Metrics, gauge, labelled};
use orbweb_transport::identity::{
    CertError, CertWarning, Date, Validity, WarningThrottle, expiring_soon,
};

/// The application protocol after the handshake: WebSocket starts as HTTP/1.1.
const ALPN: &[u8] = b"http/1.1";

/// The contents of the certificate and key files.
#[derive(Clone, PartialEq, Eq)]
pub struct Pem {
    /// This node's certificate, followed by its intermediate certificates.
    pub cert: Vec<u8>,
    /// The private key of the first certificate.
    pub key: Vec<u8>,
}

/// A problem with the certificate or key file.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum CertificateError {
    /// A problem with the certificate file.
    #[error("{0}")]
    Cert(String),
    /// A problem with the key file.
    #[error("{0}")]
    Key(String),
    /// Clients would refuse the certificate.
    #[error("the certificate {0}")]
    Invalid(CertError),
}

/// The reloadable server certificate for client connections.
pub struct Certificate {
    current: ArcSwap<LoadedCertificate>,
    clock: WallClock,
}

struct LoadedCertificate {
    config: Arc<ServerConfig>,
    pem: Pem,
    validity: Vec<Validity>,
}

impl Certificate {
    /// Loads the certificate. An expired one is accepted, because it may be renewed soon.
    pub fn new(pem: Pem, clock: WallClock) -> Result<Self, CertificateError> {
        Ok(Self { current: ArcSwap::from_pointee(LoadedCertificate::load(pem)?), clock })
    }

    /// Presents the certificate in these files to new clients, and returns its expiry; `None` if the files are
    /// unchanged. After an error, the current certificate stays in use.
    pub fn renew(&self, pem: Pem) -> Result<Option<Date>, CertificateError> {
        let (before, now) = (self.current.load(), (self.clock)());
        if before.pem == pem {
            return Ok(None);
        }
        let next = LoadedCertificate::load(pem)?;
        if let (Err(problem), Ok(())) = (next.check(now), before.check(now)) {
            return Err(CertificateError::Invalid(problem));
        }
        let until = next.validity.first().map_or(Date(0), |leaf| leaf.not_after);
        self.current.store(Arc::new(next));
        Ok(Some(until))
    }

    /// The certificates in the chain, each with the seconds until it expires. The number is negative after expiry.
    pub fn seconds_left(&self) -> Vec<(&'static str, i64)> {
        let (current, now) = (self.current.load(), (self.clock)());
        let seconds_left = |validity: &Validity| (validity.certificate, validity.seconds_left(now));
        current.validity.iter().map(seconds_left).collect()
    }

    /// The validity periods of these certificates.
    pub fn validity(&self) -> Vec<Validity> {
        self.current.load().validity.clone()
    }

    /// Why clients would refuse the certificate.
    pub fn problem(&self) -> Option<CertificateError> {
        self.current.load().check((self.clock)()).err().map(CertificateError::Invalid)
    }

    /// Logs a warning once a day if clients would refuse the certificate, or if it expires soon.
    pub fn warn_about_expiry(&self, throttle: &mut WarningThrottle) {
        let (current, now) = (self.current.load(), (self.clock)());
        let (invalid, expiring) = (current.check(now).err(), expiring_soon(&current.validity, now));
        let expires_soon = expiring.map(|_| CertWarning::Expiring);
        if !throttle
            .should_warn(invalid.as_ref().map(|_| CertWarning::Invalid).or(expires_soon), now)
        {
            return;
        }
        if let Some(problem) = invalid {
            let error = CertificateError::Invalid(problem);
            tracing::error!(%error, "client_certificate.unfit");
        } else if let Some(Validity { certificate, not_after: until, .. }) = expiring {
            tracing::warn!(certificate, %until, "client_certificate.ending");
        }
    }

    /// The TLS configuration for the next connection.
    pub fn config(&self) -> Arc<ServerConfig> {
        self.current.load().config.clone()
    }
}

impl LoadedCertificate {
    fn load(pem: Pem) -> Result<Self, CertificateError> {
        let cert = |cause: &dyn fmt::Display| CertificateError::Cert(cause.to_string());
        let chain = CertificateDer::pem_slice_iter(&pem.cert).collect::<Result<Vec<_>, _>>();
        let chain = chain.map_err(|error| cert(&error))?;
        if chain.is_empty() {
            return Err(cert(&"the file contains no certificate"));
        }
        let validity = Validity::from_chain(&chain);
        let config = config(chain, read_key(&pem.key)?).map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => {
                CertificateError::Key("this is not the key of the first certificate".to_owned())
            }
            rustls::Error::InvalidCertificate(_) => cert(&error),
            error => CertificateError::Key(error.to_string()),
        })?;
        Ok(Self { config: Arc::new(config), pem, validity })
    }

    /// Checks the validity period as a client would. The CAs that clients trust aren't known here.
    fn check(&self, now: Duration) -> Result<(), CertError> {
        let now = Date(now.as_secs());
        for Validity { not_before: from, not_after: until, .. } in &self.validity {
            match () {
                () if *from > now => return Err(CertError::NotYetValid(*from)),
                () if *until < now => return Err(CertError::Expired(*until)),
                () => {}
            }
        }
        Ok(())
    }
}

fn read_key(pem: &[u8]) -> Result<PrivateKeyDer<'static>, CertificateError> {
    let key_error = |cause: &str| Err(CertificateError::Key(cause.to_owned()));
    match PrivateKeyDer::from_pem_slice(pem) {
        Ok(key) => Ok(key),
        Err(_) if pem.windows(9).any(|window| window == b"ENCRYPTED") => key_error(
            "the key is encrypted: remove its password with `openssl pkey -in OLD -out NEW`",
        ),
        Err(rustls::pki_types::pem::Error::NoItemsFound) => key_error("the file contains no key"),
        Err(error) => key_error(&error.to_string()),
    }
}

fn config(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<ServerConfig, rustls::Error> {
    let mut config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(chain, key)?;
    config.alpn_protocols = vec![ALPN.to_vec()];
    // Stateless session resumption: clients store a ticket, which saves both sides a signature. A new certificate comes
    // with new ticket keys, so clients see it immediately.
    config.ticketer = ring::Ticketer::new()?;
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 1;
    Ok(config)
}

impl Metrics for Certificate {
    fn encode(&self, encoder: &mut Encoder<'_>) {
        let expiries = self.seconds_left().into_iter();
        let expiries = expiries.map(|(name, seconds)| ([("certificate", name)], gauge(seconds)));
        orbweb_runtime::metrics! { encoder,
            /// Seconds until a certificate of the client listener expires. Less than a few days: renew it
            "orbweb_gateway_certificate_seconds_left" => labelled(expiries),
        }
    }
}

impl fmt::Debug for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Certificate").field(&self.seconds_left()).finish()
    }
}

impl fmt::Debug for Pem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Pem")
    }
}
