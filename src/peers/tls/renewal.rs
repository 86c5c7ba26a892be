//! Exchanges the certificates of a running node, and warns of their end. The caller reads the files.
use std::fmt;

use super::validity::{CertWarning, Validity, WarningThrottle, expiring_soon};
use super::{Date, Keyring, TlsError, files};
use crate::Peers;
use crate::identity::OperatorPem;

/// The part of the program that events of this file name in the log; see [`crate::LOG`].
const LOG: &str = "orbweb::peers::tls";

/// The outcome of another look at the certificate files.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Renewal {
    /// They hold what is in use.
    Unchanged,
    /// New links use what they hold now.
    Renewed {
        /// Whether this node's certificate or its key is another.
        certificate_changed: bool,
        /// Whether the authorities are others.
        cas_changed: bool,
        /// The end of this node's certificate.
        expires_at: Date,
    },
}

impl fmt::Display for Renewal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Unchanged => f.write_str("the certificate files are unchanged"),
            Self::Renewed { certificate_changed, cas_changed, expires_at } => {
                f.write_str(match (certificate_changed, cas_changed) {
                    (true, true) => "new certificate and authorities",
                    (true, false) => "new certificate",
                    (false, _) => "new authorities",
                })?;
                write!(f, "; the certificate is valid until {expires_at}")
            }
        }
    }
}

impl Peers {
    /// From now on, shows the certificate in these files to peers, and lets in nodes of the authorities in them.
    /// Links that stand stay. After an error, the node goes on with the certificate and authorities that it has.
    pub fn renew_certificates(&self, pem: &OperatorPem) -> Result<Renewal, TlsError> {
        let current = self.keyring().keys();
        let Some(old) = current.files.as_ref().filter(|old| *old != pem) else {
            return Ok(Renewal::Unchanged);
        };
        let keys = files::load(pem, &self.mesh.config.node)?;
        let renewal = Renewal::Renewed {
            certificate_changed: old.cert != pem.cert || old.key != pem.key,
            cas_changed: old.ca != pem.ca,
            expires_at: keys.validity.first().map_or(Date(0), |leaf| leaf.not_after),
        };
        self.keyring().try_replace(keys)?;
        tracing::info!(target: LOG, change = %renewal, "certificate.renewed");
        Ok(renewal)
    }

    /// The certificates that come from files and go to peers, each with the seconds until its end. They are
    /// negative after it.
    pub fn certificate_expiries(&self) -> Vec<(&'static str, i64)> {
        let (keys, now) = (self.keyring().keys(), self.keyring().now());
        let remaining = |validity: &Validity| (validity.certificate, validity.seconds_left(now));
        keys.validity.iter().map(remaining).collect()
    }

    /// Warns in the log, once a day, if peers refuse this node's certificate or if it ends soon.
    pub fn check_certificates(&self, throttle: &mut WarningThrottle) {
        let (keys, now) = (self.keyring().keys(), self.keyring().now());
        let (invalid, first_expiring) = (keys.check(now).err(), expiring_soon(&keys.validity, now));
        let expiry_warning = first_expiring.map(|_| CertWarning::Expiring);
        if !throttle
            .should_warn(invalid.as_ref().map(|_| CertWarning::Invalid).or(expiry_warning), now)
        {
            return;
        }
        if let Some(error) = invalid {
            tracing::error!(target: LOG, %error, "certificate.unfit");
        } else if let Some(Validity { certificate, not_after: expires_at, .. }) = first_expiring {
            tracing::warn!(target: LOG, certificate, until = %expires_at, "certificate.ending");
        }
    }

    fn keyring(&self) -> &Keyring {
        &self.mesh.config.credentials.keyring
    }
}
