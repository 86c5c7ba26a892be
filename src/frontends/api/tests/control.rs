//! Tests of the methods that act on the connections and the tokens of users.
use super::*;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::payload::Payload;
use orbweb_protocol::peer::{
    ChannelSummary, ConnectionAction, ConnectionSelector, ControlCommand, ControlResult,
    Subscription,
};
use orbweb_protocol::user::{TokenRevocation, UserChange};

const CLIENT: &str = "000000000000000000000000000000ab";
/// The same id in UUID format, as PostgreSQL returns it.
const UUID: &str = "00000000-0000-0000-0000-0000000000ab";
const NODE: Incarnation = Incarnation(7);

/// The scripted node's reply to a control command. Each user has one connection.
pub(super) fn control_reply(command: &ControlCommand) -> Reply {
    let channel = || Channel::parse("chat:a").expect("a name");
    let (found, unresponsive) = match command {
        // A node with connections of this user doesn't respond.
        ControlCommand::Connections { user, .. } if user.as_str() == "#unheard" => {
            return Reply::Failed(ErrorCode::Internal);
        }
        ControlCommand::Connections {
            selector: ConnectionSelector { client: Some(ClientId(1)), .. },
            ..
        } => (ControlResult::Connections(vec![]), vec![]),
        // The number of anonymous clients exceeds the limit.
        ControlCommand::Connections { user, action: ConnectionAction::Count, .. }
            if user.is_anonymous() =>
        {
            (ControlResult::Connections(vec![Bytes::new(); 1_001]), vec![])
        }
        ControlCommand::Connections { action: ConnectionAction::Describe, .. } => {
            let token = json!({"uid": "t-1", "issued_at": 5});
            let state = json!({"channels": {"chat:a": {}, "#u": {}}, "connection_token": token});
            let connection = json!({"client": CLIENT, "node": "n1", "state": state});
            (ControlResult::Connections(vec![connection.to_string().into()]), vec![])
        }
        ControlCommand::Connections { .. } => {
            (ControlResult::Connections(vec![Bytes::new()]), vec![])
        }
        ControlCommand::Channels { pattern } if &**pattern == "many*" => {
            (ControlResult::Channels(None), vec![])
        }
        ControlCommand::Channels { .. } => {
            let found = ChannelSummary { channel: channel(), clients: 3 };
            (ControlResult::Channels(Some(vec![found])), vec!["n2".to_owned()])
        }
        ControlCommand::Keys(_) => (ControlResult::Keys(Box::default()), vec![]),
        ControlCommand::Count => (ControlResult::Count { users: 2, subscriptions: 5 }, vec![]),
    };
    Reply::Control { results: vec![(NODE, found)], unresponsive }
}

/// The selection and the action of the API's last control command.
fn last_command(node: &Node) -> (ConnectionSelector, ConnectionAction) {
    match node.take_requests().pop() {
        Some((inbox, RequestKind::Control(command))) => match &*command {
            ControlCommand::Connections { user, selector: selection, action } => {
                assert_eq!((inbox.as_str(), user.as_str()), ("#u", "#u"));
                (selection.clone(), action.clone())
            }
            other => panic!("not for connections: {other:?}"),
        },
        other => panic!("expected a control command, got {other:?}"),
    }
}

fn close(code: u16, reason: &str) -> ConnectionAction {
    ConnectionAction::Close { code, reason: reason.into() }
}

#[tokio::test(start_paused = true)]
async fn calls_become_control_commands_for_the_selected_connections() {
    let node = node();
    let client: ClientId = CLIENT.parse().expect("an id");
    let all = ConnectionSelector::default;
    let one = || ConnectionSelector { client: Some(client), ..all() };
    let session = ConnectionSelector { session: Some(client), ..all() };
    let others = ConnectionSelector { except: vec![client], ..all() };
    let close_reason = json!({"code": 4001, "reason": "bye"});
    for (method, fields, selection, action) in [
        ("disconnect", json!({}), all(), close(3503, "force disconnect")),
        (
            "disconnect",
            json!({"client": CLIENT, "disconnect": close_reason}),
            one(),
            close(4001, "bye"),
        ),
        ("disconnect", json!({"client": UUID}), one(), close(3503, "force disconnect")),
        ("disconnect", json!({"whitelist": [CLIENT]}), others, close(3503, "force disconnect")),
        ("refresh", json!({"expired": true}), all(), close(3005, "connection expired")),
        (
            "refresh",
            json!({"session": CLIENT, "expire_at": 9}),
            session,
            ConnectionAction::Refresh(Some(9)),
        ),
        (
            "refresh",
            json!({"info": {"a": 1}}),
            all(),
            ConnectionAction::Renew { expires: None, info: r#"{"a":1}"#.into() },
        ),
    ] {
        let mut call = fields;
        call["user"] = json!("u");
        let reply = node.call(method, call).await;
        assert_eq!(reply, json!({"result": {"connections": 1}}), "{method}");
        assert_eq!(last_command(&node), (selection, action));
    }
    let plain = || Channel::parse("plain").expect("a name");
    let call = json!({"user": "u", "channel": "plain", "client": CLIENT});
    assert_eq!(node.call("unsubscribe", call.clone()).await, json!({"result": {}}));
    assert_eq!(last_command(&node), (one(), ConnectionAction::Unsubscribe(plain())));
    node.call("subscribe", call).await;
    assert_eq!(
        last_command(&node),
        (one(), ConnectionAction::Subscribe(Subscription::new(plain()).into()))
    );
    let call = json!({
        "user": "u", "channel": "plain", "client": CLIENT, "info": {"a": 1}, "b64data": "WzFd",
        "expire_at": 99, "override": {"presence": {"value": false}, "force_recovery": {"value": true}},
    });
    node.call("subscribe", call).await;
    let subscription = Subscription {
        info: r#"{"a":1}"#.into(),
        data: "[1]".into(),
        expires: Some(99),
        hidden: true,
        recovery: Some(true),
        ..Subscription::new(plain())
    };
    assert_eq!(last_command(&node), (one(), ConnectionAction::Subscribe(subscription.into())));
    let call = json!({"user": "u", "channel": "plain", "client": CLIENT, "b64data": "CAH/"});
    node.call("subscribe", call).await;
    let data = Payload::Bytes(b"\x08\x01\xff").to_internal().expect("any bytes");
    let subscription = Subscription { data, ..Subscription::new(plain()) };
    assert_eq!(last_command(&node), (one(), ConnectionAction::Subscribe(subscription.into())));
    // Applies only to current connections, because subscriptions in a user's record never expire.
    let call = json!({"user": "u", "channel": "plain", "expire_at": 99});
    assert_eq!(node.call("subscribe", call).await, json!({"result": {}}));
    let requests = node.take_requests();
    let [(_, RequestKind::Control(command))] = &requests[..] else {
        panic!("unexpected requests: {requests:?}")
    };
    let ControlCommand::Connections {
        selector: selection,
        action: ConnectionAction::Subscribe(subscription),
        ..
    } = &**command
    else {
        panic!("{command:?}")
    };
    assert_eq!((selection, subscription.expires), (&all(), Some(99)));
}

#[tokio::test(start_paused = true)]
async fn an_empty_user_id_stands_for_anonymous_clients() {
    let node = node();
    for (method, fields) in [
        ("disconnect", json!({"client": CLIENT})),
        ("refresh", json!({"expire_at": 9})),
        ("subscribe", json!({"channel": "plain"})),
        ("unsubscribe", json!({"channel": "plain"})),
    ] {
        let mut call = fields;
        call["user"] = json!("");
        let reply = node.call(method, call).await;
        assert!(reply["result"].is_object(), "{method}: {reply}");
        let requests = node.take_requests();
        let [(_, RequestKind::Control(command))] = &requests[..] else {
            panic!("{method} sent unexpected requests: {requests:?}")
        };
        let ControlCommand::Connections { user, .. } = &**command else { panic!("{command:?}") };
        assert!(user.is_anonymous());
    }
}

#[tokio::test(start_paused = true)]
async fn a_revocation_is_a_change_to_the_user_record() {
    let node = node();
    let now = time::wall_time().as_secs();
    for (method, fields, expected, min_ttl_s) in [
        ("revoke_token", json!({"uid": "t"}), TokenRevocation::Token("t".into()), 3650 * 24 * 3600),
        (
            "revoke_token",
            json!({"client": CLIENT, "expire_at": now + 60}),
            TokenRevocation::Token("t-1".into()),
            60,
        ),
        (
            "invalidate_user_tokens",
            json!({"issued_before": 77, "expire_at": now + 60}),
            TokenRevocation::IssuedBefore(77),
            60,
        ),
    ] {
        let mut call = fields;
        call["user"] = json!("u");
        assert_eq!(node.call(method, call).await, json!({"result": {"copies": 2}}));
        let change = node.take_requests().into_iter().find_map(|(inbox, kind)| match kind {
            RequestKind::Operation(peer::OperationBody::User(change)) if inbox == "#u" => {
                Some(change)
            }
            _ => None,
        });
        let (revoked, ttl_ms) =
            change.as_ref().and_then(TokenRevocation::from_change).expect("a revocation");
        assert_eq!(revoked, expected);
        assert!((min_ttl_s..=min_ttl_s + 25 * 3600).contains(&(ttl_ms / 1000)), "{ttl_ms}");
    }
    node.call("invalidate_user_tokens", json!({"user": "u"})).await;
    let all = node.take_requests().into_iter().any(|(_, kind)| match kind {
        RequestKind::Operation(peer::OperationBody::User(change @ UserChange::Set { .. })) => {
            matches!(TokenRevocation::from_change(&change), Some((TokenRevocation::IssuedBefore(time), _)) if time > now)
        }
        _ => false,
    });
    assert!(all, "tokens issued in the current second are included");
}

#[tokio::test(start_paused = true)]
async fn connections_channels_and_users_are_collected_from_all_nodes() {
    let node = node();
    let connections = node.call("connections", json!({"user": "u"})).await;
    let one = &connections["result"]["connections"][CLIENT];
    assert_eq!(
        (&one["node"], &one["state"]["connection_token"]["uid"]),
        (&json!("n1"), &json!("t-1"))
    );
    let channels = node.call("user_channels", json!({"user": "u"})).await;
    let one = json!({"connections": 1});
    assert_eq!(channels, json!({"result": {"channels": {"chat:a": one, "#u": one}}}));
    let channels = node.call("channels", json!({"pattern": "chat:*"})).await;
    let found = json!({"channels": {"chat:a": {"num_clients": 3}}, "missing": ["n2"]});
    assert_eq!(channels, json!({ "result": found }));
    let sent = node.call("send", json!({"users": ["u", ""], "data": 1})).await;
    let sent = &sent["result"]["users"];
    assert_eq!((&sent["u"]["devices"], &sent["u"]["offset"]), (&json!(1), &json!(8)));
    assert_eq!(sent[""]["error"]["code"], 107);
}

#[tokio::test(start_paused = true)]
async fn send_succeeds_even_if_the_connections_cannot_be_counted() {
    let node = node();
    let sent = node.call("send", json!({"users": ["unheard"], "data": 1})).await;
    let sent = &sent["result"]["users"]["unheard"];
    assert_eq!((&sent["offset"], sent.get("devices")), (&json!(8), None), "{sent}");
}

#[tokio::test(start_paused = true)]
async fn calls_with_invalid_parameters_are_refused() {
    let node = node();
    for (method, call, code, expected) in [
        ("disconnect", json!({}), 107, "missing field `user`"),
        ("disconnect", json!({"user": "u", "disconnect": {"code": 1000}}), 107, "3000 to 4999"),
        ("disconnect", json!({"user": "u", "disconnect": {"reason": "r"}}), 107, "disconnect.code"),
        (
            "disconnect",
            json!({"user": "u", "disconnect": {"code": 4000, "reason": "r".repeat(124)}}),
            106,
            "124 bytes",
        ),
        ("disconnect", json!({"user": "", "all_users": true}), 107, "`all_users`"),
        ("subscribe", json!({"user": "u", "channel": "plain", "b64info": "%"}), 107, "base64"),
        ("revoke_token", json!({"uid": "t"}), 107, "`user`: the `sub` of the token"),
        ("revoke_token", json!({"user": "u"}), 107, "one of `uid`"),
        ("revoke_token", json!({"user": "u", "uid": "t", "client": CLIENT}), 107, "one of `uid`"),
        ("revoke_token", json!({"user": "u", "uid": "t".repeat(256)}), 106, "256 bytes"),
        ("revoke_token", json!({"user": "u", "uid": "t", "expire_at": 5}), 107, "in the past"),
        ("invalidate_user_tokens", json!({"user": "u", "channel": "c"}), 107, "`channel`"),
        (
            "invalidate_user_tokens",
            json!({"user": "u", "issued_before": time::wall_time().as_millis() as u64}),
            107,
            "in seconds",
        ),
        ("channels", json!({"pattern": "many*"}), 106, "narrower"),
        ("channels", json!({"pattern": "*".repeat(256)}), 106, "256 bytes"),
        ("channels", json!({"pattern": "chat:{a,b"}), 107, "`{` isn't closed"),
        ("online", json!({"users": []}), 107, "`users` is empty"),
        ("online", json!({"users": vec!["u"; USERS_MAX + 1]}), 106, "1001 users"),
        ("send", json!({"users": ["u"]}), 107, "missing field `data`"),
    ] {
        let (actual, message) = node.call_err(method, call).await;
        assert!(
            actual == code && message.contains(expected),
            "{actual} {message}; expected {code} {expected}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn too_many_anonymous_clients_are_not_listed() {
    let node = node();
    for method in ["connections", "user_channels"] {
        let (code, expected) = node.call_err(method, json!({"user": ""})).await;
        assert!(
            code == 106 && expected.contains("1001 clients are anonymous"),
            "{method}: {code} {expected}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_subscription_that_is_not_stored_goes_only_to_the_current_connections() {
    let mut config = config();
    config.api.store_subscriptions = false;
    let node = node_with(&config, Vec::new());

    node.call("subscribe", json!({"user": "u", "channel": "plain"})).await;
    let subscription = Subscription::new(Channel::parse("plain").expect("a name"));
    let subscribe = ConnectionAction::Subscribe(subscription.into());
    assert_eq!(node.requests.lock().expect("no panic").len(), 1);
    assert_eq!(last_command(&node), (ConnectionSelector::default(), subscribe));
}
