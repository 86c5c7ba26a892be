//! Tests of named API keys and their rights.
use super::*;
use orbweb_config::{ApiKeys, value::Raw, value::SettingValue as _};

const READER: &str = "reader-0123456789";
/// The SHA-256 of [`READER`], as `sha256sum` prints it.
const READER_HASH: &str = "a0a62125c1103fb8468923c9027cc4902e430e1eb5278f53bf732a955e0c58d8";
const SHOP: &str = "shop-0123456789ab";

fn node_with_rights() -> Node {
    let keys = format!(
        r#"[{{name = "dashboard", rights = ["read"], sha256 = "{READER_HASH}"}}, {{name = "shop", rights = ["publish", "read"], secret = "{SHOP}"}}]"#
    );
    let mut config = config();
    config.api.keys = ApiKeys::read(Raw::Text(&keys)).expect("valid keys");
    node_with(&config, Vec::new())
}

impl Node {
    async fn post_as(&self, key: &str, path: &str, body: Value) -> (StatusCode, Value) {
        let request = Request::post(path).header("x-api-key", key).body(body.to_string().into());
        let (status, _, body) = self.send(request.expect("a valid request")).await;
        (status, serde_json::from_str(&body).expect("JSON"))
    }
}

#[tokio::test(start_paused = true)]
async fn a_key_allows_only_the_methods_of_its_rights() {
    let node = node_with_rights();
    let publication = || json!({"channel": "plain", "data": 1});
    let allowed = node.post_as(READER, "/api/user_status", json!({"user": ""})).await;
    assert_eq!(allowed.1["error"]["code"], 107, "the call was authorized and parsed");
    let (status, reply) = node.post_as(READER, "/api/publish", publication()).await;
    assert_eq!((status, &reply["error"]["code"]), (StatusCode::OK, &json!(103)));
    let expected =
        "permission denied: the key `dashboard` lacks the right `publish`, which `publish` needs";
    assert_eq!(reply["error"]["message"], expected);
    assert!(node.take_requests().is_empty());
    assert_eq!(node.post_as(SHOP, "/api/publish", publication()).await.1, json!({"result": {}}));
    for invalid_key in [READER_HASH, KEY] {
        let (status, _) = node.post_as(invalid_key, "/api/publish", publication()).await;
        assert_eq!(status, StatusCode::UNAUTHORIZED);
    }
}

#[tokio::test(start_paused = true)]
async fn rights_are_enforced_for_every_form_of_call() {
    let node = node_with_rights();
    let commands =
        json!({"commands": [{"publish": {"channel": "plain", "data": 1}}, {"drain": {}}]});
    let (_, reply) = node.post_as(SHOP, "/api/batch", commands).await;
    assert_eq!(reply["replies"][0], json!({"publish": {}}));
    assert_eq!(reply["replies"][1]["error"]["code"], 103);
    let command = json!({"method": "disconnect", "params": {"user": "bob"}});
    assert_eq!(node.post_as(SHOP, "/api", command).await.1["error"]["code"], 103);
    for method in ["history", "presence"] {
        let call = json!({"channel": "chat:x"});
        let mut publisher = config();
        publisher.api.keys = ApiKeys::read(Raw::Text(&format!(
            r#"[{{name = "p", rights = ["publish"], secret = "{SHOP}"}}]"#
        )))
        .expect("a valid key");
        let node = node_with(&publisher, Vec::new());
        let (_, reply) = node.post_as(SHOP, &format!("/api/{method}"), call).await;
        assert_eq!(reply["error"]["code"], 103, "{method}");
    }
}

#[tokio::test(start_paused = true)]
async fn metrics_name_the_key_and_not_its_secret() {
    let node = node_with_rights();
    node.post_as(SHOP, "/api/info", json!({})).await;
    node.post_as(READER, "/api/drain", json!({})).await;
    let text = node.get("/metrics").await.1;
    for line in [
        r#"orbweb_api_calls_total{method="info",code="0",key="shop"} 1"#,
        r#"orbweb_api_calls_total{method="drain",code="103",key="dashboard"} 1"#,
    ] {
        assert!(text.contains(line), "{text} lacks {line}");
    }
    assert!(!text.contains(SHOP) && !text.contains(READER_HASH));
}

#[tokio::test(start_paused = true)]
async fn a_write_that_reveals_a_value_also_needs_the_right_to_read() {
    let keys = format!(r#"[{{name = "shop", rights = ["manage"], secret = "{SHOP}"}}]"#);
    let mut config = config();
    config.api.keys = ApiKeys::read(Raw::Text(&keys)).expect("valid keys");
    let node = node_with(&config, Vec::new());
    // Each call lacks its `key`, so one that is authorized gets error 107.
    for (method, body, code) in [
        ("value_add", json!({"by": 0}), 103),
        ("value_set", json!({"value": "a", "if_value": ""}), 103),
        ("value_delete", json!({"if_b64value": "YQ=="}), 103),
        ("value_set", json!({"value": "a", "if_absent": true, "if_value": null}), 107),
        ("value_delete", json!({}), 107),
    ] {
        let (_, reply) = node.post_as(SHOP, &format!("/api/{method}"), body.clone()).await;
        assert_eq!(reply["error"]["code"], code, "{method} {body}");
        let batch = json!({"commands": [{method: body}]});
        let (_, reply) = node.post_as(SHOP, "/api/batch", batch).await;
        assert_eq!(reply["replies"][0]["error"]["code"], code, "{method} in a batch");
    }
}
