//! The two documents of the admin page, each with its style and script in it. The policy in their headers lets the
//! browser run these and nothing else.
use std::sync::LazyLock;

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::digest::{SHA256, digest};

/// The text of the form above the field.
pub(super) const INVALID_KEY: &str = "This key isn't known here. Use one of `api.keys`.";
pub(super) const TOO_MANY_ATTEMPTS: &str = "Too many attempts. Wait a minute, and try again.";
pub(super) const NO_READ_RIGHT: &str = "This key lacks the right `read`, which the page needs.";
pub(super) const CROSS_ORIGIN: &str = "This request came from a page of another origin. Enter the key here. \
    If you see this again, let the proxy in front of this node pass on the Host header.";
pub(super) const NO_KEYS: &str =
    "No key is configured, so the page stays closed: add one to `api.keys`.";

/// The scripts in their order. Linters read them as modules; in the document, all share one scope.
const SCRIPTS: [&str; 8] = [
    include_str!("page/dom.js"),
    include_str!("page/calls.js"),
    include_str!("page/ring.js"),
    include_str!("page/cluster.js"),
    include_str!("page/search.js"),
    include_str!("page/lists.js"),
    include_str!("page/acts.js"),
    include_str!("page/start.js"),
];

/// A document and its policy.
struct Document {
    html: String,
    policy: String,
}

static MAIN: LazyLock<Document> =
    LazyLock::new(|| Document::new(include_str!("page/page.html"), &script()));
static LOGIN: LazyLock<Document> =
    LazyLock::new(|| Document::new(include_str!("page/login.html"), ""));

/// The scripts as one module, without what they import from each other.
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
            // Without a referrer, browsers don't name the origin of a form either.
            (header::REFERRER_POLICY, "same-origin"),
            (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        ];
        (status, headers, html).into_response()
    }
}

/// The page itself.
pub(super) fn main() -> Response {
    MAIN.response(StatusCode::OK, MAIN.html.clone())
}

/// The form for a key, with one of the texts above.
pub(super) fn login(status: StatusCode, message: &str) -> Response {
    // Refusals answer a form, whose address is one level below the page's.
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
            // The only address in it is the name of a kind of element.
            let urls = html.matches("http").count();
            assert_eq!(urls, html.matches("http://www.w3.org/2000/svg").count());
            assert!(!html.contains("innerHTML") && !html.contains(" style="));
        }
    }
}
