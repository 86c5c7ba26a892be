//! Turns clients away for which there is no room, and tells them when to come back. A browser's `EventSource` comes back
//! by itself after each stream that ends, but never after a status other than 200. So it gets a stream that names a time
//! and ends.
use std::ops::RangeInclusive;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;

use super::streaming::{EVENT_STREAM, UNI_SSE_PATH};

/// Seconds after which a refused client should try again. They are random, so that not all clients come at once.
const RETRY_AFTER_S: RangeInclusive<u16> = 2..=10;
/// How long a client that is turned away may take to ask, and then to read the answer.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(250);
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);
/// Bytes of a request that are read to turn its client away. The headers that matter are seldom behind them.
const REQUEST_BYTES_MAX: usize = 8 * 1024;
/// The answer to a client for which there is no room, whatever it asks.
const OVERLOADED_RESPONSE: &str = "HTTP/1.1 503 Service Unavailable\r\nretry-after: 5\r\nconnection: close\r\n\
    content-type: text/plain; charset=utf-8\r\ncontent-length: 49\r\n\r\n\
    this node has too many connections, try later on\n";

/// The answer to a client that may come back later. `events`: it is an `EventSource`.
pub(super) fn retry_later(reason: String, as_event_stream: bool) -> Response {
    let retry_after = rand::random_range(RETRY_AFTER_S);
    // The next client needs this connection's file.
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

/// Whether the client takes nothing but server-sent events, as an `EventSource` does.
pub(super) fn is_event_source(headers: &HeaderMap) -> bool {
    let accept = headers.get(header::ACCEPT).and_then(|value| value.to_str().ok());
    accept.is_some_and(|media_types| media_types.contains(EVENT_STREAM))
}

/// Tells a client that there is no room. `request_read`: its request is read already.
pub(super) async fn reject_overloaded(
    mut io: impl AsyncRead + AsyncWrite + Unpin,
    request_read: bool,
) {
    let mut request = Vec::new();
    if !request_read {
        // One that doesn't ask in time gets the usual answer.
        let _timed_out = timeout(REQUEST_TIMEOUT, read_head(&mut io, &mut request)).await;
    }
    let respond = async {
        io.write_all(raw_response(&String::from_utf8_lossy(&request)).as_bytes()).await?;
        io.shutdown().await?;
        // Closing a socket with unread bytes would destroy the answer.
        let mut unread = [0; 1024];
        while io.read(&mut unread).await? > 0 {}
        std::io::Result::Ok(())
    };
    // A client that is gone, or too slow, isn't told.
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

/// The answer to the request of a client for which there is no room. It tells nothing that a page of another origin may
/// not read.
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
            // An SDK tries another way when this one fails.
            respond("/connection/sse", as_event_stream),
            raw_response(""),
        ] {
            assert_eq!(other, OVERLOADED_RESPONSE);
        }
    }

    #[test]
    fn the_response_has_a_retry_delay() {
        let response = retry_later("full".into(), false);
        let retry_after = response.headers()[header::RETRY_AFTER].to_str().expect("a text");
        assert!(RETRY_AFTER_S.contains(&retry_after.parse().expect("seconds")));
        assert_eq!(retry_later("full".into(), true).status(), StatusCode::OK);
    }
}
