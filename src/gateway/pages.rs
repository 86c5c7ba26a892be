//! Decides by the `Origin` header of a request whether a web page may connect. Programs send none and are let
//! in.
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::Response;

use super::door::{RefusedRequest, text};
use super::hosts::is_loopback;
use super::refusals::Cause;
use super::rules::Origins;
use crate::config::web_origin::{is_of_host, serialized};

/// Checks the origin of a handshake. In development, pages of any node on this machine may connect to any
/// other: for a browser, another port is another origin.
pub(super) fn check_origin(
    origins: &Origins,
    dev: bool,
    headers: &HeaderMap,
) -> Result<(), RefusedRequest> {
    let Some(written) = headers.get(header::ORIGIN) else { return Ok(()) };
    let written = String::from_utf8_lossy(written.as_bytes());
    let host = text(headers, header::HOST);
    let may = |origin: String| {
        let listed = match origins {
            Origins::Any => true,
            Origins::SameHost => false,
            Origins::Listed(listed) => listed.iter().any(|pattern| pattern.is_like(&origin)),
        };
        listed || is_of_host(&origin, host) || (dev && is_of_this_machine(&origin))
    };
    if *origins == Origins::Any || serialized(&written).is_some_and(may) {
        return Ok(());
    }
    let text = format!(
        "pages of {written:?} may not connect to {host:?}: they are of another host, and \
        `client.allowed_origins` doesn't name them"
    );
    Err(RefusedRequest::new(StatusCode::FORBIDDEN, Cause::Origin, text))
}

/// Lets the page that sent the request read the answer, also if the browser sends cookies with the request, as
/// proxies in front may need them. Only for pages that may connect.
pub(super) fn readable(request: &HeaderMap, mut answer: Response) -> Response {
    if let Some(origin) = request.get(header::ORIGIN) {
        let headers = answer.headers_mut();
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
        let yes = HeaderValue::from_static("true");
        headers.insert(header::ACCESS_CONTROL_ALLOW_CREDENTIALS, yes);
        // With cookies, browsers take `*` for the name of a header.
        if let Some(asked) = request.get(header::ACCESS_CONTROL_REQUEST_HEADERS) {
            headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, asked.clone());
        }
        headers.insert(header::VARY, HeaderValue::from_static("origin"));
    }
    answer
}

/// Whether an origin's host is this machine, whatever the port.
fn is_of_this_machine(origin: &str) -> bool {
    let authority = origin.split_once("://").map(|(_, authority)| authority.parse::<Authority>());
    let Some(Ok(authority)) = authority else { return false };
    is_loopback(authority.host().trim_matches(['[', ']']))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::web_origin::OriginPattern;

    fn page(host: &str, origin: &str) -> HeaderMap {
        let value = |text: &str| text.parse().expect("a header value");
        [(header::HOST, value(host)), (header::ORIGIN, value(origin))].into_iter().collect()
    }

    fn listed(entries: &[&str]) -> Origins {
        let parse = |entry: &&str| OriginPattern::parse(entry).expect("it can match");
        Origins::Listed(entries.iter().map(parse).collect())
    }

    #[test]
    fn pages_of_other_hosts_are_refused_unless_they_are_listed() {
        let same = &Origins::SameHost;
        let b = &listed(&["https://B.org:443"]);
        let may = |origins, origin| check_origin(origins, false, &page("a.org:8000", origin));
        assert!(may(same, "http://a.org:8000").is_ok());
        assert!(may(b, "https://b.org").is_ok());
        assert!(may(&Origins::Any, "https://evil.org").is_ok());
        assert!(may(&Origins::Any, "nonsense").is_ok());
        assert!(check_origin(same, false, &HeaderMap::new()).is_ok(), "a program");
        for origin in [
            "https://evil.org",
            "http://a.org",
            "null",
            "http://a.org:8000.evil.org",
            "nonsense",
            "",
        ] {
            for origins in [same, b] {
                may(origins, origin).expect_err(origin);
            }
        }
    }

    #[test]
    fn a_refusal_names_both_and_the_setting() {
        let refused = check_origin(&Origins::SameHost, false, &page("a.org", "https://b.org"));
        let said = format!("{:?}", refused.expect_err("another host"));
        for word in ["https://b.org", "a.org", "client.allowed_origins"] {
            assert!(said.contains(word), "{said}");
        }
    }

    #[test]
    fn in_development_pages_of_this_machine_may_connect() {
        let may = |dev, origin| {
            check_origin(&Origins::SameHost, dev, &page("127.0.0.1:8001", origin)).is_ok()
        };
        for origin in ["http://127.0.0.1:8000", "http://localhost:3000", "http://[::1]:80"] {
            assert!(may(true, origin) && !may(false, origin), "{origin}");
        }
        for origin in
            ["http://localhost.evil.org", "http://127.0.0.1.evil.org:80", "null", "http://"]
        {
            assert!(!may(true, origin), "{origin}");
        }
    }
}
