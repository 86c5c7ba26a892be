//! Verifies the signatures of requests to Pusher's HTTP API.
use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::Query;
use axum::http::{Method, StatusCode, Uri};
use md5::{Digest as _, Md5};

use super::app::{App, Apps};

/// Maximum difference between a request's timestamp and this node's clock, in seconds.
const CLOCK_SKEW_SECONDS_MAX: u64 = 600;

/// Why a request failed authentication.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct AuthError {
    pub(super) status: StatusCode,
    pub(super) reason: &'static str,
}

/// The parts of a request that its signature covers.
#[derive(Debug)]
pub(super) struct SignedRequest<'a> {
    pub(super) method: &'a Method,
    pub(super) uri: &'a Uri,
    pub(super) body: &'a [u8],
}

impl SignedRequest<'_> {
    /// The query parameters, with lowercase names.
    pub(super) fn parameters(uri: &Uri) -> BTreeMap<String, String> {
        let pairs = Query::<Vec<(String, String)>>::try_from_uri(uri);
        let pairs = pairs.map(|Query(pairs)| pairs).unwrap_or_default().into_iter();
        pairs.map(|(name, value)| (name.to_ascii_lowercase(), value)).collect()
    }

    /// Verifies the signature and returns the app that signed the request. `id` is the app ID in the path.
    pub(super) fn verify(
        &self,
        apps: &Apps,
        id: Option<&str>,
        now: u64,
    ) -> Result<Arc<App>, AuthError> {
        let unauthorized = |reason| Err(AuthError { status: StatusCode::UNAUTHORIZED, reason });
        let parameters = Self::parameters(self.uri);
        let parameter = |name: &str| parameters.get(name).map_or("", String::as_str);
        let Some(app) = apps.by_key(parameter("auth_key")) else {
            return unauthorized("auth_key isn't the key of an app");
        };
        // The Pusher library of webman, a PHP framework, always sends the same app ID, and no version.
        if parameters.contains_key("auth_version") && id.is_some_and(|id| id != &*app.id) {
            let reason = "auth_key doesn't belong to the app in the path";
            return Err(AuthError { status: StatusCode::NOT_FOUND, reason });
        }
        let time = parameter("auth_timestamp").parse::<u64>();
        if time.is_err() || time.is_ok_and(|time| time.abs_diff(now) > CLOCK_SKEW_SECONDS_MAX) {
            return unauthorized("auth_timestamp isn't within 600 s of this node's clock");
        }
        if !self.body.is_empty() && !parameter("body_md5").eq_ignore_ascii_case(&md5(self.body)) {
            return unauthorized("body_md5 doesn't match the body");
        }
        let signed = parameters.iter().filter(|(name, _)| *name != "auth_signature");
        let signed: Vec<_> = signed.map(|(name, value)| format!("{name}={value}")).collect();
        let is_signed = |path: &str| {
            let string_to_sign = format!("{}\n{path}\n{}", self.method, signed.join("&"));
            app.verify_signature(&string_to_sign, parameter("auth_signature"))
        };
        // Libraries differ: some sign the path without its prefix, or before they percent-encode it.
        let path = self.uri.path();
        let paths = [path, path.strip_prefix(&*apps.path_prefix).unwrap_or(path)];
        let decoded = |path| percent_encoding::percent_decode_str(path).decode_utf8_lossy();
        match paths.into_iter().any(|path| is_signed(path) || is_signed(&decoded(path))) {
            true => Ok(app.clone()),
            false => unauthorized(
                "auth_signature is invalid: the backend and this node need the same secret",
            ),
        }
    }
}

fn md5(body: &[u8]) -> String {
    Md5::digest(body).iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::app::tests::app;

    const BODY: &[u8] = br#"{"name":"hi","channel":"a","data":"{}"}"#;
    const QUERY: &str = "auth_key=key-1&auth_timestamp=1700000000&auth_version=1.0&body_md5=15686a16f14b3b8ebb9e84c9315f422e";
    const SIGNATURE: &str = "0e107319c4411dcc282427ac89a4e54a511e8f1a4d135cf1939981e900775b58";

    fn status(id: &str, query: &str, body: &[u8], now: u64) -> Option<StatusCode> {
        let apps = Apps::new([app()], "").expect("an app");
        let uri: Uri = format!("/apps/{id}/events?{query}").parse().expect("a URI");
        let request = SignedRequest { method: &Method::POST, uri: &uri, body };
        request.verify(&apps, Some(id), now).err().map(|error| error.status)
    }

    #[test]
    fn request_signatures_are_compatible_with_other_servers() {
        let signed = format!("{QUERY}&auth_signature={SIGNATURE}");
        let now = 1_700_000_100;
        assert_eq!(status("1", &signed, BODY, now), None);
        let unauthorized = Some(StatusCode::UNAUTHORIZED);
        assert_eq!(status("2", &signed, BODY, now), Some(StatusCode::NOT_FOUND));
        assert_eq!(status("1", &signed, b"{}", now), unauthorized);
        assert_eq!(status("1", &signed, BODY, now + 600), unauthorized);
        assert_eq!(status("1", &signed.replace("key-1", "key-2"), BODY, now), unauthorized);
        assert_eq!(status("1", &format!("{signed}&info=a"), BODY, now), unauthorized);
        assert_eq!(status("1", QUERY, BODY, now), unauthorized);
    }
}
