//! Imports Sockudo: its JSON or TOML file, and its variables.
mod apps;
mod source;

use super::app::add_apps;
use super::{ENCRYPTED_KEY, NAME_LENGTH, NO_CLIENT_CA, NO_MEMBER_LIMIT, import_path_prefix};
use crate::draft::Draft;
use crate::equivalent::Equivalent::{
    Custom, Differs, KnownKeys, NotNeeded, OnlyUpTo, Same, Unsupported,
};
use crate::equivalent::Equivalents;
use crate::keys::OldKeys;
use crate::listen::{self, AdminEndpoints};
use crate::source_file::SourceFile;
use crate::values::{EnvVars, ValueKind};

pub(crate) use source::is_config;

const PORT_DEFAULT: u16 = 6001;
const METRICS_PORT_DEFAULT: u16 = 9601;
const APPS_IN_DATABASE: &str = "Sockudo reads the apps from a database: add a `[[pusher.apps]]` table and a namespace for each of them";
const OWN_FEATURE: &str =
    "a feature of Sockudo's own SDKs: nodes speak only Pusher's protocol to these clients";
/// The sections of such features. Each has a key `enabled`.
const FEATURES: [&str; 14] = [
    "ably_compat",
    "ai_transport",
    "annotations",
    "connection_recovery",
    "delta_compression",
    "echo_control",
    "ephemeral",
    "event_name_filtering",
    "history",
    "idempotency",
    "presence_history",
    "push",
    "tag_filtering",
    "versioned_messages",
];

/// The keys that `apps` doesn't read.
const EQUIVALENTS: Equivalents = &[
    ("activity_timeout", NotNeeded),
    ("adapter.", NotNeeded),
    ("app_manager.", NotNeeded),
    ("cache.", NotNeeded),
    ("channel_limits.cache_ttl", NotNeeded),
    ("channel_limits.max_name_length", Differs(NAME_LENGTH)),
    ("cleanup.", NotNeeded),
    ("cluster_health.", NotNeeded),
    (
        "cors.",
        Differs(
            "the HTTP API sends no CORS headers; `allowed_origins` of an app limits which pages may connect",
        ),
    ),
    ("database.", NotNeeded),
    ("database_pooling.", NotNeeded),
    ("debug", Differs("for a detailed log, set `log.level = \"debug\"`")),
    (
        "event_limits.",
        KnownKeys("max_batch_size max_channels_at_once max_name_length max_payload_in_kb"),
    ),
    ("health_check_timeout_ms", NotNeeded),
    ("http_api.", KnownKeys("accept_traffic.memory_threshold usage_enabled")),
    (
        "http_api.request_limit_in_mb",
        OnlyUpTo(1, "a request has at most 1 MiB: split larger batches"),
    ),
    ("instance.", NotNeeded),
    ("logging.", NotNeeded),
    ("max_connections", Same("client.connections_max", ValueKind::Integer)),
    ("metrics.", NotNeeded),
    ("mode", NotNeeded),
    ("path_prefix", Custom(import_path_prefix)),
    ("presence.", NotNeeded),
    ("presence.max_members_per_channel", Differs(NO_MEMBER_LIMIT)),
    ("push_rules", Unsupported(OWN_FEATURE)),
    ("queue.", NotNeeded),
    ("rate_limiter.", NotNeeded),
    (
        "rate_limiter.enabled",
        Unsupported(
            "backend requests aren't rate-limited, and `per_address.connects_per_second` limits new connections on each node separately",
        ),
    ),
    ("server_role", Differs("all nodes serve clients and backends")),
    (
        "shutdown_grace_period",
        Differs("a node that stops drains its clients for up to `drain_timeout`"),
    ),
    ("ssl.", KnownKeys("cert_path key_path http_port")),
    ("ssl.ca_path", Unsupported(NO_CLIENT_CA)),
    ("ssl.passphrase", Unsupported(ENCRYPTED_KEY)),
    ("ssl.redirect_http", Unsupported("nodes don't redirect HTTP to HTTPS: let a proxy do it")),
    ("unix_socket.", KnownKeys("path permission_mode")),
    (
        "unix_socket.enabled",
        Unsupported("nodes serve clients only over TCP: point your proxy to `listen`"),
    ),
    ("user_authentication_timeout", NotNeeded),
    ("webhooks.", NotNeeded),
    ("webhooks.batching.", Differs("a webhook request may always have several events")),
    ("websocket.", NotNeeded),
    ("websocket_max_payload_kb", NotNeeded),
];

pub(crate) fn import(
    file: &SourceFile,
    environment: &EnvVars,
    draft: &mut Draft,
) -> Result<(), String> {
    let keys = source::read(file, environment, draft)?;
    listen::import(keys.given("host"), keys.given("port"), PORT_DEFAULT, draft);
    // Metrics are on by default.
    let metrics = !keys.has("metrics.enabled") || is_on(&keys, "metrics.enabled", draft);
    if metrics {
        let (host, port) = (keys.given("metrics.host"), keys.given("metrics.port"));
        let admin = listen::parse_address(host, port, METRICS_PORT_DEFAULT, draft);
        let name = keys.name_of("metrics.enabled");
        draft.set("admin_listen", admin.to_string().into(), &name);
        draft.note(&name, "metrics have other names: update your dashboards", false);
    }
    listen::limit_admin_endpoints(&AdminEndpoints { admin_page: false, metrics }, draft);
    if is_on(&keys, "ssl.enabled", draft) {
        for (key, old_key) in
            [("client.tls.cert", "ssl.cert_path"), ("client.tls.key", "ssl.key_path")]
        {
            match keys.given(old_key) {
                Some(path) => draft.import_value(key, &path.name, &path.value, ValueKind::String),
                None => draft
                    .note_breaking(old_key, &format!("it isn't set: set `{key}` in the new file")),
            }
        }
    }
    let is_other = |key, default: &str| {
        keys.given(key)
            .filter(|it| !it.value.as_str().is_some_and(|it| it.eq_ignore_ascii_case(default)))
    };
    if let Some(adapter) = is_other("adapter.driver", "local") {
        draft.replace_broker(&adapter.name);
    }
    match is_other("app_manager.driver", "memory") {
        Some(manager) => draft.note_breaking(&manager.name, APPS_IN_DATABASE),
        None => {
            let apps = apps::import(&keys, draft);
            let ttl = keys.given("channel_limits.cache_ttl");
            let ttl = ttl.and_then(|it| {
                Some((draft.read("history_ttl", it, ValueKind::Seconds)?, &*it.name))
            });
            add_apps(apps, ttl, draft);
        }
    }
    note_features(&keys, draft);
    keys.close(EQUIVALENTS, draft);
    Ok(())
}

/// Adds one note for each enabled feature. Its other keys only tune it.
fn note_features(keys: &OldKeys, draft: &mut Draft) {
    for feature in FEATURES {
        let mut section = keys.section(feature).into_iter();
        if let Some((_, enabled)) = section.find(|(key, _)| *key == "enabled") {
            draft.note_if_enabled(&enabled.name, &enabled.value, OWN_FEATURE, true);
        }
    }
}

/// Reads a boolean. A missing or invalid one counts as false.
fn is_on(keys: &OldKeys, key: &str, draft: &mut Draft) -> bool {
    keys.given(key).and_then(|it| draft.read(key, it, ValueKind::Bool)) == Some(true.into())
}
