//! Maps the keys of Centrifugo 5, which are nearly all top-level, to their names in version 6. `normalize` detects the
//! version.

/// The sections of version 6. A file that has one of them as a table is for that version.
const SECTIONS: [&str; 35] = [
    "admin",
    "broker",
    "channel",
    "client",
    "consumers",
    "controller",
    "debug",
    "emulation",
    "engine",
    "graphite",
    "grpc_api",
    "health",
    "http_api",
    "http_server",
    "http_stream",
    "init",
    "log",
    "map_broker",
    "node",
    "opentelemetry",
    "presence_manager",
    "prometheus",
    "proxies",
    "rpc",
    "shared_poll",
    "shutdown",
    "sse",
    "swagger",
    "uni_grpc",
    "uni_http_stream",
    "uni_sse",
    "uni_websocket",
    "usage_stats",
    "websocket",
    "webtransport",
];

/// Keys whose names follow no pattern.
const IRREGULAR: [(&str, &str); 43] = [
    ("address", "http_server.address"),
    ("allow_anonymous_connect_without_token", "client.allow_anonymous_connect_without_token"),
    ("allowed_origins", "client.allowed_origins"),
    ("api_disable", "http_api.disabled"),
    ("broker", "broker.type"),
    ("client_history_max_publication_limit", "client.history_max_publication_limit"),
    ("consumers", "consumers"),
    ("disallow_anonymous_connection_tokens", "client.disallow_anonymous_connection_tokens"),
    ("enable_unreleased_features", "enable_unreleased_features"),
    ("engine", "engine.type"),
    ("global_history_meta_ttl", "channel.history_meta_ttl"),
    ("global_presence_ttl", "engine.redis.presence_ttl"),
    ("global_redis_presence_user_mapping", "engine.redis.presence_user_mapping"),
    ("gomaxprocs", "node.gomaxprocs"),
    ("granular_proxy_mode", "proxies.granular"),
    ("http3", "http_server.http3.enabled"),
    ("internal_address", "http_server.internal_address"),
    ("internal_port", "http_server.internal_port"),
    ("name", "node.name"),
    ("namespaces", "channel.namespaces"),
    ("node_info_metrics_aggregate_interval", "node.info_metrics_aggregate_interval"),
    ("pid_file", "pid_file"),
    ("ping_interval", "client.ping_interval"),
    ("pong_timeout", "client.pong_timeout"),
    ("port", "http_server.port"),
    ("proxies", "proxies"),
    ("proxy_connect_endpoint", "client.proxy.connect.enabled"),
    ("proxy_refresh_endpoint", "client.proxy.refresh.enabled"),
    ("proxy_rpc_endpoint", "rpc.without_namespace.proxy_enabled"),
    ("connect_proxy_name", "client.proxy.connect.enabled"),
    ("refresh_proxy_name", "client.proxy.refresh.enabled"),
    ("rpc_proxy_name", "rpc.without_namespace.proxy_enabled"),
    ("rpc_namespaces", "rpc.namespaces"),
    ("rpc_namespace_boundary", "rpc.namespace_boundary"),
    ("rpc_ping", "rpc.ping.enabled"),
    ("rpc_ping_method", "rpc.ping.method"),
    ("separate_subscription_token_config", "client.subscription_token.enabled"),
    ("tls_external", "http_server.tls_external"),
    ("usage_stats_disable", "usage_stats.disabled"),
    (
        "user_personal_channel_namespace",
        "client.subscribe_to_user_personal_channel.personal_channel_namespace",
    ),
    (
        "user_personal_single_connection",
        "client.subscribe_to_user_personal_channel.single_connection",
    ),
    ("user_subscribe_to_personal", "client.subscribe_to_user_personal_channel.enabled"),
    ("websocket_disable", "websocket.disabled"),
];

/// Key prefixes, each with the section that the rest of the key belongs to. The longest match wins.
const PREFIXES: [(&str, &str); 32] = [
    ("admin", "admin"),
    ("api", "http_api"),
    ("channel", "channel"),
    ("client", "client"),
    ("debug", "debug"),
    ("emulation", "emulation"),
    ("graphite", "graphite"),
    ("grpc_api", "grpc_api"),
    ("health", "health"),
    ("http_stream", "http_stream"),
    ("log", "log"),
    ("nats", "broker.nats"),
    ("opentelemetry", "opentelemetry"),
    ("prometheus", "prometheus"),
    ("proxy", "channel.proxy"),
    ("redis", "engine.redis"),
    ("shutdown", "shutdown"),
    ("sockjs", "sockjs"),
    ("sse", "sse"),
    ("subscription_token", "client.subscription_token"),
    ("swagger", "swagger"),
    ("tarantool", "engine.tarantool"),
    ("tls", "http_server.tls"),
    ("tls_autocert", "http_server.tls_autocert"),
    ("token", "client.token"),
    ("uni_grpc", "uni_grpc"),
    ("uni_http_stream", "uni_http_stream"),
    ("uni_sse", "uni_sse"),
    ("uni_websocket", "uni_websocket"),
    ("usage_stats", "usage_stats"),
    ("websocket", "websocket"),
    ("webtransport", "webtransport"),
];

/// Channel options that have different names in version 5.
const OPTIONS: [(&str, &str); 5] = [
    ("proxy_publish", "publish_proxy_enabled"),
    ("proxy_sub_refresh", "sub_refresh_proxy_enabled"),
    ("proxy_subscribe", "subscribe_proxy_enabled"),
    ("proxy_subscribe_stream", "subscribe_stream_proxy_enabled"),
    ("proxy_subscribe_stream_bidirectional", "subscribe_stream_proxy_bidirectional"),
];

/// Whether version 6 has a section of this name.
pub(super) fn is_section(key: &str) -> bool {
    SECTIONS.contains(&key)
}

/// The version 6 name of a top-level version 5 key; `None` if version 5 has no such key.
pub(super) fn v6_key(key: &str) -> Option<String> {
    if let Some((_, name)) = IRREGULAR.iter().find(|(old, _)| *old == key) {
        return Some((*name).to_owned());
    }
    let matching = PREFIXES.iter().filter_map(|(prefix, section)| {
        let rest = key.strip_prefix(prefix)?;
        let rest = if rest.is_empty() { "enabled" } else { rest.strip_prefix('_')? };
        Some((prefix.len(), format!("{section}.{rest}")))
    });
    matching.max_by_key(|(length, _)| *length).map(|(_, name)| name)
}

/// The version 6 name of a channel option.
pub(super) fn v6_option(option: &str) -> &str {
    OPTIONS.iter().find(|(old, _)| *old == option).map_or(option, |(_, name)| name)
}

/// The version 5 name of a version 6 channel option.
pub(super) fn v5_option(option: &str) -> &str {
    OPTIONS.iter().find(|(_, name)| *name == option).map_or(option, |(old, _)| old)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_5_keys_map_to_version_6_keys() {
        for (old, new) in [
            ("token_hmac_secret_key", "client.token.hmac_secret_key"),
            ("subscription_token_issuer", "client.subscription_token.issuer"),
            ("api_key", "http_api.key"),
            ("client_channel_limit", "client.channel_limit"),
            ("channel_max_length", "channel.max_length"),
            ("tls", "http_server.tls.enabled"),
            ("tls_autocert_email", "http_server.tls_autocert.email"),
            ("grpc_api", "grpc_api.enabled"),
            ("redis_address", "engine.redis.address"),
            ("websocket_message_size_limit", "websocket.message_size_limit"),
        ] {
            assert_eq!(v6_key(old).as_deref(), Some(new));
        }
        for other in ["tokens", "apikey", "secret", "join"] {
            assert_eq!(v6_key(other), None);
        }
    }
}
