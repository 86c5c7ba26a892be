//! Reloads the certificates of a running node, and warns before they expire. The caller reads the files.
use std::fmt;

use super::validity::{CertWarning, Validity, WarningThrottle, expiring_soon};
use super::{Date, Keyring, TlsError, files};
use crate::Peers;
use crate::identity::OperatorPem;

/// The log target of this file; see [`crate::LOG`].
const LOG: &str = "orbweb::peers::tls";

/// The outcome of reloading the certificate files.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Renewal {
    /// The files match what is in use.
    Unchanged,
    /// The files have changed, and new links use them.
    Renewed {
        /// Whether this node's certificate or its key has changed.
        certificate_changed: bool,
        /// Whether the CAs have changed.
        cas_changed: bool,
        /// When this node's certificate expires.
        expires_at: Date,
    },
}

impl fmt::Display for Renewal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Unchanged => f.write_str("the certificate files are unchanged"),
            Self::Renewed { certificate_changed, cas_changed, expires_at } => {
                f.write_str(match (certificate_changed, cas_changed) {
                    (true, true) => "new certificate and CAs",
                    (true, false) => "new certificate",
                    (false, _) => "new CAs",
                })?;
                write!(f, "; the certificate is valid until {expires_at}")
            }
        }
    }
}

impl Peers {
    /// Uses the certificate and CAs in these files for all new links. Established links stay open. After an error, the
    /// node keeps its current certificate and CAs.
    pub fn renew_certificates(&self, pem: &OperatorPem) -> Result<Renewal, TlsError> {
        let current = self.keyring().keys();
        let Some(old) = current.files.as_ref().filter(|old| *old != pem) else {
            return Ok(Renewal::Unchanged);
        };
        let keys = files::load(pem, &self.mesh.config.node)?.with_derived(current.derived.clone());
        let renewal = Renewal::Renewed {
            certificate_changed: old.cert != pem.cert || old.key != pem.key,
            cas_changed: old.ca != pem.ca,
            expires_at: keys.validity.first().map_or(Date(0), |leaf| leaf.not_after),
        };
        self.keyring().try_replace(keys)?;
        tracing::info!(target: LOG, change = %renewal, "certificate.renewed");
        Ok(renewal)
    }

    /// The operator's certificates that this node presents, each with the seconds until it expires (negative once
    /// expired).
    pub fn certificate_expiries(&self) -> Vec<(&'static str, i64)> {
        let (keys, now) = (self.keyring().keys(), self.keyring().now());
        let remaining = |validity: &Validity| (validity.certificate, validity.seconds_left(now));
        keys.validity.iter().map(remaining).collect()
    }

    /// The validity periods of these certificates.
    pub fn certificate_validity(&self) -> Vec<Validity> {
        self.keyring().keys().validity.clone()
    }

    /// Why peers would reject this node's certificate.
    pub fn certificate_problem(&self) -> Option<String> {
        self.keyring().keys().check(self.keyring().now()).err().map(|error| error.to_string())
    }

    /// Logs a warning, once a day, if peers would reject this node's certificate or if it expires soon.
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
