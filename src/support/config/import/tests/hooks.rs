//! Tests that the proxies of both versions become the same hooks.
use serde_json::{Value, json};

use super::{find_note, import_json};
use crate::{Config, Hook, OnFailure};

fn hook<'a>(config: &'a Config, name: &str) -> &'a Hook {
    config.hooks.0.iter().find(|hook| hook.name == name).expect(name)
}

/// The names by which settings refer to hooks.
fn references(config: &Config) -> Vec<String> {
    let (client, chat) = (&config.client, &config.channels.namespaces["chat"]);
    let all = [
        &client.connect_hook,
        &client.refresh_hook,
        &client.rpc_hook,
        &chat.subscribe_hook,
        &chat.sub_refresh_hook,
        &chat.publish_hook,
    ];
    all.map(ToString::to_string).to_vec()
}

fn version_6() -> Value {
    let proxy = |event: &str| json!({"endpoint": format!("http://a/{event}"), "timeout": "2s", "http_headers": ["Cookie"], "http": {"static_headers": {"X-Key": "k"}}});
    let enabled_proxy = |event: &str| {
        let mut proxy = proxy(event);
        proxy["enabled"] = true.into();
        proxy
    };
    json!({
        "client": {"proxy": {"connect": enabled_proxy("connect"), "refresh": enabled_proxy("refresh")}},
        "channel": {
            "proxy": {"subscribe": proxy("subscribe"), "sub_refresh": proxy("sub_refresh"), "publish": proxy("publish")},
            "namespaces": [{
                "name": "chat",
                "subscribe_proxy_enabled": true,
                "sub_refresh_proxy_enabled": true,
                "publish_proxy_enabled": true,
            }],
        },
        "rpc": {"proxy": proxy("rpc"), "without_namespace": {"proxy_enabled": true}},
    })
}

fn version_5() -> Value {
    let mut file = json!({
        "proxy_http_headers": ["Cookie"],
        "proxy_static_http_headers": {"X-Key": "k"},
        "namespaces": [{"name": "chat", "proxy_subscribe": true, "proxy_sub_refresh": true, "proxy_publish": true}],
    });
    for event in ["connect", "refresh", "subscribe", "sub_refresh", "publish", "rpc"] {
        file[format!("proxy_{event}_endpoint")] = format!("http://a/{event}").into();
        file[format!("proxy_{event}_timeout")] = "2s".into();
    }
    file
}

#[test]
fn both_versions_give_the_same_hooks() {
    for file in [version_6(), version_5()] {
        let (config, notes) = import_json(&file);
        assert!(notes.iter().all(|note| !note.breaking), "{notes:#?}");
        let names = ["connect", "refresh", "rpc", "subscribe", "sub_refresh", "publish"];
        assert_eq!(references(&config), names);
        for name in names {
            let hook = hook(&config, name);
            assert_eq!(hook.url, format!("http://a/{name}"));
            assert_eq!(
                (hook.timeout.as_secs(), &hook.http_headers[..]),
                (2, &["cookie".to_owned()][..])
            );
            assert_eq!(hook.static_headers["x-key"].expose(), "k");
            // Connections survive a backend restart, as they do in Centrifugo.
            let skips = hook.on_failure == OnFailure::Skip;
            assert_eq!(skips, name.ends_with("refresh"), "{name}");
        }
    }
}

#[test]
fn named_proxies_keep_their_names() {
    let proxies = json!([
        {"name": "login", "endpoint": "https://a/login", "binary_encoding": true},
        {"name": "talk", "endpoint": "http://b/talk"},
    ]);
    let chat =
        json!({"name": "chat", "subscribe_proxy_name": "talk", "sub_refresh_proxy_name": "talk"});
    let old = json!({
        "granular_proxy_mode": true,
        "proxies": proxies,
        "connect_proxy_name": "login",
        "namespaces": [chat],
        "rpc_namespaces": [{"name": "a", "rpc_proxy_name": "talk"}, {"name": "b", "rpc_proxy_name": "talk"}],
    });
    let (config, notes) = import_json(&old);
    assert!(notes.iter().all(|note| !note.breaking), "{notes:#?}");
    assert_eq!(find_note(&notes, "rpc_namespaces", "whatever their namespace"), Some(false));
    assert_eq!(references(&config), ["login", "", "talk", "talk", "talk-sub_refresh", ""]);
    assert!(hook(&config, "login").binary_encoding);

    let chat = json!({"name": "chat", "publish_proxy_enabled": true, "publish_proxy_name": "talk"});
    let methods = json!([{"name": "a", "proxy_enabled": true, "proxy_name": "talk"}, {"name": "b", "proxy_enabled": true, "proxy_name": "login"}]);
    let new = json!({"proxies": proxies, "channel": {"namespaces": [chat]}, "rpc": {"namespaces": methods}});
    let (config, notes) = import_json(&new);
    assert_eq!(references(&config), ["", "", "", "", "", "talk"]);
    assert_eq!(find_note(&notes, "rpc.namespaces", "one hook handles all methods"), Some(true));
}

#[test]
fn proxy_timeouts_are_clamped_to_the_allowed_range() {
    for (input, expected, auth_timeout) in [("15s", 15, 16), ("2m", 30, 31), ("3s", 3, 10)] {
        let connect = json!({"enabled": true, "endpoint": "http://a", "timeout": input});
        let (config, notes) = import_json(&json!({"client": {"proxy": {"connect": connect}}}));
        assert_eq!(hook(&config, "connect").timeout.as_secs(), expected);
        assert_eq!(config.client.auth_timeout.as_secs(), auth_timeout);
        let note = find_note(&notes, "client.proxy.connect.timeout", "from 50ms to 30s");
        assert_eq!(note.is_some(), input == "2m", "{notes:?}");
    }
}
