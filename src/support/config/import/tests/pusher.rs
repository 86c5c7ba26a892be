//! Tests with the files of Reverb, soketi, webman's push plugin and Pusher.
use super::*;

const REVERB: &str =
    "BROADCAST_CONNECTION=reverb\nREVERB_APP_ID=1\nREVERB_APP_KEY=k\nREVERB_APP_SECRET=s\n";

/// The new file as JSON. It must be valid, and exactly these keys must be reported as missing.
#[track_caller]
pub(super) fn settings(imported: &Imported, missing: &[&str]) -> Value {
    let notes = imported.notes.iter().filter(|note| note.breaking);
    assert_eq!(notes.flat_map(|note| &note.names).collect::<Vec<_>>(), missing, "{imported:#?}");
    toml::from_str(&imported.text).expect("TOML")
}

#[test]
fn reverbs_defaults_apply() {
    let new = settings(&Files::new().import(".env", REVERB), &["config/reverb.php"]);
    assert_eq!(new["listen"], "0.0.0.0:8080");
    assert_eq!(new["client"], json!({"channels_max": 1000, "ping_interval": "60s"}));
    assert_eq!(new["api"], json!({"admin_page": false, "metrics": false}));
    assert_eq!(new["session"], json!({"offline_messages": false}));
    let app = &new["pusher"]["apps"][0];
    assert_eq!((&app["client_events"], &app["activity_timeout"]), (&json!(true), &json!("30s")));
    let cache_only =
        json!({"presence": true, "join_leave": true, "history_size": 1, "history_ttl": "30m"});
    assert_eq!(new["namespaces"]["app"], cache_only);
}

#[test]
fn reverbs_variables_are_translated_or_named() {
    let more = r#"REVERB_APP_SECRET="a \"b\" ${REVERB_APP_KEY}" # why
        REVERB_SERVER_HOST=127.0.0.1
        REVERB_SERVER_PATH=ws
        REVERB_SCALING_ENABLED=true
        REVERB_APP_MAX_MESSAGE_SIZE="100000"
        REVERB_APP_MAX_CONNECTIONS=500
        REVERB_APP_ACCEPT_CLIENT_EVENTS_FROM=none
        REVERB_APP_PING_INTERVAL=5
        REVERB_APP_RATE_LIMITING_ENABLED=true
        REVERB_ZEBRA=1
        CENTRIFUGO_URL=http://a"#;
    let imported = Files::new().import(".env", format!("{REVERB}{more}"));
    let new = settings(
        &imported,
        &["config/reverb.php", "REVERB_ZEBRA", "REVERB_APP_RATE_LIMITING_ENABLED"],
    );
    assert_eq!(find_note(&imported.notes, "CENTRIFUGO_URL", "of Reverb"), Some(false));
    assert_eq!((&new["listen"], &new["message_max"]), (&json!("127.0.0.1:8080"), &json!(100_000)));
    assert_eq!(
        (&new["secret"], &new["pusher"]["path_prefix"]),
        (&json!(CLUSTER_SECRET), &json!("/ws"))
    );
    let app = &imported.config.expect("valid").pusher.apps.0[0];
    assert_eq!(
        (app.secret.expose(), app.connections_max, app.client_events),
        ("a \"b\" k", 500, false)
    );
}

#[test]
fn either_of_reverbs_files_leads_to_the_other() {
    let php = "<?php return ['servers' => ['reverb' => ['port' => env('REVERB_SERVER_PORT', 8081)]],
        'apps' => ['provider' => 'config', 'apps' => [
            ['app_id' => env('REVERB_APP_ID'), 'key' => env('REVERB_APP_KEY'), 'secret' => env('REVERB_APP_SECRET'),
                'allowed_origins' => ['shop.example.org'], 'options' => ['useTLS' => env('A') === 'https']],
            ['app_id' => 'b', 'key' => 'l', 'secret' => 't', 'allowed_origins' => origins()]]]];";
    let files = Files::new();
    files.write("config/reverb.php", php);
    for imported in [files.import(".env", REVERB), files.import("config/reverb.php", php)] {
        let name = "apps.apps.1.allowed_origins";
        let new = settings(&imported, &[name]);
        assert_eq!(find_note(&imported.notes, name, "the code in line 5"), Some(true));
        let apps = &new["pusher"]["apps"];
        assert_eq!((&new["listen"], &apps[0]["secret"]), (&json!("0.0.0.0:8081"), &json!("s")));
        assert_eq!(apps[0]["allowed_origins"], json!(["shop.example.org"]));
        assert_eq!(apps[1]["user_prefix"], "b:");
    }
}

#[test]
fn soketis_file_is_translated_or_named() {
    let webhook = json!({"url": "http://a", "event_types": ["member_removed"],
        "headers": {"Authorization": "pass"}, "filter": {"channel_name_starts_with": "presence-a"}});
    let file = json!({
        "host": "127.0.0.1", "port": "6002", "pathPrefix": "/live", "ssl": {"certPath": "/c", "keyPath": "/k"},
        "metrics.enabled": true, "eventLimits.maxBatchSize": 20, "database.redis.host": "redis",
        "appManager.array.apps": [
            {"id": 1, "key": "k", "secret": "s", "webhooks": [webhook], "max_connections": "9", "maxEventPayloadInKb": 200},
            {"id": 2, "key": "l", "secret": "s", "enableClientMessages": true, "maxClientEventsPerSecond": 10},
            {"id": 3, "key": "m", "secret": "s", "enabled": false},
        ],
    });
    let imported = Files::new().import("config.json", file.to_string());
    let new = settings(&imported, &["appManager.array.apps.1.maxClientEventsPerSecond"]);
    assert_eq!(imported.unneeded, ["database.redis.host"]);
    for (pointer, expected) in [
        ("/listen", json!("127.0.0.1:6002")),
        ("/admin_listen", json!("0.0.0.0:9601")),
        ("/api", json!({"admin_page": false})),
        ("/message_max", json!(200 << 10)),
        ("/client/tls", json!({"cert": "/c", "key": "/k"})),
        ("/namespaces/1/history_ttl", json!("1h")),
        ("/hooks/0/static_headers", json!({"Authorization": "pass"})),
        ("/pusher/path_prefix", json!("/live")),
        ("/pusher/apps/0/batch_max", json!(20)),
        ("/pusher/apps/0/connections_max", json!(9)),
        ("/pusher/apps/0/client_events", json!(false)),
        ("/pusher/apps/0/webhooks/0/events", json!(["member_removed"])),
        ("/pusher/apps/0/webhooks/0/channel_prefix", json!("presence-a")),
        ("/pusher/apps/1/client_events", json!(true)),
    ] {
        assert_eq!(new.pointer(pointer), Some(&expected), "{pointer}");
    }
    assert_eq!(new.pointer("/pusher/apps/2"), None);
}

#[test]
fn soketis_variables_are_found_in_env_and_compose_files() {
    let files = Files::new();
    let application =
        "PUSHER_APP_ID=1\nPUSHER_APP_KEY=k\nPUSHER_APP_SECRET=007\nSOKETI_DEFAULT_APP_MAX_CONNS=50";
    let compose = "services:\n  ws:\n    image: quay.io/soketi/soketi\n    environment:
      SOKETI_DEFAULT_APP_ID: 1\n      SOKETI_DEFAULT_APP_KEY: k\n      SOKETI_DEFAULT_APP_MAX_CONNS: ${MAX:-50}
      SOKETI_DEFAULT_APP_SECRET: '${PUSHER_APP_SECRET}'\n      SOKETI_DEFAULT_APP_ENABLE_CLIENT_MESSAGES: 'false'";
    for imported in [files.import(".env", application), files.import("compose.yml", compose)] {
        let new = settings(&imported, &[]);
        let app = json!({"id": "1", "key": "k", "secret": "007", "namespace": "app", "client_events": false, "connections_max": 50});
        assert_eq!(new["pusher"]["apps"], json!([app]));
        assert_eq!(
            (&new["listen"], &new["message_max"]),
            (&json!("0.0.0.0:6001"), &json!(100 << 10))
        );
    }
    let error = files.import_error(".env", "SOKETI_DEFAULT_APP_SECRET=a#b");
    assert!(error.contains("single quotes"), "{error}");
    let imported = files.import(".env", "SOKETI_PORT=6001");
    assert!(imported.config.is_none() && !imported.text.contains("app-secret"), "{imported:?}");
}

#[test]
fn webmans_files_are_translated() {
    let app = "<?php return ['enable' => true, 'websocket' => 'websocket://127.0.0.1:3132', 'api' => 'http://0.0.0.0:3232',
        'app_key' => 'k', 'app_secret' => 's', 'channel_hook' => 'http://a/channels'];";
    let process =
        "<?php return ['server' => ['handler' => Server::class, 'constructor' => ['app_info' => [
        config('plugin.webman.push.app.app_key') => ['user_hook' => 'http://a/users',
            'app_secret' => config('plugin.webman.push.app.app_secret'),
            'channel_hook' => config('plugin.webman.push.app.channel_hook')]]]]];";
    let files = Files::new();
    let alone = files.import("app.php", app);
    files.write("process.php", process);
    for (imported, hooks) in [(alone, 1), (files.import("app.php", app), 2)] {
        assert_eq!(settings(&imported, &["api"])["listen"], "127.0.0.1:3132");
        let config = imported.config.expect("valid");
        let app = &config.pusher.apps.0[0];
        assert_eq!((&*app.id, &*app.key, app.secret.expose()), ("1024", "k", "s"));
        assert!(app.webman_names && app.client_events && config.hooks.0.len() == hooks);
    }
}

#[test]
fn the_settings_in_pushers_dashboard_are_reported_as_missing() {
    let text = "PUSHER_APP_ID=1\nPUSHER_APP_KEY=k\nPUSHER_APP_SECRET=s\nREVERB_APP_KEY=old\nBROADCAST_DRIVER=pusher";
    let new = settings(&Files::new().import(".env", text), &["the app's other settings"]);
    assert_eq!(
        new["pusher"]["apps"],
        json!([{"id": "1", "key": "k", "secret": "s", "namespace": "app"}])
    );
}
