//! Authentication and authorization for the server API: API keys and their rights.
use std::borrow::Cow;
use std::sync::Mutex;

use axum::extract::Query;
use axum::http::{HeaderMap, Uri, header};

use super::error::ApiError;
use orbweb_config::{ApiKey, ApiRight};
use orbweb_runtime::log::LogThrottle;
use orbweb_runtime::tasks::lock;

/// Logs calls whose key is missing or invalid, or lacks the required right.
#[derive(Debug, Default)]
pub(super) struct RefusedCallers(Mutex<LogThrottle>);

impl RefusedCallers {
    pub(super) fn log(&self, error: &ApiError) {
        let mut causes = lock(&self.0);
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
