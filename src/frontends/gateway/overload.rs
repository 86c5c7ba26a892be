//! Load shedding: rejects clients for which the node has no capacity, with a retry delay. A browser's `EventSource`
//! reconnects whenever a stream ends, but never after a status other than 200. So it gets an event stream with only a
//! `retry` field.
use std::ops::RangeInclusive;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;

/// The path for a browser's `EventSource`.
pub(super) const UNI_SSE_PATH: &str = "/connection/uni_sse";
/// The content type of server-sent events.
pub(super) const EVENT_STREAM: &str = "text/event-stream";
/// The retry delay for a refused client, in seconds. It is random, so that clients don't all retry at once.
const RETRY_AFTER_S: RangeInclusive<u16> = 2..=10;
/// How long a rejected client may take to send its request, and then to read the response.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(250);
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);
/// How much of a request is read before rejecting it. The relevant headers rarely come later.
const REQUEST_BYTES_MAX: usize = 8 * 1024;
/// The default response when the node has no capacity.
const OVERLOADED_RESPONSE: &str = "HTTP/1.1 503 Service Unavailable\r\nretry-after: 5\r\nconnection: close\r\n\
    content-type: text/plain; charset=utf-8\r\ncontent-length: 52\r\n\r\n\
    this node has too many connections, try again later\n";

/// Builds the response that tells a client to retry later: an event stream for an `EventSource`, otherwise status 503.
pub(super) fn retry_later(reason: String, as_event_stream: bool) -> Response {
    let retry_after = rand::random_range(RETRY_AFTER_S);
    // Free the file descriptor for the next client.
    let close = (header::CONNECTION, HeaderValue::from_static("close"));
    if as_event_stream {
        let content_type = (header::CONTENT_TYPE, HeaderValue::from_static(EVENT_STREAM));
        let stream =
            format!(": {}\nretry: {retry_after}000\n\n", reason.replace(['\r', '\n'], " "));
        return ([content_type, close], Body::from(stream)).into_response();
    }
    let retry_after = (header::RETRY_AFTER, HeaderValue::from(retry_after));
    (StatusCode::SERVICE_UNAVAILABLE, [retry_after, close], reason).into_response()
}

/// Whether the client accepts server-sent events, as an `EventSource` does.
pub(super) fn is_event_source(headers: &HeaderMap) -> bool {
    let accept = headers.get(header::ACCEPT).and_then(|value| value.to_str().ok());
    accept.is_some_and(|media_types| media_types.contains(EVENT_STREAM))
}

/// Sends the overload response on a raw connection. Reads the request first, unless the caller already has.
pub(super) async fn reject_overloaded(
    mut io: impl AsyncRead + AsyncWrite + Unpin,
    request_read: bool,
) {
    let mut request = Vec::new();
    if !request_read {
        // A client that doesn't send its request in time gets the default response.
        let _timed_out = timeout(REQUEST_TIMEOUT, read_head(&mut io, &mut request)).await;
    }
    let respond = async {
        io.write_all(raw_response(&String::from_utf8_lossy(&request)).as_bytes()).await?;
        io.shutdown().await?;
        // Closing a socket with unread bytes resets the connection, and the response would be lost.
        let mut unread = [0; 1024];
        while io.read(&mut unread).await? > 0 {}
        std::io::Result::Ok(())
    };
    // A client that has disconnected or is too slow gets no response.
    let _sent = timeout(RESPONSE_TIMEOUT, respond).await;
}

async fn read_head(io: &mut (impl AsyncRead + Unpin), head: &mut Vec<u8>) -> std::io::Result<()> {
    while head.len() < REQUEST_BYTES_MAX && !head.windows(4).any(|window| window == b"\r\n\r\n") {
        if io.read_buf(head).await? == 0 {
            break;
        }
    }
    Ok(())
}

/// The overload response to a request. It reveals nothing that a cross-origin web page must not read.
fn raw_response(request: &str) -> String {
    let field = |name: &str| {
        let mut fields = request.lines().skip(1).filter_map(|line| line.split_once(':'));
        fields.find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
    };
    let path = request.split(' ').nth(1).unwrap_or_default().split('?').next();
    if path != Some(UNI_SSE_PATH) || !field("accept").is_some_and(|it| it.contains(EVENT_STREAM)) {
        return OVERLOADED_RESPONSE.to_owned();
    }
    let cors_headers = field("origin").map(|origin| {
        format!(
            "access-control-allow-origin: {origin}\r\naccess-control-allow-credentials: true\r\n"
        )
    });
    let retry_after = rand::random_range(RETRY_AFTER_S);
    format!(
        "HTTP/1.1 200 OK\r\ncontent-type: {EVENT_STREAM}\r\nconnection: close\r\n{}\r\nretry: {retry_after}000\n\n",
        cors_headers.unwrap_or_default()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_event_source_gets_an_event_stream() {
        let respond = |path: &str, accept: &str| {
            raw_response(&format!(
                "GET {path} HTTP/1.1\r\nHost: a\r\nOrigin: https://b.org\r\n{accept}\r\n"
            ))
        };
        let as_event_stream = "ACCEPT: text/event-stream\r\n";
        let stream = respond("/connection/uni_sse?cf_connect=%7B%7D", as_event_stream);
        assert!(
            stream.starts_with("HTTP/1.1 200 OK\r\n") && stream.ends_with("000\n\n"),
            "{stream}"
        );
        assert!(stream.contains("\r\naccess-control-allow-origin: https://b.org\r\n"), "{stream}");
        for other in [
            respond("/connection/uni_sse", ""),
            // An SDK falls back to another transport when this one fails.
            respond("/connection/sse", as_event_stream),
            raw_response(""),
        ] {
            assert_eq!(other, OVERLOADED_RESPONSE);
        }
    }

    #[test]
    fn the_response_has_a_retry_delay() {
        let response = retry_later("full".into(), false);
        let retry_after = response.headers()[header::RETRY_AFTER].to_str().expect("ASCII");
        assert!(RETRY_AFTER_S.contains(&retry_after.parse().expect("seconds")));
        assert_eq!(retry_later("full".into(), true).status(), StatusCode::OK);
    }
}
