//! Clients of Pusher at a gateway whose cores are fake.
use std::sync::Arc;

use serde_json::{Value, json};

use super::app::tests::{app, app_with};
use super::*;
use crate::config::setting::{Raw, Setting as _};
use crate::config::{Config, HookList, HookName};
use crate::gateway::GatewayConfig;
use crate::gateway::tests::rig::{Client, Read, Rig, config, run};
use crate::hooks::{HookStats, Hooks};

mod bounds;
mod members;

fn served() -> GatewayConfig {
    let mut config = config();
    let seen = config.channels.namespaces["seen"].clone();
    let chat = config.channels.namespaces["chat"].clone();
    config
        .channels
        .namespaces
        .insert("app".to_owned(), crate::config::Namespace { join_leave: seen.join_leave, ..chat });
    config.reception = Some(Arc::new(Apps(vec![Arc::new(app())])));
    config
}

fn signed(text: &str) -> String {
    format!("key-1:{}", app().sign(text.as_bytes()))
}

/// An event that clients get, and what its data says.
async fn event(client: &mut Client) -> (String, Value) {
    let message = client.message().await;
    let data = match &message["data"] {
        Value::String(text) => serde_json::from_str(text).unwrap_or_else(|_| text.as_str().into()),
        data => data.clone(),
    };
    (message["event"].as_str().expect("a name").to_owned(), data)
}

/// A client that has come, and its `socket_id`.
async fn connect(rig: &Rig) -> (Client, String) {
    let (answer, mut client) = rig.handshake_at("/app/key-1", "?protocol=7&client=js", "").await;
    assert!(answer.starts_with("HTTP/1.1 101 "), "{answer}");
    let (name, data) = event(&mut client).await;
    assert_eq!((&*name, &data["activity_timeout"]), ("pusher:connection_established", &json!(30)));
    (client, data["socket_id"].as_str().expect("an id").to_owned())
}

async fn subscribe(
    client: &mut Client,
    socket: &str,
    channel: &str,
    user: Option<&str>,
) -> (String, Value) {
    let channel_data =
        user.map(|user| json!({ "user_id": user, "user_info": { "name": user } }).to_string());
    subscribe_with(client, socket, channel, channel_data).await
}

async fn subscribe_with(
    client: &mut Client,
    socket: &str,
    channel: &str,
    channel_data: Option<String>,
) -> (String, Value) {
    let member = channel_data.as_ref().map(|data| format!(":{data}")).unwrap_or_default();
    let auth = signed(&format!("{socket}:{channel}{member}"));
    let data = json!({ "channel": channel, "auth": auth, "channel_data": channel_data });
    client.send(json!({ "event": "pusher:subscribe", "data": data })).await;
    event(client).await
}

const SUBSCRIBED: &str = "pusher_internal:subscription_succeeded";

#[tokio::test(start_paused = true)]
async fn clients_subscribe_and_get_events() {
    run(served(), async |rig| {
        let (mut client, socket) = connect(&rig).await;
        client.send(json!({ "event": "pusher:ping", "data": {} })).await;
        assert_eq!(event(&mut client).await.0, "pusher:pong");
        let (name, data) = subscribe(&mut client, &socket, "news", None).await;
        assert_eq!((&*name, data), (SUBSCRIBED, json!({})));
        rig.core.publish_tagged("app:news", r#"{"a":1}"#, ("event", "App\\Events\\Made"));
        let text = client.frame_text().await;
        assert_eq!(text, r#"{"event":"App\\Events\\Made","channel":"news","data":"{\"a\":1}"}"#);
        client.send(json!({ "event": "pusher:unsubscribe", "data": { "channel": "news" } })).await;
        client.send(json!({ "event": "pusher:ping" })).await;
        assert_eq!(event(&mut client).await.0, "pusher:pong");
        assert_eq!(rig.core.subscribers("app:news"), 0);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn private_channels_need_a_signature_and_the_answer_tells_nothing_of_the_right_one() {
    run(served(), async |rig| {
        let (mut client, socket) = connect(&rig).await;
        let right = signed(&format!("{socket}:private-a"));
        for auth in [signed("1.2:private-a"), String::new(), right.replace("key-1", "key-2")] {
            let data = json!({ "channel": "private-a", "auth": auth });
            client.send(json!({ "event": "pusher:subscribe", "data": data })).await;
            let answer = client.message().await;
            assert_eq!(answer["event"], "pusher:subscription_error");
            assert_eq!(answer["data"]["status"], 401, "{answer}");
            assert!(!answer.to_string().contains(&right[6..]), "{answer}");
        }
        assert_eq!(subscribe(&mut client, &socket, "private-a", None).await.0, SUBSCRIBED);
        assert_eq!(subscribe(&mut client, &socket, "private-a", None).await.0, SUBSCRIBED, "again");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn events_of_clients_reach_all_others() {
    run(served(), async |rig| {
        let (mut ann, first) = connect(&rig).await;
        let (mut bo, second) = connect(&rig).await;
        subscribe(&mut ann, &first, "private-a", None).await;
        let say = |channel: &str, data: Value| json!({ "event": "client-typing", "channel": channel, "data": data });
        bo.send(say("private-a", json!({}))).await;
        assert_eq!(event(&mut bo).await.0, "pusher:error", "it isn't subscribed");
        subscribe(&mut bo, &second, "private-a", None).await;
        for (data, text) in [(json!({ "a": 1 }), r#"{"a":1}"#), (json!("hello"), "hello")] {
            bo.send(say("private-a", data)).await;
            let heard = ann.message().await;
            assert_eq!((&heard["event"], &heard["data"]), (&json!("client-typing"), &json!(text)));
        }
        bo.send(say("news", json!({}))).await;
        assert_eq!(event(&mut bo).await.0, "pusher:error", "it got none of its own events");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn cache_channels_begin_with_the_last_event() {
    run(served(), async |rig| {
        let (mut client, socket) = connect(&rig).await;
        subscribe(&mut client, &socket, "cache-a", None).await;
        assert_eq!(event(&mut client).await.0, "pusher:cache_miss");
        rig.core.publish_tagged("app:presence-cache-a", "1", ("event", "first"));
        rig.core.publish_tagged("app:presence-cache-a", "2", ("event", "last"));
        let (name, _) = subscribe(&mut client, &socket, "presence-cache-a", Some("ann")).await;
        assert_eq!(name, SUBSCRIBED);
        assert_eq!(event(&mut client).await, ("last".to_owned(), json!(2)));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_last_event_arrives_though_it_was_sent_while_the_subscription_began() {
    run(served(), async |rig| {
        let name = "app:presence-cache-a";
        rig.core.publish_tagged(name, "1", ("event", "first"));
        let (mut client, socket) = connect(&rig).await;
        rig.core.be_silent(name);
        let subscription = async {
            let (begun, _) = subscribe(&mut client, &socket, "presence-cache-a", Some("ann")).await;
            (begun, event(&mut client).await)
        };
        let cores = async {
            // Two questions for the subscription with its last event, and one for the members.
            for question in 0..3 {
                while rig.core.unanswered() == 0 {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
                if question == 2 {
                    rig.core.publish_tagged(name, "2", ("event", "last"));
                }
                rig.core.answer_late();
                if question < 2 {
                    rig.core.be_silent(name);
                }
            }
        };
        let ((begun, last), ()) = tokio::join!(subscription, cores);
        assert_eq!((&*begun, last), (SUBSCRIBED, ("last".to_owned(), json!(2))));
        client.send(json!({ "event": "pusher:ping" })).await;
        assert_eq!(event(&mut client).await.0, "pusher:pong", "it got no other event");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_cache_channel_begins_with_its_last_event_though_its_owner_was_not_ready() {
    // One question finds out where the channel is, and the next one brings the event.
    for failing in 0..2 {
        run(served(), async |rig| {
            let name = "app:cache-a";
            rig.core.publish_tagged(name, "1", ("event", "last"));
            let (mut client, socket) = connect(&rig).await;
            rig.core.be_silent(name);
            let cores = async {
                for question in 0..=failing {
                    rig.core.be_silent(name);
                    while rig.core.unanswered() == 0 {
                        tokio::time::sleep(Duration::from_millis(1)).await;
                    }
                    rig.core
                        .refuse_subscribes((question == failing).then_some(ErrorCode::Internal));
                    rig.core.answer_late();
                }
                rig.core.refuse_subscribes(None);
            };
            let (begun, ()) = tokio::join!(subscribe(&mut client, &socket, "cache-a", None), cores);
            assert_eq!(begun.0, SUBSCRIBED, "question {failing} failed");
            assert_eq!(event(&mut client).await, ("last".to_owned(), json!(1)));
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_secret_counts_for_clients_that_are_there() {
    run(served(), async |rig| {
        let (mut client, socket) = connect(&rig).await;
        assert_eq!(subscribe(&mut client, &socket, "private-a", None).await.0, SUBSCRIBED);
        let mut next = served();
        next.reception = Some(Arc::new(Apps(vec![Arc::new(app_with("secret-2"))])));
        rig.gateway.reload(next).await.expect("sound");
        let (refused, data) = subscribe(&mut client, &socket, "private-b", None).await;
        assert_eq!((&*refused, &data["status"]), ("pusher:subscription_error", &json!(401)));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn signed_channels_need_no_word_of_a_backend() {
    let mut config = served();
    let hook = HookName::read(Raw::Text("decides")).expect("a name");
    let hooks = r#"[{ name = "decides", url = "http://127.0.0.1:1/" }]"#;
    let all =
        Config { hooks: HookList::read(Raw::Text(hooks)).expect("a hook"), ..Config::default() };
    config.hooks = Hooks::new(&all, &HookStats::default()).expect("sound");
    let namespace = config.channels.namespaces.get_mut("app").expect("a namespace");
    namespace.subscribe_hook = hook;
    run(config, async |rig| {
        let (mut client, socket) = connect(&rig).await;
        assert_eq!(subscribe(&mut client, &socket, "private-a", None).await.0, SUBSCRIBED);
        let (refused, data) = subscribe(&mut client, &socket, "news", None).await;
        assert_eq!((&*refused, &data["status"]), ("pusher:subscription_error", &json!(403)));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn users_who_sign_in_get_what_is_sent_to_them() {
    run(served(), async |rig| {
        let (mut client, socket) = connect(&rig).await;
        let to_user =
            json!({ "event": "pusher:subscribe", "data": { "channel": "#server-to-user-7" } });
        client.send(to_user.clone()).await;
        assert_eq!(event(&mut client).await.0, "pusher:subscription_error");
        let user_data = r#"{"id":7}"#;
        let auth = signed(&format!("{socket}::user::{user_data}"));
        let data = json!({ "auth": auth, "user_data": user_data });
        client.send(json!({ "event": "pusher:signin", "data": data })).await;
        assert_eq!(
            event(&mut client).await,
            ("pusher:signin_success".to_owned(), json!({ "user_data": user_data }))
        );
        client.send(to_user).await;
        assert_eq!(event(&mut client).await.0, SUBSCRIBED);
        rig.core.publish_tagged("#u-7", "1", ("event", "hi"));
        let heard = client.message().await;
        assert_eq!(
            (&heard["event"], &heard["channel"]),
            (&json!("hi"), &json!("#server-to-user-7"))
        );
        let data = json!({ "auth": "key-1:00", "user_data": user_data });
        client.send(json!({ "event": "pusher:signin", "data": data })).await;
        assert_eq!(event(&mut client).await.1["code"], 4009);
        assert_eq!(client.closed().await, 4009);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn clients_learn_whether_to_come_back() {
    run(served(), async |rig| {
        let (_, mut stranger) = rig.handshake_at("/app/other", "", "").await;
        let (name, data) = event(&mut stranger).await;
        assert_eq!((&*name, &data["code"]), ("pusher:error", &json!(4001)));
        assert_eq!(stranger.closed().await, 4001);
        let (mut client, _) = connect(&rig).await;
        client.say("nonsense").await;
        assert_eq!(event(&mut client).await.0, "pusher:error");
        rig.gateway.drain(Duration::from_secs(1)).await;
        assert_eq!(client.read().await, Read::Close(4200, "shutdown".to_owned()));
    })
    .await;
}
