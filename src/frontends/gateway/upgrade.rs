//! The part of the WebSocket handshake (RFC 6455, section 4.2) that is common to all kinds of clients: validates the
//! upgrade headers, and encodes the response.
use axum::http::{HeaderMap, StatusCode, header};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use sha1::{Digest, Sha1};

use super::admission::AdmissionError;
use super::headers::header_contains;

/// Validates the upgrade headers, and returns the `Sec-WebSocket-Key`.
pub fn key(headers: &HeaderMap) -> Result<&str, AdmissionError> {
    let refuse = |status, message: &str| Err(AdmissionError { status, message: message.into() });
    let upgrade = header_contains(headers, header::UPGRADE, "websocket")
        && header_contains(headers, header::CONNECTION, "upgrade");
    if !upgrade {
        let text = "this is a WebSocket endpoint, and the request has no `Upgrade: websocket` with \
            `Connection: Upgrade`: a proxy in between must forward both headers";
        return refuse(StatusCode::UPGRADE_REQUIRED, text);
    }
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    if text(header::SEC_WEBSOCKET_VERSION) != "13" {
        return refuse(StatusCode::UPGRADE_REQUIRED, "only WebSocket version 13 is supported");
    }
    let key = text(header::SEC_WEBSOCKET_KEY);
    match STANDARD.decode(key).is_ok_and(|bytes| bytes.len() == 16) {
        true => Ok(key),
        false => refuse(StatusCode::BAD_REQUEST, "Sec-WebSocket-Key is not 16 bytes in base64"),
    }
}

/// The 101 response to a handshake with this key. `protocol` and `extensions` must be valid header values.
pub fn response(key: &str, protocol: Option<&str>, extensions: Option<&str>) -> Vec<u8> {
    let mut head = format!(
        "HTTP/1.1 101 Switching Protocols\r\nupgrade: websocket\r\nconnection: upgrade\r\n\
        sec-websocket-accept: {}\r\n",
        accept_key(key)
    );
    for (name, value) in [("protocol", protocol), ("extensions", extensions)] {
        if let Some(value) = value {
            head.extend(["sec-websocket-", name, ": ", value, "\r\n"]);
        }
    }
    (head + "\r\n").into_bytes()
}

/// The `Sec-WebSocket-Accept` value for this key.
fn accept_key(key: &str) -> String {
    let digest = Sha1::new()
        .chain_update(key.as_bytes())
        .chain_update(b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11")
        .finalize();
    STANDARD.encode(digest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_accept_key_matches_the_rfc_example() {
        assert_eq!(accept_key("dGhlIHNhbXBsZSBub25jZQ=="), "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
    }

    #[test]
    fn the_connection_header_may_span_several_lines() {
        let sent = "dGhlIHNhbXBsZSBub25jZQ==";
        let with = |connection: &[&str]| {
            let mut headers = HeaderMap::new();
            headers.append(header::UPGRADE, "websocket".parse().expect("a value"));
            headers.append(header::SEC_WEBSOCKET_VERSION, "13".parse().expect("a value"));
            headers.append(header::SEC_WEBSOCKET_KEY, sent.parse().expect("a value"));
            for line in connection {
                headers.append(header::CONNECTION, line.parse().expect("a value"));
            }
            headers
        };
        for lines in [&["Upgrade"][..], &["keep-alive, Upgrade"], &["keep-alive", "Upgrade"]] {
            assert_eq!(key(&with(lines)), Ok(sent), "{lines:?}");
        }
        let refused = key(&with(&["keep-alive"])).expect_err("no upgrade");
        assert_eq!(refused.status, StatusCode::UPGRADE_REQUIRED);
        assert!(refused.message.contains("proxy"), "{refused:?}");
    }
}
