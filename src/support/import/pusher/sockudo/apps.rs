//! Imports Sockudo's apps, with their limits and webhooks.
use toml::Table;

use super::{OWN_FEATURE, is_on, note_features};
use crate::draft::Draft;
use crate::equivalent::Equivalent::{Differs, NotNeeded, Unsupported};
use crate::equivalent::Equivalents;
use crate::keys::{OldKeys, OldSetting};
use crate::pusher::app::{App, import_webhook};
use crate::pusher::{
    CLIENT_RATE_LIMIT, NAME_LENGTH, NO_BACKEND_RATE_LIMIT, NO_LAMBDA, NO_MEMBER_LIMIT,
    SIGN_IN_OPTIONAL,
};
use crate::values::ValueKind;

pub(super) const APPS: &str = "app_manager.array.apps";
/// The tables within an app. Older releases have the same keys directly in the app.
const POLICY_PREFIXES: [&str; 4] =
    ["policy.limits.", "policy.features.", "policy.channels.", "policy."];
/// Sockudo's default for `event_limits.max_payload_in_kb`.
const PAYLOAD_KIB_DEFAULT: i64 = 100;
const FILTER_KEYS: [&str; 2] = ["filter.channel_prefix", "filter.channel_suffix"];
const OTHER_FILTER: &str = "webhooks are filtered only by the prefix and the suffix of a channel, so this one gets more events";

/// Limits: the app's field in Orbweb, its key in Sockudo, the key for all apps, and its type.
const LIMITS: [(&str, &str, &str, ValueKind); 4] = [
    ("batch_max", "max_event_batch_size", "event_limits.max_batch_size", ValueKind::Integer),
    (
        "event_channels_max",
        "max_event_channels_at_once",
        "event_limits.max_channels_at_once",
        ValueKind::Integer,
    ),
    ("event_name_max", "max_event_name_length", "event_limits.max_name_length", ValueKind::Integer),
    (
        "user_info_max",
        "max_presence_member_size_in_kb",
        "presence.max_member_size_in_kb",
        ValueKind::Kibibytes,
    ),
];

const EQUIVALENTS: Equivalents = &[
    ("annotations_enabled", Unsupported(OWN_FEATURE)),
    ("channel_delta_compression.", NotNeeded),
    (
        "channel_namespaces",
        Unsupported(
            "all channels of an app have the same rules: those of its namespace in the new file",
        ),
    ),
    ("decay_seconds", NotNeeded),
    ("enable_user_authentication", Unsupported(SIGN_IN_OPTIONAL)),
    ("enable_watchlist_events", Unsupported("watchlist events aren't sent")),
    ("max_backend_events_per_second", Unsupported(NO_BACKEND_RATE_LIMIT)),
    ("max_channel_name_length", Differs(NAME_LENGTH)),
    ("max_client_events_per_second", Unsupported(CLIENT_RATE_LIMIT)),
    ("max_presence_members_per_channel", Differs(NO_MEMBER_LIMIT)),
    ("max_read_requests_per_second", Unsupported(NO_BACKEND_RATE_LIMIT)),
    ("message_rate_limit.", NotNeeded),
    ("message_rate_limit.enabled", Unsupported(CLIENT_RATE_LIMIT)),
    ("terminate_on_limit", NotNeeded),
];

const WEBHOOK_EQUIVALENTS: Equivalents = &[
    ("event_types", NotNeeded),
    ("filter.", Unsupported(OTHER_FILTER)),
    ("headers.", NotNeeded),
    ("lambda.", Unsupported(NO_LAMBDA)),
    ("lambda_function", Unsupported(NO_LAMBDA)),
    ("retry.", Differs("all webhooks are retried by the same rules")),
];

/// Imports the enabled apps.
pub(super) fn import(server: &OldKeys, draft: &mut Draft) -> Vec<App> {
    let mut apps = Vec::new();
    for (_, keys) in server.tables(APPS, draft) {
        let keys = keys.renamed(|key| {
            POLICY_PREFIXES.iter().find_map(|it| key.strip_prefix(it)).unwrap_or(key).to_owned()
        });
        if keys.has("enabled") && !is_on(&keys, "enabled", draft) {
            draft.note(&keys.name_of("enabled"), "disabled apps were left out", false);
            continue;
        }
        apps.push(import_app(&keys, server, draft));
        note_features(&keys, draft);
        keys.close(EQUIVALENTS, draft);
    }
    if apps.is_empty() {
        let reason = "no app is enabled, so no client can connect: import again where the variables SOCKUDO_DEFAULT_APP_* are set";
        draft.note_breaking(APPS, reason);
    }
    apps
}

fn import_app(keys: &OldKeys, server: &OldKeys, draft: &mut Draft) -> App {
    let mut app = App::default();
    for field in ["id", "key", "secret"] {
        app.import_credential(field, keys, field, draft);
    }
    app.import_shared_connections_max(keys.given("max_connections"), draft);
    let has_events = is_on(keys, "enable_client_messages", draft);
    app.set("client_events", has_events, &keys.name_of("enable_client_messages"), draft);
    app.import("activity_timeout", server.given("activity_timeout"), ValueKind::Seconds, draft);
    let allows_all =
        |it: &&OldSetting| it.value.as_array().is_some_and(|it| it.contains(&"*".into()));
    let origins = keys.enabled("allowed_origins").filter(|it| !allows_all(it));
    app.import("allowed_origins", origins, ValueKind::StringList, draft);
    for (field, own, shared, kind) in LIMITS {
        app.import(field, keys.given(own).or_else(|| server.given(shared)), kind, draft);
    }
    let default = OldSetting::new("the default of Sockudo", PAYLOAD_KIB_DEFAULT.into());
    let payload = keys
        .given("max_event_payload_in_kb")
        .or_else(|| server.given("event_limits.max_payload_in_kb"));
    draft.import_message_max(payload.unwrap_or(&default), ValueKind::Kibibytes);
    let mut webhooks = Vec::new();
    for (_, webhook) in keys.tables("webhooks", draft) {
        webhooks.extend(import_webhook(&webhook, Table::new(), FILTER_KEYS, draft));
        webhook.close(WEBHOOK_EQUIVALENTS, draft);
    }
    if !webhooks.is_empty() {
        app.set("webhooks", webhooks, &keys.name_of("webhooks"), draft);
    }
    app
}
