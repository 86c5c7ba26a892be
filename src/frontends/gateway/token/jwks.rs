//! A cache of the keys that another server publishes as a JWKS (RFC 7517). The node fetches the keys and stores them
//! here. The gateway looks keys up without blocking, and records the ids that are missing.
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use serde::Deserialize;
use serde_json::value::RawValue;
use thiserror::Error;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::key::{Key, KeyComponents, KeyError};
use super::parse::from_base64;
use orbweb_config::token_key::{Algorithm, KEY_ID_BYTES_MAX};
use orbweb_runtime::tasks::lock;

/// Maximum number of keys in a set. Servers publish only a few: the current key, the next and the previous.
pub const KEYS_MAX: usize = 100;
/// Maximum number of missing key ids to remember. Clients can send arbitrary ids.
const MISSING_MAX: usize = 64;
/// A set younger than this is assumed to be complete. This is longer than the interval between fetches, so a token that
/// a stale set can't verify gets a definite result when it is retried.
pub(super) const FRESH_FOR: Duration = Duration::from_secs(10);

/// Why a JWKS can't be used.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum KeySetError {
    /// The document isn't a JWKS.
    #[error("it isn't a JWKS, an object with the list `keys`: {0}")]
    Malformed(String),
    /// The document has the certificate format that Google used before JWKS.
    #[error(
        "it contains certificates, but a JWKS is expected; the JWKS of Firebase is at https://www.googleapis.com/service_accounts/v1/jwk/securetoken@system.gserviceaccount.com"
    )]
    Certificates,
    /// The set has too many keys.
    #[error("it has {0} keys; at most {KEYS_MAX} are allowed")]
    TooManyKeys(usize),
    /// The set has no key that can verify tokens.
    #[error("none of its {keys} keys can verify tokens{}", .last_error.as_ref().map(|error| format!(": {error}")).unwrap_or_default())]
    NoUsableKey {
        /// The number of keys.
        keys: usize,
        /// The error of the last signing key.
        last_error: Option<KeyError>,
    },
}

/// A key set that is refreshed periodically. Clones share the same set.
#[derive(Debug, Clone, Default)]
pub struct KeySet(Arc<SharedKeys>);

#[derive(Debug, Default)]
struct SharedKeys {
    /// `None` until the first set is loaded.
    set: ArcSwapOption<LoadedKeys>,
    /// Whether the last fetch has failed.
    is_failing: AtomicBool,
    ids: Mutex<KeyIds>,
    refresh_needed: Notify,
}

#[derive(Debug)]
struct LoadedKeys {
    keys: Vec<Key>,
    /// The JSON from which the keys were parsed.
    jwks: Box<str>,
    /// When this node fetched the keys; `None` = they came from a peer.
    fetched_at: Option<Instant>,
}

#[derive(Debug, Default)]
struct KeyIds {
    /// Unknown key ids that tokens have used since the last fetch started.
    requested: BTreeSet<String>,
    /// Ids that were still missing after a fetch that was made for them.
    missing: BTreeSet<String>,
}

impl KeyIds {
    /// Records the ids that are missing from a new set: those that triggered the fetch, and earlier ones, because a
    /// client may retry only after the next fetch.
    fn record_missing(
        &mut self,
        requested: BTreeSet<String>,
        is_missing: impl Fn(&String) -> bool,
    ) {
        let previous = std::mem::take(&mut self.missing);
        self.missing =
            requested.into_iter().chain(previous).filter(is_missing).take(MISSING_MAX).collect();
    }
}

/// The result of checking a signature.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SignatureCheck {
    /// One of the keys verifies the signature.
    Valid,
    /// No key verifies it.
    Invalid,
    /// The key may arrive with the next fetch.
    Pending,
    /// The key may exist, but the last fetch has failed.
    Unreachable,
}

impl KeySet {
    /// Replaces the keys with those of a fetched JWKS, and returns their number. `requested` is what
    /// [`KeySet::take_requested`] returned before the fetch. An unusable JWKS leaves the keys unchanged.
    pub fn update(&self, jwks: &str, requested: BTreeSet<String>) -> Result<usize, KeySetError> {
        let keys = parse_jwks(jwks)?;
        let is_missing = |id: &String| !keys.iter().any(|key| key.id.as_ref() == Some(id));
        lock(&self.0.ids).record_missing(requested, is_missing);
        self.0.is_failing.store(false, Ordering::Relaxed);
        Ok(self.store(keys, jwks, Some(Instant::now())))
    }

    /// Loads a JWKS that a peer fetched earlier. Newer keys may be missing.
    pub fn update_from_peer(&self, jwks: &str) -> Result<usize, KeySetError> {
        Ok(self.store(parse_jwks(jwks)?, jwks, None))
    }

    fn store(&self, keys: Vec<Key>, jwks: &str, fetched_at: Option<Instant>) -> usize {
        let count = keys.len();
        self.0.set.store(Some(Arc::new(LoadedKeys { keys, jwks: jwks.into(), fetched_at })));
        count
    }

    /// Records that a fetch failed. Until one succeeds, clients whose key is missing get a temporary error, and their
    /// expiry is postponed.
    pub fn record_failure(&self) {
        self.0.is_failing.store(true, Ordering::Relaxed);
    }

    /// Whether a set has been loaded.
    pub fn is_loaded(&self) -> bool {
        self.0.set.load().is_some()
    }

    /// The current JWKS, for a peer that can't fetch it.
    pub fn jwks(&self) -> Option<String> {
        self.0.set.load().as_ref().map(|set| set.jwks.to_string())
    }

    /// Waits until a token needs a key that isn't in the set.
    pub async fn refresh_requested(&self) {
        self.0.refresh_needed.notified().await;
    }

    /// Takes the unknown key ids that tokens have used since the last call.
    pub fn take_requested(&self) -> BTreeSet<String> {
        std::mem::take(&mut lock(&self.0.ids).requested)
    }

    /// Checks a signature against the matching keys. `id` is the token's `kid`.
    pub(super) fn check_signature(
        &self,
        algorithm: &str,
        id: Option<&str>,
        verifies: impl Fn(&Key) -> bool,
    ) -> SignatureCheck {
        if Algorithm::from_name(algorithm).is_none_or(Algorithm::is_symmetric) {
            return SignatureCheck::Invalid;
        }
        let set = self.0.set.load();
        let Some(LoadedKeys { keys, fetched_at, .. }) = set.as_deref() else {
            self.0.refresh_needed.notify_one();
            return self.pending_or_unreachable();
        };
        let id_matches = |key: &&Key| id.is_none() || key.id.is_none() || key.id.as_deref() == id;
        let mut candidates =
            keys.iter().filter(id_matches).filter(|key| key.algorithm.name() == algorithm);
        if candidates.any(verifies) {
            return SignatureCheck::Valid;
        }
        match id {
            Some(id) if !keys.iter().any(|key| key.id.as_deref() == Some(id)) => {
                self.handle_unknown_id(id)
            }
            // An issuer with one key may omit the id, or reuse it for the next key.
            _ => {
                self.0.refresh_needed.notify_one();
                let is_fresh =
                    fetched_at.is_some_and(|fetched_at| fetched_at.elapsed() < FRESH_FOR);
                if is_fresh { SignatureCheck::Invalid } else { self.pending_or_unreachable() }
            }
        }
    }

    /// Requests a refresh because the set has no key with this id.
    fn handle_unknown_id(&self, id: &str) -> SignatureCheck {
        if id.len() > KEY_ID_BYTES_MAX {
            return SignatureCheck::Invalid;
        }
        let mut ids = lock(&self.0.ids);
        if ids.requested.len() < MISSING_MAX {
            ids.requested.insert(id.to_owned());
        }
        self.0.refresh_needed.notify_one();
        if ids.missing.contains(id) {
            SignatureCheck::Invalid
        } else {
            self.pending_or_unreachable()
        }
    }

    /// The result for a key that the next fetch may return.
    fn pending_or_unreachable(&self) -> SignatureCheck {
        match self.0.is_failing.load(Ordering::Relaxed) {
            true => SignatureCheck::Unreachable,
            false => SignatureCheck::Pending,
        }
    }
}

#[derive(Deserialize)]
struct Jwks<'a> {
    #[serde(borrow)]
    keys: Vec<&'a RawValue>,
}

#[derive(Deserialize)]
struct Jwk {
    kty: String,
    kid: Option<String>,
    alg: Option<String>,
    r#use: Option<String>,
    crv: Option<String>,
    n: Option<String>,
    e: Option<String>,
    x: Option<String>,
    y: Option<String>,
}

/// Parses the keys that can verify tokens. Other keys are skipped, because a set may have keys for other purposes.
fn parse_jwks(jwks: &str) -> Result<Vec<Key>, KeySetError> {
    let malformed = |error: serde_json::Error| match jwks.contains("-----BEGIN CERTIFICATE-----") {
        true => KeySetError::Certificates,
        false => KeySetError::Malformed(error.to_string()),
    };
    let Jwks { keys: all } = serde_json::from_str(jwks).map_err(malformed)?;
    if all.len() > KEYS_MAX {
        return Err(KeySetError::TooManyKeys(all.len()));
    }
    let (mut keys, mut last_error) = (Vec::new(), None);
    for jwk in all.iter().filter_map(|raw| serde_json::from_str::<Jwk>(raw.get()).ok()) {
        for algorithm in jwk.algorithms() {
            match jwk.key(algorithm) {
                Ok(key) => keys.push(key),
                Err(error) => last_error = Some(error),
            }
        }
    }
    if keys.is_empty() {
        Err(KeySetError::NoUsableKey { keys: all.len(), last_error })
    } else {
        Ok(keys)
    }
}

impl Jwk {
    /// The key's algorithms; empty if it isn't a signing key. Symmetric keys are ignored, because a secret doesn't
    /// belong in a public set.
    fn algorithms(&self) -> Vec<Algorithm> {
        use Algorithm::{EdDsa, Es256, Es384, Es512, Ps256, Ps384, Ps512, Rs256, Rs384, Rs512};
        if self.r#use.as_deref().is_some_and(|purpose| purpose != "sig") {
            return Vec::new();
        }
        // Without `alg`, the key type decides.
        let candidates: &[Algorithm] = match (self.kty.as_str(), self.crv.as_deref()) {
            ("RSA", _) => &[Rs256, Rs384, Rs512, Ps256, Ps384, Ps512],
            ("EC", Some("P-256")) => &[Es256],
            ("EC", Some("P-384")) => &[Es384],
            ("EC", Some("P-521")) => &[Es512],
            ("OKP", Some("Ed25519")) => &[EdDsa],
            _ => &[],
        };
        match self.alg.as_deref() {
            _ if candidates.is_empty() => Vec::new(),
            None => candidates.to_vec(),
            // RFC 9864 uses the curve as the algorithm name.
            Some("Ed25519") => vec![EdDsa],
            Some(name) => Algorithm::from_name(name).into_iter().collect(),
        }
    }

    fn key(&self, algorithm: Algorithm) -> Result<Key, KeyError> {
        let bytes = |part: &Option<String>| part.as_deref().and_then(from_base64);
        let (n, e, x, y) = (bytes(&self.n), bytes(&self.e), bytes(&self.x), bytes(&self.y));
        let point;
        let components = match (self.kty.as_str(), n, e, x, y) {
            ("RSA", Some(n), Some(e), ..) => {
                return Key::from_components(
                    self.kid.clone(),
                    algorithm,
                    KeyComponents::Rsa { n: &n, e: &e },
                );
            }
            ("EC", _, _, Some(x), Some(y)) => {
                point = [&[4], x.as_slice(), &y].concat();
                KeyComponents::Point(&point)
            }
            ("OKP", _, _, Some(x), _) => {
                point = x;
                KeyComponents::Ed25519(&point)
            }
            _ => return Err(KeyError::WrongAlgorithm(algorithm.name())),
        };
        Key::from_components(self.kid.clone(), algorithm, components)
    }
}
