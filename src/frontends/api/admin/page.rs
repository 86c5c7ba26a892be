//! The two HTML documents of the admin page, with inline styles and scripts. Their Content Security Policy allows only
//! these to run.
use std::sync::LazyLock;

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::digest::{SHA256, digest};

/// The error messages that the login form shows above its input field.
pub(super) const INVALID_KEY: &str = "Unknown key. Use one of `api.keys`.";
pub(super) const TOO_MANY_ATTEMPTS: &str = "Too many attempts. Wait a minute, and try again.";
pub(super) const NO_READ_RIGHT: &str = "This key lacks the right `read`, which the page needs.";
pub(super) const CROSS_ORIGIN: &str = "This request came from a page of another origin. Enter the key here. \
    If this happens again, configure the reverse proxy to forward the Host header.";
pub(super) const NO_KEYS: &str =
    "The admin page is disabled because no key is configured: add one to `api.keys`.";

/// The scripts in load order. Linters treat them as modules, but in the document they share one scope.
const SCRIPTS: [&str; 10] = [
    include_str!("page/dom.js"),
    include_str!("page/calls.js"),
    include_str!("page/ring.js"),
    include_str!("page/cluster.js"),
    include_str!("page/graphs.js"),
    include_str!("page/findings.js"),
    include_str!("page/search.js"),
    include_str!("page/lists.js"),
    include_str!("page/acts.js"),
    include_str!("page/start.js"),
];

/// An HTML document and its Content Security Policy.
struct Document {
    html: String,
    policy: String,
}

static MAIN: LazyLock<Document> =
    LazyLock::new(|| Document::new(include_str!("page/page.html"), &script()));
static LOGIN: LazyLock<Document> =
    LazyLock::new(|| Document::new(include_str!("page/login.html"), ""));

/// Concatenates the scripts into one module, and strips their imports and exports.
fn script() -> String {
    let lines = SCRIPTS.iter().flat_map(|script| script.lines());
    let lines = lines.filter(|line| !line.starts_with("import "));
    lines.flat_map(|line| [line.strip_prefix("export ").unwrap_or(line), "\n"]).collect()
}

impl Document {
    fn new(html: &str, script: &str) -> Self {
        let style = include_str!("page/page.css");
        let hash = |text: &str| STANDARD.encode(digest(&SHA256, text.as_bytes()));
        let policy = format!(
            "default-src 'none'; script-src 'sha256-{}'; style-src 'sha256-{}'; connect-src 'self'; img-src data:; \
             form-action 'self'; base-uri 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'",
            hash(script),
            hash(style)
        );
        let html = html.replace("/*STYLE*/", style).replace("/*SCRIPT*/", script);
        Self { html, policy }
    }

    fn response(&self, status: StatusCode, html: String) -> Response {
        let headers = [
            (header::CONTENT_TYPE, "text/html; charset=utf-8"),
            (header::CONTENT_SECURITY_POLICY, &self.policy),
            (header::CACHE_CONTROL, "no-store"),
            // With `no-referrer`, browsers would also omit the origin of a form.
            (header::REFERRER_POLICY, "same-origin"),
            (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        ];
        (status, headers, html).into_response()
    }
}

/// The main page.
pub(super) fn main() -> Response {
    MAIN.response(StatusCode::OK, MAIN.html.clone())
}

/// The login form, with one of the messages above.
pub(super) fn login(status: StatusCode, message: &str) -> Response {
    // An error is a response to the form, whose URL is one level below the page.
    let action = if status == StatusCode::OK { "admin/login" } else { "login" };
    LOGIN.response(status, LOGIN.html.replace("{TO}", action).replace("{WHY}", message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_is_small_and_fetches_nothing() {
        assert!(MAIN.html.len() < 150_000, "{} bytes", MAIN.html.len());
        for document in [&MAIN, &LOGIN] {
            let html = &document.html;
            assert!(!html.contains("/*S"), "a part is missing");
            // The only URL in the document is the SVG namespace.
            let urls = html.matches("http").count();
            assert_eq!(urls, html.matches("http://www.w3.org/2000/svg").count());
            assert!(!html.contains("innerHTML") && !html.contains(" style="));
        }
    }
}
