//! Tests for version detection, and for leftover keys from other versions.
use super::*;

/// The settings that clients and backends depend on: the token secret, the API key, origins and namespaces.
fn essentials(config: &Config) -> [String; 4] {
    let secret =
        |secret: Option<&crate::SecretString>| secret.map_or("", |it| it.expose()).to_owned();
    [
        secret(config.token.hmac_secret.as_ref()),
        secret(config.api.keys.unnamed.first()),
        config.client.allowed_origins.join(" "),
        config.channels.namespaces.keys().cloned().collect(),
    ]
}

#[test]
fn one_leftover_table_does_not_decide_the_version() {
    let old = json!({
        "token_hmac_secret_key": KEY,
        "api_key": KEY,
        "allowed_origins": ["https://a.org"],
        "namespaces": [{"name": "chat"}],
    });
    let new = json!({
        "client": {"token": {"hmac_secret_key": KEY}, "allowed_origins": ["https://a.org"]},
        "http_api": {"key": KEY},
        "channel": {"namespaces": [{"name": "chat"}]},
    });
    for (file, leftovers, name, expected) in [
        (&old, json!({"log": {"level": "info", "file": "/a"}}), "log", "only version 6 reads this"),
        (
            &old,
            json!({"grpc_api": {"enabled": true, "port": 1, "key": "x", "address": "a", "tls": {"a": 1}}}),
            "grpc_api",
            "only version 6 reads this",
        ),
        (&new, json!({"port": 9000}), "port", "which it calls `http_server.port`"),
        (&new, json!({"admin": true}), "admin", "which it calls `admin.enabled`"),
        (&new, json!({"api_key": "other"}), "api_key", "which it calls `http_api.key`"),
    ] {
        let mut file = file.clone();
        let table = file.as_object_mut().expect("a table");
        table.extend(leftovers.as_object().expect("a table").clone());
        let (config, notes) = import_json(&file);
        assert_eq!(essentials(&config), [KEY, KEY, "https://a.org", "chat"], "{leftovers}");
        assert_eq!(find_note(&notes, name, expected), Some(false), "{notes:?}");
    }
}

#[test]
fn a_key_of_the_other_version_is_breaking_unless_replaced() {
    let client = json!({"token": {"hmac_secret_key": KEY}, "allowed_origins": ["https://a.org"]});
    let (config, notes) = import_json(&json!({"client": client, "api_key": KEY}));
    assert!(config.api.keys.unnamed.is_empty(), "version 6 has no key here either");
    assert_eq!(find_note(&notes, "api_key", "`http_api.key`"), Some(true), "{notes:?}");
}

#[test]
fn leftovers_do_not_make_a_file_an_orbweb_configuration() {
    for leftover in [json!({"secret": "x"}), json!({"channels": {"chat": 1}}), json!({"join": "a"})]
    {
        let mut file = json!({"token_hmac_secret_key": KEY, "api_key": KEY});
        let table = file.as_object_mut().expect("a table");
        table.extend(leftover.as_object().expect("a table").clone());
        let (config, _) = import_json(&file);
        assert_eq!(essentials(&config)[..2], [KEY, KEY], "{leftover}");
    }
}

#[test]
fn legacy_names_are_reported_with_their_current_names() {
    let namespace = json!({"name": "chat", "publish": true, "anonymous": true, "recover": true, "history_lifetime": 0});
    let (_, notes) = import_json(
        &json!({"namespaces": [namespace], "client_anonymous": true, "publish": true, "v3_use_offset": true}),
    );
    for (name, current_name, breaking) in [
        ("namespaces.chat.publish", "`allow_publish_for_client`", true),
        ("publish", "`allow_publish_for_client`", true),
        ("namespaces.chat.anonymous", "`allow_subscribe_for_anonymous`", true),
        ("namespaces.chat.recover", "`force_recovery`", true),
        ("namespaces.chat.history_lifetime", "`history_ttl`", false),
        ("client_anonymous", "`allow_anonymous_connect_without_token`", true),
    ] {
        assert_eq!(find_note(&notes, name, current_name), Some(breaking), "{name}: {notes:?}");
    }
    assert!(notes.iter().all(|note| !note.reason.contains("doesn't know")), "{notes:?}");
}

#[test]
fn unquoted_yaml_booleans_follow_the_parser_of_the_version() {
    let files = Files::new();
    let imported = files.import("a.yaml", "namespaces: [{name: chat, presence: yes}]");
    assert!(imported.text.contains("presence = true"), "{}", imported.text);
    let imported = files.import("b.yaml", "channel: {namespaces: [{name: chat, presence: yes}]}");
    let note = find_note(&imported.notes, "channel.namespaces.chat.presence", "true or false");
    assert_eq!(note, Some(true), "version 6 doesn't start with it");
}
