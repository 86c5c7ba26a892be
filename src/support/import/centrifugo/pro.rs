//! The keys that only Centrifugo PRO has, by their version 6 names. Orbweb doesn't have most of these features.
use super::old_config::OldConfig;
use crate::draft::Draft;
use crate::keys::OldSetting;
use crate::values::is_disabled;

/// The note for a feature that Orbweb lacks.
const FEATURE: &str = "a Centrifugo PRO feature that Orbweb doesn't have";
/// The note for a setting that can be dropped without a replacement.
const TUNING: &str = "only relevant to Centrifugo PRO, so no replacement is needed";
const RATE_LIMITS: &str = "Centrifugo PRO limits each kind of command: in Orbweb, `client.commands_per_second` limits all commands of a connection together, and `per_user.commands_per_second` those of a user on one node";
const SHARED_RATE_LIMITS: &str = "Centrifugo PRO counts these commands in Redis, for the whole cluster, and Orbweb has no such limit: with `per_user.commands_per_second`, a user gets the rate once on each node";
const TOKEN_REVOCATION: &str = "a Centrifugo PRO feature: in Orbweb, the methods `revoke_token` and `invalidate_user_tokens` of the server API need no setting";
const USER_STATUS: &str = "a Centrifugo PRO feature: in Orbweb, `client.allow_status` lets clients subscribe to `@USER`, which reports whether that user is connected";

/// Settings and sections: the key, whether dropping it is breaking, and the note.
const SETTINGS: [(&str, bool, &str); 53] = [
    ("admin.api_key", true, FEATURE),
    ("admin.oidc", true, FEATURE),
    ("brokers", false, TUNING),
    ("channel.namespace_for_transport_messages_received", false, TUNING),
    ("channel.namespace_for_transport_messages_sent", false, TUNING),
    ("channel.patterns", true, FEATURE),
    ("channel.proxy.cache_empty", true, FEATURE),
    ("channel.proxy.cache_empty_endpoint", true, FEATURE),
    ("channel.proxy.cache_empty_timeout", false, TUNING),
    ("channel.proxy.channel_state_endpoint", true, FEATURE),
    ("channel.proxy.state", true, FEATURE),
    ("clickhouse_analytics", true, FEATURE),
    ("client.batch_periodic_events", false, TUNING),
    ("client.command_rate_limit", true, RATE_LIMITS),
    ("client.error_limits", true, RATE_LIMITS),
    ("client.max_messages_in_frame", false, TUNING),
    ("client.queue_shrink_delay", false, TUNING),
    // The first match wins.
    ("client.rate_limit.redis_user_command", true, SHARED_RATE_LIMITS),
    ("client.rate_limit", true, RATE_LIMITS),
    ("client.reply_without_queue", false, TUNING),
    ("client.token.jwks", true, FEATURE),
    ("client.token.labels_from_claim", true, FEATURE),
    ("client.token.meta_from_claim", true, FEATURE),
    ("client.write_delay", false, TUNING),
    ("client.write_with_timer", false, TUNING),
    ("database", false, TUNING),
    ("distributed_rate_limit", true, FEATURE),
    ("engine.redis.channel_state", true, FEATURE),
    ("engine.redis.user_command_rate_limit", true, SHARED_RATE_LIMITS),
    ("grpc_api.jwks", true, FEATURE),
    ("http_api.jwks", true, FEATURE),
    ("license", false, TUNING),
    ("map_brokers", false, TUNING),
    ("opentelemetry.metrics", true, FEATURE),
    ("opentelemetry.resource_detectors", false, TUNING),
    ("presence_managers", false, TUNING),
    ("prometheus.additional_client_names", false, TUNING),
    ("prometheus.channel_namespace_resolution", false, TUNING),
    ("prometheus.client_labels", false, TUNING),
    ("push_notifications", true, FEATURE),
    ("sentry", true, FEATURE),
    ("shared_poll_relay", true, FEATURE),
    ("singleflight", false, TUNING),
    ("tenant_channels", true, FEATURE),
    ("token_revoke", false, TOKEN_REVOCATION),
    ("use_singleflight", false, TUNING),
    ("user_block", true, TOKEN_REVOCATION),
    ("user_command_rate_limit", true, RATE_LIMITS),
    ("user_status", true, USER_STATUS),
    ("user_tokens_invalidate", false, TOKEN_REVOCATION),
    ("websocket.compression_prepared_message_cache_size", false, TUNING),
    ("websocket.compression_prepared_message_size", false, TUNING),
    ("websocket.process_commands_off_read_loop", false, TUNING),
];

/// Channel options, and whether dropping each is breaking.
const OPTIONS: [(&str, bool); 22] = [
    ("allow_channel_compaction", false),
    ("batch_flush_latest", false),
    ("batch_max_delay", false),
    ("batch_max_size", false),
    ("broker_name", false),
    ("cache_empty_proxy_enabled", true),
    ("cache_empty_proxy_name", false),
    ("channel_state_events", true),
    ("client_publication", true),
    ("client_publish_debounce_interval", false),
    ("history_cel", true),
    ("keep_latest_publication", false),
    ("pattern", true),
    ("presence_cel", true),
    ("presence_manager_name", false),
    ("proxy_cache_empty", true),
    ("publish_cel", true),
    ("shared_position_sync", false),
    ("state_events", true),
    ("state_proxy_enabled", true),
    ("state_proxy_name", false),
    ("subscribe_cel", true),
];

/// Whether a top-level key belongs to Centrifugo PRO.
pub(super) fn has_top_level_key(key: &str) -> bool {
    !key.contains('.') && SETTINGS.iter().any(|(name, ..)| *name == key)
}

/// Handles a setting if it belongs to Centrifugo PRO. A section gets one note, unless it is disabled.
pub(super) fn import(setting: &OldSetting, source: &OldConfig, draft: &mut Draft) -> bool {
    let depth_below = |name: &str| {
        let rest = setting.key.strip_prefix(name)?;
        (rest.is_empty() || rest.starts_with('.')).then(|| rest.matches('.').count())
    };
    let found = SETTINGS.iter().find_map(|(name, breaking, reason)| {
        depth_below(name).map(|levels| (*name, levels, *breaking, *reason))
    });
    let Some((section, levels, breaking, reason)) = found else { return false };
    let enabled = source.get(&format!("{section}.enabled"));
    if enabled.is_none_or(|enabled| !is_disabled(&enabled.value)) {
        let name = setting.name.rsplitn(levels + 1, '.').last().unwrap_or(&setting.name);
        draft.note_if_enabled(name, &setting.value, reason, breaking);
    } else if !is_disabled(&setting.value) {
        draft.unneeded.insert(setting.name.clone());
    }
    true
}

/// The note for a Centrifugo PRO channel option, and whether dropping the option is breaking.
pub(super) fn option_note(option: &str) -> Option<(&'static str, bool)> {
    let (_, breaking) = OPTIONS.iter().find(|(name, _)| *name == option)?;
    Some((if *breaking { FEATURE } else { TUNING }, *breaking))
}
