//! Control commands from the server API to connections, and token revocation.
use std::time::Duration;

use serde_json::{Value, json};

use super::harness::{Client, Harness, Received, config, run, token};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::ClientId;
use orbweb_protocol::peer::{ConnectionAction, ConnectionSelector, Subscription};
use orbweb_protocol::user::TokenRevocation;

async fn connect(harness: &Harness, claims: Value) -> (Client, Value) {
    let mut client = harness.open("").await;
    let connect = json!({"token": token(&claims), "name": "app", "version": "1.2"});
    client.send(json!({"id": 1, "connect": connect})).await;
    let reply = client.read().await;
    match reply {
        Received::Messages(mut messages) => (client, messages.remove(0)["connect"].take()),
        Received::Close(code, reason) => (client, json!({"code": code, "why": reason})),
        other => panic!("no reply: {other:?}"),
    }
}

fn channel(name: &str) -> Channel {
    Channel::parse(name).expect("a name")
}

fn id(reply: &Value, field: &str) -> ClientId {
    reply[field].as_str().expect("an id").parse().expect("an id")
}

#[tokio::test(start_paused = true)]
async fn a_revoked_token_closes_its_connection_and_cannot_be_reused() {
    run(config(), async |harness| {
        let claims = |id: &str| json!({"sub": "u", "jti": id, "iat": 1_000});
        let (mut one, _) = connect(&harness, claims("one")).await;
        let (mut other, _) = connect(&harness, claims("other")).await;
        harness.core.revoke("u", vec![TokenRevocation::Token("one".into())]);
        let closed = Received::Close(3500, "invalid token: it was revoked".to_owned());
        assert_eq!(one.read().await, closed);
        assert_eq!(connect(&harness, claims("one")).await.1["code"], 3500);
        assert!(connect(&harness, claims("two")).await.1["client"].is_string());

        other.send(json!({"id": 2, "refresh": {"token": token(&claims("one"))}})).await;
        assert_eq!(
            other.read().await,
            closed,
            "a refresh with a revoked token closes the connection"
        );

        harness.core.revoke("u", vec![TokenRevocation::IssuedBefore(1_001)]);
        assert_eq!(connect(&harness, claims("two")).await.1["code"], 3500);
        let new = json!({"sub": "u", "iat": 1_001});
        assert!(connect(&harness, new).await.1["client"].is_string());
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn after_a_loss_of_revocations_sdks_must_fetch_new_tokens() {
    run(config(), async |harness| {
        let old = json!({"sub": "u", "iat": 1_000});
        let (mut connected, reply) = connect(&harness, old.clone()).await;
        let now = reply["time"].as_u64().expect("the node's time") / 1_000;
        harness.core.lose_revocations(60_000);
        harness.core.revoke("u", vec![]);

        for claims in [old.clone(), json!({"sub": "u"})] {
            let mut client = harness.open("").await;
            let connect = json!({"id": 1, "connect": {"token": token(&claims)}});
            assert_eq!(client.request(connect).await["error"]["code"], 109, "{claims}");
        }
        assert!(connect(&harness, json!({"sub": "u", "iat": now})).await.1["client"].is_string());

        // A client that was connected stays, until it presents an old token.
        let subscribe = |issued_at: Option<u64>| {
            let claims = json!({"sub": "u", "channel": "quiet:x", "iat": issued_at});
            json!({"id": 2, "subscribe": {"channel": "quiet:x", "token": token(&claims)}})
        };
        assert_eq!(connected.request(subscribe(Some(1_000))).await["error"]["code"], 109);
        assert_eq!(connected.request(subscribe(None)).await["error"]["code"], 109);
        assert!(connected.request(subscribe(Some(now))).await["subscribe"].is_object());
        connected.send(json!({"id": 3, "refresh": {"token": token(&old)}})).await;
        assert!(matches!(connected.read().await, Received::Close(3005, _)));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_revoked_subscription_token_unsubscribes_and_cannot_be_reused() {
    run(config(), async |harness| {
        let (mut client, _) =
            connect(&harness, json!({"sub": "u", "jti": "c", "iat": 1_000})).await;
        let subscribe = |id: &str, issued_at: u32| {
            let claims = json!({"sub": "u", "channel": "quiet:x", "jti": id, "iat": issued_at});
            json!({"id": 2, "subscribe": {"channel": "quiet:x", "token": token(&claims)}})
        };
        assert!(client.request(subscribe("s", 900)).await["subscribe"].is_object());
        harness.core.revoke("u", vec![TokenRevocation::Token("s".into())]);
        assert_eq!(client.message().await["push"]["unsubscribe"]["code"], 2501);
        assert_eq!(harness.core.subscribers("quiet:x"), 0);
        let again = client.request(subscribe("s", 900)).await;
        assert_eq!(again["error"]["code"], 109, "SDKs fetch another token");
        assert!(client.request(subscribe("t", 900)).await["subscribe"].is_object());
        harness.core.revoke("u", vec![TokenRevocation::IssuedBefore(1_000)]);
        assert_eq!(client.message().await["push"]["unsubscribe"]["code"], 2501);
        assert!(client.request(subscribe("t", 1_000)).await["subscribe"].is_object());
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn control_commands_apply_to_the_selected_connections() {
    run(config(), async |harness| {
        let (mut one, reply) =
            connect(&harness, json!({"sub": "u", "jti": "t-1", "meta": {"plan": "a"}})).await;
        let (mut other, _) = connect(&harness, json!({"sub": "u"})).await;
        for client in [&mut one, &mut other] {
            client.request(json!({"id": 2, "subscribe": {"channel": "plain"}})).await;
        }
        let all = ConnectionSelector::default;
        assert_eq!(harness.core.control("u", all(), ConnectionAction::Count).await.len(), 2);

        let session = ConnectionSelector { session: Some(id(&reply, "session")), ..all() };
        let described =
            harness.core.control("u", session.clone(), ConnectionAction::Describe).await;
        let described: Value = serde_json::from_slice(&described[0]).expect("JSON");
        assert_eq!(described["client"], reply["client"]);
        assert_eq!((&described["app_name"], &described["node"]), (&json!("app"), &json!("n1")));
        let state = json!({
            "channels": {"#u": {}, "plain": {}},
            "connection_token": {"uid": "t-1"},
            "meta": {"plan": "a"},
        });
        assert_eq!(described["state"], state);

        let plain = Channel::parse("plain").expect("a name");
        assert_eq!(
            harness.core.control("u", session, ConnectionAction::Unsubscribe(plain)).await.len(),
            1
        );
        let push = one.message().await["push"].take();
        let expected = json!({"code": 2000, "reason": "server unsubscribe"});
        assert_eq!((&push["channel"], &push["unsubscribe"]), (&json!("plain"), &expected));
        assert_eq!(harness.core.subscribers("plain"), 1);

        let client = id(&reply, "client");
        let close = || ConnectionAction::Close { code: 4200, reason: "bye".into() };
        let others = ConnectionSelector { except: vec![client], ..all() };
        assert_eq!(harness.core.control("u", others, close()).await.len(), 1);
        assert_eq!(other.read().await, Received::Close(4200, "bye".to_owned()));
        let one_only = ConnectionSelector { client: Some(client), ..all() };
        assert_eq!(harness.core.control("u", one_only, close()).await.len(), 1);
        assert_eq!(one.read().await, Received::Close(4200, "bye".to_owned()));
        assert_eq!(harness.core.control("u", all(), close()).await.len(), 0);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_client_can_replace_a_server_side_subscription_once_it_is_in_the_record() {
    run(config(), async |harness| {
        let mut client = harness.connect("u").await;
        let subscription = Subscription { data: "1".into(), ..Subscription::new(channel("plain")) };
        let control = |action| harness.core.control("u", ConnectionSelector::default(), action);
        assert_eq!(control(ConnectionAction::Subscribe(subscription.into())).await.len(), 1);
        assert_eq!(client.message().await["push"]["subscribe"]["data"], 1);
        let subscribe = json!({"id": 2, "subscribe": {"channel": "plain"}});
        assert_eq!(client.request(subscribe.clone()).await["error"]["code"], 105);
        harness.core.set_subscriptions("u", &["plain"]);
        assert_eq!(
            control(ConnectionAction::Count).await.len(),
            1,
            "the shard has processed the record"
        );
        assert!(client.request(subscribe).await["subscribe"].is_object());
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn an_individually_unsubscribed_connection_stays_unsubscribed_until_its_user_is_resubscribed()
{
    run(config(), async |harness| {
        let mut client = harness.connect("u").await;
        let control = |action| harness.core.control("u", ConnectionSelector::default(), action);
        harness.core.set_subscriptions("u", &["plain"]);
        assert_eq!(client.message().await["push"]["channel"], "plain");
        control(ConnectionAction::Unsubscribe(channel("plain"))).await;
        assert!(client.message().await["push"]["unsubscribe"].is_object());

        harness.core.set_subscriptions("u", &["plain", "chat:x"]);
        assert_eq!(client.message().await["push"]["channel"], "chat:x");
        assert_eq!(harness.core.subscribers("plain"), 0, "other subscriptions don't bring it back");

        control(ConnectionAction::Subscribe(Subscription::new(channel("plain")).into())).await;
        assert_eq!(client.message().await["push"]["channel"], "plain");
        harness.core.set_subscriptions("u", &["chat:x"]);
        let push = client.message().await["push"].take();
        assert_eq!((&push["channel"], push["unsubscribe"].is_object()), (&json!("plain"), true));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_client_that_is_unsubscribed_while_subscribing_stays_unsubscribed() {
    run(config(), async |harness| {
        let mut client = harness.connect("u").await;
        harness.core.stall("plain");
        client.send(json!({"id": 2, "subscribe": {"channel": "plain"}})).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        harness
            .core
            .control(
                "u",
                ConnectionSelector::default(),
                ConnectionAction::Unsubscribe(channel("plain")),
            )
            .await;
        assert!(client.message().await["push"]["unsubscribe"].is_object());
        harness.core.resume();
        let reply = client.message().await;
        assert_eq!((&reply["id"], &reply["error"]["code"]), (&json!(2), &json!(103)));
        assert_eq!(harness.core.subscribers("plain"), 0);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_refreshed_token_does_not_undo_a_server_side_unsubscribe() {
    run(config(), async |harness| {
        let claims = |channels: Value| json!({"sub": "u", "channels": channels});
        let (mut client, _) = connect(&harness, claims(json!(["plain"]))).await;
        harness
            .core
            .control(
                "u",
                ConnectionSelector::default(),
                ConnectionAction::Unsubscribe(channel("plain")),
            )
            .await;
        assert!(client.message().await["push"]["unsubscribe"].is_object());
        for (id, channels, subscribers) in
            [(2, json!(["plain"]), 0), (3, json!([]), 0), (4, json!(["plain"]), 1)]
        {
            let next = json!({"id": id, "refresh": {"token": token(&claims(channels))}});
            assert!(client.request(next).await["refresh"].is_object());
            assert_eq!(harness.core.subscribers("plain"), subscribers, "after request {id}");
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn an_expired_subscription_continues_if_it_is_in_the_record() {
    run(config(), async |harness| {
        let mut client = harness.connect("u").await;
        let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
        let expires = Some(now.expect("a time").as_secs() - 100);
        for name in ["plain", "chat:x"] {
            let subscription = Subscription { expires, ..Subscription::new(channel(name)) };
            let action = ConnectionAction::Subscribe(subscription.into());
            harness.core.control("u", ConnectionSelector::default(), action).await;
            assert_eq!(client.message().await["push"]["channel"], name);
            harness.core.set_subscriptions("u", &["plain"]);
        }
        let push = client.message().await["push"].take();
        assert_eq!((&push["channel"], push["unsubscribe"].is_object()), (&json!("chat:x"), true));
        assert_eq!((harness.core.subscribers("plain"), harness.core.subscribers("chat:x")), (1, 0));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn control_commands_reach_anonymous_clients_and_update_their_presence() {
    let mut config = config();
    config.permissions.anonymous = true;
    run(config, async |harness| {
        let mut authenticated = harness.connect("u").await;
        let mut anonymous = harness.open("").await;
        let reply = anonymous.request(json!({"id": 1, "connect": {}})).await;
        for client in [&mut authenticated, &mut anonymous] {
            client.request(json!({"id": 2, "subscribe": {"channel": "chat:x"}})).await;
        }
        let selection = ConnectionSelector {
            client: Some(id(&reply["connect"], "client")),
            ..ConnectionSelector::default()
        };
        let action = ConnectionAction::Renew { expires: None, info: r#"{"n":1}"#.into() };
        assert_eq!(harness.core.control("", selection.clone(), action).await.len(), 1);
        let presence =
            authenticated.request(json!({"id": 3, "presence": {"channel": "chat:x"}})).await;
        let presence = presence["presence"]["presence"].as_object().expect("clients").clone();
        let infos: Vec<_> = presence.values().map(|it| (&it["user"], &it["conn_info"])).collect();
        assert!(infos.iter().any(|(_, info)| **info == json!({"n": 1})), "{infos:?}");

        let action = ConnectionAction::Close { code: 4200, reason: "bye".into() };
        assert_eq!(harness.core.control("", ConnectionSelector::default(), action).await.len(), 1);
        assert_eq!(anonymous.read().await, Received::Close(4200, "bye".to_owned()));
        assert!(authenticated.request(json!({"id": 4, "ping": {}})).await["id"] == 4);
    })
    .await;
}
