//! A JWT verification key, bound to one algorithm.
use p521::ecdsa::signature::Verifier;
use p521::elliptic_curve::bigint::U256;
use p521::elliptic_curve::bigint::modular::runtime_mod::{DynResidue, DynResidueParams};
use p521::pkcs8::der::asn1::{AnyRef, ObjectIdentifier, UintRef};
use p521::pkcs8::der::{Decode as _, Reader as _};
use p521::pkcs8::{Document, SubjectPublicKeyInfoRef};
use ring::hmac;
use ring::signature::{
    self, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm,
};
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
        /// Its name in JWTs, such as `HS256`.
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
    Hmac(hmac::Key),
    Rsa(&'static RsaParameters, RsaPublicKeyComponents<Vec<u8>>),
    /// P-256, P-384 or Ed25519.
    Curve(UnparsedPublicKey<Vec<u8>>),
    /// `ring` lacks this curve.
    P521(p521::ecdsa::VerifyingKey),
}

impl std::fmt::Debug for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Key({}, {:?})", self.algorithm.name(), self.id)
    }
}

impl Key {
    /// Creates an HS256 key from a secret of any length.
    pub fn hs256(secret: &[u8]) -> Self {
        let material = KeyMaterial::Hmac(hmac::Key::new(hmac::HMAC_SHA256, secret));
        Self { id: None, algorithm: Algorithm::Hs256, purpose: None, material }
    }

    /// Parses a configured key: a secret for the HMAC algorithms, otherwise a public key in PEM.
    pub fn parse(id: Option<&str>, algorithm: Algorithm, text: &str) -> Result<Self, KeyError> {
        let material = match hmac_algorithm(algorithm) {
            Some(hmac) => {
                let (bytes, needed) = (text.len(), hmac.digest_algorithm().output_len());
                if bytes < needed {
                    return Err(KeyError::SecretTooShort {
                        algorithm: algorithm.name(),
                        needed,
                        bytes,
                    });
                }
                KeyMaterial::Hmac(hmac::Key::new(hmac, text.as_bytes()))
            }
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
        let Some(signature) = from_base64(signature) else { return false };
        let (message, signature) = (message.as_bytes(), signature.as_slice());
        match &self.material {
            KeyMaterial::Hmac(key) => hmac::verify(key, message, signature).is_ok(),
            KeyMaterial::Rsa(padding, key) => key.verify(padding, message, signature).is_ok(),
            KeyMaterial::Curve(key) => key.verify(message, signature).is_ok(),
            KeyMaterial::P521(key) => p521::ecdsa::Signature::try_from(signature)
                .is_ok_and(|signature| key.verify(message, &signature).is_ok()),
        }
    }
}

/// The raw components of a public key.
pub(super) enum KeyComponents<'a> {
    Rsa {
        n: &'a [u8],
        e: &'a [u8],
    },
    /// An uncompressed or compressed point (SEC 1).
    Point(&'a [u8]),
    Ed25519(&'a [u8]),
}

/// The HMAC of an algorithm; `None` if the algorithm is asymmetric.
pub(super) fn hmac_algorithm(algorithm: Algorithm) -> Option<hmac::Algorithm> {
    match algorithm {
        Algorithm::Hs256 => Some(hmac::HMAC_SHA256),
        Algorithm::Hs384 => Some(hmac::HMAC_SHA384),
        Algorithm::Hs512 => Some(hmac::HMAC_SHA512),
        _ => None,
    }
}

/// The padding and hash of an algorithm; `None` if the algorithm doesn't use RSA.
fn rsa_parameters(algorithm: Algorithm) -> Option<&'static RsaParameters> {
    match algorithm {
        Algorithm::Rs256 => Some(&signature::RSA_PKCS1_2048_8192_SHA256),
        Algorithm::Rs384 => Some(&signature::RSA_PKCS1_2048_8192_SHA384),
        Algorithm::Rs512 => Some(&signature::RSA_PKCS1_2048_8192_SHA512),
        Algorithm::Ps256 => Some(&signature::RSA_PSS_2048_8192_SHA256),
        Algorithm::Ps384 => Some(&signature::RSA_PSS_2048_8192_SHA384),
        Algorithm::Ps512 => Some(&signature::RSA_PSS_2048_8192_SHA512),
        _ => None,
    }
}

/// Builds the key material. Rejects a key that would otherwise fail later, on every token.
fn build_material(
    algorithm: Algorithm,
    components: KeyComponents<'_>,
) -> Result<KeyMaterial, KeyError> {
    let material = match (components, algorithm) {
        (KeyComponents::Rsa { n, e }, _) => {
            let (n, e) = (trim_leading_zeros(n), trim_leading_zeros(e));
            check_size(&n)?;
            let key = RsaPublicKeyComponents { n, e };
            rsa_parameters(algorithm).map(|parameters| KeyMaterial::Rsa(parameters, key))
        }
        (KeyComponents::Point(point), Algorithm::Es256) => {
            let key = p256::ecdsa::VerifyingKey::from_sec1_bytes(point).ok();
            let point = key.map(|key| key.to_encoded_point(false));
            point.map(|point| curve_key(&signature::ECDSA_P256_SHA256_FIXED, point.as_bytes()))
        }
        (KeyComponents::Point(point), Algorithm::Es384) => {
            let key = p384::ecdsa::VerifyingKey::from_sec1_bytes(point).ok();
            let point = key.map(|key| key.to_encoded_point(false));
            point.map(|point| curve_key(&signature::ECDSA_P384_SHA384_FIXED, point.as_bytes()))
        }
        (KeyComponents::Point(point), Algorithm::Es512) => {
            p521::ecdsa::VerifyingKey::from_sec1_bytes(point).ok().map(KeyMaterial::P521)
        }
        (KeyComponents::Ed25519(point), Algorithm::EdDsa) if is_ed25519_point(point) => {
            Some(curve_key(&signature::ED25519, point))
        }
        _ => None,
    };
    material.ok_or(KeyError::WrongAlgorithm(algorithm.name()))
}

/// `ring` verifies the signatures. It reads only uncompressed points.
fn curve_key(algorithm: &'static dyn VerificationAlgorithm, point: &[u8]) -> KeyMaterial {
    KeyMaterial::Curve(UnparsedPublicKey::new(algorithm, point.to_vec()))
}

/// Whether the bytes encode a point of the curve (RFC 8032, section 5.1.3). `ring` checks this only with a signature.
fn is_ed25519_point(bytes: &[u8]) -> bool {
    if bytes.len() != 32 {
        return false;
    }
    let y_mask = U256::MAX >> 1;
    let prime = y_mask.wrapping_sub(&U256::from_u8(18));
    let field = |number: U256| DynResidue::new(&number, DynResidueParams::new(&prime));
    let [one, a, b] = [1, 121_665, 121_666].map(|number| field(U256::from_u32(number)));
    let y_squared = field(U256::from_le_slice(bytes) & y_mask).square();
    // x² = b(y² - 1) / (b - ay²). The quotient has a square root if the product has one, which Euler's criterion tests.
    (b * (y_squared - one) * (b - a * y_squared)).pow(&(prime >> 1)) != -one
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

/// Some JWKS have numbers with a leading zero byte, which `ring` rejects.
fn trim_leading_zeros(number: &[u8]) -> Vec<u8> {
    number.iter().copied().skip_while(|byte| *byte == 0).collect()
}

fn check_size(modulus: &[u8]) -> Result<(), KeyError> {
    let bits = modulus.len() * 8 - modulus.first().map_or(0, |byte| byte.leading_zeros() as usize);
    match bits {
        RSA_BITS_MIN..=RSA_BITS_MAX => Ok(()),
        _ => Err(KeyError::RsaSize(bits)),
    }
}
