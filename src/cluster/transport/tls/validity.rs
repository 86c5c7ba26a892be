//! The validity periods of this node's certificates, and when to warn that they expire.
use std::time::Duration;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::cert_error::{CertError, Date};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// Warnings start this long before expiry, subject to [`WARN_LIFETIME_DIVISOR`].
const WARN_BEFORE: Duration = DAY.saturating_mul(14);
/// Warnings start only once the remaining time is at most the lifetime divided by this. Short-lived certificates are
/// renewed when a third is left, and a node shouldn't warn about each of them.
const WARN_LIFETIME_DIVISOR: u32 = 4;

/// The validity period of a certificate that peers see.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Validity {
    /// `node`, or `intermediate` for the intermediate certificate that expires first.
    pub certificate: &'static str,
    /// The start of the period.
    pub not_before: Date,
    /// The end of the period.
    pub not_after: Date,
}

impl Validity {
    /// Reads the validity periods from the chain that a node presents, leaf first.
    pub fn from_chain(chain: &[CertificateDer<'_>]) -> Vec<Self> {
        let read = |(certificate, der)| Self::from_der(certificate, der);
        let node = chain.first().map(|leaf| ("node", leaf)).and_then(read);
        let others = chain.iter().skip(1).map(|der| ("intermediate", der)).filter_map(read);
        node.into_iter().chain(others.min_by_key(|validity| validity.not_after)).collect()
    }

    /// Returns an error if a certificate in a PEM file has expired or is not valid yet. `now` is the time since the
    /// Unix epoch.
    pub fn check_dates(pem: &[u8], now: Duration) -> Option<CertError> {
        let chain: Vec<_> = CertificateDer::pem_slice_iter(pem).map_while(Result::ok).collect();
        let now = Date(now.as_secs());
        Self::from_chain(&chain).iter().find_map(|Self { not_before, not_after, .. }| match () {
            () if *not_before > now => Some(CertError::NotYetValid(*not_before)),
            () if *not_after < now => Some(CertError::Expired(*not_after)),
            () => None,
        })
    }

    fn from_der(certificate: &'static str, der: &CertificateDer<'_>) -> Option<Self> {
        let (_, parsed) = X509Certificate::from_der(der).ok()?;
        let date = |time: x509_parser::time::ASN1Time| Date(time.timestamp().max(0) as u64);
        let validity = parsed.validity();
        let (not_before, not_after) = (date(validity.not_before), date(validity.not_after));
        Some(Self { certificate, not_before, not_after })
    }

    /// Seconds until expiry; negative once expired. `now` is the time since the Unix epoch.
    pub fn seconds_left(&self, now: Duration) -> i64 {
        let signed = |seconds| i64::try_from(seconds).unwrap_or(i64::MAX);
        signed(self.not_after.0) - signed(now.as_secs())
    }

    /// Whether it should have been renewed by now.
    pub fn expires_soon(&self, now: Duration) -> bool {
        let lifetime = Duration::from_secs(self.not_after.0.saturating_sub(self.not_before.0));
        let lead_time = WARN_BEFORE.min(lifetime / WARN_LIFETIME_DIVISOR);
        self.seconds_left(now) <= lead_time.as_secs() as i64
    }
}

/// Returns the certificate that expires first, if that is soon enough for a warning.
pub fn expiring_soon(certificates: &[Validity], now: Duration) -> Option<Validity> {
    let expiring = certificates.iter().filter(|validity| validity.expires_soon(now));
    expiring.min_by_key(|validity| validity.not_after).copied()
}

/// A reason to warn about this node's certificate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CertWarning {
    /// It expires soon.
    Expiring,
    /// Peers reject it.
    Invalid,
}

/// Remembers the last certificate warning, so that it is logged only once a day.
#[derive(Default, Debug)]
pub struct WarningThrottle(Option<(CertWarning, Duration)>);

impl WarningThrottle {
    /// Whether to log a warning now. Records the warning if so.
    pub fn should_warn(&mut self, warning: Option<CertWarning>, now: Duration) -> bool {
        // A clock that was set back must not silence the warning.
        let recent = |at: Duration| now.abs_diff(at) < DAY;
        let warned = self.0.is_some_and(|(last, at)| Some(last) == warning && recent(at));
        if !warned {
            self.0 = warning.map(|warning| (warning, now));
        }
        !warned && warning.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 60 * 60;

    fn valid_for(hours: u64) -> Validity {
        Validity { certificate: "node", not_before: Date(0), not_after: Date(hours * HOUR) }
    }

    /// The hours at which a warning is logged for a certificate, if the node checks hourly.
    fn warnings(certificate: Validity, hours: std::ops::Range<u64>) -> Vec<u64> {
        let mut throttle = WarningThrottle::default();
        let mut warns = |hour: &u64| {
            let now = Duration::from_secs(hour * HOUR);
            throttle
                .should_warn(expiring_soon(&[certificate], now).map(|_| CertWarning::Expiring), now)
        };
        hours.filter(|hour| warns(hour)).collect()
    }

    #[test]
    fn daily_warnings_start_14_days_before_expiry() {
        let year = 365 * 24;
        let hours = warnings(valid_for(year), 0..year + 50);
        let expected: Vec<u64> = (0..17).map(|day| year - 14 * 24 + day * 24).collect();
        assert_eq!(hours, expected);
    }

    #[test]
    fn a_short_lived_certificate_that_is_renewed_in_time_causes_no_warning() {
        assert!(warnings(valid_for(24), 0..18).is_empty());
        assert_eq!(warnings(valid_for(24), 0..24), [18]);
    }

    #[test]
    fn the_certificate_that_expires_first_is_reported() {
        let (year, now) = (365 * 24, Duration::from_secs(360 * 24 * HOUR));
        let intermediate = Validity { certificate: "intermediate", ..valid_for(year - 1) };
        assert_eq!(expiring_soon(&[valid_for(year), intermediate], now), Some(intermediate));
        assert_eq!(expiring_soon(&[valid_for(2 * year)], now), None);
    }

    #[test]
    fn a_different_or_recurring_problem_is_logged_at_once() {
        let (mut throttle, now) = (WarningThrottle::default(), Duration::from_secs(HOUR));
        let mut should_warn = |warning| throttle.should_warn(warning, now);
        assert!(
            should_warn(Some(CertWarning::Expiring)) && !should_warn(Some(CertWarning::Expiring))
        );
        assert!(
            should_warn(Some(CertWarning::Invalid)) && !should_warn(Some(CertWarning::Invalid))
        );
        assert!(!should_warn(None) && should_warn(Some(CertWarning::Invalid)));
    }

    #[test]
    fn seconds_left_are_negative_after_expiry() {
        assert_eq!(valid_for(1).seconds_left(Duration::from_secs(HOUR - 5)), 5);
        assert_eq!(valid_for(1).seconds_left(Duration::from_secs(HOUR + 5)), -5);
    }
}
