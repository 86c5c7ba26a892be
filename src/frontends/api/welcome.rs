//! The text of `GET /`, which tells a visitor what this server is and lists its endpoints. It is public, so it
//! reveals nothing specific to this node.
use orbweb_config::Config;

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
