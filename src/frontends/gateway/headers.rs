//! Reads the values of request headers.
use axum::http::{HeaderMap, header};

/// A header value as a string; empty if it is missing.
pub(super) fn header_str(headers: &HeaderMap, name: header::HeaderName) -> &str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// Whether a comma-separated header contains a token. The header may span several lines.
pub(super) fn header_contains(headers: &HeaderMap, name: header::HeaderName, token: &str) -> bool {
    let lines = headers.get_all(name).iter().filter_map(|line| line.to_str().ok());
    lines.flat_map(|line| line.split(',')).any(|item| item.trim().eq_ignore_ascii_case(token))
}
