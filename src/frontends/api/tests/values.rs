//! Tests of the methods for values, against a state machine that stores them in a map.
use super::*;
use orbweb_protocol::value::*;

/// The values of the scripted state machine. Their TTLs never run down.
#[derive(Default)]
pub(super) struct FakeStore(BTreeMap<ValueKey, Option<StoredValue>>);

impl FakeStore {
    /// Returns the reply if the request is about values.
    pub(super) fn reply(&mut self, kind: &RequestKind) -> Option<Reply> {
        match kind {
            RequestKind::Read(Query::Values(ValueQuery::Read(key) | ValueQuery::Metadata(key))) => {
                let value = match key.name() {
                    b"full" => return Some(Reply::Failed(ErrorCode::NoMemory)),
                    b"silent" => return Some(Reply::Failed(ErrorCode::Internal)),
                    b"long" => {
                        let bytes = vec![255; VALUES_READ_BYTES_MAX + 1].into();
                        Some(StoredValue::string(bytes, None))
                    }
                    _ => self.0.get(key).cloned().flatten(),
                };
                Some(Reply::Value(ValueResponse::State(ValueState { value, ..Default::default() })))
            }
            RequestKind::Operation(peer::OperationBody::Values(operation)) => {
                let ValueRequest::Run(transaction) = &*operation.request else { return None };
                let run = |step: &ValueStep| step.run(self.0.entry(step.key.clone()).or_default());
                Some(Reply::Values(ValueReply::Executed(
                    transaction.steps.iter().map(run).collect(),
                )))
            }
            _ => None,
        }
    }
}

/// Runs the calls on one key, and checks their results.
async fn assert_results(node: &Node, calls: &[(&str, Value, Value)]) {
    for (method, body, result) in calls {
        let mut body = body.clone();
        body["key"] = json!("k");
        let reply = node.call(&format!("value_{method}"), body.clone()).await;
        assert_eq!(reply, json!({ "result": result }), "{method} {body}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_value_changes_only_if_its_condition_holds() {
    let done = |done: bool| json!({ "done": done });
    let calls = [
        ("get", json!({}), json!({"found": false})),
        ("set", json!({"value": "a", "if_value": ""}), done(false)),
        ("set", json!({"value": "ä", "if_absent": true, "ttl_ms": 500}), done(true)),
        ("set", json!({"value": "b", "if_absent": true}), done(false)),
        ("set", json!({"value": "b", "if_value": "a"}), done(false)),
        ("get", json!({}), json!({"found": true, "value": "ä", "ttl_ms": 500})),
        ("set", json!({"b64value": "AP8=", "if_value": "ä"}), done(true)),
        ("get", json!({}), json!({"found": true, "b64value": "AP8="})),
        ("delete", json!({"if_value": ""}), done(false)),
        ("set", json!({"value": "", "if_b64value": "AP8=", "ttl_ms": null}), done(true)),
        ("get", json!({}), json!({"found": true, "value": ""})),
        ("delete", json!({"if_value": ""}), done(true)),
        ("delete", json!({}), done(false)),
    ];
    assert_results(&node(), &calls).await;
}

#[tokio::test(start_paused = true)]
async fn a_counter_gets_its_ttl_from_the_call_that_creates_it() {
    let node = node();
    let calls = [
        ("add", json!({"by": 2, "ttl_ms": 500}), json!({"number": 2})),
        ("add", json!({"by": -5, "ttl_ms": 900}), json!({"number": -3})),
        ("add", json!({"by": 0}), json!({"number": -3})),
        ("get", json!({}), json!({"found": true, "value": "-3", "ttl_ms": 500})),
    ];
    assert_results(&node, &calls).await;
    assert_eq!(node.call_err("value_add", json!({"key": "k", "by": i64::MIN})).await.0, 106);
    node.call("value_set", json!({"key": "k", "value": "1.5"})).await;
    assert_eq!(node.call_err("value_add", json!({"key": "k", "by": 1})).await.0, 107);
}

#[tokio::test(start_paused = true)]
async fn an_invalid_call_returns_an_error_and_changes_nothing() {
    let node = node();
    for (body, code, expected) in [
        (json!({"key": "k"}), 107, "missing field `value`"),
        (json!({"key": "k", "value": 1}), 107, "expected a string"),
        (json!({"key": "k", "value": "a", "b64value": "YQ=="}), 107, "not both"),
        (json!({"key": "k", "b64value": "?"}), 107, "not base64"),
        (json!({"key": "k", "value": "a", "ttl_ms": 0}), 107, "at least 1"),
        (json!({"key": "k", "value": "a", "ttl": 5}), 107, "unknown field `ttl`"),
        (json!({"key": "k", "value": "a", "if_absent": true, "if_value": ""}), 107, "not both"),
        (json!({"key": "k".repeat(VALUE_KEY_BYTES_MAX + 1), "value": "a"}), 106, "the key has"),
    ] {
        let refusal = node.call_err("value_set", body).await;
        assert!(refusal.0 == code && refusal.1.contains(expected), "{refusal:?}, not {expected}");
    }
    assert_results(&node, &[("get", json!({}), json!({"found": false}))]).await;
    assert_eq!(node.call_err("value_get", json!({"key": "silent"})).await.0, 509);
    let full = node.call_err("value_get", json!({"key": "full"})).await;
    assert_eq!(full.0, u64::from(ErrorCode::NoMemory.code()));
}

#[tokio::test(start_paused = true)]
async fn a_batch_removes_no_value_that_it_has_refused_to_return() {
    let node = node();
    node.call("value_set", json!({"key": "k", "value": "a"})).await;
    let commands = json!([
        {"value_get": {"key": "long"}},
        {"value_get": {"key": "k"}},
        {"value_delete": {"key": "k"}},
        {"value_set": {"key": "k", "value": "b"}},
    ]);

    let replies = &node.call("batch", json!({ "commands": commands })).await["replies"];
    assert!((0..4).all(|index| replies[index]["error"]["code"] == 106), "{replies}");
    assert_results(&node, &[("get", json!({}), json!({"found": true, "value": "a"}))]).await;
}

#[tokio::test(start_paused = true)]
async fn the_commands_of_one_request_share_a_read_budget() {
    let node = node();
    node.call("value_set", json!({"key": "k", "value": "a"})).await;
    let keys = ["k", "long", "k"];
    let commands = keys.map(|key| json!({"value_get": {"key": key}}));
    let replies = &node.call("batch", json!({ "commands": commands })).await["replies"];
    assert_eq!(replies[0]["value_get"]["value"], "a");
    assert_eq!([&replies[1]["error"]["code"], &replies[2]["error"]["code"]], [106, 106]);
    let lines = keys.map(|key| json!({"method": "value_get", "params": {"key": key}}).to_string());
    let request = Request::post("/api").header("x-api-key", KEY).body(lines.join("\n").into());
    let (_, _, response) = node.send(request.expect("a request")).await;
    assert_eq!(response.matches("limit exceeded").count(), 2, "{response}");
}
