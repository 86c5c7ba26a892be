//! `GET /`: a plain-text page that tells a visitor what this server is and lists its endpoints. It is public, so it
//! reveals nothing specific to this node.
use std::sync::Arc;

use axum::extract::State;

use super::Api;
use orbweb_config::Config;

/// `/`.
pub(super) async fn page(State(api): State<Arc<Api>>) -> String {
    api.welcome_text.clone()
}

/// The text of the page.
pub(super) fn text(config: &Config) -> String {
    let mut text = "This is a node of Orbweb, which delivers realtime messages.\n\n\
        clients      /connection/websocket, over WebSocket with a Centrifuge SDK\n"
        .to_owned();
    // Otherwise the server API is on a separate, private address.
    if config.admin_listen.is_none() {
        text += "server API   POST /api/METHOD, with a key\n";
    }
    if config.dev {
        text += "demo         /demo\n";
    }
    text + "manual       README.md and docs/ of Orbweb, and `orbweb --help`\n"
}
