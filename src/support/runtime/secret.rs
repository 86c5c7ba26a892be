//! The cluster secret, from which a node derives its keys. It is never logged or displayed.
use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use ring::hkdf;
use thiserror::Error;

/// The size of a secret that `orbweb secret` generates.
pub const SECRET_BYTES: usize = 32;
/// Minimum size of a secret: 128 bits. Anyone who can open a connection sees a certificate, and could use it to
/// brute-force a weak secret offline.
pub const SECRET_BYTES_MIN: usize = 16;
/// Maximum size of a secret; a longer one adds no security.
const SECRET_BYTES_MAX: usize = 1024;
/// Minimum number of distinct byte values in a secret. 16 random bytes have fewer once in 10^9 secrets.
const SECRET_DISTINCT_MIN: usize = 8;

/// Base64 with or without padding.
const LENIENT_BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Why a secret is invalid. The message never contains the secret.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum SecretError {
    /// The text can't be decoded.
    #[error("the secret is not base64; generate one with `orbweb secret`")]
    NotBase64,
    /// Too few bits.
    #[error(
        "the secret has {0} bytes, at least {SECRET_BYTES_MIN} are needed; generate one with `orbweb secret`"
    )]
    TooShort(usize),
    /// Too many bytes.
    #[error(
        "the secret has {0} bytes, at most {SECRET_BYTES_MAX} are allowed; generate one with `orbweb secret`"
    )]
    TooLong(usize),
    /// A pattern rather than random bytes.
    #[error(
        "the secret has only {0} distinct byte values, so it can be guessed; generate one with `orbweb secret`"
    )]
    Repetitive(usize),
}

/// The secret that all nodes of a cluster share.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(Box<[u8]>);

impl Secret {
    /// Generates a random secret.
    pub fn generate() -> Self {
        loop {
            let bytes: [u8; SECRET_BYTES] = rand::random();
            if let Ok(secret) = Self::validate(bytes.to_vec()) {
                return secret;
            }
        }
    }

    /// Parses a secret as `orbweb secret` prints it. Surrounding whitespace is ignored.
    pub fn parse(text: &str) -> Result<Self, SecretError> {
        let bytes = LENIENT_BASE64.decode(text.trim()).map_err(|_| SecretError::NotBase64)?;
        Self::validate(bytes)
    }

    fn validate(bytes: Vec<u8>) -> Result<Self, SecretError> {
        let mut seen = [false; 256];
        for &byte in &bytes {
            seen[usize::from(byte)] = true;
        }
        let distinct = seen.iter().filter(|&&seen| seen).count();
        match bytes.len() {
            n if n < SECRET_BYTES_MIN => Err(SecretError::TooShort(n)),
            n if n > SECRET_BYTES_MAX => Err(SecretError::TooLong(n)),
            _ if distinct < SECRET_DISTINCT_MIN => Err(SecretError::Repetitive(distinct)),
            _ => Ok(Self(bytes.into())),
        }
    }

    /// Returns the secret as base64, to show it to the operator.
    pub fn expose(&self) -> String {
        STANDARD.encode(&self.0)
    }

    /// Derives a key for one purpose with HKDF. Each part of `info` is length-prefixed.
    pub fn derive(&self, purpose: &str, info: &[&[u8]]) -> [u8; 32] {
        let mut context = Vec::new();
        for part in [&[purpose.as_bytes()], info].concat() {
            context.extend_from_slice(&(part.len() as u64).to_le_bytes());
            context.extend_from_slice(part);
        }
        let salt = hkdf::Salt::new(hkdf::HKDF_SHA256, b"orbweb");
        let mut key = [0; 32];
        salt.extract(&self.0)
            .expand(&[&context], hkdf::HKDF_SHA256)
            .and_then(|okm| okm.fill(&mut key))
            .map(|()| key)
            .unwrap_or_else(|_| unreachable!("32 bytes are a valid HKDF output length"))
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(…)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_generated_secret_round_trips_through_base64() {
        let secret = Secret::generate();
        assert_eq!(Secret::parse(&format!(" {}\n", secret.expose())), Ok(secret.clone()));
        assert_eq!(Secret::parse(secret.expose().trim_end_matches('=')), Ok(secret));
    }

    #[test]
    fn weak_secrets_are_refused_and_the_error_names_the_command() {
        let weak = [
            ("no base64!", SecretError::NotBase64),
            (&STANDARD.encode([7; 15]), SecretError::TooShort(15)),
            (&STANDARD.encode([7; 32]), SecretError::Repetitive(1)),
            ("passwordpasswordpasswordpassword", SecretError::Repetitive(6)),
            (&STANDARD.encode([7; 1025]), SecretError::TooLong(1025)),
        ];
        for (text, error) in weak {
            assert!(error.to_string().contains("orbweb secret"), "{error}");
            assert_eq!(Secret::parse(text), Err(error));
        }
    }
}
