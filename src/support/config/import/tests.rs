//! Tests with complete Centrifugo files, as its documentation describes them. Every format gives the same valid
//! configuration.
mod addresses;
mod clients;
mod embedded;
mod gatewayworker;
mod hooks;
mod keys;
mod notes;
mod pusher;
mod sockudo;
mod versions;

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use serde_json::{Value, json};
use tempfile::TempDir;

use super::*;
use crate::Namespace;
use crate::permissions::Grantees;

const CLUSTER_SECRET: &str = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";
const KEY: &str = "0123456789abcdef0123456789abcdef";

/// A version 6 file in JSON.
fn version_6() -> Value {
    json!({
        "http_server": {"port": 9000, "address": "127.0.0.1", "internal_port": "9001"},
        "node": {"name": "chat-1"},
        "log": {"level": "debug"},
        "engine": {"type": "redis", "redis": {"address": "redis://localhost:6379"}},
        "client": {
            "allowed_origins": ["https://*.example.org"],
            "token": {"hmac_secret_key": KEY},
            "allow_anonymous_connect_without_token": true,
            "channel_limit": 200,
            "user_connection_limit": 5,
            "stale_close_delay": "1m30s",
        },
        "channel": {
            "private_prefix": "",
            "without_namespace": {"allow_subscribe_for_client": true},
            "namespaces": [
                {
                    "name": "chat",
                    "history_size": 50,
                    "history_ttl": "720h",
                    "force_recovery": true,
                    "presence": true,
                    "join_leave": true,
                    "force_push_join_leave": true,
                    "allow_subscribe_for_client": true,
                    "allow_publish_for_subscriber": true,
                    "allow_presence_for_client": true,
                    "allow_tags_filter": true,
                    "allowed_delta_types": ["fossil"],
                    "delta_publish": true,
                },
                {"name": "bare"},
            ],
        },
        "http_api": {"key": KEY},
        "websocket": {"message_size_limit": 131072},
    })
}

/// The same settings for version 5.
fn version_5() -> Value {
    let version_6 = version_6();
    json!({
        "address": "127.0.0.1",
        "port": "9000",
        "internal_port": "9001",
        "name": "chat-1",
        "log_level": "debug",
        "engine": "redis",
        "redis_address": "redis://localhost:6379",
        "allowed_origins": ["https://*.example.org"],
        "token_hmac_secret_key": KEY,
        "allow_anonymous_connect_without_token": true,
        "client_channel_limit": 200,
        "client_user_connection_limit": 5,
        "client_stale_close_delay": "90s",
        "channel_private_prefix": "",
        "allow_subscribe_for_client": true,
        "namespaces": version_6["channel"]["namespaces"],
        "api_key": KEY,
        "websocket_message_size_limit": 131072,
    })
}

/// A temporary directory for the files that a test imports.
struct Files(TempDir);

impl Files {
    fn new() -> Self {
        Self(TempDir::new().expect("a directory"))
    }

    fn write(&self, name: &str, text: impl AsRef<[u8]>) -> PathBuf {
        let path = self.0.path().join(name);
        fs::create_dir_all(path.parent().expect("a directory")).expect("a writable directory");
        fs::write(&path, text).expect("a writable directory");
        path
    }

    /// Imports a file without environment variables. Drops the notes that nearly every short file causes.
    fn import(&self, name: &str, text: impl AsRef<[u8]>) -> Imported {
        let mut imported = self.import_with(&[], name, text);
        let is_boilerplate = |note: &Difference| {
            note.reason.contains("the key is missing") || note.names == ["who may subscribe"]
        };
        imported.notes.retain(|note| !is_boilerplate(note));
        imported
    }

    fn import_with(
        &self,
        variables: &[(&str, &str)],
        name: &str,
        text: impl AsRef<[u8]>,
    ) -> Imported {
        let variables =
            variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let path = self.write(name, text);
        import(&path, CLUSTER_SECRET, &variables.collect()).expect("a Centrifugo file")
    }

    fn import_error(&self, name: &str, text: impl AsRef<[u8]>) -> String {
        let path = self.write(name, text);
        let error = import(&path, CLUSTER_SECRET, &BTreeMap::new())
            .expect_err("not a Centrifugo file")
            .to_string();
        error.replace(&path.display().to_string(), "FILE")
    }
}

/// Imports a file that is given as JSON.
fn import_json(file: &Value) -> (Config, Vec<Difference>) {
    let imported = Files::new().import("config.json", file.to_string());
    (Config::from_toml(&imported.text).expect(&imported.text), imported.notes)
}

/// Finds a note on a key by a fragment of its text, and returns whether it is breaking; `None` if there is no such
/// note.
fn find_note(notes: &[Difference], name: &str, expected: &str) -> Option<bool> {
    let named = |note: &&Difference| note.names.iter().any(|key| key == name);
    let found = notes.iter().filter(named).find(|note| note.reason.contains(expected));
    found.map(|note| note.breaking)
}

fn without_origins(mut config: Config) -> Config {
    config.origins.clear();
    config
}

/// The lines of a file, without comment lines and trailing comments.
fn without_comments(text: &str) -> Vec<&str> {
    let lines = text.lines().map(|line| line.split(" # ").next().unwrap_or_default());
    lines.filter(|line| !line.starts_with('#')).collect()
}

#[test]
fn both_versions_in_all_formats_give_the_same_valid_configuration() {
    let files = Files::new();
    let first = files.import("config.json", version_6().to_string());
    assert_eq!(first.notes.iter().filter(|note| note.breaking).count(), 0, "{:?}", first.notes);
    for (tree, version) in [(version_6(), 6), (version_5(), 5)] {
        let toml = toml::to_string(&tree).expect("no null in it");
        let yaml = as_yaml(&tree, 0);
        for (name, text) in [("a.json", tree.to_string()), ("a.toml", toml), ("a.yaml", yaml)] {
            let imported = files.import(name, text);
            assert!(
                imported.text.contains(&format!("{name} of Centrifugo {version} by")),
                "{}",
                imported.text
            );
            assert_eq!(without_comments(&imported.text), without_comments(&first.text), "{name}");
        }
    }
    let config = Config::from_toml(&first.text).expect("a valid configuration");
    assert_eq!(config.listen.to_string(), "127.0.0.1:9000");
    assert_eq!(config.admin_listen.map(|it| it.to_string()).as_deref(), Some("127.0.0.1:9001"));
    assert_eq!(config.client.allowed_origins, ["https://*.example.org"]);
    assert_eq!(config.client.auth_timeout, Duration::from_secs(90));
    assert!(config.client.allow_anonymous);
    assert_eq!((config.client_limits.channels_max, config.per_user.connections_max), (201, 5));
    assert_eq!(config.client_limits.message_bytes(), 128 << 10);
    let secrets = [&config.token.hmac_secret, &config.api.keys.first().cloned(), &config.secret];
    let secrets = secrets.map(|secret| secret.as_ref().expect("a secret").expose());
    assert_eq!(secrets, [KEY, KEY, CLUSTER_SECRET]);
    assert_eq!(config.channels.namespaces["bare"], Namespace::default());
    let chat = &config.channels.namespaces["chat"];
    assert_eq!((chat.history_size, chat.history_ttl), (50, Duration::from_secs(30 * 24 * 3600)));
    assert!(chat.recovery && chat.presence && chat.join_leave);
    assert!(chat.allow_tags_filter && chat.delta);
    assert_eq!(chat.rights.publish, Grantees { subscribers: true, ..Grantees::default() });
    assert_eq!(chat.rights.presence, Grantees { clients: true, ..Grantees::default() });
    assert!(
        config.channels.without_namespace.rights.subscribe.clients
            && !config.channels.without_namespace.allow_subscribe
    );
}

/// Formats block-style YAML with unquoted strings where they are allowed, as people write it by hand.
fn as_yaml(value: &Value, depth: usize) -> String {
    let indent = "  ".repeat(depth);
    match value {
        Value::Object(table) => {
            let pairs = table.iter().map(|(key, value)| match value {
                Value::Object(_) | Value::Array(_) => {
                    format!("\n{indent}{key}:{}", as_yaml(value, depth + 1))
                }
                _ => format!("\n{indent}{key}: {}", as_yaml(value, 0)),
            });
            pairs.collect()
        }
        Value::Array(list) => {
            let each = list.iter().map(|value| match value {
                Value::Object(_) => {
                    let inner = as_yaml(value, depth + 1);
                    format!("\n{indent}- {}", inner.trim_start())
                }
                _ => format!("\n{indent}- {}", as_yaml(value, 0)),
            });
            each.collect()
        }
        Value::String(text) if text.starts_with(|c: char| c.is_ascii_lowercase()) => text.clone(),
        _ => value.to_string(),
    }
}

#[test]
fn bom_crlf_key_case_and_a_missing_extension_are_tolerated() {
    let files = Files::new();
    let text = serde_json::to_string_pretty(&version_5()).expect("a tree");
    let first = files.import("config.json", &text);
    let with_bom = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    assert_eq!(files.import("config.json", with_bom), first);
    let mixed_case = text.replace("\"port\"", "\"Port\"").replace("\"api_key\"", "\"API_KEY\"");
    assert_eq!(files.import("config.json", mixed_case), first);
    assert_eq!(
        without_comments(&files.import("config", &text).text),
        without_comments(&first.text)
    );
}

#[test]
fn a_non_centrifugo_file_is_rejected_with_the_reason() {
    let files = Files::new();
    for (name, text, expected) in [
        (
            "a.json",
            "{\"port\": 1,\n \"api_key\": \"hidden\" \"x\"}",
            "it isn't JSON: line 2, column",
        ),
        ("a.json", "", "it is empty"),
        ("a.yaml", "a: [1\nb: 2", "it isn't YAML: line"),
        ("a.toml", "a = = 1", "it isn't TOML: line 1, column 5"),
        ("a.yaml", "- 1", "its top level isn't a table of keys"),
        ("a.json", "{\"zebra\": 1}", "it has none of the keys of Centrifugo"),
        (
            "a.toml",
            "secret = \"x\"\n[token]\nhmac_secret = \"x\"",
            "it is already an Orbweb configuration",
        ),
        ("a.toml", "[namespaces.chat]\npresence = true", "it is already an Orbweb configuration"),
        ("a", "\u{1}\u{2}: [", "it is neither JSON nor YAML nor TOML"),
    ] {
        let error = files.import_error(name, text);
        assert!(error.starts_with(&format!("cannot import FILE: {expected}")), "{error}");
        assert!(!error.contains("hidden"), "{error}");
    }
    let utf16: Vec<u8> = "{}".encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert!(files.import_error("a.json", utf16).contains("save it as UTF-8"));
    let missing = import(&files.0.path().join("none.json"), CLUSTER_SECRET, &BTreeMap::new())
        .expect_err("no file");
    assert!(missing.to_string().contains("No such file"), "{missing}");
}

#[test]
fn the_client_message_limit_never_restricts_backends() {
    let default = Config::default().client_limits.message_bytes();
    for (input, expected, breaking) in [
        (4096, default, Some(false)),
        (65_536, default, None),
        (100_000, 100_000, None),
        (1_000_000, 256 << 10, Some(true)),
    ] {
        let (config, notes) = import_json(&json!({"websocket_message_size_limit": input}));
        assert_eq!(config.client_limits.message_bytes(), expected, "{input}");
        assert_eq!(find_note(&notes, "websocket_message_size_limit", " KiB"), breaking, "{input}");
    }
}

#[test]
fn an_out_of_range_number_is_clamped() {
    for (input, expected, in_range) in [
        (5000, 1000, false),
        (i64::MAX, 1000, false),
        // Orbweb's limit includes the user's inbox.
        (999, 1000, true),
        (3, 4, true),
        (i64::MIN, 2, false),
    ] {
        let (config, notes) = import_json(&json!({"client_channel_limit": input}));
        assert_eq!(config.client_limits.channels_max, expected, "{input}");
        let expected = format!("from 2 to 1000, so {expected} is used");
        let note = find_note(&notes, "client_channel_limit", &expected);
        assert_eq!(note, (!in_range).then_some(true), "{notes:?}");
    }
    let (config, notes) = import_json(
        &json!({"client": {"queue_max_size": 1000, "expired_close_delay": "1m", "ping_interval": "1ms", "pong_timeout": "500ms"}}),
    );
    assert_eq!(config.client_limits.unread_max.0, 64 << 10, "{notes:?}");
    assert_eq!(config.client.expired_close_delay.as_secs(), 30, "{notes:?}");
    assert_eq!(config.client.ping_interval.as_secs(), 1, "{notes:?}");
    assert!(find_note(&notes, "client.expired_close_delay", "so \"30s\" is used").is_some());
}

#[test]
fn every_token_algorithm_of_centrifugo_stays_accepted() {
    let algorithms = |file: Value| {
        let (config, notes) = import_json(&file);
        let keys = config.token.keys.iter().map(|key| {
            let secret = key.key.as_ref().map_or("", |key| key.expose());
            (key.algorithm.name(), secret.len())
        });
        (keys.collect::<Vec<_>>(), notes.len())
    };
    let (medium, long) = ("m".repeat(48), "l".repeat(64));
    let both = json!({"token": {"hmac_secret_key": long, "hmac_previous_secret_key": medium}});
    let expected = vec![("HS384", 48), ("HS256", 48), ("HS384", 64), ("HS512", 64)];
    assert_eq!(algorithms(json!({ "client": both })), (expected, 1), "HS512 needs 64 bytes");
    assert_eq!(algorithms(json!({"token_hmac_secret_key": KEY})), (Vec::new(), 1));
    let expired = json!({"client": {"token": {
        "hmac_previous_secret_key": long,
        "hmac_previous_secret_key_valid_until": 1_700_000_000,
    }}});
    assert_eq!(algorithms(expired), (Vec::new(), 0), "Centrifugo no longer accepts it");
}

#[test]
fn a_proxied_channel_does_not_become_open_to_clients() {
    let options = json!({
        "name": "chat",
        "allow_subscribe_for_client": true,
        "proxy_subscribe": true,
        "allow_publish_for_client": true,
        "proxy_publish": true,
        "allow_user_limited_channels": true,
    });
    let (config, notes) = import_json(&json!({"namespaces": [options]}));
    let permissions = config.channels.namespaces["chat"].rights;
    assert!(
        !permissions.subscribe.clients && !permissions.publish.clients && permissions.named_users
    );
    assert_eq!(notes.len(), 2, "{notes:?}");
}

#[test]
fn cache_recovery_is_imported() {
    let (config, notes) = import_json(&json!({
        "history_size": 1, "history_ttl": "1h", "force_recovery": true, "force_recovery_mode": "cache", "auto_cache_recover": true,
    }));
    let Namespace { recovery, recovery_mode, .. } = config.channels.without_namespace;
    assert_eq!((recovery, recovery_mode, notes.len()), (true, crate::RecoveryMode::Cache, 0));
}

#[test]
fn dependent_options_are_imported_only_with_their_prerequisites() {
    let namespace_with = |options: Value| {
        let (config, notes) = import_json(&options);
        (config.channels.without_namespace, notes.len())
    };
    let permissions = json!({
        "allow_history_for_client": true,
        "allow_presence_for_subscriber": true,
        "join_leave": true,
        "force_recovery": true,
    });
    assert_eq!(
        namespace_with(permissions),
        (Namespace::default(), 1),
        "no client could request `join_leave`"
    );
    let (plain, notes) =
        namespace_with(json!({"presence": "yes", "allow_subscribe_for_client": "maybe"}));
    assert_eq!((plain, notes), (Namespace::default(), 1), "the same reason is reported once");
    let (plain, notes) = namespace_with(json!({"history_size": 1_000_000, "history_ttl": "1h"}));
    assert_eq!((plain.history_size, plain.recovery, notes), (100_000, false, 1));
    let (plain, notes) = namespace_with(json!({"history_size": 10}));
    assert_eq!((plain.history_size, notes), (0, 1));
    let on_request =
        json!({"presence": true, "join_leave": true, "allow_presence_for_client": true});
    let (plain, notes) = namespace_with(on_request);
    assert!(plain.join_leave && notes == 1, "all subscribers are notified");
}

#[test]
fn anonymous_subscribers_get_nothing_that_only_users_could_request() {
    for is_allowed in [false, true] {
        let (config, notes) = import_json(&json!({
            "allow_subscribe_for_client": true, "allow_subscribe_for_anonymous": true,
            "history_size": 10, "history_ttl": "1m", "presence": true, "join_leave": true,
            "allow_history_for_subscriber": true, "allow_history_for_anonymous": is_allowed,
            "allow_presence_for_subscriber": true, "allow_presence_for_anonymous": is_allowed,
        }));
        let options = &config.channels.without_namespace;
        assert_eq!([options.recovery, options.join_leave], [is_allowed; 2]);
        for name in ["allow_history_for_subscriber", "join_leave"] {
            let note = find_note(&notes, name, "anonymous subscribers");
            assert_eq!(note, (!is_allowed).then_some(true), "{name}");
        }
    }
}

#[test]
fn personal_channels_become_inboxes() {
    let file = json!({
        "user_subscribe_to_personal": true,
        "user_personal_channel_namespace": "own",
        "namespaces": [{"name": "own", "history_size": 7, "history_ttl": "60s", "presence": true}],
    });
    let (config, notes) = import_json(&file);
    let inbox = &config.channels.inbox;
    assert_eq!((inbox.history_size, inbox.history_ttl.as_secs(), inbox.presence), (7, 60, true));
    assert!(notes.iter().any(|note| note.reason.contains("is `#USER`")), "{notes:?}");
    let (config, _) = import_json(&json!({"user_subscribe_to_personal": true}));
    let history_ttl = Duration::from_secs(120);
    let without_recovery =
        Namespace { recovery: false, history_ttl, ..Config::default().channels.inbox };
    assert_eq!(config.channels.inbox, without_recovery);
}

#[test]
fn a_minimal_file_gives_the_centrifugo_defaults() {
    let (config, notes) = import_json(&json!({"engine": "memory"}));
    assert_eq!(config.listen.to_string(), "0.0.0.0:8000");
    assert_eq!((config.secret.is_some(), notes.len()), (false, 0));
    let default = Config { listen: config.listen, ..Config::default() };
    let mut default = Config { name: config.name.clone(), token: config.token.clone(), ..default };
    default.api.store_subscriptions = false;
    default.api.admin_page = false;
    default.api.metrics = false;
    default.session.offline_messages = false;
    default.channels.inbox.history_ttl = Duration::from_secs(120);
    assert_eq!(without_origins(config), default);
}

#[test]
fn the_table_of_a_consumer_becomes_the_outbox() {
    let consumer = |name: &str, enabled: bool, more: Value| {
        let mut postgresql = json!({
            "dsn": "postgres://chat@db/chat", "outbox_table_name": "app.chat_outbox",
            "num_partitions": 4, "partition_select_limit": 100, "partition_poll_interval": "300ms",
        });
        let options = postgresql.as_object_mut().expect("a table");
        options.extend(more.as_object().cloned().unwrap_or_default());
        json!({"name": name, "enabled": enabled, "type": "postgresql", "postgresql": postgresql})
    };
    let tls = json!({"enabled": true, "server_ca_pem": "/etc/ca.pem", "cert_pem": "/etc/me.pem"});
    let (config, notes) = import_json(&json!({"client": {}, "consumers": [
        consumer("old", false, json!({})),
        consumer("chat", true, json!({"tls": tls})),
        consumer("more", true, json!({})),
    ]}));
    let outbox = &config.outbox;
    let database = outbox.database.as_ref().expect("a database").expose();
    assert_eq!((database, &*outbox.table), ("postgres://chat@db/chat", "app.chat_outbox"));
    assert_eq!(outbox.ca.as_deref(), Some(Path::new("/etc/ca.pem")));
    for (name, expected, breaking) in [
        ("consumers.old", "left out", false),
        ("consumers.chat", "ALTER TABLE app.chat_outbox ADD COLUMN error text", true),
        ("consumers.chat", "notify the channel `chat_outbox`", true),
        ("consumers.chat.postgresql.tls.cert_pem", "no client certificate", true),
        ("consumers.more", "one table", true),
    ] {
        assert_eq!(find_note(&notes, name, expected), Some(breaking), "{name}: {notes:?}");
    }
    let direct = json!({"partition_notification_dsn": "postgres://chat@direct/chat"});
    let (config, _) =
        import_json(&json!({"client": {}, "consumers": [consumer("chat", true, direct)]}));
    let database = config.outbox.database.expect("a database");
    assert_eq!(database.expose(), "postgres://chat@direct/chat", "it bypasses the pooler");
}
