//! Builds HTTP responses with a JSON body.
use std::convert::Infallible;

use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use futures_util::stream::iter;

pub(super) fn json(text: &str) -> Response {
    let body = Body::from(text.to_owned());
    ([(header::CONTENT_TYPE, "application/json")], body).into_response()
}

/// Builds a JSON response from these parts without copying them.
pub(super) fn chunked_json(parts: [Bytes; 3]) -> Response {
    let len = parts.iter().map(Bytes::len).sum::<usize>();
    let body = Body::from_stream(iter(parts.map(Ok::<_, Infallible>)));
    let headers = [
        (header::CONTENT_TYPE, "application/json".to_owned()),
        (header::CONTENT_LENGTH, len.to_string()),
    ];
    (headers, body).into_response()
}
