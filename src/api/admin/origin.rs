//! Lets only the admin page itself change something with a person's session, or begin one. Browsers send the session's
//! cookie also for pages of neighbours: of other ports, and of other names in the same domain.
use axum::extract::Request;
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::Response;

use super::page;
use crate::config::web_origin::{matches_host, normalize};

/// Wraps every route of the page.
pub(super) async fn check(request: Request, next: Next) -> Response {
    if request.method() != Method::GET && !is_same_origin(request.headers()) {
        return page::login(StatusCode::FORBIDDEN, page::CROSS_ORIGIN);
    }
    next.run(request).await
}

/// Whether the admin page sends this request, or a program. Browsers say so themselves where the page came by TLS.
/// Elsewhere, the page's origin must be the host that was asked. Pages can't set any of these headers.
fn is_same_origin(headers: &HeaderMap) -> bool {
    let header_value = |name| headers.get(name).map(|it| it.to_str().unwrap_or_default());
    if let Some(site) = header_value("sec-fetch-site") {
        return site == "same-origin";
    }
    let Some(origin) = header_value(header::ORIGIN.as_str()) else { return true };
    let hosts = [header_value(header::HOST.as_str()), header_value("x-forwarded-host")];
    normalize(origin).is_some_and(|it| hosts.iter().flatten().any(|host| matches_host(&it, host)))
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderName;

    use super::*;

    fn allows(headers: &[(&'static str, &str)]) -> bool {
        let to_header = |&(name, value): &(&'static str, &str)| {
            (HeaderName::from_static(name), value.parse().expect("a header value"))
        };
        is_same_origin(&headers.iter().map(to_header).collect())
    }

    #[test]
    fn only_same_origin_and_non_browser_requests_are_allowed() {
        let host = ("host", "orbweb.org:8000");
        assert!(allows(&[host]), "a program");
        assert!(allows(&[host, ("origin", "http://orbweb.org:8000")]));
        assert!(allows(&[
            ("host", "10.0.0.1"),
            ("origin", "https://a.org"),
            ("sec-fetch-site", "same-origin")
        ]));
        assert!(allows(&[
            ("host", "10.0.0.1"),
            ("origin", "https://a.org"),
            ("x-forwarded-host", "a.org")
        ]));
        for origin in
            ["http://orbweb.org", "http://orbweb.org:8001", "https://evil.org", "null", ""]
        {
            assert!(!allows(&[host, ("origin", origin)]), "{origin}");
        }
        for site in ["cross-site", "same-site"] {
            assert!(!allows(&[
                host,
                ("origin", "http://orbweb.org:8000"),
                ("sec-fetch-site", site)
            ]));
        }
    }
}
