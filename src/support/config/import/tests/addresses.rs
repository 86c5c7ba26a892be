//! Tests for importing listen addresses and TLS settings.
use super::*;

#[test]
fn the_admin_listener_stays_as_private_as_it_was() {
    let listeners = |more: Value| {
        let mut file = json!({"http_server": {"address": "127.0.0.1", "internal_port": 9000}});
        let server = file["http_server"].as_object_mut().expect("a table");
        server.extend(more.as_object().expect("a table").clone());
        let (config, notes) = import_json(&file);
        let tls_note = |note: &&Difference| note.reason.contains("has no TLS");
        let tls_note = notes.iter().find(tls_note).map(|note| note.names.join(", "));
        (config.admin_listen.map(|it| it.to_string()), tls_note)
    };
    let tls = json!({"enabled": true, "cert_pem": "/a.crt", "key_pem": "/a.key"});
    let some_address = |address: &str| Some(address.to_owned());
    for (more, admin, tls_note) in [
        (json!({}), some_address("127.0.0.1:9000"), None),
        (json!({"internal_address": "10.0.0.1"}), some_address("10.0.0.1:9000"), None),
        (
            json!({"internal_port": "", "internal_address": "10.0.0.1"}),
            some_address("10.0.0.1:8000"),
            None,
        ),
        (json!({"internal_port": 8000}), None, None),
        (
            json!({"tls": tls}),
            some_address("127.0.0.1:9000"),
            some_address("http_server.tls.enabled"),
        ),
        (json!({"tls": tls, "tls_external": true}), some_address("127.0.0.1:9000"), None),
        (
            json!({"tls": tls, "tls_external": true, "internal_tls": tls}),
            some_address("127.0.0.1:9000"),
            some_address("http_server.internal_tls.enabled"),
        ),
    ] {
        assert_eq!(listeners(more.clone()), (admin, tls_note), "{more}");
    }
}

#[test]
fn the_admin_page_and_the_metrics_are_served_only_if_they_were() {
    for (file, expected) in [
        (json!({"port": 8000}), (false, false)),
        (json!({"port": 8000, "address": "127.0.0.1"}), (false, false)),
        (json!({"admin": true, "prometheus": true}), (true, true)),
        (json!({"admin": true, "prometheus": false}), (true, false)),
        (json!({"admin": false, "prometheus": true}), (false, true)),
    ] {
        let (config, _) = import_json(&file);
        assert_eq!((config.api.admin_page, config.api.metrics), expected, "{file}");
        assert_eq!(config.admin_listen, None, "backends keep their port");
    }
}

#[test]
fn a_certificate_path_is_imported_and_inline_pem_gets_a_note() {
    let imported = Files::new()
        .import("a.toml", "tls = true\ntls_cert = \"/a/cert.pem\"\ntls_key_pem = \"-----\\nabc\"");
    let note = find_note(&imported.notes, "tls_key_pem", "put it into a file");
    assert_eq!(note, Some(true), "{:?}", imported.notes);
    assert!(imported.text.contains("cert = \"/a/cert.pem\""), "{}", imported.text);
    assert!(!imported.text.contains("abc"));
}

#[test]
fn the_node_name_is_not_imported() {
    let (config, notes) = import_json(&json!({"name": "chat", "engine": "redis"}));
    assert!(config.origins.keys().all(|key| key != "name"), "{:?}", config.origins);
    assert_eq!(find_note(&notes, "name", "`--name` overrides it"), Some(false));
}
