//! A JWT verification key, bound to one algorithm.
use jsonwebtoken::crypto;
use jsonwebtoken::{Algorithm as Jwt, DecodingKey};
use p521::ecdsa::signature::Verifier as _;
use p521::ecdsa::{Signature, VerifyingKey};
use p521::pkcs8::der::asn1::{AnyRef, ObjectIdentifier, UintRef};
use p521::pkcs8::der::{Decode as _, Reader as _};
use p521::pkcs8::{Document, SubjectPublicKeyInfoRef};
use thiserror::Error;

use super::parse::from_base64;
use orbweb_config::token_key::{Algorithm, TokenPurpose};

const RSA: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.1");
const ELLIPTIC: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.2.1");
const P256: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.3.1.7");
const P384: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.132.0.34");
const P521: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.132.0.35");
const ED25519: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.101.112");

/// The allowed sizes of an RSA key in bits. RFC 7518, section 3.3, requires the minimum. A key above the maximum would
/// only slow verification down.
const RSA_BITS_MIN: usize = 2048;
const RSA_BITS_MAX: usize = 4096;

/// Why a key can't be used.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum KeyError {
    /// RFC 7518, section 3.2, requires a secret at least as long as the hash output.
    #[error("{algorithm} needs a secret of at least {needed} bytes, and this one has {bytes}")]
    SecretTooShort {
        /// The algorithm.
        algorithm: &'static str,
        /// The minimum size in bytes.
        needed: usize,
        /// The secret's size in bytes.
        bytes: usize,
    },
    /// The input isn't a public key in PEM format.
    #[error("it isn't a public key in PEM, which begins with -----BEGIN PUBLIC KEY-----")]
    Malformed,
    /// The input is a private key.
    #[error("it is a private key: a node needs only the public one")]
    Private,
    /// The key doesn't match the algorithm.
    #[error("it is not a key for {0}")]
    WrongAlgorithm(&'static str),
    /// The RSA key is too small or too large.
    #[error("an RSA key must have {RSA_BITS_MIN} to {RSA_BITS_MAX} bits, and this one has {0}")]
    RsaSize(usize),
}

/// A key for verifying JWTs.
#[derive(Clone)]
pub struct Key {
    /// The `kid` of its tokens; `None` = it matches any `kid`.
    pub(super) id: Option<String>,
    pub(super) algorithm: Algorithm,
    /// The only kind of token that the key is valid for; `None` = both.
    pub(super) purpose: Option<TokenPurpose>,
    material: KeyMaterial,
}

/// The secret or public key that verifies signatures.
#[derive(Clone)]
enum KeyMaterial {
    Jwt(Jwt, DecodingKey),
    /// The `jsonwebtoken` crate doesn't support this curve.
    P521(VerifyingKey),
}

impl std::fmt::Debug for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Key({}, {:?})", self.algorithm.name(), self.id)
    }
}

impl Key {
    /// Creates an HS256 key from a secret of any length.
    pub fn hs256(secret: &[u8]) -> Self {
        let material = KeyMaterial::Jwt(Jwt::HS256, DecodingKey::from_secret(secret));
        Self { id: None, algorithm: Algorithm::Hs256, purpose: None, material }
    }

    /// Parses a configured key: a secret for the HMAC algorithms, otherwise a public key in PEM.
    pub fn parse(id: Option<&str>, algorithm: Algorithm, text: &str) -> Result<Self, KeyError> {
        let material = match secret_bytes_min(algorithm) {
            Some(needed) if text.len() < needed => {
                let (algorithm, bytes) = (algorithm.name(), text.len());
                return Err(KeyError::SecretTooShort { algorithm, needed, bytes });
            }
            Some(_) => build_material(algorithm, KeyComponents::Secret(text.as_bytes()))?,
            None => from_pem(algorithm, text)?,
        };
        Ok(Self { id: id.map(str::to_owned), algorithm, purpose: None, material })
    }

    /// Restricts the key to one kind of token.
    pub fn with_purpose(self, purpose: Option<TokenPurpose>) -> Self {
        Self { purpose, ..self }
    }

    /// Creates a public key from the components in a JWKS.
    pub(super) fn from_components(
        id: Option<String>,
        algorithm: Algorithm,
        components: KeyComponents<'_>,
    ) -> Result<Self, KeyError> {
        Ok(Self { id, algorithm, purpose: None, material: build_material(algorithm, components)? })
    }

    /// Verifies a message's signature, which is encoded in base64url.
    pub(super) fn verify(&self, message: &str, signature: &str) -> bool {
        match &self.material {
            KeyMaterial::Jwt(algorithm, key) => {
                crypto::verify(signature, message.as_bytes(), key, *algorithm).unwrap_or(false)
            }
            KeyMaterial::P521(key) => from_base64(signature)
                .and_then(|bytes| Signature::from_slice(&bytes).ok())
                .is_some_and(|signature| key.verify(message.as_bytes(), &signature).is_ok()),
        }
    }
}

/// The raw components of a key.
pub(super) enum KeyComponents<'a> {
    Secret(&'a [u8]),
    Rsa {
        n: &'a [u8],
        e: &'a [u8],
    },
    /// An uncompressed or compressed point (SEC 1).
    Point(&'a [u8]),
    Ed25519(&'a [u8]),
}

/// The minimum size of a secret; `None` if the algorithm is asymmetric.
fn secret_bytes_min(algorithm: Algorithm) -> Option<usize> {
    match algorithm {
        Algorithm::Hs256 => Some(32),
        Algorithm::Hs384 => Some(48),
        Algorithm::Hs512 => Some(64),
        _ => None,
    }
}

/// Builds the key material. Rejects a key that would otherwise fail later, on every token.
fn build_material(
    algorithm: Algorithm,
    components: KeyComponents<'_>,
) -> Result<KeyMaterial, KeyError> {
    let invalid = KeyError::WrongAlgorithm(algorithm.name());
    let key = match components {
        KeyComponents::Secret(secret) => DecodingKey::from_secret(secret),
        KeyComponents::Rsa { n, e } => {
            check_size(n)?;
            DecodingKey::from_rsa_raw_components(n, e)
        }
        KeyComponents::Point(point) if algorithm == Algorithm::Es512 => {
            return VerifyingKey::from_sec1_bytes(point)
                .map(KeyMaterial::P521)
                .map_err(|_| invalid);
        }
        KeyComponents::Point(point) => DecodingKey::from_ec_der(point),
        KeyComponents::Ed25519(bytes) if bytes.len() == 32 => DecodingKey::from_ed_der(bytes),
        KeyComponents::Ed25519(_) => return Err(invalid),
    };
    let jwt: Jwt = algorithm.name().parse().map_err(|_| invalid.clone())?;
    // The crate builds a verifier from the key on each use. If that fails, the key has the wrong family or curve.
    match crypto::verify("", b"", &key, jwt) {
        Ok(_) => Ok(KeyMaterial::Jwt(jwt, key)),
        Err(_) => Err(invalid),
    }
}

fn from_pem(algorithm: Algorithm, text: &str) -> Result<KeyMaterial, KeyError> {
    let (label, document) = Document::from_pem(text).map_err(|_| KeyError::Malformed)?;
    match label {
        "PUBLIC KEY" => {}
        "RSA PUBLIC KEY" => return from_pkcs1(algorithm, document.as_bytes()),
        label if label.contains("PRIVATE") => return Err(KeyError::Private),
        _ => return Err(KeyError::Malformed),
    }
    let info: SubjectPublicKeyInfoRef<'_> =
        document.decode_msg().map_err(|_| KeyError::Malformed)?;
    let bytes = info.subject_public_key.raw_bytes();
    let oids = info.algorithm.oids().map_err(|_| KeyError::Malformed);
    let curve = match algorithm {
        Algorithm::Es256 => Some(P256),
        Algorithm::Es384 => Some(P384),
        Algorithm::Es512 => Some(P521),
        _ => None,
    };
    match oids {
        Ok((RSA, _)) => from_pkcs1(algorithm, bytes),
        Ok((ED25519, _)) => build_material(algorithm, KeyComponents::Ed25519(bytes)),
        Ok((ELLIPTIC, key_curve)) if curve.is_some() && key_curve == curve => {
            build_material(algorithm, KeyComponents::Point(bytes))
        }
        _ => Err(KeyError::WrongAlgorithm(algorithm.name())),
    }
}

fn from_pkcs1(algorithm: Algorithm, der: &[u8]) -> Result<KeyMaterial, KeyError> {
    let (n, e) = rsa_components(der).ok_or(KeyError::Malformed)?;
    build_material(algorithm, KeyComponents::Rsa { n, e })
}

/// Modulus and exponent of a public key in PKCS#1.
fn rsa_components(der: &[u8]) -> Option<(&[u8], &[u8])> {
    let sequence = AnyRef::from_der(der).ok()?;
    let numbers = sequence.sequence(|numbers| {
        let (n, e): (UintRef<'_>, UintRef<'_>) = (numbers.decode()?, numbers.decode()?);
        Ok((n.as_bytes(), e.as_bytes()))
    });
    numbers.ok()
}

fn check_size(modulus: &[u8]) -> Result<(), KeyError> {
    let zeros = modulus.iter().take_while(|byte| **byte == 0).count();
    let leading_zero_bits = modulus.get(zeros).map_or(0, |byte| byte.leading_zeros() as usize);
    let bits = (modulus.len() - zeros) * 8 - leading_zero_bits;
    match bits {
        RSA_BITS_MIN..=RSA_BITS_MAX => Ok(()),
        _ => Err(KeyError::RsaSize(bits)),
    }
}
