//! Tests of the rules for all servers: each key is translated or named, and no placeholder becomes a secret.
use super::*;

/// The JSON pointers of all tables in a file.
fn tables(value: &Value, pointer: &str) -> Vec<String> {
    let inner: Vec<(String, &Value)> = match value {
        Value::Object(table) => table.iter().map(|(key, it)| (key.clone(), it)).collect(),
        Value::Array(list) => {
            list.iter().enumerate().map(|(at, it)| (at.to_string(), it)).collect()
        }
        _ => Vec::new(),
    };
    let inner = inner.iter().flat_map(|(key, it)| tables(it, &format!("{pointer}/{key}")));
    inner.chain(value.is_object().then(|| pointer.to_owned())).collect()
}

#[test]
fn an_extra_key_is_named_in_any_table() {
    let mut centrifugo = version_6();
    centrifugo["client"]["proxy"] = json!({"connect": {"enabled": true, "endpoint": "http://a"}});
    centrifugo["consumers"] = json!([{"name": "a", "enabled": true, "type": "postgresql",
        "postgresql": {"dsn": "postgres://db/a", "outbox_table_name": "a"}}]);
    let webhook = json!({"url": "http://a", "event_types": ["cache_miss"], "filter": {}});
    let app = json!({"id": "a", "key": "k", "secret": "s", "webhooks": [webhook]});
    let soketi = json!({"appManager": {"array": {"apps": [app]}}, "ssl": {}, "metrics": {}});
    let files = Files::new();
    for file in [centrifugo, version_5(), soketi] {
        for pointer in tables(&file, "") {
            let mut file = file.clone();
            file.pointer_mut(&pointer).expect("a table")["zebra"] = 1.into();
            let Imported { notes, unneeded, .. } = files.import("config.json", file.to_string());
            let mut names = notes.iter().flat_map(|note| &note.names).chain(&unneeded);
            assert!(names.any(|name| name.ends_with("zebra")), "{pointer}: {notes:?}");
        }
    }
}

#[test]
fn no_server_gets_a_placeholder_as_its_secret() {
    let long = "THE_SECRET_OF_ALL_TOKENS_AND_APPS";
    for secret in [format!("${{{long}}}"), format!("${long}"), format!("file:/run/secrets/{long}")]
    {
        for (name, text, key) in [
            (
                "a.json",
                json!({"token_hmac_secret_key": secret}).to_string(),
                "token_hmac_secret_key",
            ),
            ("a.json", json!({"api_key": secret}).to_string(), "api_key"),
            (".env", format!("REVERB_APP_KEY=k\nREVERB_APP_SECRET={secret}"), "REVERB_APP_SECRET"),
            (".env", format!("PUSHER_APP_KEY=k\nPUSHER_APP_SECRET={secret}"), "PUSHER_APP_SECRET"),
            (".env", format!("SOKETI_DEFAULT_APP_SECRET={secret}"), "SOKETI_DEFAULT_APP_SECRET"),
            (
                "app.php",
                format!("<?php return ['app_key' => 'k', 'app_secret' => '{secret}'];"),
                "app_secret",
            ),
        ] {
            let imported = Files::new().import(name, text);
            assert!(!imported.text.contains(long), "{}", imported.text);
            assert_eq!(
                find_note(&imported.notes, key, "in the new file"),
                Some(true),
                "{imported:?}"
            );
        }
        let app =
            format!("[[pusher.apps]]\nid = 1\nkey = 'k'\nnamespace = 'a'\nsecret = '${{{long}}}'");
        let text = format!("token.hmac_secret = '{secret}'\n{app}\n[namespaces.a]");
        let warnings = Config::from_toml(&text).expect("valid").warnings();
        assert_eq!(
            warnings.iter().filter(|it| it.contains("placeholder")).count(),
            2,
            "{warnings:?}"
        );
        assert!(!warnings.concat().contains(long), "{warnings:?}");
    }
}

#[test]
fn proxy_options_in_variables_are_imported() {
    let text = "CENTRIFUGO_PROXY_CONNECT_ENDPOINT=http://a # the shop\nCENTRIFUGO_PROXY_HTTP_HEADERS=Cookie";
    let config = Files::new().import(".env", text).config.expect("valid");
    let hook = config.hook(&config.client.connect_hook).expect("a hook");
    assert_eq!((&*hook.url, &*hook.http_headers), ("http://a/", &["cookie".to_owned()][..]));
}

#[test]
fn a_file_that_older_versions_read_as_open_to_all_gets_a_note() {
    let notes = Files::new().import_with(&[], "a.json", json!({"api_key": KEY}).to_string()).notes;
    assert_eq!(find_note(&notes, "who may subscribe", "Centrifugo 2 and 3"), Some(false));
}
