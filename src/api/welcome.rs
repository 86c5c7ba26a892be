//! `GET /`: tells somebody who opens a node in a browser what it is and where to go. Anybody may read it, so it
//! says nothing about this one node.
use std::sync::Arc;

use axum::extract::State;

use super::Api;
use crate::config::Config;

/// `/`.
pub(super) async fn page(State(api): State<Arc<Api>>) -> String {
    api.welcome_text.clone()
}

/// The text of the page.
pub(super) fn text(config: &Config) -> String {
    let mut text = "This is a node of Orbweb, which delivers realtime messages.\n\n\
        clients      /connection/websocket, by WebSocket with an SDK of Centrifuge\n"
        .to_owned();
    // Else it is at an address that isn't for everybody.
    if config.admin_listen.is_none() {
        text += "server API   POST /api/METHOD, with a key\n";
    }
    if config.dev {
        text += "demo         /demo\n";
    }
    text + "manual       README.md and docs/ of Orbweb, and `orbweb --help`\n"
}
