//! A private key for signing JWTs. Nodes have none: only `orbweb token` and tests use it.
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm as Jwt, EncodingKey, crypto};
use p521::SecretKey;
use p521::ecdsa::signature::Signer as _;
use p521::ecdsa::{Signature, SigningKey as P521Key};
use p521::pkcs8::{DecodePrivateKey as _, PrivateKeyInfo, SecretDocument};
use serde::Serialize;
use serde_json::json;
use thiserror::Error;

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
    material: KeyMaterial,
}

enum KeyMaterial {
    Jwt(Jwt, EncodingKey),
    P521(Box<P521Key>),
}

impl SigningKey {
    /// Parses a secret for the HMAC algorithms, otherwise a private key in PEM.
    pub fn parse(algorithm: Algorithm, text: &str) -> Result<Self, SigningError> {
        let invalid = || SigningError::WrongAlgorithm(algorithm.name());
        let material = match algorithm {
            Algorithm::Es512 => {
                let (label, _) =
                    SecretDocument::from_pem(text).map_err(|_| SigningError::Malformed)?;
                if label != "PRIVATE KEY" {
                    return Err(SigningError::Malformed);
                }
                let key = SecretKey::from_pkcs8_pem(text).map_err(|_| invalid())?;
                let key = P521Key::from_slice(&key.to_bytes()).map_err(|_| invalid())?;
                KeyMaterial::P521(Box::new(key))
            }
            _ => {
                let jwt = algorithm.name().parse().map_err(|_| invalid())?;
                KeyMaterial::Jwt(jwt, encoding_key(algorithm, text)?)
            }
        };
        let key = Self { algorithm, material };
        // Some mismatches between key and algorithm appear only when signing.
        key.signature(b"").ok_or_else(invalid)?;
        Ok(key)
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
        let signature = self.signature(message.as_bytes());
        let signature = signature.ok_or(SigningError::WrongAlgorithm(self.algorithm.name()))?;
        Ok(format!("{message}.{signature}"))
    }

    /// The signature of a message, in base64url.
    fn signature(&self, message: &[u8]) -> Option<String> {
        match &self.material {
            KeyMaterial::Jwt(algorithm, key) => crypto::sign(message, key, *algorithm).ok(),
            KeyMaterial::P521(key) => {
                let signature: Signature = key.try_sign(message).ok()?;
                Some(URL_SAFE_NO_PAD.encode(signature.to_bytes()))
            }
        }
    }
}

fn encoding_key(algorithm: Algorithm, text: &str) -> Result<EncodingKey, SigningError> {
    if algorithm.is_symmetric() {
        return Ok(EncodingKey::from_secret(text.as_bytes()));
    }
    let (label, document) = SecretDocument::from_pem(text).map_err(|_| SigningError::Malformed)?;
    let der = document.as_bytes();
    match (label, algorithm.name()) {
        ("RSA PRIVATE KEY", _) => Ok(EncodingKey::from_rsa_der(der)),
        ("PRIVATE KEY", "EdDSA") => Ok(EncodingKey::from_ed_der(der)),
        ("PRIVATE KEY", "ES256" | "ES384") => Ok(EncodingKey::from_ec_der(der)),
        ("PRIVATE KEY", _) => {
            let info = PrivateKeyInfo::try_from(der).map_err(|_| SigningError::Malformed)?;
            Ok(EncodingKey::from_rsa_der(info.private_key))
        }
        _ => Err(SigningError::Malformed),
    }
}
