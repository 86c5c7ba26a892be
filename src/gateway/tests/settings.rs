//! Settings that applications coming from Centrifugo bring: who may do what in a channel, and how much one
//! client may ask for.
use serde_json::{Value, json};

use super::rig::{Client, config, run, token};
use crate::config::rights::{Holders, Rights};
use crate::config::size::ByteSize;
use crate::config::{Bounds, Namespace};
use crate::gateway::{GatewayConfig, Hosts};

/// A gateway on which clients have no rights in `chat:` but these.
fn with_rights(rights: Rights) -> GatewayConfig {
    let mut config = config();
    config.allowed.anonymous = true;
    let chat = config.channels.namespaces.get_mut("chat").expect("it is there");
    *chat = Namespace {
        allow_subscribe: false,
        allow_publish: false,
        allow_presence: false,
        allow_history: false,
        rights,
        ..chat.clone()
    };
    config
}

fn with_bounds(bounds: Bounds) -> GatewayConfig {
    GatewayConfig { bounds, ..config() }
}

/// The error code of a reply; 0 = none.
fn code(reply: &Value) -> u64 {
    reply["error"]["code"].as_u64().unwrap_or(0)
}

/// The error codes that a client gets for publishing, presence, presence statistics, history and subscribing.
async fn codes(client: &mut Client, channel: &str) -> [u64; 5] {
    let mut codes = [0; 5];
    for (n, (command, data)) in [
        ("publish", json!({"channel": channel, "data": 1})),
        ("presence", json!({"channel": channel})),
        ("presence_stats", json!({"channel": channel})),
        ("history", json!({"channel": channel, "limit": 1})),
        ("subscribe", json!({"channel": channel})),
    ]
    .into_iter()
    .enumerate()
    {
        codes[n] = code(&client.ask(json!({"id": n + 2, command: data})).await);
    }
    codes
}

#[tokio::test(start_paused = true)]
async fn clients_may_use_channels_that_they_are_not_subscribed_to_if_that_is_set() {
    let all = Holders { clients: true, ..Holders::default() };
    let rights =
        Rights { subscribe: all, publish: all, presence: all, history: all, named_users: false };
    run(with_rights(rights), async |rig| {
        let mut alice = rig.connect("alice").await;
        assert_eq!(codes(&mut alice, "chat:a").await, [0; 5]);
        assert_eq!(codes(&mut alice, "chat:a#bob").await, [103; 5]);
        let mut nobody = rig.open("").await;
        nobody.ask(json!({"id": 1, "connect": {}})).await;
        assert_eq!(codes(&mut nobody, "chat:b").await, [103; 5]);
    })
    .await;
    run(with_rights(Rights::default()), async |rig| {
        let mut alice = rig.connect("alice").await;
        let refused =
            alice.ask(json!({"id": 2, "publish": {"channel": "chat:a", "data": 1}})).await;
        let why = refused["error"]["message"].as_str().expect("a text");
        assert!(why.contains("namespaces.chat.allow_publish isn't set"), "{why}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn named_users_may_subscribe_and_then_do_what_subscribers_may() {
    let all = Holders { subscribers: true, ..Holders::default() };
    let rights = Rights { publish: all, presence: all, history: all, ..Rights::default() };
    run(with_rights(Rights { named_users: true, ..rights }), async |rig| {
        let mut alice = rig.connect("alice").await;
        assert_eq!(codes(&mut alice, "chat:a#alice,bob").await, [103, 103, 103, 103, 0]);
        assert_eq!(codes(&mut alice, "chat:a#alice,bob").await, [0, 0, 0, 0, 105]);
        assert_eq!(codes(&mut alice, "chat:a").await, [103; 5]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_number_of_channels_is_a_setting() {
    let subscribe = |n: usize| json!({"id": n + 1, "subscribe": {"channel": format!("c{n}")}});
    run(with_bounds(Bounds { channels_max: 3, ..Bounds::DEFAULT }), async |rig| {
        let mut client = rig.connect("u").await;
        for (n, expected) in [(1, 0), (2, 0), (3, 106)] {
            assert_eq!(code(&client.ask(subscribe(n)).await), expected, "channel {n}");
        }
    })
    .await;
    run(with_bounds(Bounds { channels_max: 1000, ..Bounds::DEFAULT }), async |rig| {
        let mut client = rig.open("").await;
        // SDKs send all of them with the connect command.
        let connect = json!({"id": 1, "connect": {"token": token(&json!({"sub": "u"}))}});
        let all = std::iter::once(connect).chain((1..1000).map(subscribe));
        let all: Vec<String> = all.map(|command| command.to_string()).collect();
        client.say(&all.join("\n")).await;
        for id in 1..=1000 {
            let reply = client.message().await;
            assert!(reply["id"] == id && code(&reply) == 0, "{reply}");
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_size_of_a_message_is_a_setting() {
    for (kib, expected) in [(1, 106), (200, 0)] {
        let bounds = Bounds { message_max: ByteSize(kib << 10), ..Bounds::DEFAULT };
        run(with_bounds(bounds), async |rig| {
            let mut client = rig.connect("u").await;
            client.ask(json!({"id": 2, "subscribe": {"channel": "a"}})).await;
            let data = "x".repeat(150 << 10);
            let publish = json!({"id": 3, "publish": {"channel": "a", "data": data}});
            assert_eq!(code(&client.ask(publish).await), expected, "{kib} KiB");
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_rate_of_commands_is_a_setting() {
    let bounds = Bounds { commands_per_second: 5000, ..Bounds::DEFAULT };
    run(with_bounds(bounds), async |rig| {
        let mut client = rig.connect("u").await;
        client.say(&"{}\n".repeat(9000)).await;
        assert_eq!(client.ask(json!({"id": 2, "ping": {}})).await["id"], 2);
        let began = tokio::time::Instant::now();
        client.say(&"{}\n".repeat(9000)).await;
        client.ask(json!({"id": 3, "ping": {}})).await;
        let waited = began.elapsed();
        assert!((1_200..2_200).contains(&waited.as_millis()), "{waited:?}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_user_with_a_very_long_id_connects_without_an_inbox_if_that_is_set() {
    let bounds = Bounds { user_bytes_max: 300, ..Bounds::DEFAULT };
    run(with_bounds(bounds), async |rig| {
        let long = "u".repeat(300);
        let mut client = rig.open("").await;
        let token = token(&json!({"sub": long}));
        // It may have positions of another cluster. Nothing says that it missed nothing there.
        let subs = json!({"news": {"recover": true, "epoch": "x", "offset": 1}});
        let connect = json!({"token": token, "subs": subs});
        let reply = client.ask(json!({"id": 1, "connect": connect})).await;
        assert_eq!(
            (&reply["connect"]["node"], &reply["connect"]["subs"]),
            (&json!("n1"), &json!(null))
        );
        client.ask(json!({"id": 2, "subscribe": {"channel": "chat:a"}})).await;
        let presence = client.ask(json!({"id": 3, "presence": {"channel": "chat:a"}})).await;
        assert!(presence.to_string().contains(&long), "{presence}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn how_much_of_a_stream_a_client_gets_at_once_is_a_setting() {
    let bounds = Bounds { history_max: 2, recovery_max: 2, ..Bounds::DEFAULT };
    run(with_bounds(bounds), async |rig| {
        let mut client = rig.connect("u").await;
        let mut begun = client.ask(json!({"id": 2, "subscribe": {"channel": "chat:x"}})).await;
        let epoch = begun["subscribe"]["epoch"].take();
        for data in ["1", "2", "3"] {
            rig.core.publish("chat:x", data, true);
            client.message().await;
        }
        let history = json!({"id": 3, "history": {"channel": "chat:x", "limit": -1}});
        let history = client.ask(history).await["history"]["publications"].take();
        assert_eq!(history.as_array().map(Vec::len), Some(2), "{history}");
        for (offset, recovered, publications) in [(1, json!(true), 2), (0, Value::Null, 0)] {
            client.ask(json!({"id": 4, "unsubscribe": {"channel": "chat:x"}})).await;
            let from =
                json!({"channel": "chat:x", "recover": true, "epoch": epoch, "offset": offset});
            let reply = client.ask(json!({"id": 5, "subscribe": from})).await["subscribe"].take();
            let missed = reply["publications"].as_array().map_or(0, Vec::len);
            assert_eq!((&reply["recovered"], missed), (&recovered, publications), "{reply}");
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn how_much_may_wait_for_a_client_is_a_setting() {
    for (kib, closed) in [(64, 1), (1024, 0)] {
        let bounds = Bounds { unread_max: ByteSize(kib << 10), ..Bounds::DEFAULT };
        run(with_bounds(bounds), async |rig| {
            let (mut slow, mut good) = (rig.connect("slow").await, rig.connect("good").await);
            for client in [&mut slow, &mut good] {
                client.ask(json!({"id": 2, "subscribe": {"channel": "a"}})).await;
            }
            let payload: &'static str = format!("\"{}\"", "x".repeat(60_000)).leak();
            for _ in 0..10 {
                rig.core.publish("a", payload, false);
                good.message().await;
            }
            assert_eq!(rig.gateway.stats().closed_slow.get(), closed, "{kib} KiB");
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn in_development_no_other_name_leads_to_a_node() {
    let dev = GatewayConfig { hosts: Hosts::Loopback, ..config() };
    run(dev, async |rig| {
        let own_page = "Origin: http://a.org\r\n";
        assert!(rig.handshake("", own_page).await.0.starts_with("HTTP/1.1 403 "));
        // A browser names no origin here, because it takes the page for one of the node.
        let feed = "GET /connection/sse?cf_connect=%7B%7D HTTP/1.1\r\nHost: a.org\r\n\r\n";
        let (answer, mut refused) = rig.ask(feed).await;
        assert!(answer.starts_with("HTTP/1.1 403 "), "{answer}");
        assert!(refused.until("client.allowed_origins").await.is_some());
        let local = feed.replace("a.org", "localhost:8000");
        assert!(rig.ask(local).await.0.starts_with("HTTP/1.1 200 "));
    })
    .await;
}
