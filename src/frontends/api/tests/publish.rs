//! Tests of `publish` and `broadcast`.
use super::*;

/// The deduplication key of the last publication that was sent to the owner.
fn last_key(node: &Node) -> Option<Arc<str>> {
    match node.take_requests().pop() {
        Some((_, RequestKind::Operation(peer::OperationBody::Publish { key, .. }))) => key,
        other => panic!("no message: {other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn publish_returns_the_stream_position() {
    let node = node();
    let call = json!({"channel": "chat:x", "data": {"t": 1}, "tags": {"k": "v"}});
    let reply = node.call("publish", call).await;
    assert_eq!(reply, json!({"result": {"offset": 8, "epoch": EPOCH_TEXT, "copies": 2}}));
    let message = node.published();
    assert_eq!(message.data, r#"{"t":1}"#);
    assert_eq!((message.info.is_none(), message.tags["k"].as_str()), (true, "v"));
    assert!(message.time_ms > 0);
    let reply = node.call("publish", json!({"channel": "plain", "data": 1})).await;
    assert_eq!(reply, json!({"result": {}}));
}

#[tokio::test(start_paused = true)]
async fn inboxes_are_channels_too() {
    let node = node();
    node.call("publish", json!({"channel": "#bob", "data": "hi"})).await;
    assert_eq!(node.take_requests()[0].0, "#bob");
}

#[tokio::test(start_paused = true)]
async fn line_breaks_never_reach_frames() {
    let node = node();
    let body = "{\"channel\": \"plain\",\n \"data\": {\r\n \"t\": \"a\\nb\"\n}}";
    let (status, _) = node.post("publish", body).await;
    assert_eq!(status, StatusCode::OK);
    let data = node.published().data.clone();
    assert!(!data.contains(&b'\n') && !data.contains(&b'\r'));
    let value: Value = serde_json::from_slice(&data).expect("JSON still");
    assert_eq!(value, json!({"t": "a\nb"}));
}

#[tokio::test(start_paused = true)]
async fn payloads_in_base64_may_be_any_bytes() {
    let node = node();
    let call = |text: &str| json!({"channel": "plain", "data": {}, "b64data": text});
    node.call("publish", call("eyJhIjoxfQ==")).await;
    assert_eq!(node.published().data, r#"{"a":1}"#);
    node.call("publish", call("/////w==")).await;
    let text: String = serde_json::from_slice(&node.published().data).expect("JSON");
    assert_eq!(text, "/////w==", "JSON clients read the same");
    assert_eq!(node.call_err("publish", call("%")).await.0, 107);
    let long = |bytes: usize| call(&"/".repeat(bytes / 3 * 4));
    assert!(node.call("publish", long(65_535)).await["result"].is_object());
    assert_eq!(node.call_err("publish", long(65_538)).await.0, 106);
}

#[tokio::test(start_paused = true)]
async fn invalid_publications_are_refused() {
    let node = node();
    for (call, code, expected) in [
        (json!({"channel": "plain", "data": 1, "delta": "much"}), 107, "`delta`"),
        (
            json!({"channel": "chat:x", "data": 1, "idempotency_key": "k".repeat(256)}),
            106,
            "at most 255",
        ),
        (json!({"channel": "chat:x", "data": 1, "version": -1}), 107, "`version`: invalid value"),
        (
            json!({"channel": "chat:x", "data": 1, "version": 1, "version_epoch": "a\0"}),
            107,
            "`version_epoch` has a NUL",
        ),
        (
            json!({"channel": "chat:x", "data": 1, "version": 1, "version_epoch": "a".repeat(256)}),
            106,
            "at most 255",
        ),
        (json!({"channel": "plain"}), 107, "`data` is missing"),
        (json!({"data": 1}), 107, "missing field `channel`"),
        (json!({"channel": "", "data": 1}), 107, "the channel name is empty"),
        (json!({"channel": "x".repeat(256), "data": 1}), 107, "at most 255"),
        (json!({"channel": "nope:x", "data": 1}), 102, "`nope:x`"),
        (json!({"channel": "plain", "data": "x".repeat(64 * 1024)}), 106, "at most 65536"),
        (json!({"channel": "plain", "data": 1, "tags": {"k": "v".repeat(5000)}}), 106, "tags"),
        (json!({"channel": "chat:failing", "data": 1}), 100, "internal server error"),
    ] {
        let (actual, message) = node.call_err("publish", call).await;
        assert!(
            actual == code && message.contains(expected),
            "{actual} {message}; expected {code} {expected}"
        );
    }
    assert_eq!(node.take_requests().len(), 1, "only the call that the state machine refuses");
    node.call("publish", json!({"channel": "plain", "data": 1, "skip_history": true})).await;
}

#[tokio::test(start_paused = true)]
async fn an_idempotency_key_works_without_a_history_too() {
    let node = node();
    for skip_history in [false, true] {
        let call = json!({"channel": "plain", "data": 1, "idempotency_key": "k", "skip_history": skip_history});
        assert_eq!(node.call("publish", call).await, json!({"result": {}}));
        assert_eq!(last_key(&node).as_deref(), Some("k"));
    }
}

#[tokio::test(start_paused = true)]
async fn an_idempotency_key_works_with_skip_history() {
    let node = node();
    let call =
        json!({"channel": "chat:x", "data": 1, "idempotency_key": "k", "skip_history": true});
    assert_eq!(node.call("publish", call).await, json!({"result": {}}));
    let Some((_, RequestKind::Operation(peer::OperationBody::PublishTransient { key, .. }))) =
        node.take_requests().pop()
    else {
        panic!("no message")
    };
    assert_eq!(&*key, "k");
}

#[tokio::test(start_paused = true)]
async fn a_version_reaches_the_owner_with_its_epoch() {
    let node = node();
    for (call, expected) in [
        (json!({"version": 7, "version_epoch": "a"}), Some(version::version_key("a", 7))),
        (json!({"version": u64::MAX}), Some(version::version_key("", u64::MAX))),
        (json!({"version_epoch": "a"}), None),
    ] {
        let mut call = call;
        (call["channel"], call["data"]) = (json!("chat:x"), json!(1));
        node.call("publish", call).await;
        assert_eq!(last_key(&node), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_version_overrides_the_idempotency_key_only_with_a_history() {
    let node = node();
    let call = json!({"channel": "chat:x", "data": 1, "version": 7, "idempotency_key": "k"});
    node.call("publish", call.clone()).await;
    assert_eq!(last_key(&node), Some(version::version_key("", 7)));
    let mut call = call;
    call["channel"] = json!("plain");
    assert_eq!(node.call("publish", call).await, json!({"result": {}}));
    assert_eq!(last_key(&node).as_deref(), Some("k"));
}

#[tokio::test(start_paused = true)]
async fn broadcast_returns_a_result_for_each_channel() {
    let node = node();
    let call = json!({"channels": ["chat:x", "nope:x", "plain"], "data": {}});
    let reply = node.call("broadcast", call).await;
    let responses = &reply["result"]["responses"];
    assert_eq!(responses[0], json!({"result": {"offset": 8, "epoch": EPOCH_TEXT, "copies": 2}}));
    assert_eq!(responses[1]["error"]["code"], 102);
    assert_eq!(responses[2], json!({"result": {}}));
    let mut many = vec!["plain"; BROADCAST_CHANNELS_MAX];
    let reply = node.call("broadcast", json!({"channels": many, "data": 1})).await;
    assert_eq!(reply["result"]["responses"].as_array().map(Vec::len), Some(many.len()));
    many.push("plain");
    node.take_requests();
    assert_eq!(node.call_err("broadcast", json!({"channels": many, "data": 1})).await.0, 106);
    assert!(node.take_requests().is_empty(), "none of them is published");
    assert_eq!(node.call_err("broadcast", json!({"channels": [], "data": 1})).await.0, 107);
}

#[tokio::test(start_paused = true)]
async fn a_batch_starts_its_publications_in_order_and_returns_the_result_of_each() {
    let node = node();
    let channels = Vec::from_iter((0..1_000).map(|n| format!("chat:{n}")));
    let commands = json!([
        {"broadcast": {"channels": channels, "data": 1}},
        {"publish": {"channel": "chat:999"}},
        {"publish": {"channel": "chat:999", "data": 2}},
        {"publish": {"channel": "nowhere:x", "data": 3}},
        {"publish": {"channel": "chat:999", "data": 4, "skip_history": true}},
        {"history": {"channel": "chat:last"}},
    ]);
    let reply = node.call("batch", json!({ "commands": commands })).await;

    let replies = reply["replies"].as_array().expect("a list");
    let fields = replies.iter().flat_map(|reply| reply.as_object().expect("an object").keys());
    assert!(fields.eq(["broadcast", "error", "publish", "error", "publish", "history"]), "{reply}");
    assert_eq!((&replies[2]["publish"]["offset"], &replies[4]["publish"]), (&json!(8), &json!({})));

    let requested = Vec::from_iter(node.take_requests().into_iter().map(|(channel, _)| channel));
    assert_eq!(requested[..1_000], channels);
    assert_eq!(requested[1_000..], ["chat:999", "chat:999", "chat:last"]);
}
