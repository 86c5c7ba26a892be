//! The certificate that clients see. It can be exchanged while the node runs: connections that stand notice
//! nothing.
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

use crate::peers::identity::{
    CertError, CertWarning, Date, Validity, WarningThrottle, expiring_soon,
};
use crate::protocol::time::WallClock;

/// The protocol that follows the handshake: WebSocket begins as HTTP/1.1.
const ALPN: &[u8] = b"http/1.1";

/// The contents of an operator's files.
#[derive(Clone, PartialEq, Eq)]
pub struct Pem {
    /// This node's certificate, with those behind it that vouch for it.
    pub cert: Vec<u8>,
    /// The key of the first of them.
    pub key: Vec<u8>,
}

/// A fault of the files.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum CertificateError {
    /// In the file with certificates.
    #[error("{0}")]
    Cert(String),
    /// In the file with the key.
    #[error("{0}")]
    Key(String),
    /// Clients would refuse the certificate.
    #[error("the certificate {0}")]
    Invalid(CertError),
}

/// See the module.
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
    /// Reads the certificate. One that has ended is taken, too: it may be renewed soon.
    pub fn new(pem: Pem, clock: WallClock) -> Result<Self, CertificateError> {
        Ok(Self { current: ArcSwap::from_pointee(LoadedCertificate::load(pem)?), clock })
    }

    /// Shows the certificate in these files to new clients from now on, and returns its last moment; `None` if it
    /// is the present one. After an error, the present one stays in use.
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

    /// The certificates that clients get, each with the seconds until its end. They are negative after it.
    pub fn seconds_left(&self) -> Vec<(&'static str, i64)> {
        let (current, now) = (self.current.load(), (self.clock)());
        let seconds_left = |validity: &Validity| (validity.certificate, validity.seconds_left(now));
        current.validity.iter().map(seconds_left).collect()
    }

    /// Warns in the log, once a day, if clients refuse the certificate or if it ends soon.
    pub fn warn_about_expiry(&self, reminder: &mut WarningThrottle) {
        let (current, now) = (self.current.load(), (self.clock)());
        let (invalid, ending) = (current.check(now).err(), expiring_soon(&current.validity, now));
        let expires_soon = ending.map(|_| CertWarning::Expiring);
        if !reminder
            .should_warn(invalid.as_ref().map(|_| CertWarning::Invalid).or(expires_soon), now)
        {
            return;
        }
        if let Some(problem) = invalid {
            let error = CertificateError::Invalid(problem);
            tracing::error!(%error, "client_certificate.unfit");
        } else if let Some(Validity { certificate, not_after: until, .. }) = ending {
            tracing::warn!(certificate, %until, "client_certificate.ending");
        }
    }

    /// How the next connection is to speak TLS.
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
            return Err(cert(&"no certificate is in the file"));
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

    /// Checks the dates as a client would. The authorities that clients trust aren't known here.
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
            "the key has a password: write one without it, by `openssl pkey -in OLD -out NEW`",
        ),
        Err(rustls::pki_types::pem::Error::NoItemsFound) => key_error("no key is in the file"),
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
    // Clients that come back keep their session themselves, and save both sides a signature. A new certificate
    // comes with new ticket keys, so clients see it at once.
    config.ticketer = ring::Ticketer::new()?;
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 1;
    Ok(config)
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
