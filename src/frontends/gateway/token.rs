//! JWT verification: the keys that a node accepts, and the claims of client tokens. The gateway verifies a token when a
//! client connects, subscribes, or refreshes either.
use std::borrow::Cow;

use serde::Deserialize;
use serde_json::value::RawValue;
use thiserror::Error;

use super::refusals::Cause;
use orbweb_config::token_key::{Algorithm, TokenPurpose};

mod claims;
pub(super) mod hook_results;
mod jwks;
mod key;
mod lifetime;
mod parse;
mod signing;
#[cfg(test)]
mod tests;

pub use claims::{ConnectClaims, Credentials, Grant, SubscriptionClaims};
pub use jwks::{KEYS_MAX, KeySet, KeySetError};
pub use key::{Key, KeyError};
pub use lifetime::Lifetime;
pub use signing::{SigningError, SigningKey};

use claims::RawClaims;
use jwks::SignatureCheck;
use parse::{decode_part, excerpt, parse_part};

/// The sustained number of token verifications that one client may cause per second. Some signatures take a millisecond
/// to verify, which blocks the thread.
pub const TOKENS_PER_SECOND: u32 = 20;
/// The tolerated clock skew between the token issuer and this node, in seconds. Connections and subscriptions stay open
/// this long after their token expires.
pub const LEEWAY_SECONDS: u64 = 30;
/// The maximum time that a connection or a subscription outlives its token while the key for the next token can't be
/// fetched.
pub const OUTAGE_SECONDS: u64 = 12 * 3600;
/// The upper bound for `client.user_bytes_max`, the maximum size of a user id in bytes.
pub const USER_BYTES_MAX: usize = 1024;
/// The largest plausible clock skew. An `iat` further in the future isn't in seconds, so it is ignored.
const AHEAD_SECONDS_MAX: u64 = 365 * 24 * 3600;

/// Why a token is rejected. The text is short, because clients receive it as their close reason.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum TokenError {
    /// The token has expired. The client should get a new one.
    #[error("it expired {0} s ago")]
    Expired(u64),
    /// The token isn't valid yet by this node's clock. A new one may be.
    #[error("its {claim} is {seconds} s ahead of this server's clock")]
    NotYetValid {
        /// `nbf` or `iat`.
        claim: &'static str,
        /// Seconds until the token becomes valid.
        seconds: u64,
    },
    /// The token isn't a well-formed JWT.
    #[error("it isn't a JWT: {0}")]
    Malformed(String),
    /// The node has no verification key.
    #[error("this server has no key for tokens (token.hmac_secret, token.keys, token.jwks_url)")]
    NoKey,
    /// None of this node's keys matches the signature.
    #[error("it is signed with another secret or key than this server has for {0}")]
    InvalidSignature(String),
    /// The key must be fetched first. The same token may be accepted soon.
    #[error("the key that signed it is still being fetched from token.jwks_url")]
    Fetching,
    /// The key must be fetched first, but the JWKS endpoint is unreachable.
    #[error("the key that signed it isn't known yet, and token.jwks_url can't be reached")]
    Unreachable,
    /// The node has no key for the token's algorithm.
    #[error("it is signed with {found}; {expected} is expected")]
    Algorithm {
        /// The algorithm in the token's header.
        found: String,
        /// The algorithms of the node's keys.
        expected: String,
    },
    /// A claim has an invalid value.
    #[error("{0}")]
    Claim(String),
}

impl TokenError {
    /// The cause under which the refusal is counted.
    pub fn cause(&self) -> Cause {
        match self {
            Self::Expired(_) | Self::NotYetValid { .. } => Cause::TokenTime,
            Self::Malformed(_) => Cause::TokenForm,
            Self::InvalidSignature(_) | Self::NoKey => Cause::TokenSecret,
            Self::Fetching | Self::Unreachable => Cause::TokenKey,
            Self::Algorithm { .. } => Cause::TokenAlgorithm,
            Self::Claim(_) => Cause::TokenClaim,
        }
    }

    /// Whether another token may be accepted. Backends rotate keys and fix claims while clients still hold old tokens.
    /// Only a node without any key accepts no token.
    pub fn is_retryable_with_new_token(&self) -> bool {
        *self != Self::NoKey
    }

    /// Whether the same token may be accepted soon.
    pub fn is_temporary(&self) -> bool {
        self.cause() == Cause::TokenKey
    }
}

#[derive(Deserialize)]
struct TokenHeader<'a> {
    #[serde(borrow, default)]
    alg: Cow<'a, str>,
    #[serde(borrow)]
    kid: Option<&'a RawValue>,
    /// Critical extensions that change the token's meaning (RFC 7515, 4.1.11).
    #[serde(borrow)]
    crit: Option<&'a RawValue>,
}

/// The key that has signed a token.
#[derive(Clone, Copy)]
struct Signer {
    source: KeySource,
    purpose: Option<TokenPurpose>,
}

/// Where a key comes from, which says who else trusts it.
#[derive(Clone, Copy)]
enum KeySource {
    /// A secret in the configuration.
    Secret,
    /// A public key in the configuration. It is the backend's own, or that of an identity provider.
    PublicKey,
    /// The JWKS. An identity provider signs the tokens of many applications with these keys.
    Jwks,
}

/// The claims of a token of either kind.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Token {
    /// A connect token.
    Connect(ConnectClaims),
    /// A subscription token for one channel.
    Subscription(SubscriptionClaims),
}

/// The `sub` claim of a token, without verification. Use it only to diagnose why the token was refused.
pub(super) fn unverified_user(token: &str) -> Option<Box<str>> {
    #[derive(Deserialize)]
    struct SubjectClaim {
        sub: String,
    }
    let SubjectClaim { mut sub } =
        parse_part(&decode_part(token.split('.').nth(1)?, "claims").ok()?, "claims").ok()?;
    sub.truncate(sub.floor_char_boundary(USER_BYTES_MAX));
    (!sub.is_empty()).then(|| sub.into())
}

/// Verifies tokens. Each key has one algorithm, which never comes from a token's header. The default verifier accepts
/// no token.
#[derive(Clone, Debug, Default)]
pub struct TokenVerifier {
    /// The statically configured keys.
    pub keys: Vec<Key>,
    /// The keys fetched from a JWKS endpoint.
    pub jwks: Option<KeySet>,
    /// A value that the `aud` claim must contain. Without one, no token of an identity provider may name an application.
    pub audience: Option<String>,
    /// The required value of the `iss` claim, if set.
    pub issuer: Option<String>,
    /// Channels with this name prefix require a subscription token.
    pub private_prefix: Option<String>,
    /// Whether a connect token must have a `sub` claim. An empty one means an anonymous client.
    pub requires_user: bool,
}

impl TokenVerifier {
    /// Creates a verifier for HS256 tokens that are signed with this secret.
    pub fn new(secret: &[u8]) -> Self {
        Self { keys: vec![Key::hs256(secret)], ..Self::default() }
    }

    /// Verifies a token's signature, times, audience and issuer, and returns its claims. `now` is in seconds since the
    /// Unix epoch.
    pub fn decode(&self, token: &str, now: u64) -> Result<Token, TokenError> {
        let (claims, Signer { source, purpose }) = self.verify_signature(token)?;
        let json = decode_part(claims, "claims")?;
        let claims: RawClaims<'_> = parse_part(&json, "claims")?;
        claims.validate(self, source, now)?;
        match claims.parse_channel()? {
            Some(channel) => {
                Ok(Token::Subscription(claims.subscription_claims(channel, &json, now)?))
            }
            None if purpose == Some(TokenPurpose::Subscribe) => Err(TokenError::Claim(
                "it has no channel claim, and its signing key is only for subscription tokens"
                    .to_owned(),
            )),
            None if self.requires_user && !claims.has_user() => Err(TokenError::Claim(
                "it has no sub, which names the user, and client.allow_anonymous isn't set"
                    .to_owned(),
            )),
            None => Ok(Token::Connect(claims.connect_claims(now)?)),
        }
    }

    /// Verifies a connect token and returns its claims. A subscription token is rejected, because its bearer may not
    /// have all of the user's permissions.
    pub fn verify(&self, token: &str, now: u64) -> Result<ConnectClaims, TokenError> {
        match self.decode(token, now)? {
            Token::Connect(claims) => Ok(claims),
            Token::Subscription(_) => Err(TokenError::Claim(
                "it has a channel claim, so it is a subscription token, not a connect token"
                    .to_owned(),
            )),
        }
    }

    /// Verifies a subscription token and returns its claims.
    pub fn verify_subscription(
        &self,
        token: &str,
        now: u64,
    ) -> Result<SubscriptionClaims, TokenError> {
        match self.decode(token, now)? {
            Token::Subscription(claims) => Ok(claims),
            Token::Connect(_) => Err(TokenError::Claim(
                "it has no channel claim, so it is not a subscription token".to_owned(),
            )),
        }
    }

    /// Whether a client needs a subscription token for a channel of this name.
    pub fn is_private(&self, channel: &str) -> bool {
        self.private_prefix.as_ref().is_some_and(|prefix| channel.starts_with(prefix.as_str()))
    }

    /// Verifies a token's signature. Returns the claims, still encoded, and the key that has signed them.
    fn verify_signature<'a>(&self, token: &'a str) -> Result<(&'a str, Signer), TokenError> {
        let parts = token.rsplit_once('.');
        let parts = parts
            .and_then(|(signed, signature)| Some((signed, signature, signed.split_once('.')?)));
        let Some((message, signature, (header, claims))) = parts else {
            return Err(TokenError::Malformed("expected three parts separated by dots".to_owned()));
        };
        let header = decode_part(header, "header")?;
        let TokenHeader { alg, kid, crit } = parse_part(&header, "header")?;
        if let Some(crit) = crit {
            let reason = format!(
                "its crit header requires {}, but no extensions are supported",
                excerpt(crit.get())
            );
            return Err(TokenError::Malformed(reason));
        }
        let kid: Option<String> = kid.and_then(|kid| serde_json::from_str(kid.get()).ok());
        let verifies = |key: &Key| key.verify(message, signature);
        let id_matches = |key: &&Key| kid.is_none() || key.id.is_none() || key.id == kid;
        let candidates =
            self.keys.iter().filter(|key| key.algorithm.name() == alg).filter(id_matches);
        let mut signers = candidates.filter(|key| verifies(key));
        if let Some(first) = signers.next() {
            // The same key may be configured a second time, for both kinds of token.
            let purpose = first.purpose.filter(|_| signers.all(|key| key.purpose.is_some()));
            let source = if first.algorithm.is_symmetric() {
                KeySource::Secret
            } else {
                KeySource::PublicKey
            };
            return Ok((claims, Signer { source, purpose }));
        }
        match self.jwks.as_ref().map(|set| set.check_signature(&alg, kid.as_deref(), verifies)) {
            Some(SignatureCheck::Valid) => {
                Ok((claims, Signer { source: KeySource::Jwks, purpose: None }))
            }
            Some(SignatureCheck::Pending) => Err(TokenError::Fetching),
            Some(SignatureCheck::Unreachable) => Err(TokenError::Unreachable),
            Some(SignatureCheck::Invalid) | None => Err(self.signature_error(&alg)),
        }
    }

    /// The error for a token that no key verifies.
    fn signature_error(&self, algorithm: &str) -> TokenError {
        let mut names: Vec<&str> = self.keys.iter().map(|key| key.algorithm.name()).collect();
        if self.jwks.is_some() {
            let public = Algorithm::ALL.iter().filter(|it| !it.is_symmetric());
            names.extend(public.map(|it| it.name()));
        }
        names.sort_unstable();
        names.dedup();
        match names.as_slice() {
            [] => TokenError::NoKey,
            names if names.contains(&algorithm) => {
                TokenError::InvalidSignature(algorithm.to_owned())
            }
            names => {
                TokenError::Algorithm { found: excerpt(algorithm), expected: names.join(" or ") }
            }
        }
    }
}
