//! A client's WebSocket handshake: parses the HTTP request, and builds the response for the client and the request data
//! for its worker. It does no I/O.
use std::net::SocketAddr;

use axum::http::header::{
    COOKIE, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION,
};
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use httparse::{Header, Request, Status};

use super::query_string::Parameters;
use super::resume::Device;
use orbweb_gateway::{AdmissionError, upgrade};
use orbweb_php::PhpWriter;

/// Maximum request size. It leaves space for browser cookies.
pub(super) const REQUEST_BYTES_MAX: usize = 16 * 1024;
/// Maximum number of headers in a request.
const HEADERS_MAX: usize = 64;

/// A valid WebSocket upgrade request.
#[derive(Debug)]
pub(super) struct Handshake {
    pub(super) headers: HeaderMap,
    /// Whether the request had cookies that neither the connect hook nor a worker gets.
    pub(super) lacks_cookies: bool,
    /// The client's address.
    pub(super) from: SocketAddr,
    pub(super) device: Device,
    /// The HTTP response for the client.
    pub(super) response: Vec<u8>,
    /// The request data for its worker: a serialized PHP array.
    pub(super) request_data: Vec<u8>,
    /// The length of the request. WebSocket frames may follow it.
    pub(super) length: usize,
}

pub(super) fn bad_request(text: impl Into<String>) -> AdmissionError {
    AdmissionError { status: StatusCode::BAD_REQUEST, message: text.into() }
}

/// Encodes a rejection as an HTTP response.
pub(super) fn http_response(rejection: &AdmissionError) -> Vec<u8> {
    let AdmissionError { status, message: text } = rejection;
    let length = text.len() + 1;
    let mut response = format!("HTTP/1.1 {status}\r\nconnection: close\r\n");
    if *status == StatusCode::SERVICE_UNAVAILABLE {
        response.push_str("retry-after: 5\r\n");
    }
    response.push_str("content-type: text/plain; charset=utf-8\r\n");
    response.push_str(&format!("content-length: {length}\r\n\r\n{text}\n"));
    response.into_bytes()
}

/// Parses a request; `None` if it is incomplete. `from` resolves the client's address, `withholds_cookies` decides
/// whether its cookies are removed, and `port` is the port to which the client connected.
pub(super) fn parse(
    bytes: &[u8],
    from: impl FnOnce(&HeaderMap) -> SocketAddr,
    withholds_cookies: impl FnOnce(&HeaderMap) -> bool,
    port: u16,
) -> Option<Result<Handshake, AdmissionError>> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut request = Request::new(&mut headers);
    match request.parse(bytes) {
        Ok(Status::Complete(length)) => {
            Some(accept(&request, length, from, withholds_cookies, port))
        }
        Ok(Status::Partial) if bytes.len() < REQUEST_BYTES_MAX => None,
        Ok(Status::Partial) => Some(Err(AdmissionError {
            status: StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
            message: format!("the request has more than {REQUEST_BYTES_MAX} bytes"),
        })),
        Err(error) => Some(Err(bad_request(format!("not an HTTP request: {error}")))),
    }
}

/// The handshake of a client whose protocol has none. The connect hook gets only its addresses.
pub(super) fn without_request(from: SocketAddr, port: u16) -> Handshake {
    let server = [
        ("REMOTE_ADDR", from.ip().to_canonical().to_string()),
        ("REMOTE_PORT", from.port().to_string()),
        ("SERVER_PORT", port.to_string()),
    ];
    let mut writer = PhpWriter::default();
    writer.array(
        [("get", &[][..]), ("server", &server), ("cookie", &[])].into_iter(),
        |writer, (part, entries)| {
            writer.string(part.as_bytes());
            writer.array(entries.iter(), |writer, (name, value)| {
                writer.string(name.as_bytes());
                writer.string(value.as_bytes());
            });
        },
    );
    Handshake {
        headers: HeaderMap::new(),
        lacks_cookies: false,
        from,
        device: Device::new(from.ip(), "", &HeaderMap::new()),
        response: Vec::new(),
        request_data: writer.finish(),
        length: 0,
    }
}

fn accept(
    request: &Request<'_, '_>,
    length: usize,
    from: impl FnOnce(&HeaderMap) -> SocketAddr,
    withholds_cookies: impl FnOnce(&HeaderMap) -> bool,
    port: u16,
) -> Result<Handshake, AdmissionError> {
    let mut headers = HeaderMap::new();
    for Header { name, value } in &*request.headers {
        let name = HeaderName::from_bytes(name.as_bytes());
        let pair = name.ok().zip(HeaderValue::from_bytes(value).ok());
        let (name, value) = pair.ok_or_else(|| bad_request("the request has an invalid header"))?;
        headers.append(name, value);
    }
    let lacks_cookies = withholds_cookies(&headers) && headers.remove(COOKIE).is_some();

    let response = upgrade::response(key(&headers)?, subprotocol(&headers), None);
    let from = from(&headers);
    let request_data = serialize_request(request, &headers, from, port);
    let device = Device::new(from.ip(), request.path.unwrap_or("/"), &headers);
    Ok(Handshake { headers, lacks_cookies, from, device, response, request_data, length })
}

/// The WebSocket key of the request. GatewayWorker requires only the key and the version, and hand-written clients rely
/// on that.
fn key(headers: &HeaderMap) -> Result<&str, AdmissionError> {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
    match (text(SEC_WEBSOCKET_KEY), text(SEC_WEBSOCKET_VERSION)) {
        (Some(key), Some("13")) if !key.is_empty() => Ok(key),
        _ => upgrade::key(headers),
    }
}

/// The first subprotocol that the client offers. Browsers fail the connection if they offer some and none is selected.
fn subprotocol(headers: &HeaderMap) -> Option<&str> {
    let offered = headers.get(SEC_WEBSOCKET_PROTOCOL)?.to_str().ok()?;
    offered.split(',').map(str::trim).find(|protocol| !protocol.is_empty())
}

/// Serializes the array that PHP code gets: `get`, `server` and `cookie`.
fn serialize_request(
    request: &Request<'_, '_>,
    headers: &HeaderMap,
    from: SocketAddr,
    port: u16,
) -> Vec<u8> {
    let path = request.path.unwrap_or("/");
    let query = path.split_once('?').map_or("", |(_, query)| query);
    let text = |name: &str| headers.get(name).map_or(&b""[..], HeaderValue::as_bytes);
    let host = String::from_utf8_lossy(text("host"));
    // The part after the last colon is a port, unless that colon belongs to an IPv6 address.
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => &host,
    };
    let version = format!("HTTP/1.{}", request.version.unwrap_or(1));
    let (ip, remote_port) = (from.ip().to_canonical().to_string(), from.port().to_string());
    let port = port.to_string();
    let mut server: Vec<(String, Vec<u8>)> = [
        ("QUERY_STRING", query.as_bytes()),
        ("REQUEST_METHOD", request.method.unwrap_or("GET").as_bytes()),
        ("REQUEST_URI", path.as_bytes()),
        ("SERVER_PROTOCOL", version.as_bytes()),
        ("SERVER_NAME", name.as_bytes()),
        ("CONTENT_TYPE", text("content-type")),
        ("REMOTE_ADDR", ip.as_bytes()),
        ("REMOTE_PORT", remote_port.as_bytes()),
        ("SERVER_PORT", port.as_bytes()),
    ]
    .map(|(name, value)| (name.to_owned(), value.to_vec()))
    .into();
    for name in headers.keys() {
        let values: Vec<&[u8]> = headers.get_all(name).iter().map(HeaderValue::as_bytes).collect();
        let name = name.as_str().to_uppercase().replace('-', "_");
        server.push((format!("HTTP_{name}"), values.join(&b',')));
    }
    let cookies = String::from_utf8_lossy(text("cookie"));
    let mut writer = PhpWriter::default();
    writer.array(["get", "server", "cookie"].into_iter(), |writer, part| {
        writer.string(part.as_bytes());
        match part {
            "get" => Parameters::parse(query, '&').write(writer),
            "cookie" => Parameters::parse(&cookies, ';').write(writer),
            _ => writer.array(server.iter(), |writer, (name, value)| {
                writer.string(name.as_bytes());
                writer.string(value);
            }),
        }
    });
    writer.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    const REQUEST: &str = "GET /chat?room=5&tag[]=a HTTP/1.1\r\nHost: example.org:8282\r\nUpgrade: websocket\r\n\
        Connection: Upgrade\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\
        Cookie: id=7; name=x\r\nX-Real: a\r\nx-real: b\r\n\r\n";

    fn parse_str(request: &str) -> Option<Result<Handshake, AdmissionError>> {
        let from = |_: &HeaderMap| "10.0.0.9:5000".parse().expect("an address");
        parse(request.as_bytes(), from, |_| false, 8282)
    }

    #[test]
    fn the_worker_gets_the_request_data() {
        let handshake =
            parse_str(&format!("{REQUEST}more")).expect("complete").expect("a handshake");
        assert_eq!(handshake.length, REQUEST.len());
        assert!(
            handshake.response.starts_with(b"HTTP/1.1 101 ")
                && handshake.response.ends_with(b"\r\n\r\n")
        );
        let request_data = String::from_utf8(handshake.request_data).expect("text");
        for part in [
            r#"a:3:{s:3:"get";a:2:{s:4:"room";s:1:"5";s:3:"tag";a:1:{i:0;s:1:"a";}}s:6:"server";a:16:{"#,
            r#"s:12:"QUERY_STRING";s:14:"room=5&tag[]=a";"#,
            r#"s:11:"REQUEST_URI";s:20:"/chat?room=5&tag[]=a";"#,
            r#"s:11:"SERVER_NAME";s:11:"example.org";"#,
            r#"s:11:"REMOTE_ADDR";s:8:"10.0.0.9";"#,
            r#"s:11:"SERVER_PORT";s:4:"8282";"#,
            r#"s:9:"HTTP_HOST";s:16:"example.org:8282";"#,
            r#"s:11:"HTTP_X_REAL";s:3:"a,b";"#,
            r#"s:6:"cookie";a:2:{s:2:"id";s:1:"7";s:4:"name";s:1:"x";}}"#,
        ] {
            assert!(request_data.contains(part), "{part} in {request_data}");
        }
    }

    #[test]
    fn minimal_handshakes_and_subprotocols_are_accepted() {
        let request = "GET / HTTP/1.1\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: 5f3a\r\n\
            Sec-WebSocket-Protocol: chat, other\r\n\r\n";
        let response = parse_str(request).expect("complete").expect("a handshake").response;
        let response = String::from_utf8(response).expect("text");
        assert!(response.contains("\r\nsec-websocket-protocol: chat\r\n"), "{response}");
    }

    #[test]
    fn invalid_requests_are_rejected_with_a_reason() {
        assert!(parse_str(&REQUEST[..REQUEST.len() - 1]).is_none());
        let refused = |request: &str| parse_str(request).expect("complete").expect_err("refused");
        let plain_http = refused("GET / HTTP/1.1\r\n\r\n");
        assert_eq!(plain_http.status, StatusCode::UPGRADE_REQUIRED);
        let response = String::from_utf8(http_response(&plain_http)).expect("text");
        assert!(response.starts_with("HTTP/1.1 426 ") && response.contains("proxy"), "{response}");
        assert_eq!(refused("\x16\x03\x01 x\r\n\r\n").status, StatusCode::BAD_REQUEST);
        let long = format!("GET / HTTP/1.1\r\nA: {}", "x".repeat(REQUEST_BYTES_MAX));
        assert_eq!(refused(&long).status, StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE);
    }
}
