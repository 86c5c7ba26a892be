//! A private key for signing JWTs. Nodes have none: only `orbweb token` and tests use it.
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use p521::ecdsa::signature::{RandomizedSigner as _, SignatureEncoding, Signer};
use p521::pkcs8::{AssociatedOid, DecodePrivateKey as _, PrivateKeyInfo, SecretDocument};
use ring::hmac;
use ring::signature::Ed25519KeyPair;
use rsa::pkcs1::DecodeRsaPrivateKey as _;
use rsa::rand_core::OsRng;
use rsa::sha2::digest::{Digest, FixedOutputReset};
use rsa::sha2::{Sha256, Sha384, Sha512};
use rsa::{RsaPrivateKey, pkcs1v15, pss};
use serde::Serialize;
use serde_json::json;
use thiserror::Error;

use super::key::hmac_algorithm;
use orbweb_config::token_key::Algorithm;

/// Why a token can't be signed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum SigningError {
    /// The input isn't a private key in a supported PEM format.
    #[error(
        "it isn't a private key in PEM, which begins with -----BEGIN PRIVATE KEY-----; `openssl pkcs8 -topk8 -nocrypt` converts other formats"
    )]
    Malformed,
    /// The key doesn't match the algorithm.
    #[error("it is not a private key for {0}")]
    WrongAlgorithm(&'static str),
    /// The claims can't be serialized.
    #[error("the claims can't be serialized as JSON: {0}")]
    Claims(String),
}

/// A key that signs tokens with one algorithm.
pub struct SigningKey {
    algorithm: Algorithm,
    sign_message: SignMessage,
}

/// Returns the signature of a message.
type SignMessage = Box<dyn Fn(&[u8]) -> Option<Vec<u8>> + Send + Sync>;

impl SigningKey {
    /// Parses a secret for the HMAC algorithms, otherwise a private key in PEM.
    pub fn parse(algorithm: Algorithm, text: &str) -> Result<Self, SigningError> {
        let invalid = || SigningError::WrongAlgorithm(algorithm.name());
        let sign_message: SignMessage = match hmac_algorithm(algorithm) {
            Some(hmac) => {
                let key = hmac::Key::new(hmac, text.as_bytes());
                Box::new(move |message| Some(hmac::sign(&key, message).as_ref().to_vec()))
            }
            None => match SecretDocument::from_pem(text) {
                Ok(("PRIVATE KEY" | "RSA PRIVATE KEY", document)) => {
                    from_der(algorithm, document.as_bytes()).ok_or_else(invalid)?
                }
                _ => return Err(SigningError::Malformed),
            },
        };
        // Some mismatches between key and algorithm appear only when signing.
        sign_message(b"").ok_or_else(invalid)?;
        Ok(Self { algorithm, sign_message })
    }

    /// Creates a signed token. `id` is the `kid` of its header.
    pub fn sign(&self, id: Option<&str>, claims: &impl Serialize) -> Result<String, SigningError> {
        let mut header = json!({ "alg": self.algorithm.name(), "typ": "JWT" });
        if let Some(id) = id {
            header["kid"] = id.into();
        }
        let claims =
            serde_json::to_vec(claims).map_err(|error| SigningError::Claims(error.to_string()))?;
        let encode = |part: &[u8]| URL_SAFE_NO_PAD.encode(part);
        let message = format!("{}.{}", encode(header.to_string().as_bytes()), encode(&claims));
        let signature = (self.sign_message)(message.as_bytes());
        let signature = signature.ok_or(SigningError::WrongAlgorithm(self.algorithm.name()))?;
        Ok(format!("{message}.{}", encode(&signature)))
    }
}

/// Parses a private key in PKCS#8. An RSA key may also be in PKCS#1.
fn from_der(algorithm: Algorithm, der: &[u8]) -> Option<SignMessage> {
    match algorithm {
        Algorithm::Hs256 | Algorithm::Hs384 | Algorithm::Hs512 => None,
        Algorithm::Rs256 | Algorithm::Ps256 => rsa_signer::<Sha256>(algorithm, der),
        Algorithm::Rs384 | Algorithm::Ps384 => rsa_signer::<Sha384>(algorithm, der),
        Algorithm::Rs512 | Algorithm::Ps512 => rsa_signer::<Sha512>(algorithm, der),
        Algorithm::Es256 => {
            let key = p256::ecdsa::SigningKey::from_pkcs8_der(der).ok()?;
            Some(ecdsa_signer::<p256::ecdsa::Signature>(key))
        }
        Algorithm::Es384 => {
            let key = p384::ecdsa::SigningKey::from_pkcs8_der(der).ok()?;
            Some(ecdsa_signer::<p384::ecdsa::Signature>(key))
        }
        Algorithm::Es512 => {
            let secret = p521::SecretKey::from_pkcs8_der(der).ok()?;
            let key = p521::ecdsa::SigningKey::from_slice(&secret.to_bytes()).ok()?;
            Some(ecdsa_signer::<p521::ecdsa::Signature>(key))
        }
        Algorithm::EdDsa => {
            let key = Ed25519KeyPair::from_pkcs8_maybe_unchecked(der).ok()?;
            Some(Box::new(move |message| Some(key.sign(message).as_ref().to_vec())))
        }
    }
}

fn ecdsa_signer<S: SignatureEncoding>(key: impl Signer<S> + Send + Sync + 'static) -> SignMessage {
    Box::new(move |message| Some(key.try_sign(message).ok()?.to_vec()))
}

/// `ring` signs only with keys of 2048, 3072 or 4096 bits, but a node accepts all sizes in between.
fn rsa_signer<H>(algorithm: Algorithm, der: &[u8]) -> Option<SignMessage>
where
    H: Digest + AssociatedOid + FixedOutputReset + Send + Sync + 'static,
{
    let pkcs1 = PrivateKeyInfo::try_from(der).map_or(der, |info| info.private_key);
    let key = RsaPrivateKey::from_pkcs1_der(pkcs1).ok()?;
    if algorithm.name().starts_with("PS") {
        let key = pss::BlindedSigningKey::<H>::new(key);
        Some(Box::new(move |message| {
            Some(key.try_sign_with_rng(&mut OsRng, message).ok()?.to_vec())
        }))
    } else {
        let key = pkcs1v15::SigningKey::<H>::new(key);
        Some(Box::new(move |message| {
            Some(key.try_sign_with_rng(&mut OsRng, message).ok()?.to_vec())
        }))
    }
}
