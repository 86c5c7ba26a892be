//! Authentication and authorization for the server API: API keys and their rights.
use std::borrow::Cow;
use std::sync::Mutex;
use std::time::Duration;

use axum::extract::Query;
use axum::http::{HeaderMap, Uri, header};
use tokio::time::Instant;

use super::error::ApiError;
use orbweb_config::{ApiKey, ApiRight};
use orbweb_runtime::faults::{Fault, Faults};
use orbweb_runtime::log::LogThrottle;
use orbweb_runtime::tasks::lock;

/// For this long, a caller with a removed key is taken for a backend that was overlooked, and then for a stranger.
const REMOVED_KEY_TTL: Duration = Duration::from_hours(24);
/// A backend that has published within this time isn't locked out, whoever else has its old key.
const PUBLISHED_TTL: Duration = Duration::from_mins(10);
/// Each refused call is compared with all removed keys.
const REMOVED_KEYS_MAX: usize = 16;

/// Reports calls whose key is missing or invalid, or lacks the required permission.
pub(super) struct RefusedCallers {
    throttle: Mutex<LogThrottle>,
    faults: Faults,
    /// The keys that reloads have removed, and when; the latest first.
    removed_keys: Vec<(ApiKey, Instant)>,
    /// When a current key has last published since the reload.
    published_at: Mutex<Option<Instant>>,
}

impl RefusedCallers {
    pub(super) fn new(faults: Faults) -> Self {
        Self {
            throttle: Mutex::default(),
            faults,
            removed_keys: Vec::new(),
            published_at: Mutex::default(),
        }
    }

    /// Its successor after a reload, which replaces the `old` keys.
    pub(super) fn reconfigured(&self, old: &[ApiKey], new: &[ApiKey]) -> Self {
        let known = old
            .iter()
            .map(|key| (key.clone(), Instant::now()))
            .chain(self.removed_keys.iter().cloned());
        let removed = known.filter(|(key, _)| new.iter().all(|it| it.hash != key.hash));
        Self {
            removed_keys: removed.take(REMOVED_KEYS_MAX).collect(),
            ..Self::new(self.faults.clone())
        }
    }

    /// Records that a backend has published with a current key.
    pub(super) fn record_publisher(&self) {
        if !self.removed_keys.is_empty() {
            *lock(&self.published_at) = Some(Instant::now());
            self.faults.clear(Fault::RemovedKey);
        }
    }

    /// Sets a fault if a refused request has a key that was valid until recently, and no backend publishes.
    pub(super) fn check_for_removed_key(&self, uri: &Uri, headers: &HeaderMap) {
        if lock(&self.published_at).is_some_and(|at| at.elapsed() < PUBLISHED_TTL) {
            return;
        }

        for (key, removed_at) in &self.removed_keys {
            if removed_at.elapsed() < REMOVED_KEY_TTL
                && find(std::slice::from_ref(key), uri, headers).is_ok()
            {
                let key = match key.name.as_str() {
                    "" => "a key".to_owned(),
                    name => format!("the key `{name}`"),
                };
                self.faults.set(
                    Fault::RemovedKey,
                    format_args!("it calls with {key} that a reload has removed"),
                );
            }
        }
    }

    pub(super) fn log(&self, error: &ApiError) {
        self.faults.set(Fault::CallsRefused, error);

        let mut causes = lock(&self.throttle);
        if let Some(count) = causes.record(&error.to_string()) {
            tracing::warn!(count, %error, "api.refused");
        }
    }
}

/// Finds the API key of a request in `X-API-Key: KEY`, `Authorization: apikey KEY` or `?api_key=KEY`. Request URLs are
/// never logged, so keys don't leak into the log.
pub(super) fn find<'a>(
    keys: &'a [ApiKey],
    uri: &Uri,
    headers: &HeaderMap,
) -> Result<&'a ApiKey, ApiError> {
    if keys.is_empty() {
        return Err(ApiError::Unauthorized("no API key is configured (`api.keys`)"));
    }
    let candidates = [from_api_key_header(headers), from_authorization(headers), from_query(uri)];
    let mut candidates = candidates.into_iter().flatten().peekable();
    if candidates.peek().is_none() {
        return Err(ApiError::Unauthorized("the header X-API-Key is missing"));
    }
    ApiKey::find_match(keys, candidates.map(Cow::into_owned))
        .ok_or(ApiError::Unauthorized("the API key is wrong"))
}

/// Fails if the key lacks the right that the method requires.
pub(super) fn authorize(key: &ApiKey, method: &str, required: ApiRight) -> Result<(), ApiError> {
    if key.rights.contains(&required) {
        return Ok(());
    }
    let (name, right) = (&key.name, required.name());
    Err(ApiError::PermissionDenied(format!(
        "the key `{name}` lacks the right `{right}`, which `{method}` needs"
    )))
}

fn from_api_key_header(headers: &HeaderMap) -> Option<Cow<'_, str>> {
    headers.get("x-api-key")?.to_str().ok().map(Cow::from)
}

fn from_authorization(headers: &HeaderMap) -> Option<Cow<'_, str>> {
    let (scheme, key) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("apikey").then(|| key.trim().into())
}

fn from_query(uri: &Uri) -> Option<Cow<'static, str>> {
    let Query(fields) = Query::<Vec<(String, String)>>::try_from_uri(uri).ok()?;
    fields.into_iter().find(|(name, _)| name == "api_key").map(|(_, key)| key.into())
}
