//! Maps Centrifugo's settings, by their version 6 names, to their Orbweb equivalents. Channel options are in
//! `channel_options`, and token settings in `tokens`.
use crate::draft::Draft;
use crate::equivalent::Equivalent::{
    Custom, Differs, KnownKeys, NotNeeded, OnlyUpTo, OnlyValue, Same, SamePlus, SameUpTo,
    Unsupported,
};
use crate::equivalent::{self, Equivalents};
use crate::keys::OldSetting;
use crate::values::ValueKind;

const NO_UNI_TRANSPORT: &str = "Orbweb doesn't have this transport: connect to /connection/uni_sse or /connection/uni_websocket";
const NO_FALLBACK_TRANSPORT: &str = "Orbweb doesn't have this transport: give the SDK `http_stream` or `sse` in addition to `websocket`";
const FIXED_PATH: &str =
    "transport paths can't be changed: give clients the default path, or rewrite it in a proxy";
const NO_TRANSFORM: &str =
    "codes for unidirectional clients can't be transformed: expect the default codes";
const SEQUENTIAL_COMMANDS: &str = "a client's commands run one at a time, except for subscriptions to different channels: give calls of a slow method a longer timeout in the client";
const NODE_NAME_OMITTED: &str = "left out, because node names must be unique and all nodes can share the new file: a node uses its hostname, unless `--name` overrides it";
const NAMESPACE_NEEDS_NAME: &str = "each namespace must be a table with a `name`";
const TLS_KEYS: &str = "enabled cert cert_pem key key_pem server_ca_pem client_ca client_ca_pem root_ca root_ca_pem insecure_skip_verify server_name";
const TOKEN_KEYS: &str = "enabled hmac_secret_key hmac_previous_secret_key hmac_previous_secret_key_valid_until rsa_public_key ecdsa_public_key jwks_public_endpoint audience audience_regex issuer issuer_regex user_id_claim insecure_skip_jwks_endpoint_safety_check";
const HTTP_TRANSPORT_KEYS: &str = "enabled handler_prefix max_request_body_size";
const WEBSOCKET_KEYS: &str = "enabled disabled handler_prefix compression compression_min_size compression_level read_buffer_size use_write_buffer_pool write_buffer_size write_timeout message_size_limit decompressed_message_size_limit disable_closing_handshake disable_disconnect_push join_push_messages";
/// The note for payload formats.
pub(super) const ANY_FORMAT: &str = "payloads aren't validated against a format: JSON clients send and receive JSON, others arbitrary bytes";

/// All settings and sections. Other modules read some of those that have no equivalent here.
pub(super) const EQUIVALENTS: Equivalents = &[
    ("admin.", NotNeeded),
    ("admin.enabled", Differs("the admin UI is at /admin, and asks for a key from `api.keys`")),
    ("broker.", NotNeeded),
    ("channel.history_meta_ttl", NotNeeded),
    ("channel.max_length", OnlyUpTo(255, "channel names have at most 255 bytes")),
    ("channel.namespaces", Unsupported(NAMESPACE_NEEDS_NAME)),
    (
        "channel.namespace_boundary",
        OnlyValue(":", "a colon ends the namespace in channel names: rename the channels"),
    ),
    ("channel.private_prefix", NotNeeded),
    ("channel.proxy.", NotNeeded),
    ("channel.publication_data_format", Differs(ANY_FORMAT)),
    (
        "channel.user_boundary",
        OnlyValue("#", "`#` starts the user list in channel names: rename the channels"),
    ),
    (
        "channel.user_separator",
        OnlyValue(",", "a comma separates the users in channel names: rename the channels"),
    ),
    (
        "client.allow_anonymous_connect_without_token",
        Same("client.allow_anonymous", ValueKind::Bool),
    ),
    ("client.allowed_origins", Same("client.allowed_origins", ValueKind::StringList)),
    // Orbweb's limit includes the user's inbox.
    ("client.channel_limit", SamePlus("client.channels_max", 1)),
    ("client.channel_position_check_delay", NotNeeded),
    ("client.channel_position_max_time_lag", NotNeeded),
    ("client.concurrency", Unsupported(SEQUENTIAL_COMMANDS)),
    ("client.connect_code_to_unidirectional_disconnect.", KnownKeys("enabled transforms")),
    ("client.connect_code_to_unidirectional_disconnect.enabled", Unsupported(NO_TRANSFORM)),
    ("client.connect_include_server_time", NotNeeded),
    ("client.connection_limit", Same("client.connections_max", ValueKind::Integer)),
    ("client.connection_rate_limit", Same("client.connects_per_second", ValueKind::Integer)),
    (
        "client.disallow_anonymous_connection_tokens",
        Unsupported(
            "a token with an empty `sub` connects as an anonymous client: don't issue such tokens",
        ),
    ),
    ("client.expired_close_delay", Same("client.expired_close_delay", ValueKind::Duration)),
    ("client.expired_sub_close_delay", Same("client.expired_sub_close_delay", ValueKind::Duration)),
    (
        "client.history_max_publication_limit",
        SameUpTo(
            "client.history_max",
            300,
            "a reply has at most 300 publications: clients fetch the next page with `since`",
        ),
    ),
    (
        "client.insecure",
        Unsupported(
            "anyone could act as any user: for development, `dev = true` does this on loopback",
        ),
    ),
    ("client.insecure_skip_token_signature_verify", Unsupported("signatures are always checked")),
    ("client.ping_interval", Same("client.ping_interval", ValueKind::Duration)),
    ("client.pong_timeout", Same("client.pong_timeout", ValueKind::Duration)),
    ("client.presence_update_interval", NotNeeded),
    ("client.proxy.", NotNeeded),
    (
        "client.queue_max_size",
        SameUpTo(
            "client.unread_max",
            1 << 20,
            "at most 1 MiB is queued for a slow consumer; the channel option `slow_reader` decides what happens beyond that",
        ),
    ),
    (
        "client.recovery_max_publication_limit",
        SameUpTo(
            "client.recovery_max",
            100_000,
            "a reconnecting client recovers at most 100000 publications; with more, `recovered` is false",
        ),
    ),
    ("client.stale_close_delay", Same("client.auth_timeout", ValueKind::Duration)),
    (
        "client.subscribe_to_user_personal_channel.",
        KnownKeys("enabled personal_channel_namespace single_connection"),
    ),
    ("client.subscription_token.", KnownKeys(TOKEN_KEYS)),
    ("client.token.", KnownKeys(TOKEN_KEYS)),
    ("client.user_connection_limit", Same("per_user.connections_max", ValueKind::Integer)),
    (
        "client.user_id_http_header",
        Unsupported(
            "the user id can't come from a header: sign a token for each user, with the key `token.hmac_secret`",
        ),
    ),
    ("consumers", NotNeeded),
    ("controller.", NotNeeded),
    ("debug.", NotNeeded),
    ("debug.enabled", Differs("there are no profiling endpoints: /metrics reports the load")),
    ("emulation.", KnownKeys(HTTP_TRANSPORT_KEYS)),
    ("emulation.handler_prefix", OnlyValue("/emulation", FIXED_PATH)),
    ("enable_unreleased_features", NotNeeded),
    ("engine.", NotNeeded),
    ("graphite.", NotNeeded),
    (
        "graphite.enabled",
        Unsupported("metrics are only available in Prometheus format, at /metrics"),
    ),
    ("grpc_api.", NotNeeded),
    (
        "grpc_api.enabled",
        Unsupported("the server API is served only over HTTP: call the same methods there"),
    ),
    ("health.", KnownKeys("enabled handler_prefix")),
    ("health.enabled", Differs("health checks use /healthz (liveness) and /readyz (readiness)")),
    (
        "http_api.error_mode",
        Unsupported(
            "errors change the HTTP status only for calls with the header `X-Centrifugo-Error-Mode: transport`: send it",
        ),
    ),
    ("http_api.", KnownKeys("disabled external key")),
    (
        "http_api.handler_prefix",
        OnlyValue("/api", "the server API is at /api: change the URL in your backends"),
    ),
    (
        "http_api.insecure",
        Unsupported(
            "the server API always needs a key: set `api.keys`, and send it as `X-API-Key`",
        ),
    ),
    (
        "http_server.",
        KnownKeys("address port internal_address internal_port tls_external h2c_external"),
    ),
    ("http_server.http3.enabled", Differs("HTTP/3 isn't served: clients connect over HTTP/1.1")),
    ("http_server.internal_tls.", KnownKeys(TLS_KEYS)),
    ("http_server.tls.", KnownKeys(TLS_KEYS)),
    (
        "http_server.tls_autocert.",
        KnownKeys("host_whitelist cache_dir email server_name http http_addr"),
    ),
    (
        "http_server.tls_autocert.enabled",
        Unsupported(
            "certificates aren't fetched: let certbot or a proxy do it, and name the files in `client.tls.cert` and `client.tls.key`",
        ),
    ),
    ("http_stream.", KnownKeys(HTTP_TRANSPORT_KEYS)),
    ("http_stream.handler_prefix", OnlyValue("/connection/http_stream", FIXED_PATH)),
    ("init.", NotNeeded),
    (
        "init.enabled",
        Unsupported(
            "clients can't call /connection/init before they connect: let them connect directly",
        ),
    ),
    ("log.file", Differs("logs go to standard error: the service manager keeps them")),
    ("log.level", Custom(import_log_level)),
    ("map_broker.", NotNeeded),
    ("node.", KnownKeys("gomaxprocs info_metrics_aggregate_interval")),
    ("node.name", Differs(NODE_NAME_OMITTED)),
    ("opentelemetry.", NotNeeded),
    ("opentelemetry.enabled", Unsupported("no traces are sent; metrics are at /metrics")),
    ("pid_file", Differs("no PID file is written: the service manager knows the process id")),
    ("presence_manager.", NotNeeded),
    (
        "prometheus.",
        KnownKeys(
            "enabled instrument_http_handlers recovered_publications_histogram native_histograms",
        ),
    ),
    ("prometheus.handler_prefix", OnlyValue("/metrics", "metrics are at /metrics")),
    ("proxies", NotNeeded),
    ("proxies.", NotNeeded),
    ("rpc.", NotNeeded),
    ("rpc.ping.enabled", Unsupported("the method `orbweb.node` replaces `ping`")),
    ("shared_poll.", NotNeeded),
    ("shutdown.", KnownKeys("termination_delay")),
    ("shutdown.timeout", Same("drain_timeout", ValueKind::Duration)),
    ("sockjs.", NotNeeded),
    ("sockjs.enabled", Unsupported(NO_FALLBACK_TRANSPORT)),
    ("sse.", KnownKeys(HTTP_TRANSPORT_KEYS)),
    ("sse.handler_prefix", OnlyValue("/connection/sse", FIXED_PATH)),
    ("swagger.", NotNeeded),
    (
        "swagger.enabled",
        Differs(
            "there is no Swagger UI: /api/openapi.json describes the server API for such tools",
        ),
    ),
    ("uni_grpc.", NotNeeded),
    ("uni_grpc.enabled", Unsupported(NO_UNI_TRANSPORT)),
    ("uni_http_stream.", NotNeeded),
    ("uni_http_stream.enabled", Unsupported(NO_UNI_TRANSPORT)),
    ("uni_sse.", KnownKeys(HTTP_TRANSPORT_KEYS)),
    ("uni_sse.connect_code_to_http_response.", KnownKeys("enabled transforms")),
    ("uni_sse.connect_code_to_http_response.enabled", Unsupported(NO_TRANSFORM)),
    ("uni_sse.handler_prefix", OnlyValue("/connection/uni_sse", FIXED_PATH)),
    ("uni_websocket.", KnownKeys(WEBSOCKET_KEYS)),
    ("uni_websocket.handler_prefix", OnlyValue("/connection/uni_websocket", FIXED_PATH)),
    ("usage_stats.", NotNeeded),
    ("websocket.", KnownKeys(WEBSOCKET_KEYS)),
    ("websocket.disabled", Unsupported("WebSocket can't be disabled")),
    ("websocket.handler_prefix", OnlyValue("/connection/websocket", FIXED_PATH)),
    ("websocket.message_size_limit", Custom(import_message_max)),
    ("webtransport.", NotNeeded),
    ("webtransport.enabled", Unsupported(NO_FALLBACK_TRANSPORT)),
];

/// Whether Centrifugo has a setting of this name.
pub(super) fn is_known(key: &str) -> bool {
    equivalent::find(EQUIVALENTS, key).is_some()
}

fn import_message_max(setting: &OldSetting, draft: &mut Draft) {
    draft.import_message_max(setting, ValueKind::Integer);
}

/// Imports the log level. Two levels have different names in Orbweb.
fn import_log_level(setting: &OldSetting, draft: &mut Draft) {
    match setting.value.as_str() {
        Some("none") => draft.set("log.level", "off".into(), &setting.name),
        Some("fatal") => draft.set("log.level", "error".into(), &setting.name),
        _ => draft.import_value("log.level", &setting.name, &setting.value, ValueKind::String),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_setting_has_one_equivalent() {
        let names: BTreeSet<&str> = EQUIVALENTS.iter().map(|(name, _)| *name).collect();
        assert_eq!(names.len(), EQUIVALENTS.len());
    }
}
