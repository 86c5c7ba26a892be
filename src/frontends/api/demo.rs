//! The demo page. It is served only in development mode, as a single file without external resources.
use std::sync::{Arc, LazyLock};

use axum::Json;
use axum::extract::State;
use axum::http::{HeaderName, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde::Serialize;

use super::Api;
use super::report::NodeState;

/// The page with its style and script inlined.
static PAGE: LazyLock<String> = LazyLock::new(|| {
    include_str!("demo/page.html")
        .replace("/*STYLE*/", include_str!("demo/page.css"))
        .replace("/*SCRIPT*/", include_str!("demo/page.js"))
});
/// The Content Security Policy. The page may run its own script and style, and connect to any node, so that it can fail
/// over when its own node is down.
const POLICY: &str = "default-src 'none'; script-src 'unsafe-inline'; style-src 'unsafe-inline'; connect-src 'self' http: https: ws: wss:; img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";
const HEADERS: [(HeaderName, &str); 3] = [
    (header::CONTENT_TYPE, "text/html; charset=utf-8"),
    (header::CONTENT_SECURITY_POLICY, POLICY),
    (header::CACHE_CONTROL, "no-store"),
];

/// A node that the page links to.
#[derive(Serialize)]
struct DemoNode {
    name: String,
    url: String,
    state: NodeState,
}

/// Handles `GET /demo`.
pub(super) async fn page(State(api): State<Arc<Api>>) -> Response {
    if !api.owners.channels.dev {
        return (StatusCode::NOT_FOUND, "the demo page needs development mode: orbweb --dev\n")
            .into_response();
    }
    (HEADERS, PAGE.as_str()).into_response()
}

/// `/demo/nodes`: the node names and URLs, starting with this node. CORS lets the pages of other nodes read them.
pub(super) async fn nodes(State(api): State<Arc<Api>>) -> Response {
    if !api.owners.channels.dev {
        return StatusCode::NOT_FOUND.into_response();
    }
    let nodes = api.context.cluster().await.into_iter().map(|node| DemoNode {
        name: node.name.to_string(),
        url: node.client_url,
        state: node.state,
    });
    let cors = [(header::ACCESS_CONTROL_ALLOW_ORIGIN, "*")];
    (cors, Json(nodes.collect::<Vec<_>>())).into_response()
}
