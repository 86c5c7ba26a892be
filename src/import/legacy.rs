//! Names of Centrifugo 1 to 4 that later versions ignore. Those versions let every client subscribe, unless an option
//! said otherwise, so options aren't translated by themselves: the operator decides who gets which right.

use super::v5_keys::v6_key;

/// The note on a group of channels with such names to which nobody can subscribe.
pub(super) const SUBSCRIBE_NOT_ALLOWED: &str = "not set, so clients need a subscription token; Centrifugo 2 and 3 let all clients subscribe: set it if this file is from such a server";

/// Options of channels, and what has their meaning today.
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

/// Settings, and their names in version 5; empty = nothing is needed for it.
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

/// Today's name of a channel option.
pub(super) fn current_option(name: &str) -> Option<&'static str> {
    OPTIONS.iter().find(|(old, _)| *old == name).map(|(_, current_name)| *current_name)
}

/// The name that this version has for an old setting; empty = nothing is needed for it.
pub(super) fn current_setting(name: &str, version: u8) -> Option<String> {
    let (_, current_name) = SETTINGS.iter().chain(&OPTIONS).find(|(old, _)| *old == name)?;
    let v6_name = v6_key(current_name).filter(|_| version == 6);
    Some(v6_name.unwrap_or_else(|| (*current_name).to_owned()))
}

/// The note on an old name.
pub(super) fn note(current_name: &str) -> String {
    format!(
        "an old name, which Centrifugo has ignored for long: today it is `{current_name}`, so set that if it is meant, and import the file again"
    )
}
