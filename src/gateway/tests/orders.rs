//! Orders of the server API at connections, and revoked tokens.
use std::time::Duration;

use serde_json::{Value, json};

use super::rig::{Client, Read, Rig, config, run, token};
use crate::protocol::channel::Channel;
use crate::protocol::ids::ClientId;
use crate::protocol::peer::{Act, Selection, Subscription};
use crate::protocol::user::Revoked;

async fn connect(rig: &Rig, claims: Value) -> (Client, Value) {
    let mut client = rig.open("").await;
    let connect = json!({"token": token(&claims), "name": "app", "version": "1.2"});
    client.send(json!({"id": 1, "connect": connect})).await;
    let reply = client.read().await;
    match reply {
        Read::Messages(mut messages) => (client, messages.remove(0)["connect"].take()),
        Read::Close(code, why) => (client, json!({"code": code, "why": why})),
        other => panic!("no answer: {other:?}"),
    }
}

fn channel(name: &str) -> Channel {
    Channel::parse(name).expect("a name")
}

fn id(reply: &Value, field: &str) -> ClientId {
    reply[field].as_str().expect("an id").parse().expect("an id")
}

#[tokio::test(start_paused = true)]
async fn a_revoked_token_closes_its_connection_and_lets_nobody_in_again() {
    run(config(), async |rig| {
        let claims = |id: &str| json!({"sub": "u", "jti": id, "iat": 1_000});
        let (mut one, _) = connect(&rig, claims("one")).await;
        let (mut other, _) = connect(&rig, claims("other")).await;
        rig.core.revoke("u", vec![Revoked::Token("one".into())]);
        let closed = Read::Close(3500, "invalid token: it was revoked".to_owned());
        assert_eq!(one.read().await, closed);
        assert_eq!(connect(&rig, claims("one")).await.1["code"], 3500);
        assert!(connect(&rig, claims("two")).await.1["client"].is_string());

        other.send(json!({"id": 2, "refresh": {"token": token(&claims("one"))}})).await;
        assert_eq!(other.read().await, closed, "no connection goes on with it");

        rig.core.revoke("u", vec![Revoked::MadeBefore(1_001)]);
        assert_eq!(connect(&rig, claims("two")).await.1["code"], 3500);
        let new = json!({"sub": "u", "iat": 1_001});
        assert!(connect(&rig, new).await.1["client"].is_string());
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_revoked_subscription_token_ends_its_subscription_and_opens_no_other() {
    run(config(), async |rig| {
        let (mut client, _) = connect(&rig, json!({"sub": "u", "jti": "c", "iat": 1_000})).await;
        let subscribe = |id: &str, made: u32| {
            let claims = json!({"sub": "u", "channel": "quiet:x", "jti": id, "iat": made});
            json!({"id": 2, "subscribe": {"channel": "quiet:x", "token": token(&claims)}})
        };
        assert!(client.ask(subscribe("s", 900)).await["subscribe"].is_object());
        rig.core.revoke("u", vec![Revoked::Token("s".into())]);
        assert_eq!(client.message().await["push"]["unsubscribe"]["code"], 2501);
        assert_eq!(rig.core.subscribers("quiet:x"), 0);
        let again = client.ask(subscribe("s", 900)).await;
        assert_eq!(again["error"]["code"], 109, "SDKs ask for another token");
        assert!(client.ask(subscribe("t", 900)).await["subscribe"].is_object());
        rig.core.revoke("u", vec![Revoked::MadeBefore(1_000)]);
        assert_eq!(client.message().await["push"]["unsubscribe"]["code"], 2501);
        assert!(client.ask(subscribe("t", 1_000)).await["subscribe"].is_object());
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn orders_concern_the_connections_that_they_name() {
    run(config(), async |rig| {
        let (mut one, reply) =
            connect(&rig, json!({"sub": "u", "jti": "t-1", "meta": {"plan": "a"}})).await;
        let (mut other, _) = connect(&rig, json!({"sub": "u"})).await;
        for client in [&mut one, &mut other] {
            client.ask(json!({"id": 2, "subscribe": {"channel": "plain"}})).await;
        }
        let all = Selection::default;
        assert_eq!(rig.core.order("u", all(), Act::Count).await.len(), 2);

        let session = Selection { session: Some(id(&reply, "session")), ..all() };
        let described = rig.core.order("u", session.clone(), Act::Describe).await;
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
        assert_eq!(rig.core.order("u", session, Act::Unsubscribe(plain)).await.len(), 1);
        let push = one.message().await["push"].take();
        let expected = json!({"code": 2000, "reason": "server unsubscribe"});
        assert_eq!((&push["channel"], &push["unsubscribe"]), (&json!("plain"), &expected));
        assert_eq!(rig.core.subscribers("plain"), 1);

        let client = id(&reply, "client");
        let close = || Act::Close { code: 4200, reason: "bye".into() };
        let others = Selection { except: vec![client], ..all() };
        assert_eq!(rig.core.order("u", others, close()).await.len(), 1);
        assert_eq!(other.read().await, Read::Close(4200, "bye".to_owned()));
        let one_only = Selection { client: Some(client), ..all() };
        assert_eq!(rig.core.order("u", one_only, close()).await.len(), 1);
        assert_eq!(one.read().await, Read::Close(4200, "bye".to_owned()));
        assert_eq!(rig.core.order("u", all(), close()).await.len(), 0);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_client_can_replace_what_an_order_began_once_the_record_names_it() {
    run(config(), async |rig| {
        let mut client = rig.connect("u").await;
        let subscription =
            Subscription { data: "1".into(), ..Subscription::plain(channel("plain")) };
        let order = |act| rig.core.order("u", Selection::default(), act);
        assert_eq!(order(Act::Subscribe(subscription.into())).await.len(), 1);
        assert_eq!(client.message().await["push"]["subscribe"]["data"], 1);
        let subscribe = json!({"id": 2, "subscribe": {"channel": "plain"}});
        assert_eq!(client.ask(subscribe.clone()).await["error"]["code"], 105);
        rig.core.record("u", &["plain"]);
        assert_eq!(order(Act::Count).await.len(), 1, "it knows the record");
        assert!(client.ask(subscribe).await["subscribe"].is_object());
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_connection_that_was_unsubscribed_alone_stays_out_until_its_user_is_subscribed_again() {
    run(config(), async |rig| {
        let mut client = rig.connect("u").await;
        let order = |act| rig.core.order("u", Selection::default(), act);
        rig.core.record("u", &["plain"]);
        assert_eq!(client.message().await["push"]["channel"], "plain");
        order(Act::Unsubscribe(channel("plain"))).await;
        assert!(client.message().await["push"]["unsubscribe"].is_object());

        rig.core.record("u", &["plain", "chat:x"]);
        assert_eq!(client.message().await["push"]["channel"], "chat:x");
        assert_eq!(rig.core.subscribers("plain"), 0, "other subscriptions don't bring it back");

        order(Act::Subscribe(Subscription::plain(channel("plain")).into())).await;
        assert_eq!(client.message().await["push"]["channel"], "plain");
        rig.core.record("u", &["chat:x"]);
        let push = client.message().await["push"].take();
        assert_eq!((&push["channel"], push["unsubscribe"].is_object()), (&json!("plain"), true));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_client_that_is_unsubscribed_while_it_subscribes_stays_out() {
    run(config(), async |rig| {
        let mut client = rig.connect("u").await;
        rig.core.be_silent("plain");
        client.send(json!({"id": 2, "subscribe": {"channel": "plain"}})).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        rig.core.order("u", Selection::default(), Act::Unsubscribe(channel("plain"))).await;
        assert!(client.message().await["push"]["unsubscribe"].is_object());
        rig.core.answer_late();
        let answer = client.message().await;
        assert_eq!((&answer["id"], &answer["error"]["code"]), (&json!(2), &json!(103)));
        assert_eq!(rig.core.subscribers("plain"), 0);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_new_token_does_not_bring_back_what_an_order_has_ended() {
    run(config(), async |rig| {
        let claims = |channels: Value| json!({"sub": "u", "channels": channels});
        let (mut client, _) = connect(&rig, claims(json!(["plain"]))).await;
        rig.core.order("u", Selection::default(), Act::Unsubscribe(channel("plain"))).await;
        assert!(client.message().await["push"]["unsubscribe"].is_object());
        for (id, channels, subscribers) in
            [(2, json!(["plain"]), 0), (3, json!([]), 0), (4, json!(["plain"]), 1)]
        {
            let next = json!({"id": id, "refresh": {"token": token(&claims(channels))}});
            assert!(client.ask(next).await["refresh"].is_object());
            assert_eq!(rig.core.subscribers("plain"), subscribers, "after request {id}");
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_subscription_with_an_end_goes_on_if_the_record_names_it() {
    run(config(), async |rig| {
        let mut client = rig.connect("u").await;
        let ends = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
        let expires = Some(ends.expect("a time").as_secs() - 100);
        for name in ["plain", "chat:x"] {
            let subscription = Subscription { expires, ..Subscription::plain(channel(name)) };
            let act = Act::Subscribe(subscription.into());
            rig.core.order("u", Selection::default(), act).await;
            assert_eq!(client.message().await["push"]["channel"], name);
            rig.core.record("u", &["plain"]);
        }
        let push = client.message().await["push"].take();
        assert_eq!((&push["channel"], push["unsubscribe"].is_object()), (&json!("chat:x"), true));
        assert_eq!((rig.core.subscribers("plain"), rig.core.subscribers("chat:x")), (1, 0));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn orders_reach_clients_without_a_user_and_change_what_others_see() {
    let mut config = config();
    config.allowed.anonymous = true;
    run(config, async |rig| {
        let mut named = rig.connect("u").await;
        let mut anonymous = rig.open("").await;
        let reply = anonymous.ask(json!({"id": 1, "connect": {}})).await;
        for client in [&mut named, &mut anonymous] {
            client.ask(json!({"id": 2, "subscribe": {"channel": "chat:x"}})).await;
        }
        let of =
            Selection { client: Some(id(&reply["connect"], "client")), ..Selection::default() };
        let act = Act::Renew { expires: None, info: r#"{"n":1}"#.into() };
        assert_eq!(rig.core.order("", of.clone(), act).await.len(), 1);
        let presence = named.ask(json!({"id": 3, "presence": {"channel": "chat:x"}})).await;
        let presence = presence["presence"]["presence"].as_object().expect("clients").clone();
        let infos: Vec<_> = presence.values().map(|it| (&it["user"], &it["conn_info"])).collect();
        assert!(infos.iter().any(|(_, info)| **info == json!({"n": 1})), "{infos:?}");

        let act = Act::Close { code: 4200, reason: "bye".into() };
        assert_eq!(rig.core.order("", Selection::default(), act).await.len(), 1);
        assert_eq!(anonymous.read().await, Read::Close(4200, "bye".to_owned()));
        assert!(named.ask(json!({"id": 4, "ping": {}})).await["id"] == 4);
    })
    .await;
}
