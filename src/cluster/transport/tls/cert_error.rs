//! Certificate validation errors. The node that rejects a certificate has the rustls error. The other node receives a
//! TLS alert, which is a number; Orbweb nodes also send the error's text.
use std::fmt;

use rustls::AlertDescription;
use thiserror::Error;
use x509_parser::time::ASN1Time;

/// Why a certificate is invalid. Each message continues a sentence that begins with "the certificate".
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum CertError {
    /// It has expired.
    #[error("expired on {0}")]
    Expired(Date),
    /// It is not valid yet.
    #[error("is not valid before {0}: compare the clocks of both machines")]
    NotYetValid(Date),
    /// It has expired or is not valid yet; the date is unknown.
    #[error("has expired, or is not valid yet")]
    OutsideValidity,
    /// No trusted CA has signed it.
    #[error("is signed by a CA that is not in `tls.ca`")]
    UnknownCa,
    /// Its extended key usage doesn't allow links.
    #[error(
        "is missing an extended key usage: serverAuth, and clientAuth for nodes of older versions"
    )]
    KeyUsage,
    /// The peer presented no certificate.
    #[error("is missing")]
    Missing,
}

impl CertError {
    /// Converts a TLS alert and its reason phrase. Returns `None` if the alert isn't about a certificate.
    pub(crate) fn from_alert(alert: AlertDescription, text: &str) -> Option<Self> {
        let expired = || Some(Self::Expired(date_after(text, "not valid after ")?));
        let not_yet_valid = || Some(Self::NotYetValid(date_after(text, "not valid before ")?));
        match alert {
            AlertDescription::CertificateExpired => {
                Some(expired().or_else(not_yet_valid).unwrap_or(Self::OutsideValidity))
            }
            // A bad signature means that two CAs have the same name.
            AlertDescription::UnknownCA | AlertDescription::DecryptError => Some(Self::UnknownCa),
            AlertDescription::UnsupportedCertificate => Some(Self::KeyUsage),
            AlertDescription::CertificateRequired => Some(Self::Missing),
            _ => None,
        }
    }

    /// Converts a local rustls error.
    pub(super) fn from_rustls(error: &rustls::Error) -> Option<Self> {
        let rustls::Error::InvalidCertificate(cause) = error else { return None };
        Self::from_alert(cause.clone().into(), &error.to_string())
    }
}

/// Parses the date in a rustls error message: the Unix seconds that follow `phrase`.
fn date_after(text: &str, phrase: &str) -> Option<Date> {
    let (_, rest) = text.split_once(phrase)?;
    let digits = rest.split(|c: char| !c.is_ascii_digit()).next()?;
    digits.parse().ok().map(Date)
}

/// A Unix timestamp in seconds, displayed as a UTC date and time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Date(pub u64);

impl fmt::Display for Date {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = i64::try_from(self.0).unwrap_or(i64::MAX);
        let Ok(time) = ASN1Time::from_timestamp(seconds) else {
            return f.write_str("a date after the year 9999");
        };
        let time = time.to_datetime();
        write!(f, "{} {:02}:{:02} UTC", time.date(), time.hour(), time.minute())
    }
}

#[cfg(test)]
mod tests {
    use rustls::CertificateError;
    use rustls::pki_types::UnixTime;

    use super::*;

    fn describe(error: CertificateError) -> Option<String> {
        CertError::from_rustls(&rustls::Error::InvalidCertificate(error))
            .map(|cert_error| cert_error.to_string())
    }

    #[test]
    fn rustls_errors_become_messages_with_dates() {
        let at = |seconds| UnixTime::since_unix_epoch(std::time::Duration::from_secs(seconds));
        let (time, earlier) = (at(1_800_000_000), at(1_700_000_000));
        let cases = [
            (
                CertificateError::ExpiredContext { time, not_after: earlier },
                "expired on 2023-11-14 22:13 UTC",
            ),
            (
                CertificateError::NotValidYetContext { time: earlier, not_before: time },
                "is not valid before 2027-01-15 08:00 UTC",
            ),
            (CertificateError::Expired, "has expired, or is not valid yet"),
            (CertificateError::UnknownIssuer, "signed by a CA"),
            (CertificateError::InvalidPurpose, "is missing an extended key usage"),
        ];
        for (error, expected) in cases {
            let text = describe(error).unwrap();
            assert!(text.contains(expected), "{text}");
        }
        assert_eq!(describe(CertificateError::BadEncoding), None);
    }

    #[test]
    fn a_date_from_an_unauthenticated_peer_may_be_any_number() {
        let read = |text| CertError::from_alert(AlertDescription::CertificateExpired, text);
        let far_future = read("not valid after 18446744073709551615").unwrap();
        assert_eq!(far_future.to_string(), "expired on a date after the year 9999");
        assert_eq!(read("not valid after 99999999999999999999"), Some(CertError::OutsideValidity));
        assert_eq!(read("not valid after ever"), Some(CertError::OutsideValidity));
    }
}
