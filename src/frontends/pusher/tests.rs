//! Tests Pusher clients against a gateway with fake state machines.
use std::time::Duration;

use serde_json::{Value, json};

use super::app::tests::{app, app_with};
use super::*;
use harness::{Client, Harness, Received, config, run};
use orbweb_config::value::{Raw, SettingValue as _};
use orbweb_config::{Config, HookList, HookName};
use orbweb_gateway::GatewayConfig;
use orbweb_hooks::{HookStats, Hooks};
use orbweb_protocol::codes::ErrorCode;

mod access;
#[expect(dead_code, reason = "the gateway's own tests use the rest")]
#[path = "../gateway/tests/fake_core.rs"]
mod fake_core;
#[expect(dead_code, reason = "the gateway's own tests use the rest")]
#[path = "../gateway/tests/harness.rs"]
mod harness;
mod limits;
mod members;
mod other_servers;
mod resume;
mod users;

fn pusher_config() -> GatewayConfig {
    let mut config = config();
    let with_join_leave = config.channels.namespaces["seen"].clone();
    let chat = config.channels.namespaces["chat"].clone();
    config.channels.namespaces.insert(
        "app".to_owned(),
        orbweb_config::Namespace {
            join_leave: with_join_leave.join_leave,
            allow_history: false,
            ..chat
        },
    );
    config.dialect_acceptor = Apps::new([app()], "").map(|apps| apps as _);
    config
}

fn auth_for(text: &str) -> String {
    format!("key-1:{}", app().sign(text.as_bytes()))
}

/// Reads the next event and returns its name and parsed data.
async fn next_event(client: &mut Client) -> (String, Value) {
    let message = client.message().await;
    let data = match &message["data"] {
        Value::String(text) => serde_json::from_str(text).unwrap_or_else(|_| text.as_str().into()),
        data => data.clone(),
    };
    (message["event"].as_str().expect("a name").to_owned(), data)
}

/// Connects a client and returns it with its `socket_id`.
async fn connect(harness: &Harness) -> (Client, String) {
    let (response, mut client) =
        harness.handshake_at("/app/key-1", "?protocol=7&client=js", "").await;
    assert!(response.starts_with("HTTP/1.1 101 "), "{response}");
    let (name, data) = next_event(&mut client).await;
    assert_eq!((&*name, &data["activity_timeout"]), ("pusher:connection_established", &json!(30)));
    (client, data["socket_id"].as_str().expect("an id").to_owned())
}

async fn subscribe(
    client: &mut Client,
    socket_id: &str,
    channel: &str,
    user: Option<&str>,
) -> (String, Value) {
    let channel_data =
        user.map(|user| json!({ "user_id": user, "user_info": { "name": user } }).to_string());
    subscribe_with(client, socket_id, channel, channel_data).await
}

async fn subscribe_with(
    client: &mut Client,
    socket_id: &str,
    channel: &str,
    channel_data: Option<String>,
) -> (String, Value) {
    let member = channel_data.as_ref().map(|data| format!(":{data}")).unwrap_or_default();
    let auth = auth_for(&format!("{socket_id}:{channel}{member}"));
    let data = json!({ "channel": channel, "auth": auth, "channel_data": channel_data });
    client.send(json!({ "event": "pusher:subscribe", "data": data })).await;
    next_event(client).await
}

const SUBSCRIBED: &str = "pusher_internal:subscription_succeeded";

#[tokio::test(start_paused = true)]
async fn clients_subscribe_and_get_events() {
    run(pusher_config(), async |harness| {
        let (mut client, socket_id) = connect(&harness).await;
        client.send(json!({ "event": "pusher:ping", "data": {} })).await;
        assert_eq!(next_event(&mut client).await.0, "pusher:pong");
        let (name, data) = subscribe(&mut client, &socket_id, "news", None).await;
        assert_eq!((&*name, data), (SUBSCRIBED, json!({})));
        harness.core.publish_tagged("app:news", r#"{"a":1}"#, "event", "App\\Events\\Made");
        let text = client.frame_text().await;
        assert_eq!(text, r#"{"event":"App\\Events\\Made","channel":"news","data":"{\"a\":1}"}"#);
        client.send(json!({ "event": "pusher:unsubscribe", "data": { "channel": "news" } })).await;
        client.send(json!({ "event": "pusher:ping" })).await;
        assert_eq!(next_event(&mut client).await.0, "pusher:pong");
        assert_eq!(harness.core.subscribers("app:news"), 0);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn private_channels_need_a_signature_and_errors_do_not_leak_it() {
    run(pusher_config(), async |harness| {
        let (mut client, socket_id) = connect(&harness).await;
        let valid = auth_for(&format!("{socket_id}:private-a"));
        for auth in [auth_for("1.2:private-a"), String::new(), valid.replace("key-1", "key-2")] {
            let data = json!({ "channel": "private-a", "auth": auth });
            client.send(json!({ "event": "pusher:subscribe", "data": data })).await;
            let reply = client.message().await;
            assert_eq!(reply["event"], "pusher:subscription_error");
            assert_eq!(reply["data"]["status"], 401, "{reply}");
            assert!(!reply.to_string().contains(&valid[6..]), "{reply}");
        }
        assert_eq!(subscribe(&mut client, &socket_id, "private-a", None).await.0, SUBSCRIBED);
        assert_eq!(
            subscribe(&mut client, &socket_id, "private-a", None).await.0,
            SUBSCRIBED,
            "again"
        );
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn client_events_reach_all_other_subscribers() {
    run(pusher_config(), async |harness| {
        let (mut ann, first) = connect(&harness).await;
        let (mut bo, second) = connect(&harness).await;
        subscribe(&mut ann, &first, "private-a", None).await;
        let client_event = |channel: &str, data: Value| json!({ "event": "client-typing", "channel": channel, "data": data });
        bo.send(client_event("private-a", json!({}))).await;
        assert_eq!(next_event(&mut bo).await.0, "pusher:error", "it isn't subscribed");
        subscribe(&mut bo, &second, "private-a", None).await;
        for (data, text) in [(json!({ "a": 1 }), r#"{"a":1}"#), (json!("5"), r#""5""#), (json!(5), "5"), (json!("[1]"), "[1]")] {
            bo.send(client_event("private-a", data)).await;
            let received = ann.message().await;
            assert_eq!((&received["event"], &received["data"]), (&json!("client-typing"), &json!(text)));
        }
        bo.send(client_event("news", json!({}))).await;
        assert_eq!(next_event(&mut bo).await.0, "pusher:error", "it got none of its own events");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn cache_channels_begin_with_the_last_event() {
    run(pusher_config(), async |harness| {
        let (mut client, socket_id) = connect(&harness).await;
        subscribe(&mut client, &socket_id, "cache-a", None).await;
        assert_eq!(next_event(&mut client).await.0, "pusher:cache_miss");
        harness.core.publish_tagged("app:presence-cache-a", "1", "event", "first");
        harness.core.publish_tagged("app:presence-cache-a", "2", "event", "last");
        let (name, _) = subscribe(&mut client, &socket_id, "presence-cache-a", Some("ann")).await;
        assert_eq!(name, SUBSCRIBED);
        assert_eq!(next_event(&mut client).await, ("last".to_owned(), json!(2)));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_last_event_arrives_even_if_published_while_subscribing() {
    run(pusher_config(), async |harness| {
        let name = "app:presence-cache-a";
        harness.core.publish_tagged(name, "1", "event", "first");
        let (mut client, socket_id) = connect(&harness).await;
        harness.core.stall(name);
        let subscription = async {
            let (confirmation, _) =
                subscribe(&mut client, &socket_id, "presence-cache-a", Some("ann")).await;
            (confirmation, next_event(&mut client).await)
        };
        let engine_task = async {
            // The subscription with its last event takes one request, and the member list another.
            for request in 0..2 {
                while harness.core.stalled_count() == 0 {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
                if request == 1 {
                    harness.core.publish_tagged(name, "2", "event", "last");
                }
                harness.core.resume();
                if request == 0 {
                    harness.core.stall(name);
                }
            }
        };
        let ((confirmation, last), ()) = tokio::join!(subscription, engine_task);
        assert_eq!((&*confirmation, last), (SUBSCRIBED, ("last".to_owned(), json!(2))));
        client.send(json!({ "event": "pusher:ping" })).await;
        assert_eq!(next_event(&mut client).await.0, "pusher:pong", "it got no other event");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_cache_channel_delivers_its_last_event_even_if_its_owner_was_not_ready() {
    // The first request reads the channel's position, and the second one fetches the event.
    for failing in 0..2 {
        run(pusher_config(), async |harness| {
            let name = "app:cache-a";
            harness.core.publish_tagged(name, "1", "event", "last");
            let (mut client, socket_id) = connect(&harness).await;
            harness.core.stall(name);
            let engine_task = async {
                for request in 0..=failing {
                    harness.core.stall(name);
                    while harness.core.stalled_count() == 0 {
                        tokio::time::sleep(Duration::from_millis(1)).await;
                    }
                    harness
                        .core
                        .refuse_subscribes((request == failing).then_some(ErrorCode::Internal));
                    harness.core.resume();
                }
                harness.core.refuse_subscribes(None);
            };
            let (confirmation, ()) =
                tokio::join!(subscribe(&mut client, &socket_id, "cache-a", None), engine_task);
            assert_eq!(confirmation.0, SUBSCRIBED, "request {failing} failed");
            assert_eq!(next_event(&mut client).await, ("last".to_owned(), json!(1)));
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_secret_applies_to_connected_clients() {
    run(pusher_config(), async |harness| {
        let (mut client, socket_id) = connect(&harness).await;
        assert_eq!(subscribe(&mut client, &socket_id, "private-a", None).await.0, SUBSCRIBED);
        let mut next = pusher_config();
        next.dialect_acceptor = Apps::new([app_with("secret-2", "")], "").map(|apps| apps as _);
        harness.gateway.reload(next).await.expect("a valid configuration");
        let (refused, data) = subscribe(&mut client, &socket_id, "private-b", None).await;
        assert_eq!((&*refused, &data["status"]), ("pusher:subscription_error", &json!(401)));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn signed_subscriptions_skip_the_subscribe_hook() {
    let mut config = pusher_config();
    let hook = HookName::read(Raw::Text("decides")).expect("a name");
    let hooks = r#"[{ name = "decides", url = "http://127.0.0.1:1/" }]"#;
    let all =
        Config { hooks: HookList::read(Raw::Text(hooks)).expect("a hook"), ..Config::default() };
    config.hooks = Hooks::new(&all, &HookStats::default()).expect("a valid configuration");
    let namespace = config.channels.namespaces.get_mut("app").expect("a namespace");
    namespace.subscribe_hook = hook;
    run(config, async |harness| {
        let (mut client, socket_id) = connect(&harness).await;
        assert_eq!(subscribe(&mut client, &socket_id, "private-a", None).await.0, SUBSCRIBED);
        let (refused, data) = subscribe(&mut client, &socket_id, "news", None).await;
        assert_eq!((&*refused, &data["status"]), ("pusher:subscription_error", &json!(403)));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn signed_in_users_receive_their_user_events() {
    run(pusher_config(), async |harness| {
        let (mut client, socket_id) = connect(&harness).await;
        let to_user =
            json!({ "event": "pusher:subscribe", "data": { "channel": "#server-to-user-7" } });
        client.send(to_user.clone()).await;
        assert_eq!(next_event(&mut client).await.0, "pusher:subscription_error");
        let user_data = r#"{"id":7}"#;
        let auth = auth_for(&format!("{socket_id}::user::{user_data}"));
        let data = json!({ "auth": auth, "user_data": user_data });
        client.send(json!({ "event": "pusher:signin", "data": data })).await;
        assert_eq!(
            next_event(&mut client).await,
            ("pusher:signin_success".to_owned(), json!({ "user_data": user_data }))
        );
        client.send(to_user).await;
        assert_eq!(next_event(&mut client).await.0, SUBSCRIBED);
        harness.core.publish_tagged("#u-7", "1", "event", "hi");
        let received = client.message().await;
        assert_eq!(
            (&received["event"], &received["channel"]),
            (&json!("hi"), &json!("#server-to-user-7"))
        );
        let data = json!({ "auth": "key-1:00", "user_data": user_data });
        client.send(json!({ "event": "pusher:signin", "data": data })).await;
        assert_eq!(next_event(&mut client).await.1["code"], 4009);
        assert_eq!(client.closed().await, 4009);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn close_codes_tell_clients_whether_to_reconnect() {
    run(pusher_config(), async |harness| {
        let (_, mut unknown_app) = harness.handshake_at("/app/other", "", "").await;
        let (name, data) = next_event(&mut unknown_app).await;
        assert_eq!((&*name, &data["code"]), ("pusher:error", &json!(4001)));
        assert_eq!(unknown_app.closed().await, 4001);
        let (mut client, _) = connect(&harness).await;
        client.send_text("nonsense").await;
        assert_eq!(next_event(&mut client).await.0, "pusher:error");
        harness.gateway.drain(Duration::from_secs(1)).await;
        assert_eq!(client.read().await, Received::Close(4200, "shutdown".to_owned()));
    })
    .await;
}
