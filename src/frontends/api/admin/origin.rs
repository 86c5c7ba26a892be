//! CSRF protection: only the admin page itself may start a session or use one to change something. Browsers also send
//! the session cookie for pages on other ports and on other hosts of the same domain.
use axum::extract::Request;
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::Response;

use super::page;
use orbweb_config::web_origin::{matches_host, normalize};

/// Middleware for every route of the admin page.
pub(super) async fn check(request: Request, next: Next) -> Response {
    if request.method() != Method::GET && !is_same_origin(request.headers()) {
        return page::login(StatusCode::FORBIDDEN, page::CROSS_ORIGIN);
    }
    next.run(request).await
}

/// Whether the request comes from the admin page or from a non-browser client. Over TLS, browsers report this in
/// `Sec-Fetch-Site`. Otherwise the origin must match the requested host. Scripts can't set any of these headers.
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
        assert!(allows(&[host]), "a non-browser client");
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
