//! Tests that every setting without an equivalent gets a note.
use super::*;

#[test]
fn unsupported_settings_get_a_note_with_a_remedy() {
    for (file, breaking, name, expected) in [
        (
            json!({"client": {"proxy": {"connect": {"enabled": true, "endpoint": "grpc://a"}}}}),
            true,
            "client.proxy.connect.enabled",
            "not over GRPC",
        ),
        (
            json!({"granular_proxy_mode": true, "connect_proxy_name": "login"}),
            true,
            "connect_proxy_name",
            "add a hook for it to `hooks`, and name that in `connect_hook`",
        ),
        (
            json!({"token_hmac_secret_key": "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef",
                "token_jwks_public_endpoint": "https://id.example.org/certs"}),
            false,
            "token_hmac_secret_key",
            "left out",
        ),
        (
            json!({"client": {"proxy": {"connect": {"enabled": true, "endpoint": "https://a", "http": {
                "static_headers": [{"key": "authorization", "value": "Bearer ${CENTRIFUGO_VAR_TOKEN}"}]}}}}}),
            true,
            "client.proxy.connect.http.static_headers.authorization",
            "without placeholders",
        ),
        (json!({"token_hmac_secret_key": "short"}), true, "token_hmac_secret_key", "too short"),
        (
            json!({"token_hmac_secret_key": "${TOKEN_KEY}"}),
            true,
            "token_hmac_secret_key",
            "${TOKEN_KEY} was never replaced",
        ),
        (
            json!({"token_jwks_public_endpoint": "https://id.example.org/{{realm}}/certs"}),
            true,
            "token_jwks_public_endpoint",
            "that of one issuer",
        ),
        (json!({"api_key": "short"}), true, "api_key", "give your backends the new key"),
        (json!({"admin": {"enabled": true}, "client": {}}), false, "admin.enabled", "at /admin"),
        (
            json!({"swagger": {"enabled": true}, "client": {}}),
            false,
            "swagger.enabled",
            "/api/openapi.json",
        ),
        (
            json!({"client": {"queue_max_size": 2_000_000}}),
            true,
            "client.queue_max_size",
            "at most 1 MiB",
        ),
        (
            json!({"client": {"expired_close_delay": "1m"}}),
            true,
            "client.expired_close_delay",
            "from 1s to 30s",
        ),
        (
            json!({"client_channel_limit": 5000}),
            true,
            "client_channel_limit",
            "`client.channels_max`, which must be a whole number from 2 to 1000",
        ),
        (json!({"address": "chat.example.org"}), true, "address", "an IP address"),
        (json!({"port": 1, "rate_limits": {"a": 1}}), true, "rate_limits", "doesn't know this key"),
        (json!({"port": 1, "rate_limits": false}), false, "rate_limits", "doesn't know this key"),
        (json!({"token_hmac_secret": KEY}), true, "token_hmac_secret", "doesn't know this key"),
        (
            json!({"websocket": {"tls": {"compression": true}}}),
            true,
            "websocket.tls.compression",
            "doesn't know this key",
        ),
        (json!({"client": {"zebra": 1}}), true, "client.zebra", "doesn't know this key"),
        (
            json!({"client": {"ping_interval": "25s"}, "admin_password": "x"}),
            false,
            "admin_password",
            "which it calls `admin.password`",
        ),
        (
            json!({"namespaces": [{"name": "a b"}]}),
            true,
            "the namespace \"a b\"",
            "rename the channels",
        ),
        (
            json!({"namespaces": [{"name": "ab", "channel_regex": "^x"}]}),
            true,
            "namespaces.ab.channel_regex",
            "pattern",
        ),
        (
            json!({"namespaces": [{"name": "ab", "proxy_subscribe": true}]}),
            true,
            "namespaces.ab.proxy_subscribe",
            "name that in `subscribe_hook`",
        ),
        (
            json!({"channel": {"namespaces": [{"name": "ab", "proxy_subscribe": true}]}}),
            false,
            "channel.namespaces.ab.proxy_subscribe",
            "which it calls `subscribe_proxy_enabled`",
        ),
        (
            json!({"history_size": 5, "history_ttl": 300}),
            true,
            "history_ttl",
            "a duration with a unit",
        ),
        (json!({"namespaces": ["chat"]}), true, "namespaces[1]", "a table with a `name`"),
        (
            json!({"namespaces": [{"name": "ab"}, {"name": "ab"}]}),
            true,
            "the namespace \"ab\"",
            "several namespaces have this name",
        ),
        (
            json!({"consumers": [{"name": "orders", "enabled": true, "type": "kafka"}]}),
            true,
            "consumers.orders",
            "call the server API",
        ),
        (
            json!({"allow_user_limited_channels": true}),
            true,
            "allow_user_limited_channels",
            "gets error 105",
        ),
        (
            json!({"ping_interval": "5s", "pong_timeout": "9s"}),
            true,
            "the new file",
            "must be shorter than",
        ),
    ] {
        let imported = Files::new().import("config.json", file.to_string());
        let found = find_note(&imported.notes, name, expected);
        assert_eq!(found, Some(breaking), "{name}: {:?}", imported.notes);
    }
}

#[test]
fn centrifugo_pro_keys_are_reported_as_such() {
    for (file, breaking, name) in [
        (
            json!({"port": 1, "push_notifications": {"enabled": true, "queue": {"type": "redis"}}}),
            true,
            "push_notifications",
        ),
        (
            json!({"client": {"rate_limit": {"client_command": {"enabled": true}}}}),
            true,
            "client.rate_limit",
        ),
        (
            json!({"client_command_rate_limit": {"default": {"buckets": [1]}}}),
            true,
            "client_command_rate_limit",
        ),
        (json!({"port": 1, "use_singleflight": true}), false, "use_singleflight"),
        (json!({"subscribe_cel": "true"}), true, "subscribe_cel"),
        (
            json!({"namespaces": [{"name": "ab", "subscribe_cel": "true"}]}),
            true,
            "namespaces.ab.subscribe_cel",
        ),
    ] {
        let (_, notes) = import_json(&file);
        assert_eq!(find_note(&notes, name, "Centrifugo PRO"), Some(breaking), "{name}: {notes:?}");
        assert_eq!(notes.len(), 1, "{notes:?}");
    }
    let off = json!({"port": 1, "user_status": {"enabled": false, "expire_interval": "60s"}});
    assert_eq!(import_json(&off).1, []);
}

#[test]
fn every_unsupported_key_is_listed() {
    let namespace = |name: &str| json!({"name": name, "proxy_subscribe": true, "history_size": 5, "presence": "yes"});
    let (_, notes) = import_json(&json!({
        "first_typo": 1,
        "second_typo": 1,
        "namespaces": [namespace("chat"), namespace("news")],
    }));
    let messages: Vec<String> = notes.iter().map(Difference::to_string).collect();
    for keys in [
        "first_typo, second_typo: ",
        "namespaces.chat.proxy_subscribe, namespaces.news.proxy_subscribe: ",
        "namespaces.chat.history_size, namespaces.news.history_size: ",
        "namespaces.chat.presence, namespaces.news.presence: must be true or false",
    ] {
        assert!(messages.iter().any(|note| note.starts_with(keys)), "{keys} {messages:#?}");
    }
    assert_eq!(messages.len(), 4, "{messages:#?}");
}

#[test]
fn settings_without_effect_get_no_note() {
    let (_, notes) = import_json(&json!({
        "client": {"proxy": {"connect": {"enabled": false, "endpoint": "http://a"}}, "connection_limit": 0},
        "channel": {"max_length": 255, "namespace_boundary": ":", "publication_data_format": ""},
        "websocket": {"handler_prefix": "/connection/websocket", "write_timeout": "1000ms"},
        "http_api": {"handler_prefix": "/api/"},
        "prometheus": {"enabled": true},
        "sse": {"enabled": false},
        "node": {"name": "", "info_metrics_aggregate_interval": "60s"},
        "log": {"level": "info", "file": ""},
        "consumers": null,
    }));
    assert_eq!(notes, []);
}

#[test]
fn a_limit_of_the_whole_cluster_is_not_taken_for_one_of_each_node() {
    let limit = json!({"enabled": true, "default": {"buckets": [{"interval": "1s", "rate": 6}]}});
    let (_, notes) = import_json(&json!({"client": {
        "rate_limit": {"redis_user_command": limit, "user_command": limit},
        "subscribe_to_user_personal_channel": {"enabled": true, "single_connection": true},
    }}));
    for (name, expected) in [
        ("client.rate_limit.redis_user_command", "once on each node"),
        ("client.rate_limit", "on one node"),
        ("client.subscribe_to_user_personal_channel.single_connection", "only on the same node"),
    ] {
        assert_eq!(find_note(&notes, name, expected), Some(true), "{name}: {notes:?}");
    }
    let (_, notes) = import_json(&json!({"redis_user_command_rate_limit": limit}));
    assert_eq!(
        find_note(&notes, "redis_user_command_rate_limit", "whole cluster"),
        Some(true),
        "{notes:?}"
    );
    for (adapter, expected) in [("local", None), ("redis", Some(true))] {
        let apps = json!([{"id": "a", "key": "k", "secret": "s", "maxConnections": 900}]);
        let (_, notes) = import_json(
            &json!({"adapter": {"driver": adapter}, "appManager": {"array": {"apps": apps}}}),
        );
        assert_eq!(
            find_note(&notes, "appManager.array.apps.0.maxConnections", "divide it"),
            expected
        );
    }
}

#[test]
fn a_key_of_a_newer_release_is_not_called_misspelled() {
    let (_, notes) = import_json(&json!({"client": {"channel_limit": 9, "new_feature": true}}));
    assert_eq!(
        find_note(&notes, "client.new_feature", "if your release of Centrifugo 6 has it"),
        Some(true)
    );
}
