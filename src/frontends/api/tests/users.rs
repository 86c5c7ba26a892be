//! Tests of the API's methods for data that outlives a user's connections.
use super::*;

use orbweb_protocol::user::{PositionField, UserChange};

fn last_change(node: &Node) -> (String, UserChange) {
    // After a subscription change, the API also waits until the connections apply it, and removes client-side
    // subscriptions.
    let is_follow_up =
        |kind: &RequestKind| matches!(kind, RequestKind::AwaitApplied(_) | RequestKind::Control(_));
    match node.take_requests().into_iter().rfind(|(_, kind)| !is_follow_up(kind)) {
        Some((inbox, RequestKind::Operation(peer::OperationBody::User(change)))) => (inbox, change),
        other => panic!("expected a change, got {other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn subscriptions_and_attributes_are_changes_in_the_inbox_of_the_user() {
    let node = node();
    let news = || Channel::parse("chat:news").expect("a name");
    let plain = Channel::parse("plain").expect("a name");
    let key = || "k".into();
    for (method, fields, change) in [
        ("subscribe", json!({"channel": "plain"}), UserChange::Subscribe(plain)),
        ("unsubscribe", json!({"channel": "chat:news"}), UserChange::Unsubscribe(news())),
        (
            "session_set",
            json!({"key": "k", "value": [1]}),
            UserChange::Set { key: key(), value: "[1]".into() },
        ),
        ("session_delete", json!({"key": "k"}), UserChange::Delete { key: key() }),
    ] {
        let mut call = fields;
        call["user"] = json!("alice");
        assert_eq!(node.call(method, call).await, json!({"result": {"copies": 2}}));
        assert_eq!(last_change(&node), ("#alice".to_owned(), change));
    }
}

#[tokio::test(start_paused = true)]
async fn the_start_of_a_subscription_with_recovery_is_stored_before_and_after_it() {
    let node = node();
    let news = Channel::parse("chat:news").expect("a name");
    let reply = node.call("subscribe", json!({"user": "alice", "channel": "chat:news"})).await;
    assert_eq!(reply, json!({"result": {"copies": 2}}));

    let changes = node.take_requests().into_iter().filter_map(|(inbox, kind)| match kind {
        RequestKind::Operation(peer::OperationBody::User(change)) => Some((inbox, change)),
        _ => None,
    });
    let (inboxes, changes): (Vec<_>, Vec<_>) = changes.unzip();
    assert_eq!(inboxes, ["#alice"; 3]);
    assert_eq!(PositionField::of(&changes[0]), Some(PositionField::start_of(&news)));
    assert_eq!(changes[1..], [UserChange::Subscribe(news), changes[0].clone()]);
}

#[tokio::test(start_paused = true)]
async fn attributes_are_read_by_key_or_all() {
    let node = node();
    let reply = node.call("session_get", json!({"user": "alice"})).await;
    assert_eq!(reply, json!({"result": {"attributes": {"k": {"n": 1}}}}));
    node.call("session_get", json!({"user": "alice", "key": "k"})).await;
    let keys = node.take_requests().into_iter().map(|(_, kind)| match kind {
        RequestKind::Read(Query::Attributes(key)) => key,
        other => panic!("unexpected request: {other:?}"),
    });
    assert_eq!(keys.collect::<Vec<_>>(), [None, Some("k".into())]);
}

#[tokio::test(start_paused = true)]
async fn invalid_calls_about_users_are_refused() {
    let node = node();
    for (method, call, code, expected) in [
        ("subscribe", json!({"user": "a", "channel": "nope:x"}), 102, "`nope:x`"),
        ("subscribe", json!({"user": "a", "channel": "#b"}), 107, "inbox"),
        ("session_get", json!({"user": ""}), 107, "`user`"),
        ("session_end", json!({"user": ""}), 107, "`user`"),
        ("subscribe", json!({"user": "u".repeat(255), "channel": "plain"}), 107, "`user`"),
        ("unsubscribe", json!({"user": "a", "channel": "#a"}), 107, "inbox"),
        ("session_set", json!({"user": "a", "key": "k"}), 107, "missing field `value`"),
        ("session_set", json!({"user": "a", "key": "", "value": 1}), 106, "1 to 128"),
        (
            "session_set",
            json!({"user": "a", "key": "k", "value": "v".repeat(4096)}),
            106,
            "at most 4096",
        ),
        ("session_delete", json!({"user": "a", "key": "k".repeat(129)}), 106, "129 bytes"),
        ("session_get", json!({"user": "a", "kye": "k"}), 107, "unknown field `kye`"),
    ] {
        let (actual, message) = node.call_err(method, call).await;
        assert!(
            actual == code && message.contains(expected),
            "{actual} {message}; expected {code} {expected}"
        );
    }
    assert_eq!(node.take_requests().len(), 0);
}

#[tokio::test(start_paused = true)]
async fn ending_a_session_closes_its_connections_before_it_deletes_anything() {
    let node = node();
    let listed = node.call("session_subscriptions", json!({"user": "alice"})).await;
    assert_eq!(listed["result"], json!({"channels": ["chat:news"]}));
    node.take_requests();
    let ended = node.call("session_end", json!({"user": "alice"})).await;
    assert_eq!(
        (&ended["result"]["attributes"], &ended["result"]["subscriptions"]),
        (&json!(1), &json!(1))
    );
    let requests = node.take_requests();
    assert!(matches!(requests[0].1, RequestKind::Control(_)), "{requests:?}");
    let operations = requests.into_iter().filter_map(|(_, kind)| match kind {
        RequestKind::Operation(body) => Some(body),
        _ => None,
    });
    let changes = [
        UserChange::Delete { key: "k".into() },
        UserChange::Unsubscribe(Channel::parse("chat:news").expect("a name")),
    ];
    let expected = changes
        .map(peer::OperationBody::User)
        .into_iter()
        .chain([peer::OperationBody::RemoveHistory]);
    assert_eq!(operations.collect::<Vec<_>>(), expected.collect::<Vec<_>>());
}
