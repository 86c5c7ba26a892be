//! Legacy names from Centrifugo 1 to 4, which later versions ignore. Those versions let every client subscribe unless
//! an option forbade it, so these options aren't translated automatically: the operator decides on the permissions.

use super::v5_keys::v6_key;

/// The note for a group of channels with legacy names to which no client may subscribe.
pub(super) const SUBSCRIBE_NOT_ALLOWED: &str = "not set, so clients need a subscription token; Centrifugo 2 and 3 let all clients subscribe: set it if this file is from such a server";

/// Legacy channel options, each with its current counterpart.
const OPTIONS: [(&str, &str); 11] = [
    ("anonymous", "allow_subscribe_for_anonymous"),
    ("history_disable_for_client", "allow_history_for_subscriber"),
    ("history_lifetime", "history_ttl"),
    ("history_recover", "force_recovery"),
    ("position", "force_positioning"),
    ("presence_disable_for_client", "allow_presence_for_subscriber"),
    ("protected", "allow_subscribe_for_client"),
    ("publish", "allow_publish_for_client"),
    ("recover", "force_recovery"),
    ("server_side", "allow_subscribe_for_client"),
    ("subscribe_to_publish", "allow_publish_for_subscriber"),
];

/// Legacy settings, each with its version 5 name; empty = no replacement is needed.
const SETTINGS: [(&str, &str); 19] = [
    ("client_anonymous", "allow_anonymous_connect_without_token"),
    ("client_message_write_timeout", ""),
    ("client_ping_interval", "ping_interval"),
    ("client_presence_expire_interval", ""),
    ("client_presence_ping_interval", ""),
    ("client_request_max_size", "websocket_message_size_limit"),
    ("disable_client_protocol_v1", ""),
    ("memory_history_meta_ttl", ""),
    ("presence_ttl", ""),
    ("redis_history_meta_ttl", ""),
    ("redis_sequence_ttl", ""),
    ("secret", "token_hmac_secret_key"),
    ("sockjs_disable", ""),
    ("sockjs_heartbeat_delay", ""),
    ("tls_autocert_force_rsa", ""),
    ("uni_websocket_ping_interval", "ping_interval"),
    ("use_client_protocol_v1_by_default", ""),
    ("v3_use_offset", ""),
    ("websocket_ping_interval", "ping_interval"),
];

/// The current name of a legacy channel option.
pub(super) fn current_option(name: &str) -> Option<&'static str> {
    OPTIONS.iter().find(|(old, _)| *old == name).map(|(_, current_name)| *current_name)
}

/// This version's name for a legacy setting; empty = no replacement is needed.
pub(super) fn current_setting(name: &str, version: u8) -> Option<String> {
    let (_, current_name) = SETTINGS.iter().chain(&OPTIONS).find(|(old, _)| *old == name)?;
    let v6_name = v6_key(current_name).filter(|_| version == 6);
    Some(v6_name.unwrap_or_else(|| (*current_name).to_owned()))
}

/// The note for a legacy name.
pub(super) fn note(current_name: &str) -> String {
    format!(
        "a legacy name, which Centrifugo has long ignored: its current name is `{current_name}`, so set that if you need it, and import the file again"
    )
}
