//! Tests with the files of Sockudo, which resemble those of soketi.
use super::pusher::settings;
use super::*;

#[test]
fn the_apps_are_imported_from_json_and_toml() {
    let flat = json!({"id": "blog", "key": "k2", "secret": "s2", "max_connections": "50", "enable_client_messages": true});
    let webhook = json!({"url": "http://shop/events", "event_types": ["channel_occupied"], "filter": {"channel_prefix": "a"}});
    let nested = json!({"id": "shop", "key": "k1", "secret": "s1", "enabled": true, "policy": {
        "limits": {"max_event_batch_size": 7},
        "channels": {"allowed_origins": ["https://shop.example.org"]},
        "webhooks": [webhook],
    }});
    let file = json!({
        "port": 6002,
        "adapter": {"driver": "redis"},
        "metrics": {"enabled": false},
        "ssl": {"enabled": false, "cert_path": "/unused.pem"},
        "delta_compression": {"enabled": true, "algorithm": "Fossil"},
        "app_manager": {"driver": "memory", "array": {"apps": [nested, flat, {"id": "old", "enabled": false}]}},
    });
    let toml = toml::to_string(&file).expect("TOML");
    for (name, text) in [("config.json", file.to_string()), ("config.toml", toml)] {
        let imported = Files::new().import(name, text);
        let missing = ["app_manager.array.apps.1.max_connections", "delta_compression.enabled"];
        let new = settings(&imported, &missing);
        assert!(!format!("{imported:?}").contains("soketi"), "{imported:?}");
        assert_eq!(
            (&new["listen"], &new["secret"]),
            (&json!("0.0.0.0:6002"), &json!(CLUSTER_SECRET))
        );
        assert_eq!(new["client"], json!({"channels_max": 1000}));
        let [shop, blog] = &new["pusher"]["apps"].as_array().expect("apps")[..] else {
            panic!("{new}")
        };
        assert_eq!((&shop["key"], &shop["batch_max"]), (&json!("k1"), &json!(7)));
        assert_eq!(shop["allowed_origins"], json!(["https://shop.example.org"]));
        assert_eq!(shop["webhooks"][0]["channel_prefix"], "a");
        assert_eq!((&blog["connections_max"], &blog["client_events"]), (&json!(50), &json!(true)));
    }
}

#[test]
fn variables_define_the_app_in_an_env_file_and_in_a_container() {
    let variables = [
        "SOCKUDO_DEFAULT_APP_ID=1",
        "SOCKUDO_DEFAULT_APP_KEY=k",
        "SOCKUDO_DEFAULT_APP_SECRET=s",
        "SOCKUDO_ENABLE_CLIENT_MESSAGES=yes",
        "PORT=6003",
    ];
    let compose = json!({"services": {
        "php": {"image": "php", "environment": ["PORT=80"]},
        "ws": {"image": "sockudo/sockudo", "environment": variables},
    }});
    for (name, text) in [(".env", variables.join("\n")), ("compose.yaml", compose.to_string())] {
        let new = settings(&Files::new().import(name, text), &[]);
        let app = &new["pusher"]["apps"][0];
        assert_eq!(
            (&new["listen"], &app["secret"]),
            (&json!("0.0.0.0:6003"), &json!("s")),
            "{name}"
        );
        assert_eq!(app["client_events"], true);
    }
}

#[test]
fn a_file_without_apps_or_settings_says_so() {
    let imported = Files::new().import("config.json", r#"{"app_manager": {"driver": "mysql"}}"#);
    settings(&imported, &["app_manager.driver"]);
    let error =
        Files::new().import_error("values.yaml", "image: {repository: ghcr.io/sockudo/sockudo}");
    assert!(error.contains("mentions Sockudo, but has none of its settings"), "{error}");
}
