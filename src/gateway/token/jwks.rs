//! Keys that another server publishes as a JWKS (RFC 7517). The node fetches them and puts them here; the
//! gateway asks here, never waits, and says which keys it misses.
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
use crate::config::token_key::{Algorithm, KEY_ID_BYTES_MAX};
use crate::tasks::lock;

/// Most keys of a set. Servers publish a few: the present key, the next and the last.
pub const KEYS_MAX: usize = 100;
/// Most ids of missing keys that are remembered. Clients can write any.
const MISSING_MAX: usize = 64;
/// A set of this age has all keys that its server publishes. Longer than the pause between two fetches, so that a token
/// that an older set doesn't explain is accepted or refused when it comes again.
pub(super) const FRESH_FOR: Duration = Duration::from_secs(10);

/// Why a JWKS can't be used.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum KeySetError {
    /// It is something else.
    #[error("it isn't a JWKS, an object with the list `keys`: {0}")]
    Malformed(String),
    /// It has keys in the form that Google has used before JWKS.
    #[error(
        "it has certificates, and a JWKS is expected; that of Firebase is at https://www.googleapis.com/service_accounts/v1/jwk/securetoken@system.gserviceaccount.com"
    )]
    Certificates,
    /// It is too long.
    #[error("it has {0} keys; at most {KEYS_MAX} are allowed")]
    TooManyKeys(usize),
    /// It has no key for tokens.
    #[error("none of its {keys} keys can verify tokens{}", .last_error.as_ref().map(|error| format!(": {error}")).unwrap_or_default())]
    NoUsableKey {
        /// The number of keys.
        keys: usize,
        /// The fault of the last key that is meant for tokens.
        last_error: Option<KeyError>,
    },
}

/// A set of keys that is replaced from time to time. Clones are the same set.
#[derive(Debug, Clone, Default)]
pub struct KeySet(Arc<SharedKeys>);

#[derive(Debug, Default)]
struct SharedKeys {
    /// `None` until the first set has come.
    set: ArcSwapOption<LoadedKeys>,
    /// Whether the last fetch has failed.
    is_failing: AtomicBool,
    ids: Mutex<KeyIds>,
    refresh_needed: Notify,
}

#[derive(Debug)]
struct LoadedKeys {
    keys: Vec<Key>,
    /// The text from which they were read.
    jwks: Box<str>,
    /// When their server gave them to this node; `None` = another node did.
    fetched_at: Option<Instant>,
}

#[derive(Debug, Default)]
struct KeyIds {
    /// Ids of keys that tokens have named since the last fetch began.
    requested: BTreeSet<String>,
    /// Ids that were still missing after the last fetch that was made for them.
    missing: BTreeSet<String>,
}

impl KeyIds {
    /// Remembers the ids that a new set lacks: those for which it was fetched, and earlier ones, because clients may take
    /// longer than the next fetch to try again.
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
    /// One of the keys made it.
    Valid,
    /// None did.
    Invalid,
    /// The key may be there soon.
    Pending,
    /// The key may exist, but the last fetch has failed.
    Unreachable,
}

impl KeySet {
    /// Replaces the keys by those of a JWKS. `requested` is what [`KeySet::take_requested`] returned before that was
    /// fetched. If it can't be used, the keys stay as they are. Returns the number of keys.
    pub fn update(&self, jwks: &str, requested: BTreeSet<String>) -> Result<usize, KeySetError> {
        let keys = parse_jwks(jwks)?;
        let is_missing = |id: &String| !keys.iter().any(|key| key.id.as_ref() == Some(id));
        lock(&self.0.ids).record_missing(requested, is_missing);
        self.0.is_failing.store(false, Ordering::Relaxed);
        Ok(self.store(keys, jwks, Some(Instant::now())))
    }

    /// Takes the keys of a JWKS that another node fetched some time ago. Newer ones may be missing.
    pub fn update_from_peer(&self, jwks: &str) -> Result<usize, KeySetError> {
        Ok(self.store(parse_jwks(jwks)?, jwks, None))
    }

    fn store(&self, keys: Vec<Key>, jwks: &str, fetched_at: Option<Instant>) -> usize {
        let count = keys.len();
        self.0.set.store(Some(Arc::new(LoadedKeys { keys, jwks: jwks.into(), fetched_at })));
        count
    }

    /// Notes that no new set can be fetched. Until the next one comes, clients whose key isn't here needn't suffer.
    pub fn record_failure(&self) {
        self.0.is_failing.store(true, Ordering::Relaxed);
    }

    /// Whether a set has come.
    pub fn is_loaded(&self) -> bool {
        self.0.set.load().is_some()
    }

    /// The JWKS that is in use, for another node that can't fetch it.
    pub fn jwks(&self) -> Option<String> {
        self.0.set.load().as_ref().map(|set| set.jwks.to_string())
    }

    /// Waits until a token comes whose key isn't here.
    pub async fn refresh_requested(&self) {
        self.0.refresh_needed.notified().await;
    }

    /// The ids of the keys that tokens have named in vain since the last call.
    pub fn take_requested(&self) -> BTreeSet<String> {
        std::mem::take(&mut lock(&self.0.ids).requested)
    }

    /// Looks for the key that made a signature. `id` is the `kid` of the token.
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
            // A service with one key needn't name it, and may give the next one the same name.
            _ => {
                self.0.refresh_needed.notify_one();
                let is_fresh =
                    fetched_at.is_some_and(|fetched_at| fetched_at.elapsed() < FRESH_FOR);
                if is_fresh { SignatureCheck::Invalid } else { self.pending_or_unreachable() }
            }
        }
    }

    /// Asks for a new set because of a key that isn't in this one.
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

    /// The finding about a key that the next set may have.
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

/// The keys that can verify tokens. Others are skipped: a set may have keys for other purposes.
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
    /// The algorithms that the key is for; none if it isn't for tokens. A secret doesn't belong into a public set, so none
    /// is taken.
    fn algorithms(&self) -> Vec<Algorithm> {
        use Algorithm::{EdDsa, Es256, Es384, Es512, Ps256, Ps384, Ps512, Rs256, Rs384, Rs512};
        if self.r#use.as_deref().is_some_and(|purpose| purpose != "sig") {
            return Vec::new();
        }
        // Without `alg`, the kind of key decides.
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
            // RFC 9864 names the curve.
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
