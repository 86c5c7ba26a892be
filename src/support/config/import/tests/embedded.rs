//! Tests for environment variables, and for deployment files that embed Centrifugo's configuration.
use super::*;

const ORIGINS: &str = "https://a.org https://b.org";

/// Asserts that an import has the keys, origins and namespace that all examples in this file share.
fn assert_common_settings(imported: &Imported) {
    let config = Config::from_toml(&imported.text).expect(&imported.text);
    let secrets = [&config.token.hmac_secret, &config.api.keys.first().cloned()];
    let secrets = secrets.map(|secret| secret.as_ref().map(|secret| secret.expose()));
    assert_eq!(secrets, [Some(KEY); 2], "{imported:?}");
    assert_eq!(config.client.allowed_origins.join(" "), ORIGINS);
    assert!(config.channels.namespaces["chat"].presence);
    assert_eq!(
        imported.notes.iter().filter(|note| note.breaking).count(),
        0,
        "{:?}",
        imported.notes
    );
}

#[test]
fn variables_are_imported_by_the_names_of_their_version() {
    let (new, old) = (
        [
            ("CENTRIFUGO_CLIENT_TOKEN_HMAC_SECRET_KEY", KEY),
            ("CENTRIFUGO_HTTP_API_KEY", KEY),
            ("CENTRIFUGO_CLIENT_ALLOWED_ORIGINS", ORIGINS),
            ("CENTRIFUGO_CHANNEL_NAMESPACES_CHAT_PRESENCE", "true"),
            ("CENTRIFUGO_SERVICE_HOST", "10.0.0.1"),
        ],
        [
            ("CENTRIFUGO_TOKEN_HMAC_SECRET_KEY", KEY),
            ("CENTRIFUGO_API_KEY", KEY),
            ("CENTRIFUGO_ALLOWED_ORIGINS", ORIGINS),
            ("CENTRIFUGO_NAMESPACES", "[{\"name\": \"chat\", \"presence\": true}]"),
            ("CENTRIFUGO_PORT", "tcp://10.0.0.1:8000"),
        ],
    );
    let files = Files::new();
    let imported = files.import_with(
        &new,
        "new.json",
        "{\"channel\": {\"namespaces\": [{\"name\": \"chat\"}]}}",
    );
    assert_common_settings(&imported);
    assert!(imported.text.contains("# CENTRIFUGO_HTTP_API_KEY"), "{}", imported.text);
    assert_common_settings(&files.import_with(&old, "old.json", "{\"log_level\": \"info\"}"));
    let with_placeholders = format!(
        "{{\"token_hmac_secret_key\": \"${{KEY}}\", \"api_key\": \"{KEY}\", \"allowed_origins\": \"${{ORIGINS:-{ORIGINS}}}\", \"namespaces\": [{{\"name\": \"chat\", \"presence\": true}}]}}"
    );
    assert_common_settings(&files.import_with(&[("KEY", KEY)], "filled.json", with_placeholders));
}

#[test]
fn missing_keys_are_reported_with_their_variables() {
    for (text, version) in [
        ("port: 8000", ["TOKEN_HMAC_SECRET_KEY", "API_KEY"]),
        ("client: {ping_interval: 25s}", ["CLIENT_TOKEN_HMAC_SECRET_KEY", "HTTP_API_KEY"]),
    ] {
        let imported = Files::new().import_with(&[], "a.yaml", text);
        let missing: Vec<_> = imported.notes.iter().filter(|note| note.breaking).collect();
        assert_eq!(missing.len(), 2, "{missing:?}");
        for (note, variable) in missing.iter().zip(version) {
            assert!(
                note.reason.ends_with(&format!("the variable CENTRIFUGO_{variable} is set")),
                "{note}"
            );
        }
    }
    let open =
        "client:\n  allow_anonymous_connect_without_token: true\nhttp_api:\n  disabled: true";
    assert_eq!(Files::new().import("a.yaml", open).notes, []);
}

#[test]
fn the_configuration_is_found_in_deployment_files() {
    let json = format!(
        "{{\"token_hmac_secret_key\": \"{KEY}\", \"api_key\": \"{KEY}\", \"allowed_origins\": [\"https://a.org\", \"https://b.org\"], \"namespaces\": [{{\"name\": \"chat\", \"presence\": true}}]}}"
    );
    let compose = format!(
        "name: shop\nservices:\n  app:\n    image: php\n    environment:\n      CENTRIFUGO_API_KEY: other\n  centrifugo:\n    image: centrifugo/centrifugo:v6\n    environment:\n      CENTRIFUGO_CLIENT_TOKEN_HMAC_SECRET_KEY: {KEY}\n      CENTRIFUGO_HTTP_API_KEY: {KEY}\n      CENTRIFUGO_CLIENT_ALLOWED_ORIGINS: {ORIGINS}\n      CENTRIFUGO_CHANNEL_NAMESPACES: '[{{\"name\": \"chat\", \"presence\": true}}]'\n"
    );
    let list = format!(
        "services:\n  ws:\n    build: .\n    environment:\n      - CENTRIFUGO_TOKEN_HMAC_SECRET_KEY={KEY}\n      - CENTRIFUGO_API_KEY={KEY}\n      - CENTRIFUGO_ALLOWED_ORIGINS=\"{ORIGINS}\"\n      - CENTRIFUGO_NAMESPACES='[{{\"name\":\"chat\",\"presence\":true}}]'\n"
    );
    let secret = "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=";
    let manifests = format!(
        "apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: rt}}\ndata:\n  config.yaml: |\n    client:\n      allowed_origins: [https://a.org, https://b.org]\n    channel:\n      namespaces:\n        - name: chat\n          presence: true\n---\nkind: Secret\ndata:\n  CENTRIFUGO_HTTP_API_KEY: {secret}\n---\nkind: Deployment\nspec:\n  containers:\n    - name: centrifugo\n      image: centrifugo/centrifugo\n      env:\n        - name: CENTRIFUGO_CLIENT_TOKEN_HMAC_SECRET_KEY\n          value: {KEY}\n"
    );
    let values = format!(
        "replicaCount: 2\nservice: {{port: 8000}}\nconfig:\n  allowed_origins: [https://a.org, https://b.org]\n  namespaces: [{{name: chat, presence: true}}]\nsecrets:\n  tokenHmacSecretKey: {KEY}\n  apiKey: {KEY}\n"
    );
    let variables = format!(
        "# for docker run\nCENTRIFUGO_TOKEN_HMAC_SECRET_KEY={KEY}\nCENTRIFUGO_API_KEY=\"{KEY}\"\nCENTRIFUGO_ALLOWED_ORIGINS={ORIGINS}\nCENTRIFUGO_NAMESPACES=[{{\"name\":\"chat\",\"presence\":true}}]\n"
    );
    let config_map = json!({"kind": "ConfigMap", "data": {"config.json": json}}).to_string();
    let files = Files::new();
    for (name, text) in [
        ("compose.yml", compose),
        ("list.yaml", list),
        ("manifests.yaml", manifests),
        ("values.yaml", values),
        ("centrifugo.env", variables),
        ("map.json", config_map),
    ] {
        assert_common_settings(&files.import_with(&[], name, text));
    }
}

#[test]
fn an_unresolved_placeholder_is_reported() {
    let text = "services:\n  centrifugo:\n    environment:\n      CENTRIFUGO_API_KEY: ${API_KEY}\n      CENTRIFUGO_TOKEN_HMAC_SECRET_KEY:\n";
    let imported = Files::new().import_with(&[], "compose.yml", text);
    for (name, expected) in [
        ("CENTRIFUGO_API_KEY", "${API_KEY} was never replaced by its value: set `api.keys`"),
        ("CENTRIFUGO_TOKEN_HMAC_SECRET_KEY", "set `token.hmac_secret` in the new file"),
    ] {
        assert_eq!(find_note(&imported.notes, name, expected), Some(true), "{:?}", imported.notes);
    }
    let input = [("API_KEY", KEY), ("CENTRIFUGO_TOKEN_HMAC_SECRET_KEY", KEY)];
    let imported = Files::new().import_with(&input, "compose.yml", text);
    assert!(imported.notes.iter().all(|note| !note.breaking), "{:?}", imported.notes);
}

#[test]
fn an_error_in_an_embedded_file_is_reported() {
    let text = "kind: ConfigMap\ndata:\n  config.json: |\n    {\n      \"port\": 1,\n    }\n";
    let error = Files::new().import_error("a.yaml", text);
    assert!(
        error.ends_with(
            "embedded config.json: it isn't JSON: line 3, column 1: remove the trailing comma"
        ),
        "{error}"
    );
}

#[test]
fn mounted_files_are_read_from_their_source_paths() {
    let compose = |volume: &str| {
        format!(
            "services:\n  app:\n    image: php\n    environment: {{CENTRIFUGO_API_KEY: other}}\n  centrifugo:\n    image: centrifugo/centrifugo:v5\n    volumes: [{volume}]\n"
        )
    };
    let files = Files::new();
    files.write("config.json", format!("{{\"token_hmac_secret_key\": \"{KEY}\"}}"));
    for volume in [
        "./config.json:/centrifugo/config.json:ro",
        "\"./:/centrifugo\"",
        "{source: ./config.json, target: /centrifugo/config.json}",
    ] {
        let imported = files.import("compose.yml", compose(volume));
        let config = Config::from_toml(&imported.text).expect(&imported.text);
        let secret = config.token.hmac_secret.as_ref().map(|secret| secret.expose());
        assert_eq!((secret, config.api.keys.unnamed.len()), (Some(KEY), 0), "{volume}");
    }
    let input = "    configs: [{source: rt, target: /centrifugo/config.json}]\nconfigs:\n  rt: {file: ./config.json}\n";
    let imported = files.import("compose.yml", compose("data:/data") + input);
    assert!(
        imported.text.contains(KEY) && imported.notes.iter().all(|note| !note.breaking),
        "{imported:?}"
    );
    let error = files.import_error("compose.yml", compose("data:/data"));
    assert!(error.contains("import the file that Centrifugo reads"), "{error}");
    let lost = compose("./lost.json:/centrifugo/config.json")
        + "    environment: {CENTRIFUGO_ADMIN: 'true'}\n";
    let imported = files.import("compose.yml", lost);
    assert!(
        imported.notes.iter().any(|note| note.breaking && note.reason.contains("from this file")),
        "{imported:?}"
    );
}

#[test]
fn flags_and_env_files_are_imported() {
    let files = Files::new();
    files.write(".env", format!("# of the shop\nHMAC={KEY}\n"));
    files.write("rt.env", format!("CENTRIFUGO_API_KEY={KEY}\n"));
    let text = "services:\n  centrifugo:\n    image: centrifugo/centrifugo:v5\n    command: centrifugo --config=config.json --port 9000 --client_insecure --engine=redis\n    env_file: [rt.env]\n    environment:\n      - CENTRIFUGO_TOKEN_HMAC_SECRET_KEY=${HMAC}\n";
    let imported = files.import("compose.yml", text);
    let config = Config::from_toml(&imported.text).expect(&imported.text);
    assert_eq!(config.listen.port(), 9000);
    let secrets = [&config.token.hmac_secret, &config.api.keys.first().cloned()];
    assert_eq!(secrets.map(|it| it.as_ref().map(|it| it.expose())), [Some(KEY); 2], "{imported:?}");
    assert!(config.secret.is_some(), "there were several nodes");
    assert!(
        find_note(&imported.notes, "CENTRIFUGO_CLIENT_INSECURE", "could act as any user").is_some()
    );
}
