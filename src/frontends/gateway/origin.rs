//! Checks the `Origin` header of a request, and adds CORS headers to responses. Clients other than browsers send no
//! origin, and are allowed.
use std::net::IpAddr;

use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::Response;

use super::headers::header_str;
use super::refusals::Cause;
use super::refused_request::RefusedRequest;
use orbweb_config::web_origin::{OriginPattern, matches_host, normalize};

/// The allowed values of the `Origin` header in a handshake. Clients other than browsers send none, and are allowed.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Origins {
    /// Only the origin that matches the request's `Host` header.
    #[default]
    SameHost,
    /// These origins, in addition to the same host.
    Listed(Vec<OriginPattern>),
    /// All origins.
    Any,
}

/// Checks the origin of a handshake. In development mode, all loopback origins are allowed, because a browser treats
/// each local node's port as a different origin.
pub(super) fn check_origin(
    origins: &Origins,
    dev: bool,
    headers: &HeaderMap,
) -> Result<(), RefusedRequest> {
    let Some(raw_origin) = headers.get(header::ORIGIN) else { return Ok(()) };
    let raw_origin = String::from_utf8_lossy(raw_origin.as_bytes());
    let host = header_str(headers, header::HOST);
    let is_allowed = |origin: String| {
        let listed = match origins {
            Origins::Any => true,
            Origins::SameHost => false,
            Origins::Listed(listed) => listed.iter().any(|pattern| pattern.matches(&origin)),
        };
        listed || matches_host(&origin, host) || (dev && is_loopback_origin(&origin))
    };
    if *origins == Origins::Any || normalize(&raw_origin).is_some_and(is_allowed) {
        return Ok(());
    }
    let message = format!(
        "origin {raw_origin:?} may not connect to {host:?}: it is a different host, and \
        `client.allowed_origins` doesn't list it"
    );
    Err(RefusedRequest::new(StatusCode::FORBIDDEN, Cause::Origin, message))
}

/// Whether a page of another host has sent the request. Ports don't count, because they don't separate cookies either.
pub(super) fn is_from_other_host(headers: &HeaderMap) -> bool {
    if !headers.contains_key(header::ORIGIN) {
        return false;
    }

    let host_of =
        |authority: &str| Some(authority.parse::<Authority>().ok()?.host().to_lowercase());
    let page = header_str(headers, header::ORIGIN).split_once("://");
    let page = page.and_then(|(_, authority)| host_of(authority));
    page.is_none() || page != host_of(header_str(headers, header::HOST))
}

/// Adds the CORS headers that let the requesting web page read the response. Credentials are allowed, because reverse
/// proxies may need cookies. Call this only for allowed origins.
pub(super) fn with_cors(request: &HeaderMap, mut response: Response) -> Response {
    if let Some(origin) = request.get(header::ORIGIN) {
        let headers = response.headers_mut();
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
        let allow = HeaderValue::from_static("true");
        headers.insert(header::ACCESS_CONTROL_ALLOW_CREDENTIALS, allow);
        // For requests with credentials, browsers treat `*` as a literal header name.
        if let Some(requested) = request.get(header::ACCESS_CONTROL_REQUEST_HEADERS) {
            headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, requested.clone());
        }
        headers.insert(header::VARY, HeaderValue::from_static("origin"));
    }
    response
}

/// Whether an origin's host is this machine, whatever the port.
fn is_loopback_origin(origin: &str) -> bool {
    let authority = origin.split_once("://").map(|(_, authority)| authority.parse::<Authority>());
    let Some(Ok(authority)) = authority else { return false };
    is_loopback(authority.host().trim_matches(['[', ']']))
}

/// Whether this name or address always resolves to the local machine.
pub(super) fn is_loopback(name: &str) -> bool {
    let address = name.parse::<IpAddr>();
    name == "localhost"
        || name.ends_with(".localhost")
        || address.is_ok_and(|address| address.to_canonical().is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request_headers(host: &str, origin: &str) -> HeaderMap {
        let value = |text: &str| text.parse().expect("a header value");
        [(header::HOST, value(host)), (header::ORIGIN, value(origin))].into_iter().collect()
    }

    fn listed(entries: &[&str]) -> Origins {
        let parse = |entry: &&str| OriginPattern::parse(entry).expect("a valid pattern");
        Origins::Listed(entries.iter().map(parse).collect())
    }

    #[test]
    fn other_origins_are_refused_unless_they_are_listed() {
        let same = &Origins::SameHost;
        let b = &listed(&["https://B.org:443"]);
        let check =
            |origins, origin| check_origin(origins, false, &request_headers("a.org:8000", origin));
        assert!(check(same, "http://a.org:8000").is_ok());
        assert!(check(b, "https://b.org").is_ok());
        assert!(check(&Origins::Any, "https://evil.org").is_ok());
        assert!(check(&Origins::Any, "nonsense").is_ok());
        assert!(check_origin(same, false, &HeaderMap::new()).is_ok(), "not a browser");
        for origin in [
            "https://evil.org",
            "http://a.org",
            "null",
            "http://a.org:8000.evil.org",
            "nonsense",
            "",
        ] {
            for origins in [same, b] {
                check(origins, origin).expect_err(origin);
            }
        }
    }

    #[test]
    fn a_refusal_names_the_origin_the_host_and_the_setting() {
        let refused =
            check_origin(&Origins::SameHost, false, &request_headers("a.org", "https://b.org"));
        let message = format!("{:?}", refused.expect_err("another host"));
        for expected in ["https://b.org", "a.org", "client.allowed_origins"] {
            assert!(message.contains(expected), "{message}");
        }
    }

    #[test]
    fn a_page_on_another_port_is_on_the_same_host() {
        let is_other = |origin| is_from_other_host(&request_headers("a.org:8282", origin));
        assert!(!is_other("https://a.org") && !is_other("http://A.org:8080"));
        for origin in ["https://b.org", "https://www.a.org", "https://a.org.b.org", "null", ""] {
            assert!(is_other(origin), "{origin}");
        }
        assert!(!is_from_other_host(&HeaderMap::new()), "not a browser");
    }

    #[test]
    fn loopback_origins_are_allowed_in_development() {
        let is_allowed = |dev, origin| {
            check_origin(&Origins::SameHost, dev, &request_headers("127.0.0.1:8001", origin))
                .is_ok()
        };
        for origin in ["http://127.0.0.1:8000", "http://localhost:3000", "http://[::1]:80"] {
            assert!(is_allowed(true, origin) && !is_allowed(false, origin), "{origin}");
        }
        for origin in
            ["http://localhost.evil.org", "http://127.0.0.1.evil.org:80", "null", "http://"]
        {
            assert!(!is_allowed(true, origin), "{origin}");
        }
    }
}
